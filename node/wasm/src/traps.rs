//! Failures of a container's guests: counted, and told in its log.

use std::fmt::Display;

use isopod_node_pod::logs::LogSink;
use isopod_node_pod::stats::Traps;
use tokio::sync::watch;

use super::failure::Failure;
use super::remarks::Remarks;

/// Counts failures. Those who watch see the latest, however many there are.
pub(super) struct TrapLog {
    traps: watch::Sender<Traps>,
    remarks: Remarks,
}

impl TrapLog {
    pub(super) fn new(logs: LogSink) -> Self {
        Self { traps: watch::Sender::default(), remarks: Remarks::new(logs) }
    }

    /// Takes down that `what` (a request, a command) failed, unless it was ended from outside.
    pub(super) fn record(&self, what: &dyn Display, failure: &Failure) {
        let (text, out_of_memory) = match failure {
            Failure::Trap(text) => (text, 0),
            Failure::OutOfMemory(text) => (text, 1),
            Failure::NoRoom | Failure::Cancelled => return,
        };
        self.remarks.say(&format_args!("{what} failed: {text}"));
        self.traps.send_modify(|traps| {
            traps.total += 1;
            traps.out_of_memory += out_of_memory;
            traps.last = Some(text.as_str().into());
        });
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Traps> {
        self.traps.subscribe()
    }
}
