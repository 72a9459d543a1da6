//! Request timeouts.

use std::time::Duration;

use isopod_spec::apiextensions::duration_nanos;

use super::query::Query;

/// Maximum duration of a request, as upstream. A request may set a shorter one.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The `timeout` query parameter as a Go duration (`32s`, `1m30s`, `1.5s`, `500ms`). Invalid or excessive values are
/// ignored.
pub(crate) fn time_allowed(query: &Query) -> Duration {
    let asked = query.text("timeout").and_then(duration_nanos).filter(|nanos| *nanos > 0);
    asked.map_or(REQUEST_TIMEOUT, |nanos| Duration::from_nanos(nanos.unsigned_abs()).min(REQUEST_TIMEOUT))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeouts_are_go_durations_below_the_bound() {
        for (raw, expected) in [
            ("", 60_000),
            ("timeout=32s", 32_000),
            ("timeout=500ms", 500),
            ("timeout=1s500ms", 1_500),
            ("timeout=1.5s", 1_500),
            ("timeout=0m2.25s", 2_250),
            ("timeout=-1s", 60_000),
            ("timeout=2h", 60_000),
            ("timeout=0s", 60_000),
            ("timeout=soon", 60_000),
            ("timeout=5", 60_000),
            ("timeout=99999999999s", 60_000),
        ] {
            assert_eq!(time_allowed(&Query::parse(Some(raw))), Duration::from_millis(expected), "{raw}");
        }
    }
}
