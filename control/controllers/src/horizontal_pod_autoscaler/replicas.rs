//! Computes the replica count that one metric recommends.
//!
//! Pods that are starting or have no metrics are counted conservatively, in favour of not scaling.

use std::collections::BTreeMap;
use std::time::Duration;

use isopod_spec::helpers;
use isopod_spec::quantity::Amount;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::autoscaling::v2::{
    ContainerResourceMetricStatus, HPAScalingRules, HorizontalPodAutoscalerBehavior, MetricSpec,
    MetricStatus, MetricTarget, MetricValueStatus, ResourceMetricStatus,
};
use k8s_openapi::api::core::v1::{Container, Pod};

use super::{Amounts, Observed, Sample};

/// No scaling happens while the ratio of usage to target is within this distance of 1.
const TOLERANCE: f64 = 0.1;
/// During this time after its start, a pod's usage may be inflated by initialization.
const STARTING: Duration = Duration::from_secs(300);
/// An unready pod whose readiness last changed within this time of its start is assumed never to have been ready.
const FIRST_READY: Duration = Duration::from_secs(30);

/// The replica count that one metric recommends.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Recommendation {
    pub(super) replicas: i32,
    /// A human-readable description of the metric.
    pub(super) metric: String,
}

/// Why a metric gives no recommendation.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Failure {
    /// The reason in the condition and the Event.
    pub(super) reason: &'static str,
    pub(super) message: String,
    /// The metric that failed.
    pub(super) metric: String,
}

/// A resource of pods, or of one of their containers, and its target.
struct Measure<'a> {
    resource: &'a str,
    container: Option<&'a str>,
    target: &'a MetricTarget,
}

/// The pods' usage, and how each pod is classified.
#[derive(Default)]
struct Pods<'a> {
    /// Usage in thousandths, of the pods that count.
    used: BTreeMap<&'a str, i64>,
    unready: Vec<&'a str>,
    missing: Vec<&'a str>,
}

/// Computes one metric's recommendation and status.
pub(super) fn wanted(
    metric: &MetricSpec,
    behavior: Option<&HorizontalPodAutoscalerBehavior>,
    observed: &Observed,
    now: Timestamp,
) -> Result<(Recommendation, MetricStatus), Failure> {
    let measure = Measure::of(metric)?;
    let failed = |message| measure.failed(message);
    let pods = measure.judge(observed, now).map_err(failed)?;
    let (ratio, value, metric_name) = measure.ratio(&pods, observed).map_err(failed)?;
    let tolerated = Tolerance::of(behavior);
    let replicas = follow(&measure, &pods, observed, ratio, &tolerated).map_err(failed)?;
    Ok((Recommendation { replicas, metric: metric_name }, measure.status(value)))
}

