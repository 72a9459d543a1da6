//! Code shared by the long-running `server` and `node` commands: flags, notifications to systemd, and restarts.
//!
//! SIGHUP executes the binary again in this process. SIGUSR2, which the units send for `systemctl restart`, passes the
//! listeners to systemd and exits. Either way the node's pods stay assigned to it and its ports stay open.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::FutureExt as _;
use isopod_node::handover::{self, Listeners};
use sd_notify::NotifyState;
use tokio::signal::unix::{Signal, SignalKind, signal};

use super::logging;
use crate::output::{self, Format};
use crate::{block_on, signals};

/// Flags that a restart must not repeat.
pub(super) const ONE_START_FLAGS: [&str; 3] = ["--init", "--force-new-cluster", "--reseed"];

/// The name of the descriptors in systemd's store. It is short, because one environment variable repeats it for each.
const STORE_NAME: &str = "l";
/// Linux passes at most 253 descriptors in one message.
const DESCRIPTORS_PER_MESSAGE: usize = 250;
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);
/// Lets connections that were just accepted send their first request, before idle ones are closed.
const SETTLE: Duration = Duration::from_millis(200);

/// Time for the runtime to deliver a signal that its handler has just caught.
const SIGNAL_DELIVERY: Duration = Duration::from_millis(10);

/// The restart to perform once the command has stopped, if any.
static RESTART: Mutex<Option<Restart>> = Mutex::new(None);

struct Restart {
    listeners: Listeners,
    by_systemd: bool,
    /// SIGTERM, SIGINT and SIGUSR2, which may arrive while the command stops.
    signals: [Signal; 3],
}

impl Restart {
    /// Applies the signals received since the restart began. From here on they terminate the process, so that none is
    /// lost.
    async fn confirm(mut self) -> Option<Restart> {
        for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGUSR2] {
            #[expect(unsafe_code, reason = "tokio never uninstalls a handler")]
            // SAFETY: the default action runs no code in this process.
            unsafe {
                libc::signal(signal, libc::SIG_DFL)
            };
        }
        tokio::time::sleep(SIGNAL_DELIVERY).await;
        let [terminate, interrupt, user] =
            self.signals.each_mut().map(|signal| signal.recv().now_or_never().is_some());
        self.by_systemd |= user && is_under_systemd();
        (!terminate && !interrupt).then_some(self)
    }
}

fn is_under_systemd() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Flags of both commands.
#[derive(clap::Args)]
pub(super) struct ServiceFlags {
    /// TOML file whose keys are the flags of this command; the command line and the environment take precedence
    #[arg(long, env = "ISOPOD_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    /// Check the flags and the configuration file, and exit
    #[arg(long)]
    pub(super) check_config: bool,
    /// Format of the log on standard error
    #[arg(long, env = "ISOPOD_LOG_FORMAT", value_name = "FORMAT", value_enum, default_value_t = Format::Text)]
    log_format: Format,
}

impl ServiceFlags {
    pub(super) fn start_logging(&self) {
        logging::to_stderr(self.log_format);
    }

    /// Ends `--check-config` after all checks have passed.
    pub(super) fn finish_check(&self) {
        let file = self.config.as_ref().map(|file| format!(" and {}", file.display())).unwrap_or_default();
        output::note(format_args!("no errors in the flags{file}"));
    }
}

/// Runs `server` or `node`, and then the restart that was requested, if any.
pub(super) fn run(command: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    hide_token()?;
    if handover::adopt().context("cannot take over the listeners of the previous process")? {
        // Otherwise systemd's copies would keep closed ports open.
        notify(&[NotifyState::FdStoreRemove, NotifyState::FdName(STORE_NAME)]);
    }
    let mut restart = None;
    block_on(async {
        // From here on SIGHUP does not end the process.
        drop(signal(SignalKind::hangup())?);
        command.await?;
        let requested = RESTART.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(requested) = requested {
            restart = requested.confirm().await;
        }
        Ok(())
    })?;
    match restart {
        None => Ok(()),
        Some(Restart { listeners, by_systemd: false, .. }) => {
            listeners.keep_across_exec()?;
            Err(next_command().exec()).context("cannot execute the binary again")
        }
        Some(Restart { listeners, .. }) => {
            let state = [NotifyState::FdStore, NotifyState::FdName(STORE_NAME)];
            let descriptors = listeners.descriptors();
            let mut messages = descriptors.chunks(DESCRIPTORS_PER_MESSAGE);
            let sent = messages.try_for_each(|descriptors| sd_notify::notify_with_fds(&state, descriptors));
            sent.context("cannot pass the listeners to systemd")
        }
    }
}

