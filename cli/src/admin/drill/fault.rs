//! The faults of a drill. Each is injected, measured until clients recover, and then repaired.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use isopod_control::membership::protocol::{Done, HandOver, LEADER, MEMBERS};

use super::application::Application;
use super::fleet::{Fleet, Process};
use super::load::Results;
use super::report::Effect;
use super::reporter::Reporter;
use super::sleeper::Sleeper;
use super::{POLL_INTERVAL, RECOVERY_TIMEOUT, STEADY, pods};
use crate::admin::member;

/// How long `pause-leader` lasts.
const PAUSE: Duration = Duration::from_secs(3);
/// How many members join or leave in a fault, so that an odd member count stays odd.
const STEP: usize = 2;

/// Values of `--faults`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum FaultKind {
    /// Kill the leader
    KillLeader,
    /// Kill a follower
    KillFollower,
    /// Transfer leadership
    HandOver,
    /// Pause the leader for three seconds
    PauseLeader,
    /// Kill each node in turn and wait until its pods are replaced
    KillNodes,
    /// Pause all members for --outage
    PauseMembers,
    /// Pause the first node for --outage
    PauseNode,
    /// Partition the leader from all members and nodes for --outage
    PartitionLeader,
    /// Partition the first node from all members and nodes for --outage
    PartitionNode,
    /// Add two members
    Grow,
    /// Remove two members, starting with the leader
    Shrink,
}

impl FaultKind {
    /// The default of `--faults`.
    pub(super) const DEFAULT: [FaultKind; 11] = [
        FaultKind::KillLeader,
        FaultKind::KillFollower,
        FaultKind::HandOver,
        FaultKind::PauseLeader,
        FaultKind::KillNodes,
        FaultKind::PauseMembers,
        FaultKind::PauseNode,
        FaultKind::PartitionLeader,
        FaultKind::PartitionNode,
        FaultKind::Grow,
        FaultKind::Shrink,
    ];

    pub(super) fn is_partition(self) -> bool {
        matches!(self, FaultKind::PartitionLeader | FaultKind::PartitionNode)
    }
}

impl std::fmt::Display for FaultKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let word = clap::ValueEnum::to_possible_value(self);
        f.write_str(word.as_ref().map_or("", |word| word.get_name()))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    KillLeader,
    KillFollower,
    HandOver,
    PauseLeader,
    KillNode(usize),
    PauseMembers,
    PauseNode,
    PartitionLeader,
    PartitionNode,
    Grow,
    Shrink,
}

/// Checks that the cluster keeps its quorum through all faults.
pub(super) fn check(faults: &[FaultKind], members: u8) -> anyhow::Result<()> {
    let mut members = usize::from(members);
    for fault in faults {
        match fault {
            FaultKind::KillNodes
            | FaultKind::PauseMembers
            | FaultKind::PauseNode
            | FaultKind::PartitionNode => {}
            FaultKind::Grow => members += STEP,
            FaultKind::Shrink => {
                ensure!(members > STEP, "cannot remove two of {members} members: put grow before shrink");
                members -= STEP;
            }
            fault => ensure!(
                members > 2,
                "{fault}: a cluster of {members} loses quorum without one member: use --members 3, or put grow before it"
            ),
        }
    }
    Ok(())
}

