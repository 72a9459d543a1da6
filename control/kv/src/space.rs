//! Keeps key-value data out of the disk space that the API needs.
//!
//! Every member stores every write, so the member that receives a write also considers the other members' disks. Data
//! may grow while a majority has free space: the API then keeps its quorum, and one full disk stops no writes.

use std::convert::Infallible;
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use isopod_cluster::membership::upgrade::{MemberReport, Upgrades};
use isopod_raft_store::{MemberId, Store};
use tokio::sync::Notify;

/// The pause between two polls of the other members. Without writes, they are polled only while one lacks space.
const POLL_PAUSE: Duration = Duration::from_millis(250);
const POLL_PAUSE_WITHOUT_WRITES: Duration = Duration::from_secs(2);
/// How often a member checks whether to compact its files.
const COMPACTION_CHECK: Duration = Duration::from_secs(2);
/// Bytes that an early snapshot must leave free: one log segment of the API's store.
const COMPACTION_MARGIN: u64 = 32 << 20;

/// Returns the free bytes of this member's disk, and how many of them the API needs.
pub(crate) type Measure = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

#[derive(Default)]
pub(crate) struct Space {
    pub(crate) measure: OnceLock<Measure>,
    others: Mutex<Others>,
    written: Notify,
}

/// The latest disk reports of the other members.
#[derive(Default)]
struct Others {
    count: usize,
    /// Number of members that responded and have enough space.
    with_room: usize,
    /// Names of the members that lack space.
    without_room: Vec<String>,
}

impl Others {
    fn of(own: MemberId, reports: Vec<MemberReport>) -> Others {
        let mut others = Others::default();
        for report in reports.into_iter().filter(|report| report.id != own.0) {
            others.count += 1;
            match report.status.map(|status| status.key_value.is_some_and(|group| group.lacks_space)) {
                Ok(true) => others.without_room.push(format!("member {}", report.record.name)),
                Ok(false) => others.with_room += 1,
                Err(_) => {}
            }
        }
        others
    }

    /// The members that lack space, if no majority has enough.
    fn obstacle(&self, lacks_space: bool) -> Option<String> {
        if (self.with_room + usize::from(!lacks_space)) * 2 > self.count + 1 {
            return None;
        }
        let own = lacks_space.then_some("the member that took the request");
        let names: Vec<&str> = own.into_iter().chain(self.without_room.iter().map(String::as_str)).collect();
        (!names.is_empty()).then(|| names.join(" and "))
    }
}

impl Space {
    fn measure(&self) -> Option<(u64, u64)> {
        self.measure.get().and_then(|measure| measure())
    }

    /// Whether this member lacks space for a snapshot of `data_bytes`, in addition to the API's reserve.
    pub(crate) fn lacks(&self, data_bytes: u64) -> bool {
        self.measure().is_some_and(|(free, reserve)| free < reserve.saturating_add(data_bytes))
    }

    /// Why the group may only delete data now.
    pub(crate) fn refusal(&self, group: &Store) -> Option<String> {
        self.written.notify_one();
        let lacks_space = self.lacks(group.status().data_bytes);
        let members = self.others.lock().unwrap_or_else(PoisonError::into_inner).obstacle(lacks_space)?;
        Some(format!(
            "the write would take disk space that is reserved for the API, on {members}: delete keys, run \
             `isopod image prune`, or enlarge the disk"
        ))
    }

    /// Keeps track of the other members' disks.
    pub(crate) async fn follow(&self, own: MemberId, members: &Upgrades) -> Infallible {
        let mut is_short = false;
        loop {
            // Cancel-safe: both only wait.
            tokio::select! {
                () = self.written.notified() => {}
                () = tokio::time::sleep(POLL_PAUSE_WITHOUT_WRITES), if is_short => {}
            }
            let others = Others::of(own, members.members().await);
            is_short = !others.without_room.is_empty();
            *self.others.lock().unwrap_or_else(PoisonError::into_inner) = others;
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Frees the space of old values when the disk runs short, and again as keys are deleted. Otherwise that would wait for
    /// the log to grow, which it hardly does while writes are refused.
    pub(crate) async fn reclaim(&self, group: &Store) -> Infallible {
        let mut compacted_bytes = u64::MAX;
        loop {
            tokio::time::sleep(COMPACTION_CHECK).await;
            let bytes = group.status().data_bytes;
            if !self.lacks(bytes) {
                compacted_bytes = u64::MAX;
            } else if bytes + bytes / 10 < compacted_bytes
                && self.measure().is_some_and(|(free, _)| free >= bytes + COMPACTION_MARGIN)
            {
                compacted_bytes = bytes;
                group.compact();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn data_may_grow_while_a_majority_has_room() {
        let (room, full, silent) = (Some(false), Some(true), None);
        for (lacks_space, others, expected) in [
            (false, vec![], None),
            (true, vec![], Some("the member that took the request")),
            (true, vec![room, room], None),
            (false, vec![room, full], None),
            (false, vec![silent, silent], None),
            (false, vec![full, full], Some("member m2 and member m3")),
            (false, vec![silent, full], Some("member m3")),
        ] {
            let reports = others.iter().zip(2..).map(|(lacks_space, id)| {
                let status = lacks_space.map_or(
                    json!({"Err": "timed out"}),
                    |lacks| json!({"Ok": {"keyValue": {"lacksSpace": lacks}}}),
                );
                let record = json!({"name": format!("m{id}"), "peerAddress": "", "apiAddress": ""});
                serde_json::from_value(json!({"id": id, "record": record, "status": status})).unwrap()
            });
            let obstacle = Others::of(MemberId(1), reports.collect()).obstacle(lacks_space);
            assert_eq!(obstacle.as_deref(), expected, "{lacks_space} {others:?}");
        }
    }
}