impl<'a> Measure<'a> {
    fn of(metric: &'a MetricSpec) -> Result<Measure<'a>, Failure> {
        match (&metric.resource, &metric.container_resource) {
            (Some(own), _) => Ok(Measure { resource: &own.name, container: None, target: &own.target }),
            (None, Some(own)) => {
                Ok(Measure { resource: &own.name, container: Some(&own.container), target: &own.target })
            }
            _ => {
                let reason = match metric.type_.as_str() {
                    "External" => "FailedGetExternalMetric",
                    _ => "InvalidMetricSourceType",
                };
                let kind = &metric.type_;
                let message = format!(
                    "metrics of type {kind} are not supported: use Resource, ContainerResource, Pods or Object"
                );
                Err(Failure { reason, message, metric: kind.to_lowercase() })
            }
        }
    }

    fn failed(&self, message: String) -> Failure {
        let what = if self.target.average_utilization.is_some() { "utilization" } else { "usage" };
        let (reason, kind) = match self.container {
            Some(_) => ("FailedGetContainerResourceMetric", "container resource"),
            None => ("FailedGetResourceMetric", "resource"),
        };
        let message = format!("failed to get {} {what}: {message}", self.resource);
        Failure { reason, message, metric: format!("{} {kind}", self.resource) }
    }

    /// A pod's usage of the resource, if it was measured.
    fn used(&self, sample: &Sample) -> Option<i64> {
        let of = |amounts: &Amounts| match self.resource {
            "cpu" => Some(amounts.cpu_milli),
            "memory" => Some(amounts.memory_milli),
            _ => None,
        };
        match self.container {
            Some(name) => sample.containers.get(name).and_then(of),
            None => sample.containers.values().map(of).sum(),
        }
    }

    /// Sorts the pods into those that count and those that do not yet.
    fn judge<'p>(&self, observed: &'p Observed, now: Timestamp) -> Result<Pods<'p>, String> {
        if observed.pods.is_empty() {
            return Err("no pods returned by selector while calculating replica count".to_owned());
        }
        let mut pods = Pods::default();
        let mut is_measured = false;
        for pod in observed
            .pods
            .iter()
            .filter(|pod| !helpers::is_terminating(&pod.metadata) && helpers::phase(pod) != "Failed")
        {
            let name = helpers::name(&pod.metadata);
            let sample = observed.usage.get(name).and_then(|sample| Some((sample, self.used(sample)?)));
            is_measured |= sample.is_some();
            match sample {
                _ if helpers::phase(pod) == "Pending" => pods.unready.push(name),
                None => pods.missing.push(name),
                Some((sample, _)) if self.resource == "cpu" && is_starting(pod, sample, now) => {
                    pods.unready.push(name);
                }
                Some((_, used)) => {
                    pods.used.insert(name, used);
                }
            }
        }
        let resource = self.resource;
        if !is_measured {
            return Err(format!(
                "unable to get metrics for resource {resource}: no metrics returned from resource metrics API"
            ));
        }
        if pods.used.is_empty() {
            return Err("did not receive metrics for targeted pods (pods might be unready)".to_owned());
        }
        Ok(pods)
    }

    /// The ratio of usage to target, the values for the status, and the metric's name.
    fn ratio(
        &self,
        pods: &Pods<'_>,
        observed: &Observed,
    ) -> Result<(f64, MetricValueStatus, String), String> {
        let kind = if self.container.is_some() { "container resource" } else { "resource" };
        let used: i64 = pods.used.values().sum();
        let count = i64::try_from(pods.used.len()).unwrap_or(i64::MAX).max(1);
        let mut value = MetricValueStatus {
            average_value: Some(Amount::millis(used / count).into()),
            ..Default::default()
        };
        if let Some(wanted) = self.target.average_utilization {
            let requests = self.requests(observed)?;
            let asked: i64 = pods.used.keys().filter_map(|name| requests.get(name)).sum();
            if asked == 0 {
                return Err("no metrics returned matched known pods".to_owned());
            }
            let percent = i32::try_from(used.saturating_mul(100) / asked).unwrap_or(i32::MAX);
            value.average_utilization = Some(percent);
            let name = format!("{} {kind} utilization (percentage of request)", self.resource);
            return Ok((f64::from(percent) / f64::from(wanted.max(1)), value, name));
        }
        let wanted = self.average_value()?;
        Ok((used as f64 / count as f64 / wanted as f64, value, format!("{} {kind}", self.resource)))
    }

    fn average_value(&self) -> Result<i64, String> {
        let wanted = self.target.average_value.as_ref().and_then(|value| Amount::try_from(value).ok());
        let wanted = wanted.map(Amount::milli_value).filter(|wanted| *wanted > 0);
        wanted.ok_or_else(|| {
            "invalid resource metric source: neither an average utilization nor an average value was set"
                .to_owned()
        })
    }

    /// Each pod's resource request, in thousandths.
    fn requests<'p>(&self, observed: &'p Observed) -> Result<BTreeMap<&'p str, i64>, String> {
        observed.pods.iter().map(|pod| Ok((helpers::name(&pod.metadata), self.request(pod)?))).collect()
    }

    fn request(&self, pod: &Pod) -> Result<i64, String> {
        let spec = pod.spec.as_ref();
        let sidecars = spec.and_then(|spec| spec.init_containers.as_deref()).unwrap_or_default();
        let sidecars = sidecars.iter().filter(|own| own.restart_policy.as_deref() == Some("Always"));
        let main = spec.map(|spec| spec.containers.as_slice()).unwrap_or_default();
        let counted =
            main.iter().chain(sidecars).filter(|own| self.container.is_none_or(|name| own.name == name));
        let asked = |container: &Container| {
            let requests = container.resources.as_ref()?.requests.as_ref()?;
            Amount::try_from(requests.get(self.resource)?).ok().map(Amount::milli_value)
        };
        let missing = |container: &Container| {
            let (resource, container, pod) = (self.resource, &container.name, helpers::name(&pod.metadata));
            format!("missing request for {resource} in container {container} of Pod {pod}")
        };
        counted.map(|container| asked(container).ok_or_else(|| missing(container))).sum()
    }

    fn status(&self, current: MetricValueStatus) -> MetricStatus {
        let name = self.resource.to_owned();
        match self.container {
            Some(container) => MetricStatus {
                type_: "ContainerResource".to_owned(),
                container_resource: Some(ContainerResourceMetricStatus {
                    container: container.to_owned(),
                    current,
                    name,
                }),
                ..MetricStatus::default()
            },
            None => MetricStatus {
                type_: "Resource".to_owned(),
                resource: Some(ResourceMetricStatus { current, name }),
                ..MetricStatus::default()
            },
        }
    }
}

