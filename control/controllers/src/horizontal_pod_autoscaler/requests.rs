//! The metrics `requests_per_second` and `requests_in_flight`, from the counters of the nodes' proxies.
//!
//! Nodes count per Service. A `Pods` metric takes each Service's traffic in proportion to the target's share of its ready
//! pods; an `Object` metric takes all traffic of one Service.

use std::collections::BTreeMap;

use isopod_spec::helpers;
use isopod_spec::quantity::Amount;
use isopod_traffic::{BUSY_MODULUS, Report, ServiceTraffic};
use k8s_openapi::api::autoscaling::v2::{
    MetricIdentifier, MetricSpec, MetricStatus, MetricValueStatus, ObjectMetricStatus, PodsMetricStatus,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use super::Observed;
use super::replicas::{Failure, Recommendation, Tolerance, ceil};

/// The traffic of a namespace since the last evaluation.
#[derive(Debug, Default)]
pub(crate) struct Traffic {
    /// By name, every Service that the autoscaler refers to or that selects the target's pods.
    pub(super) services: BTreeMap<String, Load>,
    /// Some node is not counted, so the figures may be too low.
    pub(super) is_partial: bool,
}

/// The traffic of one Service.
#[derive(Debug, Default, Clone, Copy, PartialEq)]
pub(super) struct Load {
    pub(super) per_second: f64,
    pub(super) in_flight: f64,
    /// The part of it that reaches the target, from 0 to 1.
    pub(super) share: f64,
}

impl Traffic {
    /// Adds what one node has counted between two reports.
    pub(super) fn add(&mut self, earlier: &Report, later: &Report) {
        let micros = later.uptime_micros.saturating_sub(earlier.uptime_micros);
        if earlier.epoch != later.epoch || micros == 0 {
            self.is_partial = true;
            return;
        }
        let arrivals = |own: &ServiceTraffic| {
            own.edges.iter().fold(own.total().requests(), |sum, edge| sum.saturating_add(edge.connections))
        };
        for now in &later.services {
            let Some(load) = self.services.get_mut(&now.name) else { continue };
            // Lower counters are those of a Service that was created again.
            let before =
                earlier.services.iter().find(|own| own.name == now.name && arrivals(own) <= arrivals(now));
            let (requests, busy) = before.map_or((0, 0), |before| (arrivals(before), before.busy_micros));
            load.per_second += (arrivals(now) - requests) as f64 * 1e6 / micros as f64;
            let busy = now.busy_micros.wrapping_sub(busy) % BUSY_MODULUS;
            // Clock reads on different threads can make a difference near zero negative.
            load.in_flight += if busy < BUSY_MODULUS / 2 { busy as f64 / micros as f64 } else { 0.0 };
        }
    }
}

/// Whether the metric is one of this module's types.
pub(super) fn is_used_by(metric: &MetricSpec) -> bool {
    metric.pods.is_some() || metric.object.is_some()
}

fn reading(metric: &MetricIdentifier) -> Result<fn(&Load) -> f64, String> {
    if metric.selector.is_some() {
        return Err(format!("metric {} has no labels: remove its selector", metric.name));
    }
    match metric.name.replace('-', "_").trim_start_matches("http_") {
        "requests_per_second" => Ok(|load| load.per_second),
        "requests_in_flight" => Ok(|load| load.in_flight),
        _ => Err(format!("unknown metric {}: use requests_per_second or requests_in_flight", metric.name)),
    }
}

fn number(quantity: Option<&Quantity>) -> Option<f64> {
    let milli = Amount::try_from(quantity?).ok()?.milli_value();
    (milli > 0).then_some(milli as f64 / 1000.0)
}

fn quantity(value: f64) -> Option<Quantity> {
    Some(Amount::millis((value * 1000.0).round() as i64).into())
}

/// Computes the recommendation and status of a `Pods` or `Object` metric.
pub(super) fn wanted(
    metric: &MetricSpec,
    tolerance: &Tolerance,
    observed: &Observed,
) -> Result<(Recommendation, MetricStatus), Failure> {
    let (reason, kind) = if metric.pods.is_some() {
        ("FailedGetPodsMetric", "pods")
    } else {
        ("FailedGetObjectMetric", "object")
    };
    evaluate(metric, tolerance, observed).map_err(|message| Failure {
        reason,
        message,
        metric: kind.to_owned(),
    })
}

fn evaluate(
    metric: &MetricSpec,
    tolerance: &Tolerance,
    observed: &Observed,
) -> Result<(Recommendation, MetricStatus), String> {
    let Traffic { services, is_partial } = &observed.traffic;
    let (total, target, name) = match (&metric.pods, &metric.object) {
        (Some(pods), _) => {
            let read = reading(&pods.metric)?;
            if services.values().all(|load| load.share == 0.0) {
                return Err(
                    "no Service selects a ready pod of the target, so no requests are counted".to_owned()
                );
            }
            let total: f64 = services.values().map(|load| read(load) * load.share).sum();
            (total, &pods.target, format!("pods metric {}", pods.metric.name))
        }
        (None, Some(object)) => {
            let (read, described) = (reading(&object.metric)?, &object.described_object);
            if described.kind != "Service" {
                return Err(format!(
                    "objects of kind {} have no metrics: describe a Service",
                    described.kind
                ));
            }
            let load = services
                .get(&described.name)
                .ok_or_else(|| format!("Service {} not found", described.name))?;
            (read(load), &object.target, format!("Service metric {}", object.metric.name))
        }
        (None, None) => return Err("the metric has no source".to_owned()),
    };
    let ready =
        observed.pods.iter().filter(|pod| helpers::is_active(pod) && helpers::is_ready(pod)).count().max(1);
    let (needed, current) = match (number(target.average_value.as_ref()), number(target.value.as_ref())) {
        (Some(average), _) => {
            let average_value = quantity(total / ready as f64);
            (total / average, MetricValueStatus { average_value, ..MetricValueStatus::default() })
        }
        (None, Some(value)) => (
            total / value * ready as f64,
            MetricValueStatus { value: quantity(total), ..MetricValueStatus::default() },
        ),
        (None, None) => {
            return Err("the target has neither a positive averageValue nor a positive value".to_owned());
        }
    };
    let ratio = needed / f64::from(observed.replicas.max(1));
    let stays = tolerance.covers(ratio) || (*is_partial && ratio < 1.0);
    let replicas = if stays { observed.replicas } else { ceil(needed) };
    let status = MetricStatus {
        type_: metric.type_.clone(),
        pods: metric
            .pods
            .as_ref()
            .map(|own| PodsMetricStatus { current: current.clone(), metric: own.metric.clone() }),
        object: metric.object.as_ref().map(|own| ObjectMetricStatus {
            current,
            described_object: own.described_object.clone(),
            metric: own.metric.clone(),
        }),
        ..MetricStatus::default()
    };
    Ok((Recommendation { replicas, metric: name }, status))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use isopod_traffic::Edge;
    use serde_json::{Value, json};

    use super::*;

    /// The recommendation for two ready pods that get half of 100 requests per second and of 12 in flight.
    fn replicas(metric: &Value, is_partial: bool) -> Result<i32, String> {
        let pod =
            json!({"status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        let services = [("web".to_owned(), Load { per_second: 100.0, in_flight: 12.0, share: 0.5 })].into();
        let observed = Observed {
            replicas: 2,
            pods: (0..2).map(|_| Arc::new(serde_json::from_value(pod.clone()).unwrap())).collect(),
            usage: BTreeMap::new(),
            traffic: Traffic { services, is_partial },
        };
        let metric = serde_json::from_value(metric.clone()).unwrap();
        evaluate(&metric, &Tolerance::of(None), &observed).map(|(wanted, _)| wanted.replicas)
    }

    #[test]
    fn replicas_follow_the_traffic() {
        let average = |value: &str| json!({"type": "AverageValue", "averageValue": value});
        let pods = |name: &str, target: Value| json!({"type": "Pods", "pods": {"metric": {"name": name}, "target": target}});
        let object = |kind: &str, target: Value| {
            let (metric, described) =
                (json!({"name": "requests_per_second"}), json!({"kind": kind, "name": "web"}));
            json!({"type": "Object", "object": {"metric": metric, "describedObject": described, "target": target}})
        };
        for (metric, is_partial, expected) in [
            (pods("requests_per_second", average("10")), true, Ok(5)),
            (pods("requests_per_second", average("24")), false, Ok(2)),
            (pods("http-requests-per-second", average("100")), false, Ok(1)),
            (pods("requests_per_second", average("100")), true, Ok(2)),
            (pods("requests_in_flight", average("1500m")), false, Ok(4)),
            (object("Service", average("10")), false, Ok(10)),
            (object("Service", json!({"type": "Value", "value": "50"})), false, Ok(4)),
            (
                object("Ingress", average("10")),
                false,
                Err("objects of kind Ingress have no metrics: describe a Service"),
            ),
        ] {
            assert_eq!(replicas(&metric, is_partial), expected.map_err(str::to_owned), "{metric}");
        }
    }

    #[test]
    fn rates_come_from_two_reports_of_the_same_run() {
        let report = |epoch, seconds: u64, connections, busy_micros| {
            let edges = vec![Edge { connections, ..Edge::default() }];
            let service =
                ServiceTraffic { name: "web".into(), busy_micros, edges, ..ServiceTraffic::default() };
            Report { epoch, uptime_micros: seconds * 1_000_000, services: vec![service] }
        };
        let mut traffic =
            Traffic { services: [("web".to_owned(), Load::default())].into(), is_partial: false };
        traffic.add(&report(1, 10, 100, BUSY_MODULUS - 1_000_000), &report(1, 12, 140, 5_000_000));
        assert_eq!(traffic.services["web"], Load { per_second: 20.0, in_flight: 3.0, share: 0.0 });
        assert!(!traffic.is_partial);
        traffic.add(&report(1, 10, 100, 0), &report(2, 12, 140, 0));
        assert!(traffic.is_partial);
    }
}
