//! Scaling behavior: stabilization windows and rate policies.

use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{HPAScalingPolicy, HPAScalingRules, HorizontalPodAutoscalerSpec};

/// The default stabilization window for scaling down.
const DOWN_WINDOW_SECONDS: i32 = 300;
/// The longest stabilization window or policy period that the API accepts.
const LONGEST: Duration = Duration::from_secs(3600);

/// Recent recommendations and scaling changes.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct History {
    recommended: Vec<(Timestamp, i32)>,
    /// Replica changes; positive for a scale-up.
    scaled: Vec<(Timestamp, i32)>,
}

impl History {
    /// Records a change of `more` replicas.
    pub(super) fn scaled(&mut self, now: Timestamp, more: i32) {
        self.scaled.push((now, more));
    }

    /// The net replica change in the last `seconds`.
    fn change_in(&self, seconds: i32, now: Timestamp) -> i32 {
        self.scaled.iter().filter(|(at, _)| is_within(*at, seconds, now)).map(|(_, more)| more).sum()
    }

    fn forget(&mut self, now: Timestamp) {
        let longest = i32::try_from(LONGEST.as_secs()).unwrap_or(i32::MAX);
        self.recommended.retain(|(at, _)| is_within(*at, longest, now));
        self.scaled.retain(|(at, _)| is_within(*at, longest, now));
    }
}

fn is_within(at: Timestamp, seconds: i32, now: Timestamp) -> bool {
    now.duration_since(at) < SignedDuration::from_secs(i64::from(seconds))
}

/// A reason and its message.
type Cause = (&'static str, &'static str);

/// The replica count after applying the scaling behavior, and what limited it.
#[derive(Debug, PartialEq)]
pub(super) struct Stabilized {
    pub(super) replicas: i32,
    pub(super) stabilized: Option<Cause>,
    pub(super) limited: Option<Cause>,
}

/// Limits a recommendation according to the autoscaler's behavior, and records it in the history.
pub(super) fn pace(
    spec: &HorizontalPodAutoscalerSpec,
    history: &mut History,
    current: i32,
    wanted: i32,
    now: Timestamp,
) -> Stabilized {
    history.forget(now);
    let behavior = spec.behavior.as_ref();
    let up = Rules::up(behavior.and_then(|behavior| behavior.scale_up.as_ref()));
    let down = Rules::down(behavior.and_then(|behavior| behavior.scale_down.as_ref()));
    if history.recommended.is_empty() {
        // After a leader change there is no history, so the current size is taken as the previous recommendation.
        history.recommended.push((now, current));
    }
    let steady = stabilize(history, current, wanted, (up.window_seconds, down.window_seconds), now);
    history.recommended.push((now, wanted));
    let stabilized = (steady != wanted).then_some(if wanted >= current {
        (
            "ScaleUpStabilized",
            "recent recommendations were lower than current one, applying the lowest recent recommendation",
        )
    } else {
        (
            "ScaleDownStabilized",
            "recent recommendations were higher than current one, applying the highest recent recommendation",
        )
    });
    let (replicas, limited) = if steady > current {
        let fastest = up.limit(history, current, now).max(current);
        let why = if spec.max_replicas > fastest {
            ("ScaleUpLimit", "the desired replica count is increasing faster than the maximum scale rate")
        } else {
            ("TooManyReplicas", "the desired replica count is more than the maximum replica count")
        };
        let most = spec.max_replicas.min(fastest);
        if steady > most { (most, Some(why)) } else { (steady, None) }
    } else {
        let (fastest, floor) =
            (down.limit(history, current, now).min(current), spec.min_replicas.unwrap_or(1));
        let why = if floor < fastest {
            ("ScaleDownLimit", "the desired replica count is decreasing faster than the maximum scale rate")
        } else {
            ("TooFewReplicas", "the desired replica count is less than the minimum replica count")
        };
        let least = floor.max(fastest);
        if steady < current && steady < least { (least, Some(why)) } else { (steady, None) }
    };
    Stabilized { replicas, stabilized, limited }
}

/// Moves the current size only as far as all recommendations in the window agree.
fn stabilize(
    history: &History,
    current: i32,
    wanted: i32,
    (up_seconds, down_seconds): (i32, i32),
    now: Timestamp,
) -> i32 {
    let within = |seconds| {
        let recent = history.recommended.iter().filter(move |(at, _)| is_within(*at, seconds, now));
        recent.map(|(_, replicas)| *replicas)
    };
    let lowest = within(up_seconds).fold(wanted, i32::min);
    let highest = within(down_seconds).fold(wanted, i32::max);
    current.max(lowest).min(highest)
}

/// The scaling rules for one direction, with defaults applied.
struct Rules<'a> {
    window_seconds: i32,
    select: &'a str,
    policies: Vec<Policy<'a>>,
    is_up: bool,
}

struct Policy<'a> {
    kind: &'a str,
    value: i32,
    period_seconds: i32,
}

impl<'a> Rules<'a> {
    fn up(rules: Option<&'a HPAScalingRules>) -> Rules<'a> {
        let usual = vec![Policy::new("Pods", 4), Policy::new("Percent", 100)];
        Rules::new(rules, 0, usual, true)
    }

    fn down(rules: Option<&'a HPAScalingRules>) -> Rules<'a> {
        Rules::new(rules, DOWN_WINDOW_SECONDS, vec![Policy::new("Percent", 100)], false)
    }

    fn new(
        rules: Option<&'a HPAScalingRules>,
        window_seconds: i32,
        usual: Vec<Policy<'a>>,
        is_up: bool,
    ) -> Rules<'a> {
        let given = rules.and_then(|rules| rules.policies.as_deref()).unwrap_or_default();
        Rules {
            window_seconds: rules
                .and_then(|rules| rules.stabilization_window_seconds)
                .unwrap_or(window_seconds),
            select: rules.and_then(|rules| rules.select_policy.as_deref()).unwrap_or("Max"),
            policies: if given.is_empty() { usual } else { given.iter().map(Policy::of).collect() },
            is_up,
        }
    }

    /// The furthest replica count that the policies allow now.
    fn limit(&self, history: &History, current: i32, now: Timestamp) -> i32 {
        if self.select == "Disabled" {
            return current;
        }
        let bounds = self.policies.iter().map(|policy| {
            let before = current - history.change_in(policy.period_seconds, now);
            policy.limit(before, self.is_up)
        });
        // The policy with the greatest change applies, unless `selectPolicy` is `Min`.
        let furthest = (self.select != "Min") == self.is_up;
        let chosen = if furthest { bounds.max() } else { bounds.min() };
        chosen.unwrap_or(current)
    }
}

impl<'a> Policy<'a> {
    fn new(kind: &'a str, value: i32) -> Policy<'a> {
        Policy { kind, value, period_seconds: 15 }
    }

    fn of(given: &'a HPAScalingPolicy) -> Policy<'a> {
        Policy { kind: &given.type_, value: given.value, period_seconds: given.period_seconds }
    }

    /// The furthest replica count that this policy allows, given the count at the start of its period.
    fn limit(&self, before: i32, is_up: bool) -> i32 {
        let change = match (self.kind, is_up) {
            ("Pods", _) => i64::from(self.value),
            // The change is rounded up in both directions.
            (_, _) => (i64::from(before) * i64::from(self.value) + 99) / 100,
        };
        let bound = if is_up { i64::from(before) + change } else { i64::from(before) - change };
        i32::try_from(bound.max(0)).unwrap_or(i32::MAX)
    }
}
