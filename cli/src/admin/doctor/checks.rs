//! The checks of `isopod doctor`, as pure functions from facts to findings.

use std::fmt::Display;
use std::io;

use isopod_control::membership::upgrade::{MemberReport, MemberStatus};
use isopod_spec::node::PEERS_REACHABLE;
use jiff::Timestamp;
use serde::Serialize;
use serde_json::Value;

const MIB: u64 = 1 << 20;
/// The recommended minimum for the open file limit. A member's connections may use half of it.
const OPEN_FILES_MIN: u64 = 32_768;
/// The age of a healthy node's Lease, with room for a slow renewal.
const LEASE_AGE_MS: i64 = 20_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Level {
    Ok,
    Warning,
    Error,
}

/// The result of one check on one subject.
#[derive(Debug, Serialize)]
pub(super) struct Finding {
    pub(super) level: Level,
    pub(super) check: &'static str,
    pub(super) subject: String,
    pub(super) message: String,
    /// Empty if there is no problem.
    pub(super) remedy: String,
}

/// When a request began and ended by this machine's clock, in milliseconds since 1970.
#[derive(Clone, Copy)]
pub(super) struct Window {
    pub(super) began: i64,
    pub(super) ended: i64,
}

pub(super) fn finding(
    level: Level,
    check: &'static str,
    subject: &str,
    message: impl Display,
    remedy: &str,
) -> Finding {
    let remedy = if level == Level::Ok { "" } else { remedy }.to_owned();
    Finding { level, check, subject: subject.to_owned(), message: message.to_string(), remedy }
}

fn level(is_error: bool, is_warning: bool) -> Level {
    match (is_error, is_warning) {
        (true, _) => Level::Error,
        (false, true) => Level::Warning,
        (false, false) => Level::Ok,
    }
}

pub(super) fn port(port: u16, error: Option<io::Error>) -> Finding {
    let remedy = format!("stop the program that `ss -ltnp sport = :{port}` shows, or use another port");
    let message = error.as_ref().map_or("free".to_owned(), |error| format!("cannot listen: {error}"));
    finding(level(error.is_some(), false), "ports", &format!("TCP {port}"), message, &remedy)
}

pub(super) fn disk(subject: &str, available: u64, total: u64) -> Finding {
    let level = level(available < 256 * MIB, available < 1024 * MIB || available < total / 10);
    let message = format!("{} MiB of {} MiB are available", available / MIB, total / MIB);
    finding(
        level,
        "disk",
        subject,
        message,
        "free space, for example with `isopod image prune`, or enlarge the disk",
    )
}

pub(super) fn open_files(subject: &str, limit: Option<u64>) -> Finding {
    let message =
        limit.map_or("no open file limit".to_owned(), |limit| format!("the open file limit is {limit}"));
    let remedy = format!("raise it to at least {OPEN_FILES_MIN} (LimitNOFILE, or `ulimit -Hn`)");
    finding(
        level(false, limit.is_some_and(|limit| limit < OPEN_FILES_MIN)),
        "limits",
        subject,
        message,
        &remedy,
    )
}

pub(super) fn certificate(subject: &str, seconds_left: i64, warn_days: i64, remedy: &str) -> Finding {
    let days = seconds_left / 86_400;
    let message = match seconds_left {
        ..=0 => format!("the certificate expired {} days ago", -days),
        _ => format!("the certificate expires in {days} days"),
    };
    finding(level(seconds_left <= 0, days < warn_days), "certificates", subject, message, remedy)
}

/// Checks clock skew. `time` was read from another machine's clock during `window`.
fn clock(subject: &str, time: i64, window: Window) -> Finding {
    let (ahead, behind) = (time.saturating_sub(window.ended), window.began.saturating_sub(time));
    let seconds = ahead.max(behind).max(0) / 1000;
    let message =
        format!("its clock is {seconds} s {} this machine's", if ahead > 0 { "ahead of" } else { "behind" });
    let remedy = "synchronize the clocks of all machines, for example with `timedatectl set-ntp true`";
    finding(level(seconds > 60, seconds >= 5), "clocks", subject, message, remedy)
}

