//! A deduplicating, delaying and rate-limited work queue. The time and the cache's revision are arguments.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Duration;

use isopod_raft_store::Revision;
use isopod_retry::exponential;
use tokio::time::Instant;

use super::metrics::QueueMetrics;
use crate::cache::ObjectKey;

/// Delay after the first failure; each further one doubles it ...
const BACKOFF_FIRST: Duration = Duration::from_millis(5);
/// ... up to this, so a persistently failing key is retried twice a minute.
const BACKOFF_MAX: Duration = Duration::from_secs(30);

/// How the work on a key ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Completion {
    /// No retry is needed.
    Succeeded,
    /// The key must be retried after a backoff.
    Failed,
}

/// A queue of keys.
#[derive(Debug, Default)]
pub(super) struct Queue {
    items: HashMap<ObjectKey, Item>,
    ready: VecDeque<ObjectKey>,
    /// Keys that wait for the cache to reach a revision.
    held: BTreeSet<(Revision, ObjectKey)>,
    /// Idle keys for which only that revision is stored; they are removed once the cache reaches it.
    lingering: BTreeSet<(Revision, ObjectKey)>,
    timers: BTreeSet<(Instant, ObjectKey)>,
    /// Recently processed keys, and when their cooldown ends.
    resting: BTreeSet<(Instant, ObjectKey)>,
    /// The cache's current revision.
    reached: Revision,
    metrics: QueueMetrics,
}

#[derive(Debug, Default)]
struct Item {
    place: Place,
    /// The key must be processed again after the current work and the cooldown.
    again: bool,
    failures: u32,
    /// The revision of the key's last writes, which the cache must reach before the key is processed again.
    floor: Revision,
    timer: Option<Instant>,
    /// When it was queued, or when its processing began.
    since: Option<Instant>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
enum Place {
    #[default]
    Nowhere,
    Ready,
    Held,
    Working,
    Resting,
}

impl Queue {
    /// An empty queue that reports to `metrics`.
    pub(super) fn new(metrics: QueueMetrics) -> Queue {
        Queue { metrics, ..Queue::default() }
    }

    /// Queues the key.
    pub(super) fn add(&mut self, key: ObjectKey, now: Instant) {
        let item = self.items.entry(key.clone()).or_default();
        match item.place {
            Place::Working | Place::Resting => {
                item.again = true;
                return;
            }
            Place::Ready | Place::Held => return,
            Place::Nowhere if item.floor > self.reached => {
                item.place = Place::Held;
                self.held.insert((item.floor, key));
            }
            Place::Nowhere => {
                item.place = Place::Ready;
                self.ready.push_back(key);
            }
        }
        item.since = Some(now);
        self.metrics.adds.inc();
        self.report_depth();
    }

    fn report_depth(&self) {
        self.metrics.depth.set(i64::try_from(self.ready.len() + self.held.len()).unwrap_or(i64::MAX));
    }

    /// Queues the key at `due` at the latest. An earlier time replaces a later one.
    pub(super) fn add_at(&mut self, key: ObjectKey, due: Instant) {
        let item = self.items.entry(key.clone()).or_default();
        if item.timer.is_some_and(|timer| timer <= due) {
            return;
        }
        if let Some(timer) = item.timer.replace(due) {
            self.timers.remove(&(timer, key.clone()));
        }
        self.timers.insert((due, key));
    }

    /// Records that the cache has reached `revision`.
    pub(super) fn reach(&mut self, revision: Revision) {
        self.reached = revision;
        while self.lingering.first().is_some_and(|(floor, _)| *floor <= revision)
            && let Some((_, key)) = self.lingering.pop_first()
        {
            self.forget_if_idle(&key);
        }
        while let Some((floor, key)) = self.held.pop_first() {
            if floor > revision {
                self.held.insert((floor, key));
                break;
            }
            self.items.entry(key.clone()).or_default().place = Place::Ready;
            self.ready.push_back(key);
        }
    }

