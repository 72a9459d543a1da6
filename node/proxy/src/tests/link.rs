//! Tests of traffic between two nodes, and of what the receiver refuses.

use std::collections::BTreeSet;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::UdpSocket;

use super::pair::{Authority, NODES, Pair, soon};
use super::*;
use crate::data_path::link::Envelope;

fn echo() -> Arc<dyn HttpHandler> {
    pod(|_, request| async move {
        // Reads before it responds, and responds with no known length.
        let body = request.into_body().collect().await.unwrap();
        Ok(Response::new(body.map_err(|never| match never {}).boxed_unsync()))
    })
}

/// The different responses to many requests on one connection.
async fn responders(pair: &Pair) -> Vec<String> {
    let (client, mut all) = (client(), BTreeSet::new());
    for _ in 0..60 {
        all.insert(get(&client, pair.web).await.1);
    }
    all.into_iter().collect()
}

#[tokio::test]
async fn a_node_without_a_local_pod_balances_per_request() {
    let pair = Pair::start().await;
    let _pods = [pair.far.register(1, 80, named("a")), pair.far.register(2, 80, named("b"))];
    pair.serve(vec![pair.far.endpoint(1), pair.far.endpoint(2)]).await;
    assert_eq!(responders(&pair).await, ["a", "b"]);
}

#[tokio::test]
async fn a_refused_request_is_retried_with_its_whole_body() {
    let pair = Pair::start().await;
    let refuse = pod(|_, request| async move {
        tokio::time::sleep(Duration::from_millis(5)).await;
        Err(CallError::Refused(Box::new(request)))
    });
    let _pods = [pair.far.register(1, 80, refuse), pair.far.register(2, 80, echo())];
    pair.serve((1..=3).map(|last| pair.far.endpoint(last)).collect()).await;
    let client = client();
    // More responses than h2 allows empty frames on a connection.
    for size in [0, 1, 2000, 65_535, 65_536, 65_537, 1_500_000].repeat(20) {
        let body = "0123456789a".repeat(size / 11 + 1)[..size].to_owned();
        let request = Request::post(format!("http://{}/", pair.web)).body(Full::from(body.clone())).unwrap();
        let (status, echoed) = soon(send(&client, request)).await;
        assert!(status == 200 && echoed == body, "{size}: {status}, {} bytes", echoed.len());
    }
    assert!(pair.near.path.metrics.retries.get() > 0);
}

#[tokio::test]
async fn a_pod_reaches_any_pod_address_as_itself_and_neither_can_set_the_links_header() {
    let pair = Pair::start().await;
    pair.far.endpoint(1);
    let _pod = pair.far.register(
        1,
        81,
        pod(|caller, request| async move {
            let text = format!(
                "{} {:?} {}",
                caller.addr,
                request.headers().get("isopod-link"),
                request.uri().path()
            );
            Ok(Response::builder().header("isopod-link", "unavailable").body(full_body(text)).unwrap())
        }),
    );
    let request =
        Request::get(format!("http://{}:81/x", pair.far.pod_addr(1))).header("isopod-link", "forged");
    let response =
        pair.near.out.send(&pair.near.identity(7), request.body(full_body("")).unwrap()).await.unwrap();
    assert_eq!(
        response.into_body().collect().await.unwrap().to_bytes(),
        format!("{} None /x", pair.near.pod_addr(7))
    );
}

#[tokio::test]
async fn a_stale_route_does_not_reach_a_newer_pod_at_the_same_address() {
    let pair = Pair::start().await;
    let _pod = pair.far.register(1, 80, named("a"));
    pair.serve(vec![pair.far.endpoint(1)]).await;
    let client = client();
    assert_eq!(get(&client, pair.web).await.1, "a");
    pair.far.local.lease(pair.far.pod_addr(1), "another".into());
    assert_eq!(get(&client, pair.web).await.0, 503);
}

