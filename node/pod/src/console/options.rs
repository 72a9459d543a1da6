//! Parses the query parameters of `pods/exec` and `pods/attach`.

use crate::logs::Stream;
use crate::query;

/// Which streams to connect, and the command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamOptions {
    /// The program and its arguments; empty for `attach`.
    pub command: Vec<String>,
    /// Connect standard input.
    pub stdin: bool,
    /// Connect standard output.
    pub stdout: bool,
    /// Connect standard error. A terminal merges it into standard output.
    pub stderr: bool,
    /// Allocate a terminal for the program.
    pub tty: bool,
}

impl StreamOptions {
    /// Parses the parameters. Unknown ones are ignored, as everywhere in the API.
    pub fn from_query(query: &str) -> Result<Self, String> {
        // As upstream, an omitted parameter is false. Go clients omit it, and open no stream for it.
        let mut parsed = Self { command: Vec::new(), stdin: false, stdout: false, stderr: false, tty: false };
        for (name, value) in query::pairs(query) {
            let flag = match name {
                "command" => {
                    parsed.command.push(value);
                    continue;
                }
                "stdin" => &mut parsed.stdin,
                "stdout" => &mut parsed.stdout,
                "stderr" => &mut parsed.stderr,
                "tty" => &mut parsed.tty,
                _ => continue,
            };
            *flag = query::boolean(&value)
                .ok_or_else(|| format!("invalid value {value:?} of parameter {name}: not a boolean"))?;
        }
        if !(parsed.stdin || parsed.stdout || parsed.stderr) {
            return Err("you must specify at least 1 of stdin, stdout, stderr".to_owned());
        }
        parsed.stderr &= !parsed.tty;
        Ok(parsed)
    }

    /// Whether the client requested this stream.
    pub fn hears(&self, stream: Stream) -> bool {
        match stream {
            Stream::Stdout => self.stdout,
            Stream::Stderr => self.stderr,
        }
    }
}
