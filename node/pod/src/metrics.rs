//! Helpers for metrics that are computed at scrape time, and for encoding registries as text.

use std::fmt;

use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{DescriptorEncoder, EncodeLabelSet, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::exemplar::Exemplar;
use prometheus_client::registry::Registry;

/// Bucket bounds in seconds: upstream's, plus smaller ones for the start times of components.
pub const DURATION_BUCKETS: [f64; 17] =
    [0.002, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.0, 5.0, 10.0, 20.0, 30.0, 60.0, 120.0, 300.0];

/// A metric, and the function that reads its value from a `T`.
pub struct Metric<T> {
    name: &'static str,
    help: &'static str,
    kind: MetricType,
    of: fn(&T) -> Option<f64>,
}

/// Declares a counter.
pub fn counter<T>(name: &'static str, help: &'static str, of: fn(&T) -> Option<f64>) -> Metric<T> {
    Metric { name, help, kind: MetricType::Counter, of }
}

/// Declares a gauge.
pub fn gauge<T>(name: &'static str, help: &'static str, of: fn(&T) -> Option<f64>) -> Metric<T> {
    Metric { name, help, kind: MetricType::Gauge, of }
}

/// Encodes each metric for all items that have a value for it. A single item needs no labels.
pub fn encode_metrics<'t, T, L: EncodeLabelSet>(
    encoder: &mut DescriptorEncoder<'_>,
    numbers: &[Metric<T>],
    things: &'t [T],
    labels: impl Fn(&'t T) -> Option<L>,
) -> fmt::Result {
    for Metric { name, help, kind, of } in numbers {
        let mut values = things.iter().filter_map(|thing| Some((thing, of(thing)?))).peekable();
        if values.peek().is_none() {
            continue;
        }
        let mut out = encoder.encode_descriptor(name, help, None, *kind)?;
        for (thing, value) in values {
            match labels(thing) {
                Some(labels) => encode_value(&mut out.encode_family(&labels)?, *kind, value)?,
                None => encode_value(&mut out, *kind, value)?,
            }
        }
    }
    Ok(())
}

fn encode_value(out: &mut MetricEncoder<'_>, kind: MetricType, value: f64) -> fmt::Result {
    match kind {
        MetricType::Counter => out.encode_counter(&value, None::<&Exemplar<NoLabelSet, f64>>),
        _ => out.encode_gauge(&value),
    }
}

/// Encodes these registries as text.
///
/// # Errors
///
/// A metric could not be encoded, which indicates a bug.
pub fn text(registries: &[&Registry]) -> Result<String, fmt::Error> {
    let mut text = String::new();
    for registry in registries {
        encode_registry(&mut text, registry)?;
    }
    encode_eof(&mut text)?;
    Ok(text)
}
