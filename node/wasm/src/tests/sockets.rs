//! Tests of guests' raw sockets, on a network with one address besides the pod's own.

use std::net::SocketAddr;

use isopod_node_net::local::LocalPods;

use super::*;

/// An address that the test network routes to the pod's own port, like a Service.
const SERVICE: [u8; 4] = [127, 43, 0, 9];

fn free_port() -> u16 {
    let listener = std::net::TcpListener::bind((pod().addr, 0)).unwrap();
    listener.local_addr().unwrap().port()
}

/// Runs the tool to completion and returns the log so far.
async fn say(node: &Node, args: &[&str]) -> String {
    say_by(node, "tool", args).await
}

async fn say_by(node: &Node, guest: &str, args: &[&str]) -> String {
    let container =
        node.start(guest, |spec| spec.args = args.iter().map(ToString::to_string).collect()).await;
    end(&container).await;
    node.log().await
}

async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let deadline = std::time::Instant::now() + DEADLINE;
    while !holds() {
        assert!(std::time::Instant::now() < deadline, "{what}");
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn connections_of_wasi_0_3_are_made_within_the_same_grants() {
    let (server, client) = (Node::new(), Node::new());
    let (local, port) = (LocalPods::default(), free_port());
    let addr = SocketAddr::new(pod().addr, port);
    let listener = server
        .start("command3", |spec| {
            spec.args = vec!["echo".into(), format!("0.0.0.0:{port}")];
            spec.ports = vec![local.port(addr).unwrap()];
        })
        .await;
    until("it does not listen", || listener.listens()).await;
    client.network.connections.lock().unwrap().insert(SocketAddr::from((SERVICE, port)), addr);
    let back = format!("back.ns:{port}");
    for guest in ["command3", "tool"] {
        let output = say_by(&client, guest, &["ask", &back, "hello"]).await;
        assert!(output.ends_with("hello\n"), "{output}");
    }
    // It still listens although its handle was dropped.
    assert!(listener.listens());
    listener.stop(Duration::ZERO).await;
    until("the port is not free", || !listener.listens() && std::net::TcpListener::bind(addr).is_ok()).await;

    let node = Node::new();
    let output = say_by(&node, "command3", &["ask", "127.0.0.5:22", "hello"]).await;
    assert!(output.contains("not connected: ErrorCode::AccessDenied\n"), "{output}");
    assert!(output.contains("isopod: failed to connect: egress to 127.0.0.5:22 is denied"), "{output}");
    let output = say_by(&node, "command3", &["echo", "0.0.0.0:7000"]).await;
    assert!(output.contains("not bound: ErrorCode::AccessDenied\n"), "{output}");
    let output = say_by(&node, "command3", &["sockets"]).await;
    assert!(output.contains("512 sockets, then "), "{output}");
    assert!(output.contains("the container has 512 open"), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn datagrams_reach_who_takes_them_and_answers_seem_to_come_from_who_was_asked() {
    let (local, port) = (LocalPods::default(), free_port());
    let addr = SocketAddr::new(pod().addr, port);
    for (server, client) in [("tool", "command3"), ("command3", "tool")] {
        let (here, there) = (Node::new(), Node::new());
        let taker = here
            .start(server, |spec| {
                spec.args = vec!["answer".into(), format!("0.0.0.0:{port}")];
                spec.datagram_ports = vec![local.datagram_port(addr)];
            })
            .await;
        until("it takes none", || local.takes_datagrams(addr)).await;
        there.network.connections.lock().unwrap().insert(SocketAddr::from((SERVICE, port)), addr);
        for _ in 0..3 {
            let output = say_by(&there, client, &["tell", &format!("back.ns:{port}"), "hello"]).await;
            assert!(output.ends_with("hello, hello\n"), "{output}");
        }
        taker.stop(Duration::ZERO).await;
        drop(taker);
        until("it is still said to take some", || !local.takes_datagrams(addr)).await;
    }
}

/// The source address of the next datagram.
async fn sender(socket: &tokio::net::UdpSocket) -> SocketAddr {
    let received = tokio::time::timeout(DEADLINE, socket.recv_from(&mut [0; 8])).await;
    received.expect("a datagram comes").unwrap().1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_socket_follows_its_service_and_hears_nobody_else() {
    talk_while_a_second_pod_comes(First::Goes).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connected_socket_keeps_its_pod_while_that_is_there() {
    talk_while_a_second_pod_comes(First::Stays).await;
}

/// Whether the pod that a socket first reached remains.
enum First {
    Goes,
    Stays,
}

async fn talk_while_a_second_pod_comes(fate: First) {
    for (guest, denied) in [("tool", "access-denied (error 1)"), ("command3", "ErrorCode::AccessDenied")] {
        let (node, service) = (Node::new(), SocketAddr::from((SERVICE, 53)));
        let leads = || node.network.connections.lock().unwrap();
        let first = tokio::net::UdpSocket::bind("127.42.0.8:0").await.unwrap();
        let second = tokio::net::UdpSocket::bind("127.42.0.9:0").await.unwrap();
        leads().insert(service, first.local_addr().unwrap());
        let pods = async {
            let client = sender(&first).await;
            second.send_to(b"unasked", client).await.unwrap();
            leads().insert(service, second.local_addr().unwrap());
            let next = match fate {
                First::Goes => &second,
                First::Stays => {
                    leads().insert(first.local_addr().unwrap(), first.local_addr().unwrap());
                    &first
                }
            };
            first.send_to(b"one", client).await.unwrap();
            assert_eq!(sender(next).await, client);
            leads().clear();
            next.send_to(b"two", client).await.unwrap();
        };
        let (output, ()) = tokio::join!(say_by(&node, guest, &["talk", "back.ns:53"]), pods);
        assert!(output.contains(&format!("[\"one\", \"two\"], then not sent: {denied}\n")), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn datagrams_that_are_not_granted_are_denied_and_the_log_says_why() {
    for (guest, denied) in [("tool", "access-denied (error 1)"), ("command3", "ErrorCode::AccessDenied")] {
        let node = Node::new();
        let output = say_by(&node, guest, &["tell", "127.0.0.5:53", "hello"]).await;
        assert!(output.contains(&format!("not sent: {denied}\n")), "{output}");
        assert!(
            output.contains("isopod: failed to send a datagram: egress to 127.0.0.5:53 is denied"),
            "{output}"
        );
        let output = say_by(&node, guest, &["answer", "0.0.0.0:7000"]).await;
        assert!(output.contains(&format!("not bound: {denied}\n")), "{output}");
        let why = "on the ports that its spec declares as containerPort of protocol UDP (none)";
        assert!(output.contains(why), "{output}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_listens_on_its_declared_port_and_another_reaches_it() {
    let (server, client) = (Node::new(), Node::new());
    let (local, port) = (LocalPods::default(), free_port());
    let addr = SocketAddr::new(pod().addr, port);
    let listener = server
        .start("tool", |spec| {
            spec.args = vec!["echo".into(), format!("0.0.0.0:{port}")];
            spec.ports = vec![local.port(addr).unwrap()];
        })
        .await;
    until("it does not listen", || listener.listens()).await;
    client.network.connections.lock().unwrap().insert(SocketAddr::from((SERVICE, port)), addr);
    for _ in 0..3 {
        let output = say(&client, &["ask", &format!("back.ns:{port}"), "hello"]).await;
        assert!(output.ends_with("hello, hello\n"), "{output}");
    }
    // A connection to a closed port is refused, as on a real network.
    client.network.connections.lock().unwrap().insert(SocketAddr::from((SERVICE, 1)), (SERVICE, 1).into());
    let output = say(&client, &["ask", "back.ns:1", "hello"]).await;
    assert!(output.ends_with("not connected: connection-refused (error 14)\n"), "{output}");
    // Stopping the container frees the port.
    listener.stop(Duration::ZERO).await;
    until("the port stays taken", || !listener.listens() && std::net::TcpListener::bind(addr).is_ok()).await;
    drop(listener);
    assert!(local.port(addr).is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_not_granted_is_denied_and_the_log_says_why() {
    let node = Node::new();
    let output = say(&node, &["ask", "127.0.0.5:22", "hello"]).await;
    assert!(output.contains("not connected: access-denied (error 1)\n"), "{output}");
    assert!(output.contains("isopod: failed to connect: egress to 127.0.0.5:22 is denied"), "{output}");
    let output = say(&node, &["echo", "0.0.0.0:7000"]).await;
    assert!(output.contains("not listening: access-denied (error 1)\n"), "{output}");
    let why = "isopod: listening on 0.0.0.0:7000 was denied: a container listens at its pod's address (127.42.0.7), \
               on the ports that its spec declares as containerPort (none)";
    assert!(output.contains(why), "{output}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sockets_are_held_to_a_limit_and_given_back() {
    let node = Node::new();
    let once = "512 sockets, then new-socket-limit (error 10)\n";
    assert_eq!(say(&node, &["sockets"]).await, once);
    assert_eq!(say(&node, &["sockets"]).await, once.repeat(2));
}