/// The faults of one round, shuffled if there is a seed. Grow and shrink keep their positions.
pub(super) fn order(words: &[FaultKind], nodes: usize, seed: Option<u64>) -> Vec<Fault> {
    let mut faults = Vec::new();
    for word in words {
        match word {
            FaultKind::KillLeader => faults.push(Fault::KillLeader),
            FaultKind::KillFollower => faults.push(Fault::KillFollower),
            FaultKind::HandOver => faults.push(Fault::HandOver),
            FaultKind::PauseLeader => faults.push(Fault::PauseLeader),
            FaultKind::KillNodes => faults.extend((0..nodes).map(Fault::KillNode)),
            FaultKind::PauseMembers => faults.push(Fault::PauseMembers),
            FaultKind::PauseNode => faults.push(Fault::PauseNode),
            FaultKind::PartitionLeader => faults.push(Fault::PartitionLeader),
            FaultKind::PartitionNode => faults.push(Fault::PartitionNode),
            FaultKind::Grow => faults.push(Fault::Grow),
            FaultKind::Shrink => faults.push(Fault::Shrink),
        }
    }
    let Some(mut state) = seed else { return faults };
    let is_fixed = |fault: &Fault| matches!(fault, Fault::Grow | Fault::Shrink);
    // Fisher-Yates shuffle, with splitmix64 as the generator.
    for part in faults.split_mut(is_fixed) {
        for last in (1..part.len()).rev() {
            state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
            let mut drawn = state;
            drawn = (drawn ^ (drawn >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
            drawn = (drawn ^ (drawn >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
            let index = (drawn ^ (drawn >> 31)) % (last as u64 + 1);
            part.swap(last, usize::try_from(index).unwrap_or(0));
        }
    }
    faults
}

/// The state that all faults of a drill share.
#[derive(Clone, Copy)]
pub(super) struct Setup<'a> {
    pub(super) outage: Duration,
    pub(super) application: &'a Application,
    pub(super) sleeper: &'a Sleeper,
    pub(super) results: &'a Results,
    pub(super) reporter: Reporter,
}

/// Injects a fault, repairs it, and returns its effect.
pub(super) async fn inject(fault: Fault, fleet: &mut Fleet, setup: Setup<'_>) -> anyhow::Result<Effect> {
    let Setup { outage, application, sleeper, results, reporter } = setup;
    pods::asleep(&fleet.client(), &sleeper.application).await?;
    let leader = fleet.leader().await?;
    let follower = (leader + 1) % fleet.members.len();
    let what = describe(fault, outage, fleet, leader, follower);
    reporter.line(&what)?;
    let at = Instant::now();
    let replace = async {
        act(fault, outage, fleet, leader, follower).await?;
        let Fault::KillNode(node) = fault else { return Ok(None) };
        Box::pin(pods::ready_elsewhere(&fleet.client(), application, &fleet.nodes[node].name)).await?;
        Ok(Some(at.elapsed()))
    };
    let faulty = if let Fault::KillNode(node) = fault { node } else { 0 };
    let (replaced, woken) = tokio::try_join!(Box::pin(replace), Box::pin(sleeper.wake(faulty, outage)))?;
    recovered(&what, at, results, reporter).await?;
    tokio::time::sleep(STEADY).await;
    let restarted = Instant::now();
    Box::pin(repair(fault, fleet, application, leader, follower)).await?;
    let healthy_after = restarted.elapsed();
    tokio::time::sleep(STEADY).await;
    let mut effect = recovered(&what, at, results, reporter).await?;
    effect.replaced = replaced;
    effect.woken = woken;
    effect.lines().iter().try_for_each(|line| reporter.detail(line))?;
    if matches!(fault, Fault::KillLeader | Fault::KillFollower | Fault::KillNode(_)) {
        reporter
            .detail(&format!("restarted; healthy after {:.0} ms", healthy_after.as_secs_f64() * 1000.0))?;
    }
    Ok(effect)
}

/// These texts are the `what` of the JSON report, which scripts match on.
fn describe(fault: Fault, outage: Duration, fleet: &Fleet, leader: usize, follower: usize) -> String {
    let name = |index: usize| &fleet.members[index].process.name;
    let (node, seconds) = (&fleet.nodes[0].name, outage.as_secs_f64());
    match fault {
        Fault::KillLeader => format!("kill -9 {}, which leads", name(leader)),
        Fault::KillFollower => format!("kill -9 {}, which follows", name(follower)),
        Fault::PauseLeader => {
            format!("pause {}, which leads, for {} s (SIGSTOP)", name(leader), PAUSE.as_secs())
        }
        Fault::HandOver => format!("let {} hand over to {}", name(leader), name(follower)),
        Fault::KillNode(node) => format!("kill -9 {}", fleet.nodes[node].name),
        Fault::PauseMembers => format!("pause all members for {seconds} s (SIGSTOP)"),
        Fault::PauseNode => format!("pause {node} for {seconds} s (SIGSTOP)"),
        Fault::PartitionLeader => format!("partition {}, which leads, for {seconds} s", name(leader)),
        Fault::PartitionNode => format!("partition {node} for {seconds} s"),
        Fault::Grow => format!("let {STEP} more members join, to {}", fleet.members.len() + STEP),
        Fault::Shrink => format!(
            "remove {STEP} members, {}, which leads, first; {} are left",
            name(leader),
            fleet.members.len() - STEP
        ),
    }
}

async fn act(
    fault: Fault,
    outage: Duration,
    fleet: &mut Fleet,
    leader: usize,
    follower: usize,
) -> anyhow::Result<()> {
    match fault {
        Fault::KillLeader => fleet.members[leader].process.kill().await,
        Fault::KillFollower => fleet.members[follower].process.kill().await,
        Fault::PauseLeader => pause(vec![&fleet.members[leader].process], PAUSE).await,
        Fault::PauseMembers => {
            pause(fleet.members.iter().map(|member| &member.process).collect(), outage).await
        }
        Fault::PauseNode => pause(vec![&fleet.nodes[0]], outage).await,
        Fault::PartitionLeader => partition(&fleet.members[leader].process, outage).await,
        Fault::PartitionNode => partition(&fleet.nodes[0], outage).await,
        Fault::HandOver => {
            let to = Some(fleet.members[follower].process.name.clone());
            let body = serde_json::to_vec(&HandOver { to })?;
            let via = &fleet.members[leader].client;
            member::call::<Done>(via, http::Method::POST, LEADER, body).await.map(drop)
        }
        Fault::KillNode(node) => fleet.nodes[node].kill().await,
        Fault::Grow => {
            for _ in 0..STEP {
                fleet.grow().await?;
            }
            Ok(())
        }
        Fault::Shrink => {
            for _ in 0..STEP {
                shrink(fleet).await?;
            }
            Ok(())
        }
    }
}

async fn pause(processes: Vec<&Process>, time: Duration) -> anyhow::Result<()> {
    processes.iter().try_for_each(|process| process.pause())?;
    tokio::time::sleep(time).await;
    processes.into_iter().try_for_each(Process::resume)
}

async fn partition(process: &Process, time: Duration) -> anyhow::Result<()> {
    let host = process.host.as_ref().context("a partition needs network namespaces")?;
    host.set_partitioned(true).await?;
    tokio::time::sleep(time).await;
    host.set_partitioned(false).await
}

/// Removes the leader through another member, which outlives it.
async fn shrink(fleet: &mut Fleet) -> anyhow::Result<()> {
    let leader = fleet.leader().await?;
    let via = (leader + 1) % fleet.members.len();
    let path = format!("{MEMBERS}/{}", fleet.members[leader].number);
    let _: Done = member::call(&fleet.members[via].client, http::Method::DELETE, &path, Vec::new()).await?;
    fleet.await_removed(leader).await?;
    fleet.wait_until_healthy().await
}

/// Restarts killed processes and waits until the cluster is healthy.
async fn repair(
    fault: Fault,
    fleet: &mut Fleet,
    application: &Application,
    leader: usize,
    follower: usize,
) -> anyhow::Result<()> {
    let dir = fleet.dir().to_owned();
    let again = match fault {
        Fault::KillLeader => Some(&mut fleet.members[leader].process),
        Fault::KillFollower => Some(&mut fleet.members[follower].process),
        Fault::KillNode(node) => Some(&mut fleet.nodes[node]),
        _ => None,
    };
    if let Some(process) = again {
        process.start(&dir).await?;
    }
    fleet.wait_until_healthy().await?;
    if let Fault::KillNode(_)
    | Fault::PauseMembers
    | Fault::PauseNode
    | Fault::PartitionLeader
    | Fault::PartitionNode = fault
    {
        let client = fleet.client();
        pods::nodes_ready(&client, fleet.nodes.len()).await?;
        // A rollout spreads the pods again, and shows that every node still follows the API.
        pods::restart(&client, application).await?;
        pods::rolled_out(&client, application).await?;
        pods::spread(&client, application, fleet.nodes.len()).await?;
    }
    Ok(())
}

/// Waits for a successful write and request that began after the fault.
async fn recovered(what: &str, at: Instant, results: &Results, reporter: Reporter) -> anyhow::Result<Effect> {
    let waiting = Instant::now();
    loop {
        match Effect::of(what, reporter.started, at, results) {
            Some(effect) => return Ok(effect),
            None if waiting.elapsed() > RECOVERY_TIMEOUT => {
                bail!("{what}: writes or requests did not resume within {} s", RECOVERY_TIMEOUT.as_secs())
            }
            None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seed_mixes_the_faults_and_leaves_growth_in_its_place() {
        let plain = order(&FaultKind::DEFAULT, 2, None);
        assert_eq!(plain.len(), 12);
        assert_eq!(order(&FaultKind::DEFAULT, 2, Some(7)), order(&FaultKind::DEFAULT, 2, Some(7)));
        let mixed: Vec<_> = (0..8).map(|seed| order(&FaultKind::DEFAULT, 2, Some(seed))).collect();
        assert!(mixed.iter().any(|faults| *faults != plain));
        for faults in mixed {
            assert_eq!(faults[10..], [Fault::Grow, Fault::Shrink]);
            assert!(plain.iter().all(|fault| faults.contains(fault)));
        }
    }

    #[test]
    fn what_a_cluster_does_not_stand_is_refused_before_it_begins() {
        assert!(check(&FaultKind::DEFAULT, 3).is_ok());
        assert!(check(&[FaultKind::Grow, FaultKind::Grow, FaultKind::Shrink, FaultKind::Shrink], 1).is_ok());
        let error = |faults: &[FaultKind], members| check(faults, members).unwrap_err().to_string();
        assert!(error(&[FaultKind::KillLeader], 1).contains("--members 3"));
        assert!(error(&[FaultKind::Shrink], 1).contains("put grow before"));
    }
}
