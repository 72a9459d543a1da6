//! Parses the query parameters of `pods/exec` and `pods/attach`.

use crate::logs::Stream;
use crate::query;

/// Which streams to connect, and the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamOptions {
    /// The program and its arguments; empty for `attach`.
    pub command: Vec<String>,
    /// The client will speak.
    pub stdin: bool,
    /// It wants to hear the standard output.
    pub stdout: bool,
    /// And the errors, which a terminal mixes into the output.
    pub stderr: bool,
    /// The program shall have a terminal.
    pub tty: bool,
}

impl StreamOptions {
    /// Reads the parameters; unknown ones are ignored, as in all of the API.
    pub fn from_query(query: &str) -> Result<Self, String> {
        // As upstream: what is not named is not wanted. Go clients leave it out, and open no stream for it.
        let mut asked = Self { command: Vec::new(), stdin: false, stdout: false, stderr: false, tty: false };
        for (name, value) in query::pairs(query) {
            let flag = match name {
                "command" => {
                    asked.command.push(value);
                    continue;
                }
                "stdin" => &mut asked.stdin,
                "stdout" => &mut asked.stdout,
                "stderr" => &mut asked.stderr,
                "tty" => &mut asked.tty,
                _ => continue,
            };
            *flag = query::boolean(&value)
                .ok_or_else(|| format!("invalid value {value:?} of parameter {name}: not a boolean"))?;
        }
        if !(asked.stdin || asked.stdout || asked.stderr) {
            return Err("you must specify at least 1 of stdin, stdout, stderr".to_owned());
        }
        asked.stderr &= !asked.tty;
        Ok(asked)
    }

    /// Whether the client wants to hear this.
    pub fn hears(&self, stream: Stream) -> bool {
        match stream {
            Stream::Stdout => self.stdout,
            Stream::Stderr => self.stderr,
        }
    }
}
