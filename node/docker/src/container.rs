//! The lifecycle of a Docker container: create, start, copy its log, stop, and report its exit.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bollard::container::LogOutput;
use bollard::errors::Error as ApiError;
use bollard::models::ContainerState;
use bollard::query_parameters::{
    KillContainerOptionsBuilder, LogsOptions, StartContainerOptions, WaitContainerOptions,
};
use futures::StreamExt;
use isopod_node_pod::bind_mount::BindMount;
use isopod_node_pod::exec::Exec;
use isopod_node_pod::logs::{LogSink, Stream, Writer};
use isopod_node_pod::mount::Mount;
use isopod_node_pod::runtime::{Reason, State};
use jiff::Timestamp;
use tokio::sync::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::exec::ExecClient;
use crate::log_cursor::LogCursor;
use crate::names::{container_name, sandbox_name};
use crate::resize::DaemonResizer;
use crate::{Cgroup, ContainerSpec, Docker, DockerError, Found, create_request, files, is_missing, terminal};

/// Delay before retrying when the daemon does not respond.
pub(crate) const RETRY: Duration = Duration::from_secs(1);
/// Timeout for the rest of the log to arrive after a container has exited.
const FINAL_LOG_TIMEOUT: Duration = Duration::from_secs(5);

/// A started container. Dropping this leaves it running, to be adopted later.
pub struct Container {
    id: String,
    docker: Docker,
    stop_signal: String,
    cgroup: Option<Arc<Cgroup>>,
    state: watch::Receiver<State>,
    _follower: AbortOnDropHandle<()>,
}

/// A container that was created but not yet started.
pub struct CreatedContainer {
    id: String,
    /// The bind mounts of its subpaths, held until it starts.
    _parts: Vec<BindMount>,
}

/// Identifies one run of a container.
#[derive(Clone, Copy, Debug)]
pub struct Run<'a> {
    /// The pod's UID.
    pub uid: &'a str,
    /// The container's name.
    pub name: &'a str,
    /// The attempt number, starting at 0.
    pub attempt: u32,
}

/// The task that copies a container's log and waits for its exit.
struct Follower {
    id: String,
    docker: Docker,
    state: watch::Sender<State>,
    logs: LogSink,
    /// How much of the log has been copied.
    logged: LogCursor,
    message: PathBuf,
    has_terminal: bool,
}

impl Docker {
    /// Creates a container in the pod's sandbox, which need not be running yet.
    pub async fn make(&self, mut wanted: ContainerSpec<'_>) -> Result<CreatedContainer, DockerError> {
        let (pod, name) = (wanted.pod, &wanted.declared.name);
        crate::security::check_daemon(pod, wanted.declared, &self.inner.security_options)
            .map_err(DockerError::Call)?;
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        files::writable(&files::message_path(&self.inner.directory, uid, name, wanted.attempt))?;
        let parts = bind_sub_paths(&self.inner.directory, &mut wanted.mounts)?;
        let body = create_request::container(&wanted, &self.inner.directory, &sandbox_name(pod))
            .map_err(DockerError::Call)?;
        let id = self.create(&container_name(pod, name, wanted.attempt), body).await?;
        Ok(CreatedContainer { id, _parts: parts })
    }

    /// Starts a container created by [`Docker::make`], and removes it if that fails.
    pub async fn start(&self, made: CreatedContainer) -> Result<String, DockerError> {
        let id = &made.id;
        if let Err(error) = self.inner.client.start_container(id, None::<StartContainerOptions>).await {
            self.remove(id).await?;
            return Err(match &error {
                ApiError::DockerResponseServerError { message, .. } => {
                    DockerError::CannotRun(message.clone())
                }
                _ => error.into(),
            });
        }
        Ok(made.id)
    }

    /// Removes an existing container that was never started.
    pub async fn discard(&self, found: Found) -> Result<(), DockerError> {
        self.remove(&found.id).await
    }

