//! Runs a command in a container to completion, for probes and hooks.

use std::time::Duration;

use bollard::container::LogOutput;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use futures::StreamExt;
use isopod_node_pod::exec::ExecOutput;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use crate::{Docker, error_message};

/// Maximum output of a probe or hook; the rest is read and discarded.
const OUTPUT_BYTES: usize = 10 * 1024;
/// Timeout for the daemon to report the PID of a program to kill.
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

    /// Runs a program to completion, or kills it after `timeout`. `Err` is the reason why it could not be run.
    pub(crate) async fn run(&self, command: &[String], timeout: Duration) -> Result<ExecOutput, String> {
        let mut exec_id = None;
        if let Ok(done) = tokio::time::timeout(timeout, self.run_to_end(command, &mut exec_id)).await {
            return done;
        }
        if let Some(id) = exec_id
            && !matches!(tokio::time::timeout(KILL_TIMEOUT, self.kill(&id)).await, Ok(Some(())))
        {
            tracing::debug!(container = self.container, "failed to kill a command that timed out");
        }
        Err(format!("command {:?} timed out", command.join(" ")))
    }

    /// Kills a program directly, since the daemon has no API for it. `None` if it was not killed.
    async fn kill(&self, id: &str) -> Option<()> {
        let pid = self.pid(id).await?;
        // Open the pidfd before the checks, so that the signal cannot reach another process if the PID is reused.
        let process = pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()?;
        // The PID refers to another process if the daemon is in another PID namespace, or the program has just exited.
        let groups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
        if !groups.contains(&self.container) || self.pid(id).await != Some(pid) {
            return None;
        }
        pidfd_send_signal(process, Signal::KILL).ok()
    }

    /// The PID that the daemon reports for a running program.
    async fn pid(&self, id: &str) -> Option<i32> {
        let found = self.docker.inner.client.inspect_exec(id).await.ok()?;
        i32::try_from(found.pid?).ok().filter(|pid| *pid > 0 && found.running == Some(true))
    }

    /// Stores the exec ID in `exec_id`, so that the caller can kill the program after a timeout.
    async fn run_to_end(
        &self,
        command: &[String],
        exec_id: &mut Option<String>,
    ) -> Result<ExecOutput, String> {
        let client = &self.docker.inner.client;
        let config = ExecConfig {
            attach_stdout: Some(true),
            attach_stderr: Some(true),
            cmd: Some(command.to_vec()),
            ..Default::default()
        };
        let id = client.create_exec(&self.container, config).await.map_err(|error| error_message(&error))?.id;
        *exec_id = Some(id.clone());
        let started =
            client.start_exec(&id, None::<StartExecOptions>).await.map_err(|error| error_message(&error))?;
        let StartExecResults::Attached { mut output, .. } = started else {
            return Err("the Docker daemon did not attach to the command".to_owned());
        };
        let mut captured = Vec::new();
        while let Some(piece) = output.next().await {
            let piece = piece.map(LogOutput::into_bytes).map_err(|error| error_message(&error))?;
            captured.extend_from_slice(&piece[..piece.len().min(OUTPUT_BYTES - captured.len())]);
        }
        let ended = client.inspect_exec(&id).await.map_err(|error| error_message(&error))?;
        let output = String::from_utf8_lossy(&captured).into_owned();
        Ok(ExecOutput { code: ended.exit_code.unwrap_or(-1), output })
    }
}
