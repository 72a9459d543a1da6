//! Deduplicates, aggregates and rate-limits events.
//!
//! Follows client-go: identical messages about an object become one event with a count, many messages with one reason
//! become a combined event, and each object has a budget per component.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use isopod_retry::TokenBucket;
use isopod_spec::core::event::Names;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Event;

use super::{Level, Occurrence, event};

/// Burst size of an object's event budget ...
const BURST: u32 = 25;
/// ... and the time to refill it by one event.
const REFILL: Duration = Duration::from_secs(300);
/// Number of distinct messages with the same object and reason before they are combined ...
const TEXTS_MAX: usize = 10;
/// ... unless they are further apart than this.
const TEXTS_WINDOW: Duration = Duration::from_secs(600);
/// Capacity of each cache; the oldest entries are evicted.
const CACHE_CAPACITY: usize = 4096;
/// Kubernetes' prefix for the latest message of a combined event.
const COMBINED: &str = "(combined from similar events): ";

/// How to write the event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decision {
    /// It is new.
    Create,
    /// It is stored already with a lower count.
    CountUp,
}

/// Tracks recently recorded events.
#[derive(Debug, Default)]
pub(super) struct Correlator {
    budgets: LruCache<(&'static str, String), TokenBucket>,
    texts: LruCache<SimilarKey, Messages>,
    recorded: LruCache<(SimilarKey, String), Recorded>,
    names: Names,
}

/// What combined events have in common.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct SimilarKey {
    component: &'static str,
    object: String,
    level: Level,
    reason: &'static str,
}

#[derive(Debug)]
struct Messages {
    seen: Vec<String>,
    last: Timestamp,
}

#[derive(Debug)]
struct Recorded {
    name: String,
    first: Timestamp,
    count: i32,
}

impl Correlator {
    /// The event to write for an occurrence; `None` when its object's budget is used up.
    pub(super) fn correlate(
        &mut self,
        mut occurrence: Occurrence,
        now: Timestamp,
    ) -> Option<(Decision, Event)> {
        let about = &occurrence.about;
        let object = format!(
            "{}/{}/{}",
            about.namespace.as_deref().unwrap_or_default(),
            about.name.as_deref().unwrap_or_default(),
            about.uid.as_deref().unwrap_or_default(),
        );
        let Occurrence { component, level, reason, .. } = occurrence;
        let similar = SimilarKey { component, object, level, reason };
        let is_combined =
            self.texts.entry(similar.clone(), Messages::new(now)).are_too_many(&occurrence.message, now);
        let text = if is_combined { String::new() } else { occurrence.message.clone() };
        if is_combined {
            occurrence.message.insert_str(0, COMBINED);
        }
        let budget =
            self.budgets.entry((component, similar.object.clone()), TokenBucket::new(BURST * REFILL));
        if !budget.try_charge(now.as_duration().unsigned_abs(), REFILL) {
            return None;
        }
        let name = self.names.next(occurrence.about.name.as_deref().unwrap_or_default(), now);
        let new = Recorded { name, first: now, count: 0 };
        let recorded = self.recorded.entry((similar, text), new);
        recorded.count = recorded.count.saturating_add(1);
        let decision = if recorded.count == 1 { Decision::Create } else { Decision::CountUp };
        Some((decision, event(&occurrence, recorded.name.clone(), recorded.first, now, recorded.count)))
    }
}

impl Messages {
    fn new(now: Timestamp) -> Messages {
        Messages { seen: Vec::new(), last: now }
    }

    fn are_too_many(&mut self, text: &str, now: Timestamp) -> bool {
        if now.duration_since(self.last).as_secs_f64() > TEXTS_WINDOW.as_secs_f64() {
            self.seen.clear();
        }
        self.last = now;
        if self.seen.iter().any(|seen| seen == text) {
            return false;
        }
        if self.seen.len() < TEXTS_MAX {
            self.seen.push(text.to_owned());
            return false;
        }
        true
    }
}

