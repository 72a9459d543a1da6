//! Plans the replica count of a HorizontalPodAutoscaler from pod usage, traffic and earlier recommendations.
//!
//! `replicas` computes the recommendation of one metric and `behavior` limits its rate of change. Rules, reasons and
//! messages follow Kubernetes' `pkg/controller/podautoscaler`.

mod behavior;
pub(crate) mod controller;
mod replicas;
mod requests;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use isopod_reconcile::events::Level;
use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{
    HorizontalPodAutoscaler, HorizontalPodAutoscalerCondition, HorizontalPodAutoscalerStatus, MetricStatus,
};
use k8s_openapi::api::core::v1::Pod;

use self::behavior::{History, Stabilized};
use self::replicas::{Failure, Recommendation};

const ABLE: &str = "AbleToScale";
const ACTIVE: &str = "ScalingActive";
const LIMITED: &str = "ScalingLimited";

/// The inputs to [`plan`] other than the autoscaler.
#[derive(Debug)]
pub(crate) struct Observed {
    /// The target's current desired replica count.
    pub(crate) replicas: i32,
    /// The target's pods.
    pub(crate) pods: Vec<Arc<Pod>>,
    /// Resource usage by pod name. Pods without metrics are absent.
    pub(crate) usage: BTreeMap<String, Sample>,
    /// The request traffic to the pods.
    pub(crate) traffic: requests::Traffic,
}

/// A pod's resource usage.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// The end of the window.
    pub(crate) at: Timestamp,
    /// The length of the measurement window.
    pub(crate) window: Duration,
    /// By container: thousandths of a core, and thousandths of a byte.
    pub(crate) containers: BTreeMap<String, Amounts>,
}

/// Amounts in thousandths of their unit, in which both CPU and memory quantities are compared.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Amounts {
    pub(crate) cpu_milli: i64,
    pub(crate) memory_milli: i64,
}

/// The scaling decision, status and Events.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) rescale: Option<Rescale>,
    /// The status to write once the target has been scaled.
    pub(crate) status: HorizontalPodAutoscalerStatus,
    pub(crate) events: Vec<ScaleEvent>,
    /// State to pass to the next plan.
    pub(crate) history: History,
}

/// A new replica count, and the reason for it.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Rescale {
    pub(crate) to: i32,
    pub(crate) reason: String,
}

/// An Event's type, reason and message.
pub(crate) type ScaleEvent = (Level, &'static str, String);

/// Decides how many pods there should be.
pub(crate) fn plan(
    autoscaler: &HorizontalPodAutoscaler,
    observed: &Observed,
    history: &History,
    now: Timestamp,
) -> Plan {
    let mut judged = Evaluation::new(autoscaler, observed.replicas, now);
    judged.able("True", "SucceededGetScale", "the HPA controller was able to get the target's current scale");
    let mut history = history.clone();
    let (current, spec) = (observed.replicas, &autoscaler.spec);
    let least = spec.min_replicas.unwrap_or(1);
    let decided = if current == 0 && least != 0 {
        let why = "scaling is disabled since the replica count of the target is zero";
        judged.set(ACTIVE, "False", "ScalingDisabled", why);
        None
    } else if current > spec.max_replicas {
        Some((spec.max_replicas, "Current number of replicas above Spec.MaxReplicas".to_owned()))
    } else if current < least {
        Some((least, "Current number of replicas below Spec.MinReplicas".to_owned()))
    } else {
        judged.by_load(observed).map(|wanted| {
            let to = judged.paced(&mut history, wanted.replicas);
            let above = wanted.replicas > current;
            (
                to,
                if above {
                    format!("{} above target", wanted.metric)
                } else {
                    "All metrics below target".to_owned()
                },
            )
        })
    };
    judged.finish(decided, history)
}

/// The status being computed, and its Events.
struct Evaluation<'a> {
    autoscaler: &'a HorizontalPodAutoscaler,
    current: i32,
    now: Timestamp,
    conditions: Vec<HorizontalPodAutoscalerCondition>,
    metrics: Option<Vec<MetricStatus>>,
    events: Vec<ScaleEvent>,
}

