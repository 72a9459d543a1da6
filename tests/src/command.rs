//! Runs client programs to completion.

use std::io::{Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};
use std::sync::mpsc::{RecvTimeoutError, channel};

use crate::wait::WAIT_TIMEOUT;

/// A program's output and exit status.
#[derive(Debug, Clone)]
pub struct Outcome {
    /// The command line, for messages.
    pub line: String,
    /// Whether the exit status was 0.
    pub success: bool,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl Outcome {
    /// Standard output of a command that must succeed.
    #[track_caller]
    pub fn ok(self) -> String {
        assert!(self.success, "`{}` failed:\n{}{}", self.line, self.stdout, self.stderr);
        self.stdout
    }

    /// Standard error of a command that must fail.
    #[track_caller]
    pub fn err(self) -> String {
        assert!(
            !self.success,
            "`{}` should have failed but printed:\n{}{}",
            self.line, self.stdout, self.stderr
        );
        self.stderr
    }
}

/// Runs a command with `stdin` and collects its output.
#[track_caller]
pub fn run(command: &mut Command, stdin: &str) -> Outcome {
    let line = format!("{command:?}");
    let mut child = start(command);
    let mut pipe = child.stdin.take().expect("standard input is piped");
    let text = stdin.to_owned();
    let writer = std::thread::spawn(move || pipe.write_all(text.as_bytes()));
    let output = child.wait_with_output().expect("a child can be waited for");
    // Ignore write errors: a program may read only part of its input.
    drop(writer.join());
    outcome(line, &output)
}

/// Runs a command interactively. For each pair, sends the first string and waits until the output contains the second.
#[track_caller]
pub fn run_interactive(command: &mut Command, turns: &[(&str, &str)]) -> Outcome {
    let line = format!("{command:?}");
    let mut child = start(command);
    let mut keyboard = child.stdin.take().expect("standard input is piped");
    let mut screen = child.stdout.take().expect("standard output is piped");
    let (sender, pieces) = channel();
    let reader = std::thread::spawn(move || {
        let mut piece = [0; 4096];
        while let Ok(length @ 1..) = screen.read(&mut piece) {
            sender.send(piece[..length].to_vec()).expect("it is read to the end");
        }
    });
    let mut shown = Vec::new();
    for (typed, wanted) in turns {
        // Ignore write errors: the program may have exited, and its output is checked later.
        drop(keyboard.write_all(typed.as_bytes()));
        while !String::from_utf8_lossy(&shown).contains(wanted) {
            match pieces.recv_timeout(WAIT_TIMEOUT) {
                Ok(piece) => shown.extend(piece),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => {
                    child.kill().expect("a child can be killed");
                    panic!("`{line}` never showed {wanted:?}, but {:?}", String::from_utf8_lossy(&shown));
                }
            }
        }
    }
    drop(keyboard);
    shown.extend(pieces.into_iter().flatten());
    reader.join().expect("the reader does not panic");
    let output = child.wait_with_output().expect("a child can be waited for");
    outcome(line, &Output { stdout: shown, ..output })
}

#[track_caller]
fn start(command: &mut Command) -> Child {
    let piped = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    piped.spawn().unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"))
}

fn outcome(line: String, output: &Output) -> Outcome {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    Outcome {
        line,
        success: output.status.success(),
        stdout: text(&output.stdout),
        stderr: text(&output.stderr),
    }
}

/// A tool that `tests/run` installed, or the one on the path.
pub fn tool(name: &str) -> PathBuf {
    let installed =
        std::env::var_os("ISOPOD_TEST_TOOLS").map(|tools| PathBuf::from(tools).join("bin").join(name));
    installed.filter(|path| path.exists()).unwrap_or_else(|| PathBuf::from(name))
}

/// The Python with the Kubernetes client: the one that `tests/run` installed, or the one on the path.
pub fn python() -> PathBuf {
    let installed = std::env::var_os("ISOPOD_TEST_TOOLS")
        .map(|tools| PathBuf::from(tools).join("python").join("bin").join("python"));
    installed.filter(|path| path.exists()).unwrap_or_else(|| PathBuf::from("python3"))
}

/// The `isopod` binary under test.
pub fn isopod() -> PathBuf {
    if let Some(path) = std::env::var_os("ISOPOD_BIN") {
        return path.into();
    }
    let own = std::env::current_exe().expect("a test has a path");
    // From target/<profile>/deps/<test> to target/<profile>/isopod.
    own.ancestors().nth(2).expect("a test lies in target/<profile>/deps").join("isopod")
}

/// Whether this test runs as root.
pub fn is_root() -> bool {
    use std::os::unix::fs::MetadataExt as _;
    std::fs::metadata("/proc/self").is_ok_and(|own| own.uid() == 0)
}

/// A child process that is killed on drop, even if the test fails.
pub struct Running(pub Child);

impl Drop for Running {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}
