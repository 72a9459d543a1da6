//! Tests with high latency between members.

use super::*;

fn cluster(latency_ms: u64, timing: Timing) -> Cluster {
    let nodes = Cluster::new().nodes.into_iter().map(|node| Node::open_timed(node.config, timing, node.disk));
    let mut cluster = Cluster::of(nodes.collect());
    cluster.latency = Duration::from_millis(latency_ms);
    cluster
}

fn slow() -> Timing {
    Timing::new(Duration::from_millis(200), Duration::from_secs(3)).unwrap()
}

#[test]
fn distant_members_elect_a_leader_and_all_serve_current_reads() {
    for (latency_ms, timing) in
        [(80, Timing::DEFAULT), (125, Timing::DEFAULT), (250, Timing::DEFAULT), (500, slow())]
    {
        let mut cluster = cluster(latency_ms, timing);
        // With all members, then after the loss of the leader.
        for _ in 0..2 {
            // A minute for the election to settle.
            (0..3_000).for_each(|_| cluster.tick());
            let leader = cluster.leader();
            for member in 0..3 {
                if cluster.nodes[member].cut_off {
                    continue;
                }
                let written = cluster.put(leader, "/a", "1").expect("it commits").revision;
                let mut read = cluster.nodes[member].confirm_read();
                assert_eq!(cluster.until("a response", |_| read.poll()), Ok(()), "{latency_ms} ms");
                assert!(cluster.nodes[member].revision() >= written);
            }
            assert!(cluster.nodes[leader].leads(), "{latency_ms} ms");
            cluster.nodes[leader].cut_off = true;
        }
    }
}

#[test]
fn no_election_starts_before_the_configured_timeout() {
    let mut cluster = cluster(0, slow());
    let leader = cluster.leader();
    cluster.put(leader, "/a", "1").expect("it commits");
    cluster.nodes[leader].cut_off = true;
    let lost_at = cluster.now;
    cluster.leader();
    assert!(cluster.now - lost_at >= Duration::from_secs(3));
}
