//! Guests that try to use up their node's descriptors or instances.

use super::*;

/// With this limit a container may have 200 descriptors, and all containers 400.
const OPEN_FILES: usize = 1600;

/// A node, and a directory with a file `f` for its guests.
fn node_with_directory(open_files: usize) -> (Node, tempfile::TempDir) {
    let directory = tempfile::tempdir().unwrap();
    std::fs::write(directory.path().join("f"), "text").unwrap();
    (Node::with(|config| config.open_files = open_files), directory)
}

/// How many of `what` the container could open, and the response body that keeps them open.
async fn hoard(container: &Container, what: &str) -> (usize, Body) {
    let mut body = get(container, &format!("/open?{what}")).await.unwrap().into_body();
    let first = body.frame().await.unwrap().unwrap().into_data().unwrap();
    (String::from_utf8_lossy(&first).lines().next().unwrap().parse().unwrap(), body)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_container_has_only_so_many_descriptors_whatever_it_opens() {
    let (node, directory) = node_with_directory(OPEN_FILES);
    let container = node.start("unruly", |spec| spec.mounts = vec![data(directory.path())]).await;
    let back = node.start("hello", |_| ()).await;
    node.network.hosts.lock().unwrap().insert("back.ns".into(), back.handler().unwrap());
    for what in ["files", "streams", "listings", "sockets", "requests"] {
        // The mounted directory takes one.
        assert_eq!(hoard(&container, what).await.0, 199, "{what}");
        node.no_instance_is_left().await;
    }
    // Repeated calls return handles of the same open directories.
    let Err(CallError::Trap(message)) = get(&container, "/folders").await else { panic!("it is refused") };
    assert!(message.contains("resource table has no free keys"), "{message}");
    drop((container, back));
    assert!(node.log().await.contains("reached its limit of 200 open files, sockets and requests"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_that_take_all_descriptors_they_get_leave_some_for_others() {
    let (node, directory) = node_with_directory(OPEN_FILES);
    let start = || node.start("unruly", |spec| spec.mounts = vec![data(directory.path())]);
    let mut hoards = Vec::new();
    for _ in 0..3 {
        let container = start().await;
        hoards.push((hoard(&container, "files").await, container));
    }
    let counts: Vec<_> = hoards.iter().map(|((count, _), _)| *count).collect();
    assert_eq!(counts, [199, 131, 31]);
    assert_eq!(text(get(&start().await, "/read?/data/f").await.unwrap()).await, "text");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_guest_of_wasi_0_3_is_held_to_its_descriptors_and_keeps_no_thread_by_a_listing() {
    // More listings than the runtime has blocking threads.
    let (node, directory) = node_with_directory(4 * OPEN_FILES);
    for number in 0..150 {
        std::fs::create_dir(directory.path().join(number.to_string())).unwrap();
    }
    let mounts = vec![data(directory.path())];
    let container =
        node.start("command3", |spec| (spec.args, spec.mounts) = (vec!["files".into()], mounts)).await;
    assert_eq!(end(&container).await.0, 0);
    let log = node.log().await;
    let said = "151 names, 150 folders; 799 files, then ErrorCode::Quota; 799 listings, then Err(ErrorCode::Quota)\n";
    assert!(log.ends_with(said), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_socket_counts_for_as_long_as_a_stream_keeps_it_open() {
    let (node, _directory) = node_with_directory(OPEN_FILES);
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let at = listener.local_addr().unwrap();
    node.network.connections.lock().unwrap().insert(([127, 43, 0, 9], 80).into(), at);
    tokio::spawn(async move { while isopod_http::try_accept(&listener).await.is_ok() {} });
    let args = vec!["streams".into(), "back.ns:80".into()];
    end(&node.start("command3", |spec| spec.args = args).await).await;
    let log = node.log().await;
    let count: usize =
        log.lines().last().and_then(|said| said.strip_suffix(" streams")?.parse().ok()).unwrap();
    // Each connection takes three descriptors while its relay exists.
    assert!((200 / 3..200).contains(&count), "{log}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_large_directory_is_listed_completely() {
    let (node, directory) = node_with_directory(OPEN_FILES);
    for number in 1..1000 {
        std::fs::write(directory.path().join(format!("file-{number}")), "").unwrap();
    }
    let container = node.start("unruly", |spec| spec.mounts = vec![data(directory.path())]).await;
    assert_eq!(text(get(&container, "/list?/data").await.unwrap()).await.matches('f').count(), 1000);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn containers_that_take_all_instances_they_get_leave_some_for_others() {
    let node = Node::with(|config| config.live_instances = 100);
    let mut kept = Vec::new();
    for expected in [75 + RESERVED_INSTANCES, RESERVED_INSTANCES] {
        let greedy = node.start("unruly", |_| ()).await;
        let answers = futures::future::join_all((0..100).map(|_| get(&greedy, "/large?10000000"))).await;
        assert_eq!(answers.iter().flatten().count(), expected);
        kept.push((answers, greedy));
    }
    assert_eq!(get(&node.start("hello", |_| ()).await, "/").await.unwrap().status(), 200);
}