/// Executes the binary again with `--token` in its environment instead, since every user can read a process's arguments.
fn hide_token() -> anyhow::Result<()> {
    let (mut given, mut kept, mut token) = (std::env::args_os(), Vec::new(), None);
    let name = given.next().unwrap_or_default();
    while let Some(argument) = given.next() {
        match argument.to_str().and_then(|text| text.strip_prefix("--token")) {
            Some("") => token = given.next(),
            Some(value) if value.starts_with('=') => token = Some(value[1..].into()),
            _ => kept.push(argument),
        }
    }
    let Some(token) = token else { return Ok(()) };
    let error =
        Command::new(std::env::current_exe()?).arg0(name).args(kept).env("ISOPOD_TOKEN", token).exec();
    Err(error).context("cannot hide --token from the process list: set ISOPOD_TOKEN instead")
}

/// Notifies systemd that the process is ready.
pub(super) fn ready() {
    notify(&[NotifyState::Ready]);
}

fn notify(state: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(state) {
        tracing::warn!(%error, "failed to notify systemd at $NOTIFY_SOCKET");
    }
}

/// Resolves when the command must stop, either permanently or for a restart.
pub(super) async fn stop_requested() {
    // Cancel-safe: a restart takes effect only in a step that does not wait.
    tokio::select! {
        () = signals::interrupted() => {
            RESTART.lock().unwrap_or_else(PoisonError::into_inner).take();
            notify(&[NotifyState::Stopping]);
        }
        () = restart_requested() => {}
    }
}

async fn restart_requested() {
    let [mut hangup, terminate, interrupt, mut user] =
        [SignalKind::hangup(), SignalKind::terminate(), SignalKind::interrupt(), SignalKind::user_defined2()]
            .map(|kind| signal(kind).expect("these signals can be handled on Linux"));
    loop {
        // Cancel-safe: the signal of the branch that is not selected stays pending.
        let by_systemd = tokio::select! {
            _ = hangup.recv() => false,
            _ = user.recv() => is_under_systemd(),
        };
        let begun = check_next_command()
            .await
            .and_then(|()| handover::begin().context("cannot duplicate the listeners"));
        match begun {
            Ok(listeners) => {
                tracing::info!("restarting; pods stay assigned and ports stay open");
                notify(&[if by_systemd { NotifyState::Stopping } else { NotifyState::Reloading }]);
                let restart = Restart { listeners, by_systemd, signals: [terminate, interrupt, user] };
                *RESTART.lock().unwrap_or_else(PoisonError::into_inner) = Some(restart);
                return tokio::time::sleep(SETTLE).await;
            }
            // systemd is waiting for the exit, and would kill the process.
            Err(error) if by_systemd => {
                tracing::error!(error = format!("{error:#}"), "cannot hand over; shutting down normally");
                return notify(&[NotifyState::Stopping]);
            }
            Err(error) => {
                tracing::error!(error = format!("{error:#}"), "not restarting");
                // `systemctl reload` waits for the readiness notification.
                ready();
            }
        }
    }
}

/// The command line of this process. The binary is looked up by name again, so a replaced file or link takes effect.
fn next_command() -> Command {
    let mut arguments = std::env::args_os();
    let mut command = Command::new(arguments.next().unwrap_or_else(|| OsString::from("isopod")));
    command.args(arguments.filter(|argument| !ONE_START_FLAGS.iter().any(|flag| argument == flag)));
    command
}

/// Also fails for a release that cannot take listeners over, because such a release lacks the flag.
async fn check_next_command() -> anyhow::Result<()> {
    let mut command = tokio::process::Command::from(next_command());
    command.arg("--check-config").env("ISOPOD_LOG_FORMAT", "text").stdin(Stdio::null()).kill_on_drop(true);
    let output = tokio::time::timeout(CHECK_TIMEOUT, command.output()).await;
    let output = output.context("--check-config timed out")?.context("cannot run the binary")?;
    ensure!(
        output.status.success(),
        "--check-config failed: {}",
        String::from_utf8_lossy(&output.stderr).trim()
    );
    Ok(())
}
