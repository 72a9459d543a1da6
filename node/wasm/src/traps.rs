//! Counts a container's traps and writes them to its log.

use std::fmt::Display;

use isopod_node_pod::logs::LogSink;
use isopod_node_pod::stats::Traps;
use tokio::sync::watch;

use crate::failure::Failure;
use crate::runtime_log::RuntimeLog;

/// Counts failures. Subscribers see the totals and the latest message.
pub(crate) struct TrapLog {
    traps: watch::Sender<Traps>,
    log: RuntimeLog,
}

impl TrapLog {
    pub(crate) fn new(logs: LogSink) -> Self {
        Self { traps: watch::Sender::default(), log: RuntimeLog::new(logs) }
    }

    /// The log of another component of the same container. They share the counts.
    pub(crate) fn share(&self, logs: LogSink) -> Self {
        Self { traps: self.traps.clone(), log: RuntimeLog::new(logs) }
    }

    /// Records that `what` (a request or a command) trapped or ran out of memory. Other failures are ignored.
    pub(crate) fn record(&self, what: &dyn Display, failure: &Failure) {
        let (text, out_of_memory) = match failure {
            Failure::Trap(text) => (text, 0),
            Failure::OutOfMemory(text) => (text, 1),
            Failure::NoRoom | Failure::Cancelled => return,
        };
        self.log.write(&format_args!("{what} failed: {text}"));
        self.traps.send_modify(|traps| {
            traps.total += 1;
            traps.out_of_memory += out_of_memory;
            traps.last = Some(text.as_str().into());
        });
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Traps> {
        self.traps.subscribe()
    }
}
