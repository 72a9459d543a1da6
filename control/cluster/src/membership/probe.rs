//! Queries the recorded members to check whether a start would split the cluster. A member that does not respond counts
//! as stopped.

use futures::future::join_all;
use isopod_raft_store::Store;

use super::LeaderClient;
use super::protocol::{MEMBERS, MemberList};
use super::record::MemberStore;

/// The member list of the process at `address`, if that has any state.
async fn fetch_member_list(client: &LeaderClient, address: &str) -> Option<MemberList> {
    client.get::<MemberList>(address, MEMBERS).await.ok().flatten().filter(|list| !list.members.is_empty())
}

/// Fails if other members have a leader, or would have a quorum together with this one.
pub async fn check_quorum_is_lost(client: &LeaderClient, store: &Store) -> Result<(), String> {
    let (voters, cluster) = (store.members().borrow().voters.clone(), store.cluster().to_string());
    let mut others = MemberStore::of(store).all(&store.snapshot());
    others.remove(&store.id());
    let lists = join_all(others.values().map(|record| fetch_member_list(client, &record.api_address))).await;
    let (mut names, mut votes) = (Vec::new(), usize::from(voters.contains(&store.id())));
    let mut has_leader = false;
    for ((member, record), list) in others.iter().zip(lists) {
        let Some(list) = list else { continue };
        if list.cluster != cluster {
            return Err(format!(
                "refusing --force-new-cluster: {} already runs a recovered cluster at {}. Run `isopod member reset` on this machine, and add it to that cluster",
                record.name, record.api_address
            ));
        }
        names.push(record.name.as_str());
        votes += usize::from(voters.contains(member));
        has_leader |= list.members.iter().any(|member| member.leader);
    }
    if !has_leader && votes <= voters.len() / 2 {
        return Ok(());
    }
    Err(format!(
        "refusing --force-new-cluster: the cluster has a quorum with {}. Start this member without the flag; `isopod member remove` removes a lost one",
        names.join(" and ")
    ))
}

/// Fails if this member, which is starting at `api`, still runs at its recorded address. Two copies would vote twice.
pub async fn check_is_no_copy(client: &LeaderClient, store: &Store, api: &str) -> Result<(), String> {
    let record = MemberStore::of(store).get(&store.snapshot(), store.id());
    let Some((record, _)) = record.filter(|(record, _)| record.api_address != api) else { return Ok(()) };
    let list = fetch_member_list(client, &record.api_address)
        .await
        .filter(|list| list.cluster == store.cluster().to_string());
    // In its own list, a member gives only its own revision.
    let mut members = list.into_iter().flat_map(|list| list.members);
    if !members.any(|member| member.id == store.id().0 && member.revision.is_some()) {
        return Ok(());
    }
    Err(format!(
        "member {} is already running at {}, so this data directory is a copy. Stop that process first, or run `isopod member reset` here and add this machine as a new member",
        record.name, record.api_address
    ))
}
