//! Collects the data for `--report`, and writes the HTML page.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use isopod_control::dashboard::timeline::{TimelineEntry, TimelineResponse};
use isopod_control::dashboard::{API_PREFIX, report_page};
use serde_json::{Value, json};

use super::fleet::Fleet;
use super::load::Request;
use crate::admin::member;

/// The chart has at most this many points, each covering at least `BIN_MIN`.
const POINTS_MAX: u32 = 2_000;
const BIN_MIN: Duration = Duration::from_millis(250);
const TIMELINE_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Page {
    /// When the load began, on both clocks.
    loaded: Instant,
    loaded_ms: i64,
    /// The members' entries by ID.
    entries: BTreeMap<String, TimelineEntry>,
}

impl Page {
    pub(super) fn new(loaded: Instant) -> Page {
        Page { loaded, loaded_ms: jiff::Timestamp::now().as_millisecond(), entries: BTreeMap::new() }
    }

    /// Adds the timelines of all members that respond. A member loses its timeline when a later fault kills it.
    pub(super) async fn collect(&mut self, fleet: &Fleet) {
        let path = format!("{API_PREFIX}timeline");
        for running in fleet.members.iter().filter(|member| member.process.is_running()) {
            let response =
                member::call::<TimelineResponse>(&running.client, http::Method::GET, &path, Vec::new());
            let Ok(Ok(timeline)) = tokio::time::timeout(TIMELINE_TIMEOUT, response).await else { continue };
            for entry in timeline.entries {
                // A paused or partitioned member observes an event late.
                if self.entries.get(&entry.id).is_none_or(|known| entry.at < known.at) {
                    self.entries.insert(entry.id.clone(), entry);
                }
            }
        }
    }

    /// Writes the page. `result` is the JSON output, whose times count from `started`.
    pub(super) fn write(
        &self,
        file: &Path,
        started: Instant,
        requests: &[Request],
        mut result: Value,
    ) -> anyhow::Result<()> {
        let entries: Vec<&TimelineEntry> =
            self.entries.values().filter(|entry| entry.at >= self.loaded_ms).collect();
        result["started"] = json!(self.loaded_ms - milliseconds(self.loaded.duration_since(started)));
        result["entries"] = json!(entries);
        result["points"] = Value::Array(self.points(requests));
        std::fs::write(file, report_page(&result)).with_context(|| format!("cannot write {}", file.display()))
    }

    /// Rates and latencies, by the time at which requests ended.
    fn points(&self, requests: &[Request]) -> Vec<Value> {
        let offset = |request: &Request| request.ended.duration_since(self.loaded);
        let total = requests.iter().map(offset).max().unwrap_or_default();
        let bin = BIN_MIN.max(total / POINTS_MAX);
        let index = |offset: Duration| (offset.as_nanos() / bin.as_nanos()) as usize;
        let mut bins: Vec<Vec<&Request>> = vec![Vec::new(); index(total) + 1];
        requests.iter().for_each(|request| bins[index(offset(request))].push(request));
        // The last bin is incomplete, and would look like a drop in traffic.
        bins.pop();
        let point = |(requests, number): (&Vec<&Request>, u32)| {
            let mut latencies: Vec<Duration> =
                requests.iter().map(|request| request.ended - request.sent).collect();
            latencies.sort_unstable();
            let quantile = |percent: usize| {
                latencies
                    .get(latencies.len() * percent / 100)
                    .map(|latency| latency.as_micros() as f64 / 1000.0)
            };
            let errors = requests.iter().filter(|request| request.failure.is_some()).count();
            json!({
                "at": self.loaded_ms + milliseconds(bin * number),
                "requests": requests.len() as f64 / bin.as_secs_f64(),
                "errors": errors as f64 / bin.as_secs_f64(),
                "p50": quantile(50),
                "p95": quantile(95),
                "p99": quantile(99),
            })
        };
        bins.iter().zip(1..).map(point).collect()
    }
}

fn milliseconds(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX)
}
