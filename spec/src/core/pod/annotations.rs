//! Pod annotations for runtime settings that Kubernetes has no fields for.
//!
//! Admission and the node both parse them here, so that every accepted value works.

use std::collections::BTreeMap;
use std::time::Duration;

use super::egress::{Egress, InvalidEgressRule};
use crate::duration::duration_nanos;
use crate::field_error::{FieldErrors, Path};

/// Requests that one instance serves before it is replaced. If absent or 1, each request gets a fresh instance.
pub const INSTANCE_REQUESTS: &str = "isopod.dev/instance-requests";
/// Requests that one instance handles concurrently. Default: 1.
pub const INSTANCE_CONCURRENCY: &str = "isopod.dev/instance-concurrency";
/// How long an idle instance is kept, in seconds or as a duration such as `1m30s`. Default: 60.
pub const INSTANCE_IDLE: &str = "isopod.dev/instance-idle-seconds";
/// How long a request to an HTTP component may take, including its response body, in the form of [`INSTANCE_IDLE`]. If
/// absent, only the wait for the response head is limited.
pub const REQUEST_TIMEOUT: &str = "isopod.dev/request-timeout-seconds";
/// Hosts outside the cluster that the pod may reach, as `api.example.com:443,*.example.org`. If absent, only those that
/// its node allows for all pods.
pub const EGRESS: &str = "isopod.dev/egress";

const REQUESTS_MAX: u32 = 1_000_000;
const CONCURRENCY_MAX: u32 = 256;
const IDLE_MAX: u32 = 3600;
const IDLE_DEFAULT: Duration = Duration::from_secs(60);
const REQUEST_TIMEOUT_MAX: u32 = 86_400;

/// An object's annotations.
pub type Annotations = BTreeMap<String, String>;

/// Whether instances of an HTTP component are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Instances {
    /// Each request gets a new instance.
    Fresh,
    /// An instance serves several requests.
    Reused(Reuse),
}

/// The limits of a reused instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reuse {
    /// Total requests that it serves.
    pub requests: u32,
    /// Requests that it handles concurrently.
    pub at_a_time: u32,
    /// How long it is kept while idle.
    pub idle: Duration,
}

/// An invalid annotation value.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("annotation {annotation}: {detail}")]
pub struct BadAnnotation {
    /// The annotation's name.
    pub annotation: &'static str,
    pub(super) detail: String,
}

/// Parses the instance settings in a pod's annotations.
pub fn instances(annotations: Option<&Annotations>) -> Result<Instances, BadAnnotation> {
    let requests = number(annotations, INSTANCE_REQUESTS, REQUESTS_MAX)?.unwrap_or(1);
    let at_a_time = number(annotations, INSTANCE_CONCURRENCY, CONCURRENCY_MAX)?;
    let idle = time(annotations, INSTANCE_IDLE, IDLE_MAX)?;
    if requests == 1 {
        // These settings apply only to reused instances.
        let unused = [
            (INSTANCE_CONCURRENCY, at_a_time > Some(1)),
            (INSTANCE_IDLE, idle > Some(Duration::from_secs(1))),
        ];
        if let Some((annotation, _)) = unused.into_iter().find(|(_, is_set)| *is_set) {
            let detail = format!("has no effect unless {INSTANCE_REQUESTS} is more than 1");
            return Err(BadAnnotation { annotation, detail });
        }
        return Ok(Instances::Fresh);
    }
    Ok(Instances::Reused(Reuse {
        requests,
        at_a_time: at_a_time.unwrap_or(1),
        idle: idle.unwrap_or(IDLE_DEFAULT),
    }))
}

/// The request timeout that a pod's annotations set.
pub fn request_timeout(annotations: Option<&Annotations>) -> Result<Option<Duration>, BadAnnotation> {
    time(annotations, REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX)
}

/// A number of seconds, or a duration in Go's syntax.
fn time(
    annotations: Option<&Annotations>,
    annotation: &'static str,
    seconds_max: u32,
) -> Result<Option<Duration>, BadAnnotation> {
    number(annotations, annotation, seconds_max)
        .map(|seconds| seconds.map(|seconds| Duration::from_secs(seconds.into())))
        .or_else(|error| {
            let nanos = annotations.and_then(|all| duration_nanos(all.get(annotation)?)?.try_into().ok());
            let range = Duration::from_secs(1)..=Duration::from_secs(seconds_max.into());
            let time = nanos.map(Duration::from_nanos).filter(|time| range.contains(time));
            let detail = format!("{}, or a duration in that range of seconds, such as 1m30s", error.detail);
            time.map(Some).ok_or(BadAnnotation { annotation, detail })
        })
}

