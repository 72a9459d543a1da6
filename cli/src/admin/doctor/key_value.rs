//! The checks of the key-value group, which has a quorum of its own.

use isopod_control::membership::upgrade::{KeyValueStatus, MemberReport};

use super::checks::{Finding, Level, finding};

const CHECK: &str = "key-value";

/// Returns no findings before the first write, and ignores members that do not report the group.
pub(super) fn findings(reports: &[MemberReport]) -> Vec<Finding> {
    let known =
        reports.iter().filter_map(|report| Some((report, report.status.as_ref().ok()?.key_value.as_ref()?)));
    let members: Vec<_> = known.filter(|(_, status)| status.in_use).collect();
    if members.is_empty() {
        return Vec::new();
    }
    let has_leader = members.iter().any(|(_, status)| status.has_leader);
    let copies = members.iter().filter(|(_, status)| status.revision > 0 && status.is_voter);
    let recover = match copies.max_by_key(|(_, status)| status.revision) {
        Some((MemberReport { record, .. }, _)) => format!(
            "run `isopod kv recover` against member {} at {}, which has the newest copy of those that respond",
            record.name, record.api_address
        ),
        None => "restore a backup, or discard the data with `isopod kv recover --empty`".to_owned(),
    };
    let remedy = format!("start all members; if a majority of the copies is lost for good, {recover}");
    let group = match has_leader {
        true => finding(Level::Ok, CHECK, "the group", "has a leader", ""),
        false => {
            finding(Level::Error, CHECK, "the group", "has no leader, so key-value is unavailable", &remedy)
        }
    };
    let each = members.iter().map(|(report, status)| member(&report.record.name, status, has_leader));
    std::iter::once(group).chain(each).collect()
}

fn member(name: &str, status: &KeyValueStatus, group_has_leader: bool) -> Finding {
    let (level, message, remedy) = match &status.error {
        Some(error) => (Level::Error, error.as_str(), "look for the cause in its log"),
        None if !status.is_voter => (
            Level::Warning,
            "has no complete copy of the data, and does not vote",
            "wait: it receives the data while the group has a leader",
        ),
        None if group_has_leader && !status.has_leader => {
            (Level::Error, "does not reach the group's leader", "open the peer port between the members")
        }
        None if status.lacks_space => (
            Level::Warning,
            "more data would take the disk space that is reserved for the API",
            "delete keys, run `isopod image prune`, or enlarge the disk; writes fail once no majority has room",
        ),
        None => (Level::Ok, "has the data and votes", ""),
    };
    finding(level, CHECK, &format!("member {name}"), message, remedy)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_lost_quorum_is_an_error_that_names_the_newest_copy() {
        let check = |groups: [Value; 3]| {
            let reports = groups.iter().zip(1..).map(|(group, id)| {
                let record = json!({"name": format!("m{id}"), "peerAddress": "", "apiAddress": "h:6443"});
                serde_json::from_value(
                    json!({"id": id, "record": record, "status": {"Ok": {"keyValue": group}}}),
                )
                .unwrap()
            });
            findings(&reports.collect::<Vec<_>>())
        };
        let voter = |revision: u64, has_leader: bool| json!({"inUse": true, "isVoter": true, "revision": revision, "hasLeader": has_leader});
        let levels = |findings: &[Finding]| findings.iter().map(|finding| finding.level).collect::<Vec<_>>();
        assert!(check([json!({}), json!({}), Value::Null]).is_empty());
        let cut_off = check([voter(9, true), voter(9, true), voter(5, false)]);
        assert_eq!(levels(&cut_off), [Level::Ok, Level::Ok, Level::Ok, Level::Error]);
        let lost =
            check([json!({"inUse": true}), voter(9, false), json!({"inUse": true, "error": "cannot open"})]);
        assert_eq!(levels(&lost), [Level::Error, Level::Warning, Level::Ok, Level::Error]);
        assert!(lost[0].remedy.contains("`isopod kv recover` against member m2"), "{lost:?}");
    }
}
