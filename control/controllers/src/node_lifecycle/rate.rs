//! Rate limit for evicting pods from unresponsive nodes.
//!
//! The cause may be a network partition behind which the pods still serve. Evicting one node at a time gives it time to
//! heal, and spreads the load on the remaining nodes.

use std::time::Duration;

/// The secondary rate applies when at least this many nodes, and this share of all, are unhealthy. As in Kubernetes.
const UNHEALTHY_MIN: usize = 3;
const UNHEALTHY_PERCENT: usize = 55;

/// Eviction rates, in silent nodes per second. Zero disables eviction.
#[derive(Debug, Clone, Copy, PartialEq)]
#[non_exhaustive]
pub struct EvictionRates {
    /// While most nodes are healthy.
    pub primary: f64,
    /// While most are not. It never exceeds the primary rate.
    pub secondary: f64,
}

impl Default for EvictionRates {
    fn default() -> Self {
        EvictionRates { primary: 0.1, secondary: 0.01 }
    }
}

impl EvictionRates {
    /// Whether another node's eviction may start. `since_last` is the time since that of the last node that is still
    /// silent.
    pub(super) fn allow(self, since_last: Option<Duration>, healthy: usize, nodes: usize) -> bool {
        let unhealthy = nodes - healthy;
        let is_disrupted = unhealthy >= UNHEALTHY_MIN && unhealthy * 100 >= nodes * UNHEALTHY_PERCENT;
        let rate = if is_disrupted { self.secondary.min(self.primary) } else { self.primary };
        healthy > 0 && rate > 0.0 && since_last.is_none_or(|since| since.as_secs_f64() * rate >= 1.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn eviction_slows_down_as_more_nodes_are_silent() {
        for (seconds, healthy, nodes, expected) in [
            (None, 2, 3, true),
            (Some(9), 1, 3, false),
            (Some(10), 1, 3, true),
            (Some(10), 5, 10, true),
            (Some(99), 4, 10, false),
            (Some(100), 4, 10, true),
            (None, 0, 2, false),
        ] {
            let since = seconds.map(Duration::from_secs);
            assert_eq!(
                EvictionRates::default().allow(since, healthy, nodes),
                expected,
                "{since:?} {healthy}/{nodes}"
            );
            assert!(!EvictionRates { primary: 0.0, secondary: 1.0 }.allow(since, healthy, nodes));
        }
    }
}
