//! `isopod member list`.

use std::io::Write as _;

use http::Method;
use isopod_control::membership::protocol::{MEMBERS, MemberList, MemberRole, MemberState, MemberView};
use kube::Client;

use super::call;
use crate::output::{self, Format, Stdout};

pub(super) async fn run(client: &Client, output: Format) -> anyhow::Result<()> {
    let list: MemberList = call(client, Method::GET, MEMBERS, Vec::new()).await?;
    let mut out = Stdout;
    match output {
        Format::Json => writeln!(out, "{}", serde_json::to_string(&list)?)?,
        Format::Text => write!(out, "{}", table(&list))?,
    }
    if let Some(warning) = &list.warning {
        output::note(format_args!("warning: {warning}"));
    }
    Ok(())
}

const HEADER: [&str; 9] = ["ID", "NAME", "ROLE", "LEADER", "STATE", "REVISION", "BEHIND", "PEERS", "API"];

fn table(list: &MemberList) -> String {
    let rows = std::iter::once(HEADER.map(str::to_owned)).chain(list.members.iter().map(row));
    let rows: Vec<Vec<String>> = rows.map(Vec::from).collect();
    output::align(&rows, &mut Vec::new()).join("\n") + "\n"
}

fn row(member: &MemberView) -> [String; 9] {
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
        assert_eq!(
            table(&list),
            "\
ID   NAME       ROLE    LEADER   STATE     REVISION   BEHIND   PEERS            API
1    member-1   voter   yes      healthy   4711       -        127.0.0.1:6444   127.0.0.1:6443
2    member-2   voter            silent    -          12       127.0.0.1:6444   127.0.0.1:6443
"
        );
    }
}