    /// Adopts and monitors an existing container. Its output after `logged` goes to `logs`.
    pub async fn follow_found(
        &self,
        found: Found,
        run: Run<'_>,
        logs: LogSink,
        logged: Option<Timestamp>,
    ) -> Result<Container, DockerError> {
        let message = files::message_path(&self.inner.directory, run.uid, run.name, run.attempt);
        self.follow(found.id, message, logs, logged).await
    }

    /// Monitors a container that was just started.
    pub async fn follow_new(
        &self,
        id: String,
        run: Run<'_>,
        logs: LogSink,
    ) -> Result<Container, DockerError> {
        let message = files::message_path(&self.inner.directory, run.uid, run.name, run.attempt);
        self.follow(id, message, logs, None).await
    }

    async fn follow(
        &self,
        id: String,
        message: PathBuf,
        logs: LogSink,
        logged: Option<Timestamp>,
    ) -> Result<Container, DockerError> {
        let found = self.inner.client.inspect_container(&id, None).await?;
        let started_at = time(found.state.as_ref().and_then(|state| state.started_at.as_deref()));
        let started_at = started_at.unwrap_or_else(Timestamp::now);
        let (state, receiver) = watch::channel(State::Running { started_at });
        let pid = found.state.and_then(|state| state.pid).and_then(|pid| u32::try_from(pid).ok());
        let has_terminal = found.config.as_ref().is_some_and(|config| config.tty == Some(true));
        let signal = found.config.and_then(|config| config.stop_signal).filter(|signal| !signal.is_empty());
        let logged = LogCursor::up_to(logged);
        let follower =
            Follower { id: id.clone(), docker: self.clone(), state, logs, logged, message, has_terminal };
        Ok(Container {
            id: prefixed_id(&id),
            docker: self.clone(),
            stop_signal: signal.unwrap_or_else(|| "SIGTERM".to_owned()),
            cgroup: pid.filter(|pid| *pid != 0).and_then(Cgroup::of_process).map(Arc::new),
            state: receiver,
            _follower: AbortOnDropHandle::new(tokio::spawn(follower.run())),
        })
    }

    /// A placeholder for a container that was running when the agent last stopped, and has since been removed.
    pub fn lost(&self, id: &str) -> Container {
        let now = Timestamp::now();
        let ended = State::Exited {
            code: 137,
            reason: Reason::Error,
            message: "The container was removed while the node agent was not running".to_owned(),
            started_at: now,
            finished_at: now,
        };
        // No sender is needed: the state never changes.
        let (_, state) = watch::channel(ended);
        Container {
            id: id.to_owned(),
            docker: self.clone(),
            stop_signal: String::new(),
            cgroup: None,
            state,
            _follower: AbortOnDropHandle::new(tokio::spawn(async {})),
        }
    }
}

impl Container {
    pub(crate) fn daemon_resizer(&self) -> DaemonResizer {
        DaemonResizer { docker: self.docker.clone(), id: raw(&self.id).to_owned() }
    }

    /// `docker://` followed by the daemon's ID.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// Subscribes to the container's state.
    pub fn state(&self) -> watch::Receiver<State> {
        self.state.clone()
    }

    /// The container's cgroup; `None` if it exited before the lookup.
    pub fn cgroup(&self) -> Option<&Arc<Cgroup>> {
        self.cgroup.as_ref()
    }

    /// A handle for running commands in the container.
    pub fn exec(&self) -> Exec {
        Exec::new(self.exec_client())
    }

    pub(crate) fn exec_client(&self) -> ExecClient {
        ExecClient::new(self.docker.clone(), raw(&self.id).to_owned())
    }

    /// Sends the stop signal, then SIGKILL after `grace`, and waits for the exit. If cancelled, it may be called again
    /// with another grace period.
    pub async fn stop(&self, grace: Duration) {
        let mut state = self.state.clone();
        let mut ended = std::pin::pin!(async {
            let ended = state.wait_for(|state| matches!(state, State::Exited { .. })).await;
            // A closed channel means that the container is not monitored any more.
            ended.is_ok()
        });
        self.kill(&self.stop_signal).await;
        if tokio::time::timeout(grace, &mut ended).await.is_ok() {
            return;
        }
        loop {
            self.kill("SIGKILL").await;
            // Retry, since an unavailable daemon may have missed the signal.
            if tokio::time::timeout(RETRY, &mut ended).await.is_ok() {
                return;
            }
        }
    }

