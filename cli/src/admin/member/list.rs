//! `isopod member list`.

use std::collections::BTreeMap;
use std::io::Write as _;

use http::Method;
use isopod_control::membership::protocol::{MEMBERS, MemberList, MemberRole, MemberState, MemberView};
use isopod_control::membership::upgrade::{KeyValueStatus, MemberReport, STATUS};
use kube::Client;

use super::call;
use crate::output::{self, Format, Stdout};

/// Each responding member's status in the key-value group, by member ID.
type Groups = BTreeMap<u64, KeyValueStatus>;

pub(super) async fn run(client: &Client, output: Format) -> anyhow::Result<()> {
    let (list, reports) = tokio::join!(
        Box::pin(call::<MemberList>(client, Method::GET, MEMBERS, Vec::new())),
        Box::pin(call::<Vec<MemberReport>>(client, Method::GET, STATUS, Vec::new())),
    );
    let list = list?;
    let reports = reports.unwrap_or_else(|error| {
        output::note(format_args!("warning: the state of the key-value group is unknown: {error}"));
        Vec::new()
    });
    let groups = reports.into_iter().filter_map(|report| Some((report.id, report.status.ok()?.key_value?)));
    let groups: Groups = groups.collect();
    let mut out = Stdout;
    match output {
        Format::Json => {
            let mut json = serde_json::to_value(&list)?;
            for (index, member) in list.members.iter().enumerate() {
                json["members"][index]["keyValue"] = serde_json::to_value(groups.get(&member.id))?;
            }
            writeln!(out, "{json}")?;
        }
        Format::Text => write!(out, "{}", table(&list, &groups))?,
    }
    if groups.values().any(|group| group.in_use) && !groups.values().any(|group| group.has_leader) {
        output::note(format_args!("warning: the key-value group has no leader: run `isopod doctor`"));
    }
    if let Some(warning) = &list.warning {
        output::note(format_args!("warning: {warning}"));
    }
    Ok(())
}

const HEADER: [&str; 10] =
    ["ID", "NAME", "ROLE", "LEADER", "STATE", "REVISION", "BEHIND", "PEERS", "API", "KEY-VALUE"];

fn table(list: &MemberList, groups: &Groups) -> String {
    let members = list.members.iter().map(|member| row(member, groups.get(&member.id)));
    let rows = std::iter::once(HEADER.map(str::to_owned)).chain(members);
    let rows: Vec<Vec<String>> = rows.map(Vec::from).collect();
    output::align(&rows, &mut Vec::new()).join("\n") + "\n"
}

fn key_value_state(group: Option<&KeyValueStatus>) -> &'static str {
    match group {
        None => "unknown",
        Some(group) if !group.in_use => "unused",
        Some(group) if group.error.is_some() => "stopped",
        Some(group) if !group.has_leader => "no-leader",
        Some(group) if !group.is_voter => "syncing",
        Some(group) if group.lacks_space => "disk-low",
        Some(_) => "healthy",
    }
}

fn row(member: &MemberView, group: Option<&KeyValueStatus>) -> [String; 10] {
    let role = match member.role {
        MemberRole::Voter => "voter",
        MemberRole::Learner => "learner",
        MemberRole::None => "-",
    };
    let state = match member.state {
        MemberState::Healthy => "healthy",
        MemberState::Silent => "silent",
        MemberState::Syncing => "syncing",
        MemberState::Joining => "joining",
        MemberState::Leaving => "leaving",
        MemberState::Unknown => "unknown",
    };
    [
        member.id.to_string(),
        member.name.clone(),
        role.to_owned(),
        if member.leader { "yes" } else { "" }.to_owned(),
        state.to_owned(),
        member.revision.map_or_else(|| "-".to_owned(), |revision| revision.to_string()),
        member.behind.map_or_else(|| "-".to_owned(), |entries| entries.to_string()),
        member.peer_address.clone(),
        member.api_address.clone(),
        key_value_state(group).to_owned(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_shown_in_columns() {
        let member = |id, leader| MemberView {
            id,
            name: format!("member-{id}"),
            role: MemberRole::Voter,
            leader,
            state: if leader { MemberState::Healthy } else { MemberState::Silent },
            revision: leader.then_some(4711),
            behind: (!leader).then_some(12),
            peer_address: "127.0.0.1:6444".into(),
            api_address: "127.0.0.1:6443".into(),
            link: None,
        };
        let list = MemberList { members: vec![member(1, true), member(2, false)], ..MemberList::default() };
        let mut group = KeyValueStatus::default();
        group.in_use = true;
        assert_eq!(
            table(&list, &[(1, group)].into()),
            "\
ID   NAME       ROLE    LEADER   STATE     REVISION   BEHIND   PEERS            API              KEY-VALUE
1    member-1   voter   yes      healthy   4711       -        127.0.0.1:6444   127.0.0.1:6443   no-leader
2    member-2   voter            silent    -          12       127.0.0.1:6444   127.0.0.1:6443   unknown
"
        );
    }
}