pub(super) fn node_clock(subject: &str, renewed: Timestamp, window: Window) -> Finding {
    clock(subject, renewed.as_millisecond(), Window { began: window.began - LEASE_AGE_MS, ..window })
}

pub(super) fn unreachable(url: &str, error: &anyhow::Error) -> Finding {
    let remedy = "check that the member runs this release and that its port is open, and use an administrator's kubeconfig";
    finding(Level::Error, "ports", url, format!("cannot get the members' status: {error}"), remedy)
}

pub(super) fn ready(error: Option<&anyhow::Error>) -> Finding {
    let message = error.map_or("ready".to_owned(), |error| format!("/readyz fails: {error}"));
    let remedy = "start a majority of the members; `kubectl get --raw '/readyz?verbose'` lists the checks";
    finding(level(error.is_some(), false), "members", "the API", message, remedy)
}

pub(super) fn members(reports: &[MemberReport], window: Window) -> Vec<Finding> {
    let mut findings = Vec::new();
    for report in reports {
        let subject = format!("member {}", report.record.name);
        match &report.status {
            Ok(status) => {
                findings.push(finding(
                    Level::Ok,
                    "members",
                    &subject,
                    format!("runs {}", status.release),
                    "",
                ));
                findings.push(clock(&subject, status.time_ms, window));
                findings.extend(status.disk_bytes.map(|(available, total)| disk(&subject, available, total)));
                findings.push(open_files(&subject, status.open_files_max));
                findings.push(version(&subject, status));
                findings.extend(peer_ports(&subject, status, reports));
            }
            Err(error) => {
                let remedy = "start or upgrade it, open its API port to the other members, or remove it; the cluster version waits for it";
                findings.push(finding(Level::Error, "members", &subject, error, remedy));
            }
        }
    }
    findings
}

fn version(subject: &str, status: &MemberStatus) -> Finding {
    let (current, max) = (status.cluster_version, status.max_cluster_version);
    let message = format!("the cluster version is {current}, and this member allows {max}");
    let newest = isopod_control::membership::version::ClusterVersion::NEWEST;
    let remedy = "finish the upgrade of all members, and remove --max-cluster-version";
    finding(level(false, current < newest), "versions", subject, message, remedy)
}

/// Checks the Raft connections from one member to the other running members.
fn peer_ports(subject: &str, status: &MemberStatus, reports: &[MemberReport]) -> Vec<Finding> {
    let others = reports.iter().filter(|other| other.id != status.id && other.status.is_ok());
    let each = others.map(|MemberReport { id, record, .. }| {
        let is_down = status.disconnected.contains(id);
        let state = if is_down { "has no connection" } else { "is connected" };
        let message = format!("{state} to member {} at {}", record.name, record.peer_address);
        finding(
            level(is_down, false),
            "ports",
            subject,
            message,
            "open that port between the members; the log has the cause",
        )
    });
    each.collect()
}

fn condition<'a>(node: &'a Value, kind: &str) -> Option<&'a Value> {
    node["status"]["conditions"].as_array()?.iter().find(|condition| condition["type"] == kind)
}

pub(super) fn is_ready(node: &Value) -> bool {
    condition(node, "Ready").is_some_and(|condition| condition["status"] == "True")
}

pub(super) fn node_conditions(node: &Value) -> Vec<Finding> {
    let subject = format!("node {}", node["metadata"]["name"].as_str().unwrap_or_default());
    if !is_ready(node) {
        return vec![finding(
            Level::Error,
            "nodes",
            &subject,
            "not Ready",
            "start it, and look for the cause in its log",
        )];
    }
    let conditions = [
        ("Ready", "True", "nodes", ""),
        (
            PEERS_REACHABLE,
            "True",
            "links",
            "open the link port (TCP 15008) between the nodes, and check their --address",
        ),
        ("DiskPressure", "False", "disk", "free space in its data directory"),
        ("MemoryPressure", "False", "limits", "move pods away, or add memory"),
        ("PIDPressure", "False", "limits", "raise kernel.pid_max, or move pods away"),
    ];
    let each = conditions.into_iter().filter_map(|(kind, healthy, check, remedy)| {
        let condition = condition(node, kind)?;
        let message = condition["message"].as_str().unwrap_or(kind);
        Some(finding(level(condition["status"] != healthy, false), check, &subject, message, remedy))
    });
    each.collect()
}