#[tokio::test]
async fn the_receiver_dials_only_its_own_pods_for_the_senders_own() {
    let pair = Pair::start().await;
    let _pod = pair.socket_pod(None, true).await;
    let pod = pair.near.path.routes().by_addr(pair.web).unwrap().backends().endpoints[0].addr;
    let program = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let impostor = TcpListener::bind((pod.ip(), 0)).await.unwrap();
    let third = Cluster::start().await;
    pair.far.observe(Event::Apply(third.node("third", None))).await;
    let peer = pair.near.path.peers.owner(pod.ip()).unwrap();
    let connect = async |source, destination| {
        let tunnel = peer.connect(Envelope { source, destination, pod: None, is_ingress: false }).await;
        tunnel.map_or_else(|error| error.to_string(), |_| "connected".to_owned())
    };
    let own = pair.near.pod_addr(5);
    for (source, destination, expected) in [
        (own, pod, "connected"),
        (own, program.local_addr().unwrap(), "does not accept"),
        (own, impostor.local_addr().unwrap(), "is not listening"),
        (third.pod_addr(5), pod, "does not accept"),
        (pair.far.pod_addr(5), pod, "does not accept"),
    ] {
        let outcome = connect(source, destination).await;
        assert!(outcome.contains(expected), "{source} to {destination}: {outcome}");
    }
    pair.far.observe(Event::Delete(pair.near.node(NODE, None))).await;
    assert!(connect(own, pod).await.contains("does not accept"), "a deleted node");
}

#[tokio::test]
async fn both_ends_must_be_the_nodes_of_this_cluster_that_they_claim_to_be() {
    let (ours, other) = (Authority::new(), Authority::new());
    let foreign_client = Network { client: other.network(NODE, NODES).client, ..ours.network(NODE, NODES) };
    for (near, far, cause) in [
        (ours.network(NODE, NODES), other.network("there", NODES), "another cluster"),
        (ours.network(NODE, NODES), ours.network("third", NODES), "not valid for name"),
        (ours.network(NODE, "system:masters"), ours.network("there", NODES), "cannot reach node there"),
        (foreign_client, ours.network("there", NODES), "cannot reach node there"),
    ] {
        let mut pair = Pair::of(near, far).await;
        let problems = soon(pair.near.problems.wait_for(Option::is_some)).await.unwrap().clone().unwrap();
        assert!(problems.contains(cause), "{problems}");
    }
}

#[tokio::test]
async fn a_node_with_an_overlapping_range_is_reported_and_gets_no_traffic() {
    let mut pair = Pair::start().await;
    let _pod = pair.far.register(1, 80, named("a"));
    pair.serve(vec![pair.far.endpoint(1)]).await;
    pair.near.observe(Event::Apply(pair.far.node("newcomer", pair.near.handle.link_port()))).await;
    let problems = soon(pair.near.problems.wait_for(Option::is_some)).await.unwrap().clone().unwrap();
    assert!(problems.contains("of node newcomer overlaps"), "{problems}");
    assert_eq!(responders(&pair).await, ["a"]);
}

#[tokio::test]
async fn a_node_without_a_link_is_dialled_directly_but_an_unknown_one_is_not() {
    let pair = Pair::start().await;
    let pod = pair.socket_pod(None, true).await;
    pair.near.observe(Event::Apply(pair.far.node("there", None))).await;
    pair.connect().await.write_u8(7).await.unwrap();
    assert_eq!(pod.accept().await.read_u8().await.unwrap(), 7);
    pair.near.observe(Event::Delete(pair.far.node("there", None))).await;
    assert!(soon(pair.connect().await.read_u8()).await.is_err());
}

