//! A proxy between a node and its Docker daemon that stalls at a chosen request, so that the node can be killed at
//! exactly that point.

use std::io::{Read as _, Write as _};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};

use tempfile::TempDir;

use crate::dockerd::Dockerd;
use crate::wait::WAIT_TIMEOUT;

/// The point at which the proxy stalls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StallPoint {
    /// The daemon does not receive the request.
    Before,
    /// The daemon executes the request, but the node does not receive the response.
    After,
}

/// A socket that forwards to the daemon.
pub struct DockerProxy {
    directory: TempDir,
    trap: Arc<Trap>,
}

#[derive(Default)]
struct Trap {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
enum State {
    #[default]
    Open,
    /// Stalls at the request whose first line contains all `words`, after letting `first` matching requests through.
    Set {
        when: StallPoint,
        words: Vec<String>,
        first: usize,
    },
    Stalled,
}

impl DockerProxy {
    /// Starts a proxy to this daemon that forwards everything.
    pub fn to(docker: &Dockerd) -> DockerProxy {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let listener = UnixListener::bind(directory.path().join("sock")).expect("a socket can be made");
        let trap = Arc::<Trap>::default();
        let (daemon, of_thread) = (docker.socket(), trap.clone());
        std::thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let (daemon, trap) = (daemon.clone(), of_thread.clone());
                // Errors are ignored, since connections may close at any time.
                std::thread::spawn(move || forward(&client, &daemon, &trap));
            }
        });
        DockerProxy { directory, trap }
    }

    /// The socket path to give to the node.
    pub fn socket(&self) -> PathBuf {
        self.directory.path().join("sock")
    }

    /// Stalls at the request that contains `words`, after letting `first` matching requests through.
    pub fn stall_at(&self, when: StallPoint, words: &[&str], first: usize) {
        let words = words.iter().map(|word| (*word).to_owned()).collect();
        *self.trap.state.lock().expect("nobody panics with it") = State::Set { when, words, first };
    }

    /// Waits until the proxy has stalled.
    #[track_caller]
    pub fn await_stalled(&self) {
        let state = self.trap.state.lock().expect("nobody panics with it");
        let waited = self
            .trap
            .changed
            .wait_timeout_while(state, WAIT_TIMEOUT, |state| !matches!(state, State::Stalled));
        let waited = waited.expect("nobody panics with it").1;
        assert!(!waited.timed_out(), "the request did not come");
    }

    /// Forwards everything again.
    pub fn resume(&self) {
        *self.trap.state.lock().expect("nobody panics with it") = State::Open;
    }
}

impl Trap {
    /// Whether the proxy stalls at this request, and when.
    fn stalls_at(&self, request: &str) -> Option<StallPoint> {
        let mut state = self.state.lock().expect("nobody panics with it");
        let State::Set { when, words, first } = &mut *state else { return None };
        if !words.iter().all(|word| request.contains(word.as_str())) {
            return None;
        }
        if *first > 0 {
            *first -= 1;
            return None;
        }
        Some(*when)
    }

    fn set_stalled(&self) {
        *self.state.lock().expect("nobody panics with it") = State::Stalled;
        self.changed.notify_all();
    }
}

fn forward(client: &UnixStream, daemon: &Path, trap: &Trap) -> std::io::Result<()> {
    let daemon = UnixStream::connect(daemon)?;
    let (mut from, mut to) = (daemon.try_clone()?, client.try_clone()?);
    let muted = Arc::new(Mutex::new(false));
    let is_muted = muted.clone();
    let responses = std::thread::spawn(move || {
        let mut bytes = [0; 1 << 16];
        while let Ok(count @ 1..) = from.read(&mut bytes) {
            if *is_muted.lock().expect("nobody panics with it") {
                return true;
            }
            if to.write_all(&bytes[..count]).is_err() {
                break;
            }
        }
        to.shutdown(Shutdown::Both).ok();
        false
    });
    let (mut client, mut daemon) = (client, daemon);
    let mut bytes = [0; 1 << 16];
    loop {
        let count = client.read(&mut bytes)?;
        if count == 0 {
            daemon.shutdown(Shutdown::Both)?;
            return Ok(());
        }
        // Each request starts with a separate write.
        let text = String::from_utf8_lossy(&bytes[..count]);
        match trap.stalls_at(text.lines().next().unwrap_or_default()) {
            None => daemon.write_all(&bytes[..count])?,
            Some(StallPoint::Before) => {
                trap.set_stalled();
                // The node waits for a response until it is killed.
                while client.read(&mut bytes)? > 0 {}
                return Ok(());
            }
            Some(StallPoint::After) => {
                *muted.lock().expect("nobody panics with it") = true;
                daemon.write_all(&bytes[..count])?;
                if responses.join().unwrap_or(false) {
                    trap.set_stalled();
                }
                while client.read(&mut bytes)? > 0 {}
                return Ok(());
            }
        }
    }
}