    async fn kill(&self, signal: &str) {
        if matches!(*self.state.borrow(), State::Exited { .. }) {
            return;
        }
        let options = KillContainerOptionsBuilder::default().signal(signal).build();
        if let Err(error) = self.docker.inner.client.kill_container(raw(&self.id), Some(options)).await {
            tracing::debug!(container = self.id, signal, %error, "failed to signal container");
        }
    }
}

impl Follower {
    async fn run(mut self) {
        let (docker, id) = (self.docker.clone(), self.id.clone());
        let last = {
            let mut ended = std::pin::pin!(end(&docker, &id));
            loop {
                // Neither future is dropped: cancelling the copy could cut a line in half.
                let mut copy = std::pin::pin!(self.copy_logs());
                tokio::select! {
                    biased;
                    last = &mut ended => {
                        finish_log(&id, copy).await;
                        break last;
                    }
                    () = &mut copy => {}
                }
                tokio::select! {
                    last = &mut ended => break last,
                    () = tokio::time::sleep(RETRY) => {}
                }
            }
        };
        // The daemon may have ended its response before the end of the log.
        finish_log(&id, self.copy_logs()).await;
        self.logs.close();
        let message = files::message(&self.message);
        let started_at = match *self.state.borrow() {
            State::Running { started_at } | State::Exited { started_at, .. } => started_at,
        };
        self.state.send_replace(exited(last, message, started_at, Timestamp::now()));
    }

    /// Copies the log to its end or, for a running container, until the daemon ends the response.
    async fn copy_logs(&mut self) {
        let since = self.logged.time.map_or(0, |time| i32::try_from(time.as_second()).unwrap_or(0));
        let options = LogsOptions {
            follow: true,
            stdout: true,
            stderr: true,
            timestamps: true,
            since,
            tail: "all".to_owned(),
            ..Default::default()
        };
        let (docker, id) = (self.docker.clone(), self.id.clone());
        let mut output = match self.has_terminal {
            true => terminal::log(docker.inner.socket.clone(), &id, since),
            false => docker.inner.client.logs(&id, Some(options)).boxed(),
        };
        let mut writers = (self.logs.writer(Stream::Stdout), self.logs.writer(Stream::Stderr));
        let mut already = self.logged;
        let before = &mut already;
        while let Some(Ok(piece)) = output.next().await {
            match piece {
                // Each chunk is a line, or part of a long one.
                LogOutput::StdErr { message } => self.copy_line(&mut writers.1, &message, before).await,
                LogOutput::StdOut { message } => self.copy_line(&mut writers.0, &message, before).await,
                LogOutput::Console { .. } | LogOutput::StdIn { .. } => {}
            }
        }
        writers.0.end();
        writers.1.end();
    }

    /// Copies a line that starts with its timestamp, unless `before` shows that it was already copied.
    async fn copy_line(&mut self, writer: &mut Writer, line: &[u8], before: &mut LogCursor) {
        let at = line.iter().position(|byte| *byte == b' ').unwrap_or(line.len());
        let timestamp = std::str::from_utf8(&line[..at]).ok().and_then(|text| text.parse::<Timestamp>().ok());
        let Some(timestamp) = timestamp.filter(|timestamp| !before.skips(*timestamp)) else { return };
        write(&self.logs, writer, timestamp, line.get(at + 1..).unwrap_or_default()).await;
        self.logged.add(timestamp);
    }
}

/// Waits, with a timeout, for the log of an exited container to be copied.
async fn finish_log(id: &str, copy: impl Future<Output = ()>) {
    if tokio::time::timeout(FINAL_LOG_TIMEOUT, copy).await.is_err() {
        tracing::warn!(container = id, "timed out reading the end of the container's log");
    }
}

async fn write(logs: &LogSink, writer: &mut Writer, timestamp: Timestamp, mut line: &[u8]) {
    writer.set_time(timestamp);
    while !line.is_empty() {
        match writer.write(line) {
            0 => logs.has_room().await,
            taken => line = &line[taken..],
        }
    }
}

