//! Queues events in memory and writes them in batches, so that no request waits for the disk.

use std::io::{self, Read as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

use crate::file::{LogFile, Rotation};
use crate::policy::{self, Policy};

/// Capacity of the write queue. Further events are dropped and counted.
const QUEUE_BYTES_MAX: usize = 64 << 20;
const POLICY_BYTES_MAX: u64 = 1 << 20;
/// The pause after a batch, which limits the rate of syncs, and after a failure.
const BATCH_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a stopping member waits for its last events to be written.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// How requests are handled while the log cannot be written.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnFailure {
    /// They are served.
    Continue,
    /// They are rejected; see [`AuditLog::rejection`].
    Reject,
}

/// The settings of an audit log.
#[derive(Debug, Clone)]
pub struct Config {
    /// The file, or `-` for standard output.
    pub path: PathBuf,
    /// The policy; `None` records metadata.
    pub policy_file: Option<PathBuf>,
    /// The limits of its files.
    pub rotation: Rotation,
    /// How requests are handled while it cannot be written.
    pub on_failure: OnFailure,
}

/// Why the log was not opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The policy file cannot be read or is invalid.
    #[error("cannot use the audit policy {path}: {reason}")]
    Policy {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// The log's file cannot be opened.
    #[error("cannot open the audit log {path}")]
    Open {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

/// A cheap handle of a member's audit log.
#[derive(Clone)]
pub struct AuditLog(Arc<Shared>);

struct Shared {
    policy: Policy,
    file: LogFile,
    on_failure: OnFailure,
    queue: Mutex<Queue>,
    /// Held during a flush, to keep the order of events.
    writing: Mutex<()>,
    queued: Notify,
    events: Counter,
    dropped: Counter,
    queue_bytes: Gauge,
}

#[derive(Default)]
struct Queue {
    lines: Vec<String>,
    /// Includes the lines that are being written.
    bytes: usize,
    failure: Option<String>,
}

impl AuditLog {
    /// Reads the policy and checks that the file can be opened. Blocks.
    pub fn open(config: &Config) -> Result<AuditLog, Error> {
        let policy = match &config.policy_file {
            Some(path) => read_policy(path).map_err(|reason| Error::Policy { path: path.clone(), reason })?,
            None => Policy::parse(policy::DEFAULT.as_bytes()).expect("the default policy is valid"),
        };
        let file = LogFile { path: config.path.clone(), rotation: config.rotation };
        if !file.is_stdout() {
            let directory = config.path.parent().unwrap_or(Path::new(""));
            match std::fs::create_dir_all(directory).and_then(|()| file.open()).and_then(|_| file.prune()) {
                Err(source) if source.kind() != io::ErrorKind::StorageFull => {
                    return Err(Error::Open { path: config.path.clone(), source });
                }
                _ => {}
            }
        }
        Ok(AuditLog(Arc::new(Shared {
            policy,
            file,
            on_failure: config.on_failure,
            queue: Mutex::default(),
            writing: Mutex::default(),
            queued: Notify::new(),
            events: Counter::default(),
            dropped: Counter::default(),
            queue_bytes: Gauge::default(),
        })))
    }

    /// Adds the log's metrics.
    pub fn register(&self, registry: &mut Registry) {
        let Shared { events, dropped, queue_bytes, .. } = &*self.0;
        registry.register("apiserver_audit_event", "Audit events generated", events.clone());
        registry.register("apiserver_audit_error", "Audit events dropped from a full queue", dropped.clone());
        registry.register("isopod_audit_queue_bytes", "Audit events not yet written", queue_bytes.clone());
    }

    /// The reason to reject requests now, if any.
    pub fn rejection(&self) -> Option<String> {
        if self.0.on_failure == OnFailure::Continue {
            return None;
        }
        let queue = self.queue();
        let is_behind = queue.bytes > QUEUE_BYTES_MAX / 2;
        let cause = queue.failure.as_deref().or(is_behind.then_some("its disk is too slow"))?;
        Some(format!("cannot write the audit log {}: {cause}", self.0.file.path.display()))
    }

    /// Writes events until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        let write = async {
            loop {
                self.0.queued.notified().await;
                while !self.flush().await {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                tokio::time::sleep(BATCH_INTERVAL).await;
            }
        };
        shutdown.run_until_cancelled(write).await;
    }

    /// Writes the last events, once no request is left.
    pub async fn close(&self) {
        if tokio::time::timeout(CLOSE_TIMEOUT, self.flush()).await != Ok(true) {
            let bytes = self.queue().bytes;
            tracing::error!(path = %self.0.file.path.display(), bytes, "stopping with unwritten audit events");
        }
    }

    pub(crate) fn policy(&self) -> &Policy {
        &self.0.policy
    }

    pub(crate) fn push(&self, line: String) {
        self.0.events.inc();
        let mut queue = self.queue();
        if queue.bytes + line.len() > QUEUE_BYTES_MAX {
            if (self.0.dropped.inc() + 1).is_power_of_two() {
                tracing::error!(dropped = self.0.dropped.get(), "dropping audit events: the queue is full");
            }
            return;
        }
        queue.bytes += line.len();
        queue.lines.push(line);
        self.0.queue_bytes.set(queue.bytes as i64);
        self.0.queued.notify_one();
    }

    /// Returns whether all events were written. The others stay queued.
    async fn flush(&self) -> bool {
        let log = self.clone();
        tokio::task::spawn_blocking(move || log.write_queued()).await.unwrap_or(false)
    }

    fn write_queued(&self) -> bool {
        let _writing = self.0.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut lines = std::mem::take(&mut self.queue().lines);
        let (mut bytes, mut failure) = (0, None);
        while !lines.is_empty() && failure.is_none() {
            match self.0.file.append(&lines) {
                Ok(count) => bytes += lines.drain(..count).map(|line| line.len()).sum::<usize>(),
                Err(error) => failure = Some(error.to_string()),
            }
        }
        let (mut queue, path) = (self.queue(), self.0.file.path.display());
        match (&queue.failure, &failure) {
            (None, Some(error)) => {
                tracing::error!(%path, error, "failed to write the audit log; queueing events")
            }
            (Some(_), None) => tracing::info!(%path, "the audit log is written again"),
            _ => {}
        }
        lines.append(&mut queue.lines);
        *queue = Queue { lines, bytes: queue.bytes - bytes, failure };
        self.0.queue_bytes.set(queue.bytes as i64);
        queue.failure.is_none()
    }

    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn read_policy(path: &Path) -> Result<Policy, String> {
    let mut text = Vec::new();
    let read = std::fs::File::open(path).and_then(|file| file.take(POLICY_BYTES_MAX).read_to_end(&mut text));
    if read.map_err(|error| error.to_string())? as u64 == POLICY_BYTES_MAX {
        return Err("it is larger than 1 MiB".to_owned());
    }
    Policy::parse(&text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_wait_in_order_for_a_full_disk_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("audit.log");
        std::os::unix::fs::symlink("/dev/full", &path).unwrap();
        let rotation = Rotation::default();
        let config =
            Config { path: path.clone(), policy_file: None, rotation, on_failure: OnFailure::Reject };
        let log = AuditLog::open(&config).unwrap();
        log.push("first\n".into());
        assert!(!log.write_queued());
        assert!(log.rejection().unwrap().contains("audit.log: No space left"));
        log.push("x".repeat(QUEUE_BYTES_MAX));
        log.push("second\n".into());
        std::fs::remove_file(&path).unwrap();
        assert!(log.write_queued());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "first\nsecond\n");
        assert_eq!((log.rejection(), log.0.dropped.get(), log.queue().bytes), (None, 1, 0));
    }
}
