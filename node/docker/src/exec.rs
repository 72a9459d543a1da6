//! Runs a command in a container to completion, for probes and hooks.

use std::time::Duration;

use bollard::container::LogOutput;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use futures::StreamExt;
use isopod_node_pod::exec::ExecOutput;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Docker, told};

/// What a probe or hook may say; more is read and dropped.
const OUTPUT_BYTES: usize = 10 * 1024;
/// How long the daemon may take to name the process of a program that is to be killed.
const KILL_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs programs in one container.
#[derive(Clone, Debug)]
pub(crate) struct ExecClient {
    pub(crate) docker: Docker,
    pub(crate) container: String,
}

impl ExecClient {
    pub(crate) fn new(docker: Docker, container: String) -> Self {
        Self { docker, container }
    }

    /// Runs a program to its end, or kills it after `timeout`. `Err` says why it could not be run.
    pub(crate) async fn run(&self, command: &[String], timeout: Duration) -> Result<ExecOutput, String> {
        let mut made = None;
        if let Ok(done) = tokio::time::timeout(timeout, self.run_to_end(command, &mut made)).await {
            return done;
        }
        if let Some(id) = made
            && !matches!(tokio::time::timeout(KILL_TIMEOUT, self.kill(&id)).await, Ok(Some(())))
        {
            tracing::debug!(container = self.container, "failed to kill a command that timed out");
        }
        Err(format!("command {:?} timed out", command.join(" ")))
    }

    /// Kills a program, for which the daemon has no call. `None` if it was not.
    async fn kill(&self, id: &str) -> Option<()> {
        let pid = self.pid(id).await?;
        // Held before it is looked at: the signal goes to this process or to none, whoever gets its number.
        let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        // The number means another process here if the daemon is in another namespace, or the program has just ended.
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        if !groups.contains(&self.container) || self.pid(id).await != Some(pid) {
            return None;
        }
        pidfd_send_signal(process, Signal::KILL).ok()
    }

    /// The daemon's number for the process of a program, while that runs.
    async fn pid(&self, id: &str) -> Option<i32> {
        let found = self.docker.inner.client.inspect_exec(id).await.ok()?;
        i32::try_from(found.pid?).ok().filter(|pid| *pid > 0 && found.running == Some(true))
    }

    /// Leaves the daemon's id of the program in `made`, for who gives up.
    async fn run_to_end(&self, command: &[String], made: &mut Option<String>) -> Result<ExecOutput, String> {
        let client = &self.docker.inner.client;
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..Default::default()
        };
        let id = client.create_exec(&self.container, config).await.map_err(|error| told(&error))?.id;
        *made = Some(id.clone());
        let started = client.start_exec(&id, None::<StartExecOptions>).await.map_err(|error| told(&error))?;
        let StartExecResults::Attached { mut output, .. } = started else {
            return Err("the Docker daemon did not attach to the command".to_owned());
        };
        let mut said = Vec::new();
        while let Some(piece) = output.next().await {
            let piece = piece.map(LogOutput::into_bytes).map_err(|error| told(&error))?;
            said.extend_from_slice(&piece[..piece.len().min(OUTPUT_BYTES - said.len())]);
        }
        let ended = client.inspect_exec(&id).await.map_err(|error| told(&error))?;
        let output = String::from_utf8_lossy(&said).into_owned();
        Ok(ExecOutput { code: ended.exit_code.unwrap_or(-1), output })
    }
}