impl<'a> Evaluation<'a> {
    fn new(autoscaler: &'a HorizontalPodAutoscaler, current: i32, now: Timestamp) -> Evaluation<'a> {
        let stored = autoscaler.status.as_ref();
        Evaluation {
            autoscaler,
            current,
            now,
            conditions: stored.and_then(|status| status.conditions.clone()).unwrap_or_default(),
            metrics: None,
            events: Vec::new(),
        }
    }

    /// Sets a condition; its transition time changes only with its status.
    fn set(&mut self, kind: &str, status: &str, reason: &str, message: &str) {
        let at = self.conditions.iter().position(|own| own.type_ == kind).unwrap_or_else(|| {
            let new = HorizontalPodAutoscalerCondition { type_: kind.to_owned(), ..Default::default() };
            self.conditions.push(new);
            self.conditions.len() - 1
        });
        let condition = &mut self.conditions[at];
        if condition.status != status {
            condition.last_transition_time = Some(helpers::stamp(self.now));
        }
        status.clone_into(&mut condition.status);
        condition.reason = Some(reason.to_owned());
        condition.message = Some(message.to_owned());
    }

    fn able(&mut self, status: &str, reason: &str, message: &str) {
        self.set(ABLE, status, reason, message);
    }

    /// The highest recommendation of any metric. `None` if there is none, or if it would scale down while some metric
    /// has failed.
    fn by_load(&mut self, observed: &Observed) -> Option<Recommendation> {
        let (mut most, mut failures, mut statuses) = (None::<Recommendation>, Vec::new(), Vec::new());
        let metrics = self.autoscaler.spec.metrics.as_deref().unwrap_or_default();
        for metric in metrics {
            let behavior = self.autoscaler.spec.behavior.as_ref();
            let wanted = match requests::is_used_by(metric) {
                true => requests::wanted(metric, &replicas::Tolerance::of(behavior), observed),
                false => replicas::wanted(metric, behavior, observed, self.now),
            };
            match wanted {
                Ok((wanted, status)) => {
                    statuses.push(status);
                    if most.as_ref().is_none_or(|most| wanted.replicas > most.replicas) {
                        most = Some(wanted);
                    }
                }
                Err(failure) => {
                    // Clients match the metrics in spec and status by position.
                    statuses.push(MetricStatus::default());
                    failures.push(failure);
                }
            }
        }
        self.metrics = Some(statuses).filter(|statuses| !statuses.is_empty());
        for Failure { reason, message, .. } in &failures {
            self.events.push((Level::Warning, reason, message.clone()));
        }
        let known = most.filter(|most| failures.is_empty() || most.replicas >= self.current);
        match (&known, failures.first()) {
            (Some(wanted), _) => {
                let found = format!(
                    "the HPA was able to successfully calculate a replica count from {}",
                    wanted.metric
                );
                self.set(ACTIVE, "True", "ValidMetricFound", &found);
            }
            (None, first) => {
                let (reason, message, metric) = first.map_or(("InvalidMetricSourceType", "", ""), |first| {
                    (first.reason, first.message.as_str(), first.metric.as_str())
                });
                let unable = format!("the HPA was unable to compute the replica count: {message}");
                self.set(ACTIVE, "False", reason, &unable);
                let (bad, all) = (failures.len(), metrics.len());
                let event_message = format!(
                    "invalid metrics ({bad} invalid out of {all}), first error is: failed to get {metric} metric value: {message}"
                );
                self.events.push((Level::Warning, "FailedComputeMetricsReplicas", event_message));
            }
        }
        known
    }

    /// Applies the scaling behavior to a recommendation, and sets the conditions.
    fn paced(&mut self, history: &mut History, wanted: i32) -> i32 {
        let Stabilized { replicas, stabilized, limited } =
            behavior::pace(&self.autoscaler.spec, history, self.current, wanted, self.now);
        match stabilized {
            Some((reason, message)) => self.able("True", reason, message),
            None => self.able("True", "ReadyForNewScale", "recommended size matches current size"),
        }
        match limited {
            Some((reason, message)) => self.set(LIMITED, "True", reason, message),
            None => {
                let within = "the desired count is within the acceptable range";
                self.set(LIMITED, "False", "DesiredWithinRange", within);
            }
        }
        replicas
    }

    fn finish(mut self, decided: Option<(i32, String)>, mut history: History) -> Plan {
        let rescale =
            decided.filter(|(to, _)| *to != self.current).map(|(to, reason)| Rescale { to, reason });
        if let Some(Rescale { to, reason }) = &rescale {
            history.scaled(self.now, to - self.current);
            let message = format!("the HPA controller was able to update the target scale to {to}");
            self.able("True", "SucceededRescale", &message);
            let event_message = format!("New size: {to}; reason: {reason}");
            self.events.push((Level::Normal, "SuccessfulRescale", event_message));
        }
        let stored = self.autoscaler.status.as_ref();
        let last_scale_time = match rescale {
            Some(_) => Some(helpers::stamp(self.now)),
            None => stored.and_then(|status| status.last_scale_time.clone()),
        };
        let status = HorizontalPodAutoscalerStatus {
            conditions: Some(self.conditions),
            current_metrics: self.metrics,
            current_replicas: Some(self.current),
            desired_replicas: rescale.as_ref().map_or(self.current, |rescale| rescale.to),
            last_scale_time,
            observed_generation: self.autoscaler.metadata.generation,
        };
        Plan { rescale, status, events: self.events, history }
    }
}

/// The status and Event for a target whose scale cannot be read or written.
pub(crate) fn unable(
    autoscaler: &HorizontalPodAutoscaler,
    reason: &'static str,
    message: String,
    now: Timestamp,
) -> (HorizontalPodAutoscalerStatus, ScaleEvent) {
    let stored = autoscaler.status.clone().unwrap_or_default();
    let mut judged = Evaluation::new(autoscaler, stored.current_replicas.unwrap_or(0), now);
    let (kind, what) = match reason {
        "FailedUpdateScale" => (ABLE, "the HPA controller was unable to update the target scale"),
        "InvalidSelector" => (ACTIVE, "the HPA target's scale cannot be used"),
        _ => (ABLE, "the HPA controller was unable to get the target's current scale"),
    };
    judged.set(kind, "False", reason, &format!("{what}: {message}"));
    let status = HorizontalPodAutoscalerStatus { conditions: Some(judged.conditions), ..stored };
    (status, (Level::Warning, reason, message))
}

#[cfg(test)]
mod tests;
