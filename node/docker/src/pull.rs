//! Limits the size and duration of a pull by the daemon, which itself checks only digests. An endless registry
//! response can neither fill the disk nor block a pod for ever.
//!
//! Pure: the daemon's progress reports and the time are arguments.

use std::collections::HashMap;
use std::time::Duration;

use bollard::models::CreateImageInfo;
use tokio::time::Instant;

/// Size limit for a layer whose size the registry does not report.
const UNSIZED_BYTES: u64 = 512 << 20;
/// If the daemon reports no progress for this long, the registry is considered unresponsive.
pub(crate) const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// The interval over which the download rate is measured.
const WINDOW: Duration = Duration::from_secs(60);
/// A pull is aborted if it downloads fewer bytes than this per interval.
const MIN_BYTES: u64 = 512 << 10;
/// Delay before the first progress report of a long pull. The interval doubles after each report.
const FIRST_REPORT_AFTER: Duration = Duration::from_secs(15);

/// The state of a pull in progress.
pub(crate) struct PullMonitor {
    /// Downloaded and total bytes, by layer. A total of 0 means unknown.
    layers: HashMap<String, (u64, u64)>,
    /// The start of the current interval, and the bytes downloaded by then.
    window: (Instant, u64),
    report_at: Instant,
    report_interval: Duration,
}

impl PullMonitor {
    pub(crate) fn new(now: Instant) -> Self {
        let (report_at, report_interval) = (now + FIRST_REPORT_AFTER, FIRST_REPORT_AFTER * 2);
        Self { layers: HashMap::new(), window: (now, 0), report_at, report_interval }
    }

    /// Processes a progress report. An error is the reason to abort the pull. `free` is the free space on the daemon's
    /// disk.
    pub(crate) fn observe(&mut self, step: &CreateImageInfo, free: u64, now: Instant) -> Result<(), String> {
        let is_download = step.status.as_deref() == Some("Downloading");
        let (Some(layer), true) = (&step.id, is_download) else {
            // Layers are unpacked sequentially, so a lack of downloads meanwhile does not indicate a stall.
            self.window = (now, self.downloaded());
            return Ok(());
        };
        let bytes = |value: Option<i64>| value.and_then(|value| u64::try_from(value).ok()).unwrap_or(0);
        let progress = step.progress_detail.as_ref();
        let (here, all) =
            (bytes(progress.and_then(|some| some.current)), bytes(progress.and_then(|some| some.total)));
        let known = self.layers.insert(layer.clone(), (here, all));
        if known.is_none() && all > free {
            return Err(format!(
                "layer {layer} needs {all} bytes, but the Docker daemon's disk has {free} free"
            ));
        }
        let limit = if all == 0 { UNSIZED_BYTES } else { all };
        if here > limit {
            return Err(format!("layer {layer} is too large: the registry sent more than {limit} bytes"));
        }
        let (since, before) = self.window;
        if now - since >= WINDOW {
            let there = self.downloaded();
            if there.saturating_sub(before) < MIN_BYTES {
                let least = MIN_BYTES / WINDOW.as_secs();
                return Err(format!("the registry is sending less than {least} bytes per second"));
            }
            self.window = (now, there);
        }
        Ok(())
    }

    /// Returns a progress message, if one is due.
    pub(crate) fn progress_message(&mut self, now: Instant) -> Option<String> {
        if now < self.report_at {
            return None;
        }
        self.report_at = now + self.report_interval;
        self.report_interval *= 2;
        let all: u64 = self.layers.values().map(|(here, all)| all.max(here)).sum();
        let in_mib = |bytes: u64| bytes.div_ceil(1 << 20);
        Some(format!("{} of {} MiB so far", in_mib(self.downloaded()), in_mib(all)))
    }

    fn downloaded(&self) -> u64 {
        self.layers.values().map(|(here, _)| here).sum()
    }
}

#[cfg(test)]
mod tests {
    use bollard::models::ProgressDetail;

    use super::*;

    const MIB: i64 = 1 << 20;

    fn step(status: &str, layer: &str, current: i64, total: i64) -> CreateImageInfo {
        let total = Some(total).filter(|total| *total > 0);
        CreateImageInfo {
            id: Some(layer.to_owned()),
            status: Some(status.to_owned()),
            progress_detail: Some(ProgressDetail { current: Some(current), total }),
            error_detail: None,
        }
    }

    #[test]
    fn a_healthy_pull_continues_and_reports_progress_with_backoff() {
        let start = Instant::now();
        let mut watch = PullMonitor::new(start);
        let mut reports = Vec::new();
        for second in 0..300 {
            let now = start + Duration::from_secs(second);
            let here = i64::try_from(second).unwrap() * MIB;
            watch.observe(&step("Downloading", "a", here, 300 * MIB), 1 << 40, now).unwrap();
            reports.extend(watch.progress_message(now).map(|progress_message| (second, progress_message)));
        }
        let at: Vec<u64> = reports.iter().map(|(second, _)| *second).collect();
        assert_eq!(at, [15, 45, 105, 225]);
        assert_eq!(reports[0].1, "15 of 300 MiB so far");
        // Unpacking may be slow.
        let later = start + Duration::from_secs(9000);
        watch.observe(&step("Extracting", "a", 1, 300 * MIB), 1 << 40, later).unwrap();
        watch.observe(&step("Downloading", "b", 1, 300 * MIB), 1 << 40, later + WINDOW / 2).unwrap();
    }

    #[test]
    fn what_never_ends_is_given_up() {
        let start = Instant::now();
        let error_of = |steps: &[(u64, CreateImageInfo)]| {
            let mut watch = PullMonitor::new(start);
            let mut seen = steps
                .iter()
                .map(|(second, step)| watch.observe(step, 1 << 30, start + Duration::from_secs(*second)));
            seen.find_map(Result::err).unwrap_or_default()
        };
        let long = error_of(&[(0, step("Downloading", "a", 9, 10)), (1, step("Downloading", "a", 11, 10))]);
        assert_eq!(long, "layer a is too large: the registry sent more than 10 bytes");
        assert!(error_of(&[(0, step("Downloading", "a", 513 * MIB, 0))]).contains("is too large"));
        assert!(
            error_of(&[(0, step("Downloading", "a", 0, 2048 * MIB))]).contains("disk has 1073741824 free")
        );
        let drip: Vec<_> = (0..99).map(|n| (n, step("Downloading", "a", n as i64, MIB))).collect();
        assert_eq!(error_of(&drip), "the registry is sending less than 8738 bytes per second");
    }
}