#[tokio::test]
async fn traffic_distribution_prefers_the_node_then_the_zone_and_falls_back() {
    let pair = Pair::start().await;
    let local = pair.near.register(1, 80, named("node"));
    let (zonal, _other) = (pair.far.register(1, 80, named("zone")), pair.far.register(2, 80, named("other")));
    let mut endpoints = vec![here(pair.near.pod_addr(1)), pair.far.endpoint(1), pair.far.endpoint(2)];
    endpoints.iter_mut().zip(["a", "a", "b"]).for_each(|(endpoint, zone)| endpoint["zone"] = json!(zone));
    for (spec, expected) in [
        (json!({}), &["node", "other", "zone"][..]),
        (json!({"internalTrafficPolicy": "Local"}), &["node"]),
        (json!({"trafficDistribution": "PreferSameZone"}), &["node", "zone"]),
        (json!({"trafficDistribution": "PreferSameNode"}), &["node"]),
    ] {
        pair.serve_with(spec, json!({}), 80, endpoints.clone()).await;
        assert_eq!(responders(&pair).await, expected);
    }
    drop(local);
    assert_eq!(responders(&pair).await, ["zone"]);
    drop(zonal);
    assert_eq!(responders(&pair).await, ["other"]);
}

#[tokio::test]
async fn slow_readers_hold_bounded_memory_and_stall_nobody_else() {
    let pair = Pair::start().await;
    let pod = pair.socket_pod(None, true).await;
    let (mut stalled, chunk) = (Vec::new(), vec![0; 1 << 20]);
    for _ in 0..4 {
        let (client, mut server) = (pair.connect().await, pod.accept().await);
        let mut written = 0;
        while let Ok(outcome) =
            tokio::time::timeout(Duration::from_millis(500), server.write_all(&chunk)).await
        {
            outcome.unwrap();
            written += 1;
            assert!(written < 128, "more MiB than all socket buffers hold");
        }
        stalled.push((client, server));
    }
    let (mut client, mut server) = (pair.connect().await, pod.accept().await);
    let mut received = vec![1; chunk.len()];
    soon(futures::future::try_join(server.write_all(&chunk), client.read_exact(&mut received)))
        .await
        .unwrap();
    assert!(received == chunk);
}

#[tokio::test]
async fn more_streams_than_one_connection_takes_are_open_at_once() {
    let pair = Pair::start().await;
    let barrier = Arc::new(tokio::sync::Barrier::new(600));
    let _pod = pair.far.register(
        1,
        80,
        pod(move |_, _| {
            let barrier = barrier.clone();
            async move {
                barrier.wait().await;
                Ok(Response::new(full_body("")))
            }
        }),
    );
    pair.serve(vec![pair.far.endpoint(1)]).await;
    let request = || Request::get(format!("http://{}/", pair.web)).body(full_body("")).unwrap();
    let all = (0..600).map(|_| pair.near.out.send(&pair.near.identity(1), request()));
    let responses = soon(futures::future::try_join_all(all)).await.unwrap();
    assert!(responses.iter().all(|response| response.status() == 200));
}

#[tokio::test]
async fn datagrams_cross_the_link_with_their_boundaries_and_source() {
    let pair = Pair::start().await;
    pair.far.endpoint(1);
    let server = UdpSocket::bind((pair.far.pod_addr(1), 0)).await.unwrap();
    let to = server.local_addr().unwrap();
    let _taking = pair.far.local.datagram_port(to).taking();
    let client = UdpSocket::bind((pair.near.pod_addr(2), 0)).await.unwrap();
    let relay = pair.near.out.datagram(&pair.near.identity(2), 0, to, None).unwrap();
    assert_ne!(relay, to);
    let mut buffer = vec![0; 65_535];
    for size in [1, 0, 60_000] {
        client.send_to(&buffer[..size], relay).await.unwrap();
        let (length, from) = soon(server.recv_from(&mut buffer)).await.unwrap();
        assert_eq!((length, from.ip()), (size, pair.near.pod_addr(2)));
        server.send_to(&buffer[..=size], from).await.unwrap();
        assert_eq!(soon(client.recv_from(&mut buffer)).await.unwrap(), (size + 1, relay));
    }
}