    /// The next key that is due at `now`. It is in progress until [`Queue::done`].
    pub(super) fn take(&mut self, now: Instant) -> Option<ObjectKey> {
        while let Some((due, key)) = self.timers.first().filter(|(due, _)| *due <= now).cloned() {
            self.timers.remove(&(due, key.clone()));
            self.items.entry(key.clone()).or_default().timer = None;
            self.add(key, now);
        }
        while let Some((until, key)) = self.resting.first().filter(|(until, _)| *until <= now).cloned() {
            self.resting.remove(&(until, key.clone()));
            self.wake(&key, now);
        }
        let key = self.ready.pop_front()?;
        let item = self.items.entry(key.clone()).or_default();
        item.place = Place::Working;
        item.again = false;
        self.metrics.waited.observe(item.lap(now));
        self.report_depth();
        Some(key)
    }

    /// Finishes the work on a key. It is not processed again until the cache has reached `floor`, which covers its
    /// writes, and the cooldown `rest` has passed.
    pub(super) fn done(
        &mut self,
        key: &ObjectKey,
        ended: Completion,
        floor: Revision,
        now: Instant,
        rest: Duration,
    ) {
        let Some(item) = self.items.get_mut(key) else { return };
        item.place = Place::Resting;
        item.floor = floor;
        self.metrics.worked.observe(item.lap(now));
        match ended {
            Completion::Succeeded => item.failures = 0,
            Completion::Failed => {
                // Only the backoff determines when the key is retried.
                item.again = false;
                item.failures += 1;
                let wait = exponential(BACKOFF_FIRST, BACKOFF_MAX, item.failures);
                self.metrics.retries.inc();
                self.add_at(key.clone(), now + wait);
            }
        }
        if rest.is_zero() {
            self.wake(key, now);
        } else {
            self.resting.insert((now + rest, key.clone()));
        }
    }

    /// Ends the key's cooldown.
    fn wake(&mut self, key: &ObjectKey, now: Instant) {
        let Some(item) = self.items.get_mut(key) else { return };
        item.place = Place::Nowhere;
        if std::mem::take(&mut item.again) {
            self.add(key.clone(), now);
        }
        self.forget_if_idle(key);
    }

    /// When the next timer expires.
    pub(super) fn next_due(&self) -> Option<Instant> {
        let first = |times: &BTreeSet<(Instant, ObjectKey)>| times.first().map(|(due, _)| *due);
        [first(&self.timers), first(&self.resting)].into_iter().flatten().min()
    }

    fn forget_if_idle(&mut self, key: &ObjectKey) {
        let is_idle =
            |item: &&Item| item.place == Place::Nowhere && item.timer.is_none() && item.failures == 0;
        let Some(item) = self.items.get(key).filter(is_idle) else { return };
        if item.floor <= self.reached {
            self.items.remove(key);
        } else {
            self.lingering.insert((item.floor, key.clone()));
        }
    }
}

impl Item {
    /// Returns the seconds since the key was queued or taken, and restarts that timer at `now`.
    fn lap(&mut self, now: Instant) -> f64 {
        self.since.replace(now).map_or(0.0, |since| now.saturating_duration_since(since).as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;
    use prometheus_client::registry::Registry;

    use super::super::metrics::WorkQueues;
    use super::*;

    const NO_REST: Duration = Duration::ZERO;

    fn key(name: &str) -> ObjectKey {
        ObjectKey::new("ns", name)
    }

    fn taken(queue: &mut Queue, now: Instant) -> Vec<String> {
        std::iter::from_fn(|| queue.take(now)).map(|key| key.name().to_owned()).collect()
    }

    #[tokio::test]
    async fn a_key_is_worked_on_once_however_often_it_is_added() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        for name in ["a", "b", "a", "a"] {
            queue.add(key(name), now);
        }
        assert_eq!(taken(&mut queue, now), ["a", "b"]);
    }

    #[tokio::test]
    async fn a_key_added_during_the_work_comes_again_after_it() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now);
        assert_eq!(taken(&mut queue, now), ["a"]);
        queue.add(key("a"), now);
        assert_eq!(queue.take(now), None, "two must not work on one key");
        queue.done(&key("a"), Completion::Succeeded, Revision(0), now, NO_REST);
        assert_eq!(taken(&mut queue, now), ["a"]);
    }

