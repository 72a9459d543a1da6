//! Tests of UDP Services, from pods and from other clients.

use isopod_node_net::local::OutboundError;
use tokio::net::UdpSocket;

use super::*;

/// A pod that replies to each datagram with its name and the sender's address.
async fn udp_pod(
    cluster: &Cluster,
    last: u8,
) -> (SocketAddr, isopod_node_net::local::Receiving, JoinHandle<()>) {
    let socket = UdpSocket::bind((cluster.pod_addr(last), 0)).await.unwrap();
    let addr = socket.local_addr().unwrap();
    let taking = cluster.local.datagram_port(addr).taking();
    let answers = tokio::spawn(async move {
        let mut datagram = [0; 64];
        while let Ok((_, from)) = socket.recv_from(&mut datagram).await {
            let answer = format!("{last} {}", from.ip());
            socket.send_to(answer.as_bytes(), from).await.unwrap();
        }
    });
    (addr, taking, answers)
}

/// A Service whose pods each receive datagrams on their own port.
fn serve(cluster: &Cluster, at: SocketAddr, udp_backends: &[SocketAddr]) {
    let port = json!([{"port": at.port(), "protocol": "UDP"}]);
    cluster
        .apply(service_of_spec("web", json!({"clusterIP": at.ip(), "clusterIPs": [at.ip()], "ports": port})));
    for (index, udp_pod) in udp_backends.iter().enumerate() {
        let mut slice = slice("web", udp_pod.port(), vec![here(udp_pod.ip())]);
        slice.metadata.name = Some(format!("web-{index}"));
        slice.ports.iter_mut().flatten().for_each(|port| port.protocol = Some("UDP".into()));
        cluster.slices.send(Event::Apply(slice)).unwrap();
    }
}

/// The reply from an address. Retransmits after a loss.
async fn ask(socket: &UdpSocket, at: SocketAddr) -> String {
    let mut answer = [0; 64];
    let answered = async {
        loop {
            socket.send_to(b"?", at).await.unwrap();
            let wait = Duration::from_millis(200);
            if let Ok(Ok((length, from))) = tokio::time::timeout(wait, socket.recv_from(&mut answer)).await {
                assert_eq!(from, at);
                return String::from_utf8_lossy(&answer[..length]).into_owned();
            }
        }
    };
    tokio::time::timeout(TIMEOUT, answered).await.expect("an answer comes")
}

#[tokio::test]
async fn a_client_of_this_machine_keeps_its_pod_until_that_is_gone() {
    let cluster = Cluster::start().await;
    let (one, first_takes, _one) = udp_pod(&cluster, 1).await;
    let (other, second_takes, _other) = udp_pod(&cluster, 2).await;
    let at = cluster.service_addr(1);
    serve(&cluster, at, &[one, other]);
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let first = ask(&client, at).await;
    for _ in 0..10 {
        assert_eq!(ask(&client, at).await, first);
    }
    // With many clients, each pod gets some.
    let mut answers = std::collections::HashSet::new();
    while answers.len() < 2 {
        answers.insert(ask(&UdpSocket::bind("127.0.0.1:0").await.unwrap(), at).await);
    }
    let (gone, left) = if first.starts_with('1') { (first_takes, "2") } else { (second_takes, "1") };
    drop(gone);
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    assert!(ask(&client, at).await.starts_with(left));
    cluster.stop().await;
}

#[tokio::test]
async fn a_pod_gets_the_address_that_receives_its_datagrams() {
    let cluster = Cluster::start().await;
    let (addr, taking, _task) = udp_pod(&cluster, 1).await;
    let at = cluster.service_addr(1);
    serve(&cluster, at, &[addr]);
    let (outbound, pod) = (cluster.handle.outbound(), cluster.identity(2));
    eventually("the Service leads to it", || outbound.datagram(&pod, 9, at, None).is_ok()).await;
    assert_eq!(outbound.datagram(&pod, 9, at, None).unwrap(), addr);
    assert_eq!(outbound.datagram(&pod, 9, addr, None).unwrap(), addr);
    // Another port of the pod, on which another program might be listening.
    let closed = SocketAddr::new(addr.ip(), 9);
    assert!(matches!(outbound.datagram(&pod, 9, closed, None), Err(OutboundError::Connect { .. })));
    let outside = "127.0.0.5:53".parse().unwrap();
    assert!(matches!(outbound.datagram(&pod, 9, outside, None), Err(OutboundError::Denied { .. })));
    drop(taking);
    assert!(matches!(outbound.datagram(&pod, 9, at, None), Err(OutboundError::Connect { .. })));
}

#[tokio::test]
async fn a_socket_keeps_the_pod_that_it_had_when_the_hash_names_another() {
    let cluster = Cluster::start().await;
    let (one, first_takes, _one) = udp_pod(&cluster, 1).await;
    let (other, _second_takes, _other) = udp_pod(&cluster, 2).await;
    let at = cluster.service_addr(1);
    serve(&cluster, at, &[one, other]);
    let (outbound, pod) = (cluster.handle.outbound(), cluster.identity(3));
    let leads = |port, last| outbound.datagram(&pod, port, at, last).ok();
    let port_for = |wanted| (1..200).find(|port| leads(*port, None) == Some(wanted));
    eventually("the Service leads to both", || port_for(one).and(port_for(other)).is_some()).await;
    let port = port_for(other).unwrap();
    assert_eq!(leads(port, Some(one)), Some(one));
    let (unlisted, _third_takes, _unlisted) = udp_pod(&cluster, 4).await;
    assert_eq!(leads(port, Some(unlisted)), Some(other));
    drop(first_takes);
    assert_eq!(leads(port, Some(one)), Some(other));
}

#[tokio::test]
async fn a_host_outside_is_reached_where_a_rule_allows_it() {
    // Not 127.0.0.1, which for a pod means itself.
    let outside = UdpSocket::bind("127.0.0.5:0").await.unwrap();
    let to = outside.local_addr().unwrap();
    let cluster = Cluster::start_with(|config| {
        config.egress = Egress::new(vec![to.to_string().parse().unwrap()]);
    })
    .await;
    let answers = tokio::spawn(async move {
        let mut datagram = [0; 64];
        while let Ok((_, from)) = outside.recv_from(&mut datagram).await {
            outside.send_to(b"here", from).await.unwrap();
        }
    });
    let (outbound, pod) = (cluster.handle.outbound(), cluster.identity(2));
    let socket = UdpSocket::bind((pod.addr, 0)).await.unwrap();
    let relay = outbound.datagram(&pod, 9, to, None).unwrap();
    assert_eq!(ask(&socket, relay).await, "here");
    assert_eq!(outbound.datagram(&pod, 9, to, None).unwrap(), relay);
    // Only the pod may use the relay.
    let other = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    other.send_to(b"?", relay).await.unwrap();
    assert_eq!(ask(&socket, relay).await, "here");
    assert!(other.try_recv(&mut [0; 8]).is_err());
    answers.abort();
}
