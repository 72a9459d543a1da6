//! Compiling in a process of its own: what an artifact makes the compiler take of memory and time has a bound there, and
//! is given back when it ends.

use std::io::{self, Read as _, Write as _};
use std::path::PathBuf;
use std::process::{Output, Stdio};

use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setpriority_process, setrlimit,
};
use tokio::io::AsyncWriteExt as _;
use tokio::process::Command;

use super::PrepareError;
use super::precompile::{Rejection, compile_artifact};

/// Stack of a compiling thread: the compiler recurses on nested blocks.
pub(super) const STACK_BYTES: usize = 16 << 20;
/// Compiling gives way to serving, but not to all else that a machine may do: a first pod waits for it.
const NICENESS: i32 = 5;

/// A program that does what [`work`] does.
#[derive(Clone, Debug)]
pub struct Compiler {
    /// Its file.
    pub program: PathBuf,
    /// The argument that makes it do so. The next one is `memory`.
    pub verb: &'static str,
    /// Bytes of memory it may take.
    pub memory: u64,
    /// Its environment: what keeps its allocator from reserving more than it uses, which would count.
    pub environment: &'static [(&'static str, &'static str)],
}

impl Compiler {
    /// Native code of an artifact. The process ends with the future.
    pub(super) async fn compile(&self, binary: &[u8]) -> Result<Vec<u8>, PrepareError> {
        let mut process = Command::new(&self.program)
            .args([self.verb, &self.memory.to_string()])
            .env_clear()
            .envs(self.environment.iter().copied())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(|error| self.failed(&format!("it does not start: {error}")))?;
        let input = process.stdin.take();
        let send = async move {
            match input {
                Some(mut input) => input.write_all(binary).await,
                None => Ok(()),
            }
        };
        // One that ends before it has read everything has said why.
        let (_, output) = tokio::join!(send, process.wait_with_output());
        let Output { status, stdout, stderr } = output.map_err(|error| self.failed(&error.to_string()))?;
        let said = String::from_utf8_lossy(&stderr);
        let said = said.lines().next().unwrap_or_default();
        match status.code() {
            Some(0) => Ok(stdout),
            Some(1) => Err(match serde_json::from_str(said) {
                Ok(Rejection::OutOfMemory) => self.failed("out of memory"),
                Ok(rejection) => rejection.into(),
                Err(_) => self.failed(said),
            }),
            _ => Err(self.failed(&format!("{status}, {said}"))),
        }
    }

    fn failed(&self, why: &str) -> PrepareError {
        PrepareError::CompilerFailed { mebibytes: self.memory >> 20, why: why.to_owned() }
    }
}

/// What a process does that compiles: it reads an artifact from its standard input, and writes native code to its standard
/// output. It takes `memory` bytes at most, and fails if that is too little. Its errors are for whoever started it.
pub fn work(memory: u64) -> io::Result<()> {
    // Whoever started it keeps its time, and may be killed.
    set_parent_process_death_signal(Some(Signal::KILL))?;
    bound(Resource::Data, memory)?;
    // Whoever started it learns that it failed by its status; nobody wants its memory.
    bound(Resource::Core, 0)?;
    give_way();
    let compiling = std::thread::Builder::new().stack_size(STACK_BYTES).spawn(|| {
        let mut binary = Vec::new();
        io::stdin().lock().read_to_end(&mut binary)?;
        match compile_artifact(&binary) {
            Ok(code) => {
                let mut output = io::stdout().lock();
                output.write_all(&code).and_then(|()| output.flush())
            }
            Err(rejection) => Err(io::Error::other(serde_json::to_string(&rejection)?)),
        }
    });
    compiling?.join().unwrap_or_else(|_| Err(io::Error::other("the compiler failed on it")))
}

/// Lowers the priority of this thread, and of those it starts. Without the right to it compiling only competes a little more.
pub(super) fn give_way() {
    let _ = setpriority_process(None, NICENESS);
}

fn bound(resource: Resource, most: u64) -> io::Result<()> {
    let limit = getrlimit(resource);
    let maximum = limit.maximum.map_or(most, |maximum| maximum.min(most));
    Ok(setrlimit(resource, Rlimit { current: Some(maximum), maximum: Some(maximum) })?)
}
