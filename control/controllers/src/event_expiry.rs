//! Deletes Events an hour after their last occurrence, and caps their total number.

use std::time::Duration;

use futures::future::join_all;
use isopod_raft_store::{KeyRange, Revision, Snapshot};
use isopod_reconcile::cache::ObjectKey;
use isopod_spec::{helpers, registry};
use isopod_storage::objects::{DeleteOptions, Objects};
use isopod_storage::stored::try_decode;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;
use tokio_util::sync::CancellationToken;

/// How long an Event is retained, as in Kubernetes.
const RETENTION: Duration = Duration::from_secs(3600);
/// Approximate limit on the number of Events (twenty megabytes). Normal ones are deleted before warnings, old before
/// new.
const EVENTS_MAX: usize = 20_000;
/// Interval between scans for expired Events.
const PERIOD: Duration = Duration::from_secs(60);
/// Maximum number of concurrent deletions.
const CONCURRENT_DELETES: usize = 256;

/// The fields of an Event that expiry depends on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct EventSummary {
    is_warning: bool,
    /// The time of the last occurrence, if known.
    at: Option<Timestamp>,
    key: ObjectKey,
    written: Revision,
}

/// Deletes old events until `shutdown`.
pub async fn run(objects: Objects, shutdown: CancellationToken) {
    let mut ticks = tokio::time::interval(PERIOD);
    loop {
        // Cancel-safe: a cancelled `tick` does not consume the tick.
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = ticks.tick() => expire(&objects, Timestamp::now()).await,
        }
    }
}

/// Deletes the Events that have expired at `now`, and those over the limit.
pub(crate) async fn expire(objects: &Objects, now: Timestamp) {
    let surplus = surplus(summaries(&objects.store().snapshot()), EVENTS_MAX, now);
    for events in surplus.chunks(CONCURRENT_DELETES) {
        let deletions = events.iter().map(|event| async {
            let resource_version = Some(event.written.0.to_string());
            let options = DeleteOptions { resource_version, ..DeleteOptions::default() };
            // A failed deletion is retried in a minute.
            let _ = objects.delete::<Event>(event.key.namespace(), event.key.name(), &options).await;
        });
        join_all(deletions).await;
    }
}

/// Summarizes all Events. They are decoded one by one, because decoded together they would take several times their
/// stored size.
fn summaries(snapshot: &Snapshot) -> Vec<EventSummary> {
    let prefix = registry::kind_of::<Event>().prefix(None);
    let length = prefix.len();
    let events = snapshot.range(&KeyRange::prefix(prefix));
    let summaries = events.filter_map(|(key, entry)| {
        let event = try_decode::<Event>(entry).ok()?;
        let key = ObjectKey::from_store(&key[length..])?;
        let is_warning = event.type_.as_deref() == Some("Warning");
        Some(EventSummary { is_warning, at: last_happened(&event), key, written: entry.modified })
    });
    summaries.collect()
}

/// The Events to delete so that at most `most` remain, none of them expired.
fn surplus(mut summaries: Vec<EventSummary>, most: usize, now: Timestamp) -> Vec<EventSummary> {
    let is_old = |event: &mut EventSummary| {
        event.at.is_some_and(|at| helpers::remaining(&helpers::stamp(at), RETENTION, now).is_none())
    };
    let mut surplus: Vec<EventSummary> = summaries.extract_if(.., is_old).collect();
    if let Some(more) = summaries.len().checked_sub(most).filter(|more| *more > 0) {
        summaries.sort_unstable();
        surplus.extend(summaries.drain(..more));
    }
    surplus
}

fn last_happened(event: &Event) -> Option<Timestamp> {
    let series =
        event.series.as_ref().and_then(|series| series.last_observed_time.as_ref()).map(|time| time.0);
    let last = event.last_timestamp.as_ref().map(|time| time.0);
    let first = event.event_time.as_ref().map(|time| time.0);
    let created = event.metadata.creation_timestamp.as_ref().map(|time| time.0);
    [series, last, first, created].into_iter().flatten().max()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn summary(name: &str, is_warning: bool, second: i64) -> EventSummary {
        EventSummary {
            is_warning,
            at: Some(at(second)),
            key: ObjectKey::new("ns", name),
            written: Revision(1),
        }
    }

    fn names(events: &[EventSummary]) -> Vec<&str> {
        events.iter().map(|event| event.key.name()).collect()
    }

    #[test]
    fn an_event_expires_an_hour_after_it_last_happened() {
        let mut event = Event::default();
        assert_eq!(last_happened(&event), None);
        event.metadata.creation_timestamp = Some(helpers::stamp(at(0)));
        assert_eq!(last_happened(&event), Some(at(0)));
        event.last_timestamp = Some(helpers::stamp(at(1800)));
        assert_eq!(last_happened(&event), Some(at(1800)));

        let events = || vec![summary("old", true, 0), summary("young", false, 1800)];
        assert_eq!(names(&surplus(events(), 10, at(3599))), [""; 0]);
        assert_eq!(names(&surplus(events(), 10, at(3600))), ["old"]);
        assert_eq!(names(&surplus(events(), 10, at(5400))), ["old", "young"]);
        let timeless = EventSummary { at: None, ..summary("a", true, 0) };
        assert_eq!(names(&surplus(vec![timeless], 10, at(9999))), [""; 0], "nothing is known of its age");
    }

    #[test]
    fn of_too_many_events_the_oldest_ordinary_ones_go_first() {
        let events = vec![summary("warning", true, 1), summary("new", false, 3), summary("old", false, 2)];
        assert_eq!(names(&surplus(events.clone(), 3, at(10))), [""; 0]);
        assert_eq!(names(&surplus(events.clone(), 2, at(10))), ["old"]);
        assert_eq!(names(&surplus(events, 0, at(10))), ["old", "new", "warning"]);
    }
}