/// Whether a pod's usage reflects its startup rather than its load.
fn is_starting(pod: &Pod, sample: &Sample, now: Timestamp) -> bool {
    let ready = helpers::pod_condition(pod, "Ready");
    let started = pod.status.as_ref().and_then(|status| status.start_time.as_ref());
    let (Some(ready), Some(started)) = (ready, started) else { return true };
    let since = ready.last_transition_time.as_ref().map_or(started.0, |time| time.0);
    let after = |time: Timestamp, wait: Duration| {
        time.saturating_add(SignedDuration::try_from(wait).unwrap_or(SignedDuration::MAX)).unwrap_or(time)
    };
    let is_unready = ready.status == "False";
    if after(started.0, STARTING) > now {
        return is_unready || sample.at < after(since, sample.window);
    }
    is_unready && after(started.0, FIRST_READY) > since
}

/// How far usage may deviate from the target without scaling.
pub(super) struct Tolerance {
    up: f64,
    down: f64,
}

impl Tolerance {
    pub(super) fn of(behavior: Option<&HorizontalPodAutoscalerBehavior>) -> Tolerance {
        let of = |rules: Option<&HPAScalingRules>| {
            let own = rules.and_then(|rules| Amount::try_from(rules.tolerance.as_ref()?).ok());
            own.map_or(TOLERANCE, |own| own.milli_value() as f64 / 1000.0)
        };
        Tolerance {
            up: of(behavior.and_then(|behavior| behavior.scale_up.as_ref())),
            down: of(behavior.and_then(|behavior| behavior.scale_down.as_ref())),
        }
    }

    pub(super) fn covers(&self, ratio: f64) -> bool {
        1.0 - self.down <= ratio && ratio <= 1.0 + self.up
    }
}

/// The replica count at which usage meets the target.
fn follow(
    measure: &Measure<'_>,
    pods: &Pods<'_>,
    observed: &Observed,
    ratio: f64,
    tolerated: &Tolerance,
) -> Result<i32, String> {
    let current = observed.replicas;
    let counts_unready = !pods.unready.is_empty() && ratio > 1.0;
    if !counts_unready && pods.missing.is_empty() {
        let wanted = if tolerated.covers(ratio) { current } else { ceil(ratio * pods.used.len() as f64) };
        return Ok(wanted);
    }
    // For pods without metrics, assume the usage that works against the change.
    let mut used = pods.used.clone();
    if ratio > 1.0 {
        used.extend(pods.missing.iter().map(|name| (*name, 0)));
    } else if ratio < 1.0 {
        for name in &pods.missing {
            used.insert(name, measure.assumed_usage(name, observed)?);
        }
    }
    if counts_unready {
        used.extend(pods.unready.iter().map(|name| (*name, 0)));
    }
    let all = Pods { used, ..Pods::default() };
    let (adjusted, ..) = measure.ratio(&all, observed)?;
    let turned = (ratio < 1.0 && adjusted > 1.0) || (ratio > 1.0 && adjusted < 1.0);
    if tolerated.covers(adjusted) || turned {
        return Ok(current);
    }
    let wanted = ceil(adjusted * all.used.len() as f64);
    let is_backwards = (adjusted < 1.0 && wanted > current) || (adjusted > 1.0 && wanted < current);
    Ok(if is_backwards { current } else { wanted })
}

impl Measure<'_> {
    /// The usage assumed for a pod without metrics when scaling down.
    fn assumed_usage(&self, pod: &str, observed: &Observed) -> Result<i64, String> {
        match self.target.average_utilization {
            Some(percent) => {
                let asked = self.requests(observed)?.get(pod).copied().unwrap_or(0);
                Ok(asked.saturating_mul(i64::from(percent.max(100))) / 100)
            }
            None => self.average_value(),
        }
    }
}

#[allow(clippy::cast_possible_truncation, reason = "a float beyond the range becomes the nearest bound")]
pub(super) fn ceil(number: f64) -> i32 {
    number.ceil() as i32
}