    #[tokio::test]
    async fn a_key_waits_until_the_cache_shows_its_own_writes() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.reach(Revision(5));
        queue.add(key("a"), now);
        assert_eq!(taken(&mut queue, now), ["a"]);
        queue.done(&key("a"), Completion::Succeeded, Revision(8), now, NO_REST);
        queue.add(key("a"), now);
        queue.add(key("b"), now);
        assert_eq!(taken(&mut queue, now), ["b"]);
        queue.reach(Revision(7));
        assert_eq!(queue.take(now), None);
        queue.reach(Revision(8));
        assert_eq!(taken(&mut queue, now), ["a"]);
    }

    #[tokio::test]
    async fn a_key_that_never_comes_again_is_forgotten_when_the_cache_shows_its_writes() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now);
        assert_eq!(taken(&mut queue, now), ["a"]);
        queue.done(&key("a"), Completion::Succeeded, Revision(8), now, NO_REST);
        queue.reach(Revision(7));
        assert_eq!(queue.items.len(), 1);
        queue.reach(Revision(8));
        assert!(queue.items.is_empty() && queue.lingering.is_empty());
    }

    #[tokio::test]
    async fn failures_wait_longer_each_time_and_success_forgets_them() {
        let (mut queue, mut now) = (Queue::default(), Instant::now());
        queue.add(key("a"), now);
        for wait_ms in [5, 10, 20, 40] {
            assert_eq!(taken(&mut queue, now), ["a"]);
            queue.done(&key("a"), Completion::Failed, Revision(0), now, NO_REST);
            assert_eq!(queue.next_due(), Some(now + Duration::from_millis(wait_ms)));
            now += Duration::from_millis(wait_ms);
        }
        assert_eq!(taken(&mut queue, now), ["a"]);
        queue.done(&key("a"), Completion::Succeeded, Revision(0), now, NO_REST);
        assert!(queue.items.is_empty(), "idle keys take no memory");
    }

    #[tokio::test]
    async fn a_queue_counts_what_waits_and_what_is_worked_on() {
        let (queues, mut registry) = (WorkQueues::default(), Registry::default());
        queues.register(&mut registry);
        let shows = |metric: &str, value: &str| {
            let mut text = String::new();
            encode(&mut text, &registry).unwrap();
            assert!(
                text.contains(&format!("workqueue_{metric}{{name=\"n\"}} {value}\n")),
                "{metric}: {text}"
            );
        };
        let (mut queue, now) = (Queue::new(queues.of("n")), Instant::now());
        for name in ["a", "b", "a"] {
            queue.add(key(name), now);
        }
        shows("depth", "2");
        assert_eq!(queue.take(now + Duration::from_millis(500)), Some(key("a")));
        queue.done(&key("a"), Completion::Failed, Revision(0), now + Duration::from_secs(2), NO_REST);
        shows("adds_total", "2");
        shows("depth", "1");
        shows("retries_total", "1");
        shows("queue_duration_seconds_sum", "0.5");
        shows("work_duration_seconds_sum", "1.5");
        drop(queue);
        shows("depth", "0");
    }

    #[tokio::test]
    async fn the_sooner_of_two_times_counts() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let second = Duration::from_secs(1);
        queue.add_at(key("a"), now + 3 * second);
        queue.add_at(key("a"), now + second);
        queue.add_at(key("a"), now + 2 * second);
        assert_eq!(queue.next_due(), Some(now + second));
        assert_eq!(taken(&mut queue, now + second), ["a"]);
        assert_eq!(queue.next_due(), None);
    }
    #[tokio::test]
    async fn a_key_rests_after_the_work_on_it_while_others_go_on() {
        let (mut queue, now) = (Queue::default(), Instant::now());
        let rest = Duration::from_millis(50);
        queue.add(key("a"), now);
        assert_eq!(taken(&mut queue, now), ["a"]);
        queue.done(&key("a"), Completion::Succeeded, Revision(0), now, rest);
        queue.add(key("a"), now);
        queue.add(key("b"), now);
        assert_eq!(taken(&mut queue, now), ["b"]);
        assert_eq!(queue.next_due(), Some(now + rest));
        assert_eq!(taken(&mut queue, now + rest), ["a"]);
        queue.done(&key("a"), Completion::Succeeded, Revision(0), now, rest);
        queue.done(&key("b"), Completion::Succeeded, Revision(0), now, NO_REST);
        assert_eq!(queue.take(now + rest), None);
        assert!(queue.items.is_empty() && queue.next_due().is_none(), "rested keys are forgotten");
    }
}