/// Waits for a container to exit, retrying across daemon outages. `None` if it was removed.
pub(crate) async fn end(docker: &Docker, id: &str) -> Option<ContainerState> {
    loop {
        let options = WaitContainerOptions { condition: "not-running".to_owned() };
        let mut wait = docker.inner.client.wait_container(id, Some(options));
        // The result is ignored, since a non-zero exit code is an error too. The inspect call is authoritative.
        wait.next().await;
        match docker.inner.client.inspect_container(id, None).await {
            Ok(found) => match found.state {
                Some(state) if state.running != Some(true) => return Some(state),
                _ => {}
            },
            Err(error) if is_missing(&error) => return None,
            Err(error) => tracing::debug!(container = id, %error, "failed to inspect container; retrying"),
        }
        tokio::time::sleep(RETRY).await;
    }
}

/// Builds the exit state from the daemon's state and the termination message.
fn exited(last: Option<ContainerState>, message: String, started_at: Timestamp, now: Timestamp) -> State {
    let Some(last) = last else {
        let message = "The container was removed".to_owned();
        return State::Exited { code: 137, reason: Reason::Error, message, started_at, finished_at: now };
    };
    let code = last.exit_code.and_then(|code| i32::try_from(code).ok()).unwrap_or(137);
    let reason = match (last.oom_killed, code) {
        (Some(true), _) => Reason::OomKilled,
        (_, 0) => Reason::Completed,
        _ => Reason::Error,
    };
    let failed = last.error.filter(|error| !error.is_empty());
    let message = if message.is_empty() { failed.unwrap_or_default() } else { message };
    State::Exited {
        code,
        reason,
        message,
        started_at: time(last.started_at.as_deref()).unwrap_or(started_at),
        finished_at: time(last.finished_at.as_deref()).unwrap_or(now),
    }
}

/// Parses a timestamp from the daemon, where the year 1 means never.
fn time(text: Option<&str>) -> Option<Timestamp> {
    text?.parse::<Timestamp>().ok().filter(|time| *time > Timestamp::UNIX_EPOCH)
}

pub(crate) fn prefixed_id(id: &str) -> String {
    format!("docker://{id}")
}

fn raw(prefixed: &str) -> &str {
    prefixed.trim_start_matches("docker://")
}

impl std::fmt::Debug for Container {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Container").field("id", &self.id).field("state", &*self.state.borrow()).finish()
    }
}

/// Creates bind mounts for the subpaths among these mounts, since the daemon needs paths rather than descriptors.
fn bind_sub_paths(home: &Path, mounts: &mut [Mount]) -> Result<Vec<BindMount>, DockerError> {
    let parts = mounts.iter_mut().filter(|mount| mount.held.is_some()).map(|mount| {
        let part = BindMount::new(home, &mount.host_path);
        let part =
            part.map_err(|source| DockerError::File { path: mount.guest_path.clone().into(), source })?;
        part.path().clone_into(&mut mount.host_path);
        Ok(part)
    });
    parts.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exit_is_reported_in_kubernetes_terms() {
        let now = Timestamp::UNIX_EPOCH;
        let state = |code, oom| ContainerState {
            exit_code: Some(code),
            oom_killed: Some(oom),
            error: Some("e".into()),
            started_at: Some("2026-01-01T00:00:00.5Z".into()),
            finished_at: Some("0001-01-01T00:00:00Z".into()),
            ..Default::default()
        };
        for (last, termination_message, want) in [
            (Some(state(0, false)), "", (0, Reason::Completed, "e")),
            (Some(state(3, false)), "bye", (3, Reason::Error, "bye")),
            (Some(state(137, true)), "", (137, Reason::OomKilled, "e")),
            (None, "", (137, Reason::Error, "The container was removed")),
        ] {
            let State::Exited { code, reason, message, finished_at, .. } =
                exited(last, termination_message.into(), now, now)
            else {
                panic!("it has ended")
            };
            assert_eq!((code, reason, message.as_str()), want);
            assert_eq!(finished_at, now, "a time that the daemon does not know");
        }
    }
}