/// Reading a node's metrics also tests the path that logs and exec take.
pub(super) fn node_metrics(subject: &str, metrics: &anyhow::Result<String>) -> Vec<Finding> {
    let text = match metrics {
        Ok(text) => text,
        Err(error) => {
            let remedy = "let the node reach the API port of every member; logs and exec need that";
            return vec![finding(
                Level::Error,
                "links",
                subject,
                format!("the API cannot reach it: {error}"),
                remedy,
            )];
        }
    };
    let number = |name: &str| {
        text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse::<f64>().ok())
    };
    let mut findings = vec![finding(Level::Ok, "links", subject, "the API reaches it", "")];
    let remedy =
        "look for failed renewals in its log; once the certificate has expired, the node must join again";
    let left = number("kubelet_certificate_manager_client_ttl_seconds");
    findings.extend(left.map(|left| certificate(subject, left as i64, 7, remedy)));
    findings.extend(number("process_max_fds").map(|limit| open_files(subject, Some(limit as u64))));
    findings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::Level::{Error, Ok as Passed, Warning};
    use super::*;

    const WINDOW: Window = Window { began: 1_000_000, ended: 1_002_000 };

    #[test]
    fn thresholds_separate_warnings_from_errors() {
        let lease = |ms| node_clock("", Timestamp::from_millisecond(ms).unwrap(), WINDOW);
        for (finding, expected) in [
            (clock("", 1_001_000, WINDOW), Passed),
            (clock("", 1_010_000, WINDOW), Warning),
            (clock("", 900_000, WINDOW), Error),
            (lease(989_000), Passed),
            (lease(1_100_000), Error),
            (disk("", 5000 * MIB, 10_000 * MIB), Passed),
            (disk("", 5000 * MIB, 100_000 * MIB), Warning),
            (disk("", 100 * MIB, 200 * MIB), Error),
            (open_files("", None), Passed),
            (open_files("", Some(1024)), Warning),
            (certificate("", 40 * 86_400, 30, "renew"), Passed),
            (certificate("", 86_400, 30, "renew"), Warning),
            (certificate("", -1, 30, "renew"), Error),
        ] {
            assert_eq!(
                (finding.level, finding.remedy.is_empty()),
                (expected, expected == Passed),
                "{finding:?}"
            );
        }
    }

    #[test]
    fn a_closed_peer_port_and_a_broken_link_are_errors() {
        let member = |id: u64, disconnected: &[u64]| {
            json!({"id": id, "record": {"name": format!("m{id}"), "peerAddress": format!("h{id}:6444"), "apiAddress": ""},
                "status": {"Ok": {"id": id, "timeMs": 1_001_000, "disconnected": disconnected}}})
        };
        let reports: Vec<MemberReport> =
            serde_json::from_value(json!([member(1, &[2]), member(2, &[])])).unwrap();
        let node = json!({"metadata": {"name": "n"}, "status": {"conditions": [
            {"type": "Ready", "status": "True"}, {"type": PEERS_REACHABLE, "status": "False", "message": "cannot reach node o"}]}});
        let findings = members(&reports, WINDOW).into_iter().chain(node_conditions(&node));
        let errors: Vec<_> = findings
            .filter(|it| it.level == Error)
            .map(|it| format!("{}: {}", it.subject, it.message))
            .collect();
        assert_eq!(
            errors,
            ["member m1: has no connection to member m2 at h2:6444", "node n: cannot reach node o"]
        );
    }
}