/// The hosts outside the cluster that a pod's annotations let it reach.
pub fn egress(annotations: Option<&Annotations>) -> Result<Egress, BadAnnotation> {
    let Some(text) = annotations.and_then(|all| all.get(EGRESS)) else { return Ok(Egress::default()) };
    text.parse()
        .map_err(|error: InvalidEgressRule| BadAnnotation { annotation: EGRESS, detail: error.to_string() })
}

/// Warns of egress rules that have no effect.
pub(crate) fn warnings(annotations: Option<&Annotations>) -> Vec<String> {
    egress(annotations).map(|rules| rules.warnings()).unwrap_or_default()
}

/// Checks the annotations of a pod, or of the template of one.
pub(crate) fn validate(annotations: Option<&Annotations>, path: &Path<'_>, errors: &mut FieldErrors) {
    let wrong = [instances(annotations).err(), request_timeout(annotations).err(), egress(annotations).err()];
    for BadAnnotation { annotation, detail } in
        wrong.into_iter().flatten().chain(super::stores::faults(annotations))
    {
        let value = annotations.and_then(|all| all.get(annotation)).map_or("", String::as_str);
        errors.invalid(&path.key(annotation), value, &detail);
    }
}

fn number(
    annotations: Option<&Annotations>,
    annotation: &'static str,
    max: u32,
) -> Result<Option<u32>, BadAnnotation> {
    let Some(text) = annotations.and_then(|all| all.get(annotation)) else { return Ok(None) };
    match text.parse() {
        Ok(number) if (1..=max).contains(&number) => Ok(Some(number)),
        _ => Err(BadAnnotation { annotation, detail: format!("must be a whole number from 1 to {max}") }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotations(pairs: &[(&str, &str)]) -> Annotations {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn instances_are_fresh_unless_reuse_is_asked_for() {
        let reuse = |requests, at_a_time, seconds| {
            Instances::Reused(Reuse { requests, at_a_time, idle: Duration::from_secs(seconds) })
        };
        let cases: &[(&[(&str, &str)], Instances)] = &[
            (&[], Instances::Fresh),
            (&[(INSTANCE_REQUESTS, "1")], Instances::Fresh),
            (&[(INSTANCE_REQUESTS, "1"), (INSTANCE_CONCURRENCY, "1")], Instances::Fresh),
            (&[(INSTANCE_REQUESTS, "128")], reuse(128, 1, 60)),
            (
                &[(INSTANCE_REQUESTS, "2"), (INSTANCE_CONCURRENCY, "16"), (INSTANCE_IDLE, "5")],
                reuse(2, 16, 5),
            ),
        ];
        for (pairs, expected) in cases {
            assert_eq!(instances(Some(&annotations(pairs))), Ok(*expected), "{pairs:?}");
        }
        assert_eq!(instances(None), Ok(Instances::Fresh));
    }

    #[test]
    fn a_request_timeout_is_from_a_second_to_a_day() {
        let seconds = |text| {
            let timeout = request_timeout(Some(&annotations(&[(REQUEST_TIMEOUT, text)])));
            timeout.ok().flatten().map(|timeout| timeout.as_secs())
        };
        assert_eq!(
            ["1", "86400", "1m30s", "0", "86401", "500ms", "25h", "-5s"].map(seconds),
            [Some(1), Some(86_400), Some(90), None, None, None, None, None]
        );
        assert_eq!(request_timeout(None), Ok(None));
    }

    #[test]
    fn values_that_are_none_are_refused_by_name() {
        let cases: &[(&[(&str, &str)], &str)] = &[
            (
                &[(INSTANCE_REQUESTS, "0")],
                "annotation isopod.dev/instance-requests: must be a whole number from 1 to 1000000",
            ),
            (
                &[(INSTANCE_REQUESTS, "9"), (INSTANCE_CONCURRENCY, "many")],
                "annotation isopod.dev/instance-concurrency: must be a whole number from 1 to 256",
            ),
            (
                &[(INSTANCE_IDLE, "30")],
                "annotation isopod.dev/instance-idle-seconds: has no effect unless isopod.dev/instance-requests is more than 1",
            ),
        ];
        for (pairs, expected) in cases {
            let error = instances(Some(&annotations(pairs))).unwrap_err();
            assert_eq!(error.to_string(), *expected);
        }
        let error = egress(Some(&annotations(&[(EGRESS, "https://example.com")]))).unwrap_err();
        assert_eq!(
            error.to_string(),
            "annotation isopod.dev/egress: \"https://example.com\" is not an egress rule like api.example.com:443, \
             *.example.com or 192.0.2.7:8080"
        );
    }
}