/// A map that evicts the least recently used entries.
#[derive(Debug)]
struct LruCache<K, V> {
    entries: HashMap<K, (u64, V)>,
    order: BTreeMap<u64, K>,
    clock: u64,
}

impl<K, V> Default for LruCache<K, V> {
    fn default() -> Self {
        LruCache { entries: HashMap::new(), order: BTreeMap::new(), clock: 0 }
    }
}

impl<K: Clone + Eq + std::hash::Hash, V> LruCache<K, V> {
    fn entry(&mut self, key: K, new: V) -> &mut V {
        self.clock += 1;
        if self.entries.len() >= CACHE_CAPACITY
            && !self.entries.contains_key(&key)
            && let Some((_, oldest)) = self.order.pop_first()
        {
            self.entries.remove(&oldest);
        }
        let (used, value) = self.entries.entry(key.clone()).or_insert((self.clock, new));
        self.order.remove(used);
        *used = self.clock;
        self.order.insert(self.clock, key);
        value
    }
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::ObjectReference;

    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn occurrence(object: &str, reason: &'static str, message: &str) -> Occurrence {
        let about = ObjectReference {
            name: Some(object.into()),
            namespace: Some("ns".into()),
            ..ObjectReference::default()
        };
        Occurrence { component: "test", about, level: Level::Normal, reason, message: message.to_owned() }
    }

    #[test]
    fn repetitions_are_counted_on_one_event() {
        let mut correlator = Correlator::default();
        let (decision, first) = correlator.correlate(occurrence("a", "R", "text"), at(100)).unwrap();
        assert_eq!((decision, first.count), (Decision::Create, Some(1)));
        let (decision, second) = correlator.correlate(occurrence("a", "R", "text"), at(160)).unwrap();
        assert_eq!((decision, second.count), (Decision::CountUp, Some(2)));
        assert_eq!(second.metadata.name, first.metadata.name);
        assert_eq!(second.first_timestamp, first.first_timestamp);
        assert_eq!(second.last_timestamp.unwrap().0, at(160));
        let (decision, other) = correlator.correlate(occurrence("b", "R", "text"), at(160)).unwrap();
        assert_eq!(decision, Decision::Create);
        assert_ne!(other.metadata.name, first.metadata.name);
    }

    #[test]
    fn many_texts_of_one_reason_are_combined() {
        let mut correlator = Correlator::default();
        for number in 0..10 {
            let (decision, _) =
                correlator.correlate(occurrence("a", "Created", &format!("pod {number}")), at(1)).unwrap();
            assert_eq!(decision, Decision::Create);
        }
        for (number, expected) in [(10, Decision::Create), (11, Decision::CountUp)] {
            let text = format!("pod {number}");
            let (decision, event) = correlator.correlate(occurrence("a", "Created", &text), at(1)).unwrap();
            assert_eq!(decision, expected);
            assert_eq!(event.message, Some(format!("(combined from similar events): {text}")));
        }
        let (_, later) = correlator.correlate(occurrence("a", "Created", "pod 12"), at(1000)).unwrap();
        assert_eq!(later.message.as_deref(), Some("pod 12"));
    }

    #[test]
    fn an_object_has_a_budget_that_refills_slowly() {
        let mut correlator = Correlator::default();
        let recorded =
            (0..100).filter_map(|_| correlator.correlate(occurrence("a", "R", "text"), at(1))).count();
        assert_eq!(recorded, 25);
        assert!(correlator.correlate(occurrence("b", "R", "text"), at(1)).is_some());
        assert!(correlator.correlate(occurrence("a", "R", "text"), at(200)).is_none());
        assert!(correlator.correlate(occurrence("a", "R", "text"), at(302)).is_some());
    }

    #[test]
    fn memory_is_bounded() {
        let mut memory = LruCache::default();
        for number in 0..10_000 {
            *memory.entry(number, 0) += 1;
        }
        assert_eq!((memory.entries.len(), memory.order.len()), (CACHE_CAPACITY, CACHE_CAPACITY));
        assert_eq!(*memory.entry(9_999, 0), 1);
    }
}
