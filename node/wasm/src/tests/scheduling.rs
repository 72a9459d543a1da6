//! CPU limits hold, guests can be stopped, and no neighbour starves a quiet container.
//!
//! Each test has one worker thread, and compares CPU times or counts of requests, which other load on the machine does not change.

use std::io::Write as _;
use std::time::Instant;

use tokio::io::AsyncReadExt as _;
use tokio::task::JoinSet;

use super::*;
use crate::scheduling::thread_cpu_time;

const MODES: [Scheduling; 2] = [Scheduling::Fair, Scheduling::Off];

fn node(scheduling: Scheduling) -> Node {
    Node::with_options(Options { scheduling }, |_| ())
}

/// Clients that request `path` again and again, until the set is dropped.
fn clients(container: &Arc<Container>, path: &'static str, count: usize) -> JoinSet<()> {
    let client = |container: Arc<Container>| async move {
        loop {
            drop(get(&container, path).await);
            // As a connection does, which waits for its next request.
            tokio::task::yield_now().await;
        }
    };
    (0..count).map(|_| client(container.clone())).collect()
}

pub(super) async fn until_it_has_used(container: &Container, cpu: Duration) {
    let used = async {
        while container.meter().counts().cpu < cpu {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    tokio::time::timeout(DEADLINE, used).await.expect("it runs");
}

#[tokio::test]
async fn a_cpu_limit_holds_for_all_guests_together_and_does_not_prevent_a_stop() {
    for mode in MODES {
        let (node, began) = (node(mode), Instant::now());
        let container = Arc::new(node.start("unruly", |spec| spec.cpu_limit_millis = Some(50)).await);
        let (compiled, _clients) = (began.elapsed(), clients(&container, "/spin", 4));
        until_it_has_used(&container, Duration::from_millis(100)).await;
        // The first period grants 5 ms at once, and the last time slices have not been paid for yet.
        let allowed = (began.elapsed() - compiled) / 20 + Duration::from_millis(55);
        assert!(container.meter().counts().cpu <= allowed, "{mode:?}");
        assert!(node.metric("throttled_seconds_total") > 0.0);
        container.stop(Duration::ZERO).await;
        node.no_instance_is_left().await;
    }
}

#[tokio::test]
async fn a_guest_is_stopped_though_its_client_does_not_read() {
    let node = Node::new();
    let container = node.start("unruly", |_| ()).await;
    let mut unread = get(&container, "/spin-late").await.unwrap().into_body();
    while container.meter().counts().cpu < Duration::from_millis(20) {
        drop(tokio::time::timeout(Duration::from_millis(5), unread.frame()).await);
    }
    container.stop(Duration::ZERO).await;
    let mut before = Duration::ZERO;
    let at_rest = async {
        while std::mem::replace(&mut before, container.meter().counts().cpu) != before {
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::time::timeout(DEADLINE, at_rest).await.expect("it uses no more CPU time");
}

#[tokio::test]
async fn computing_guests_leave_the_worker_thread_unless_scheduling_is_off() {
    let reused = Instances::Reused(Reuse { requests: 1000, at_a_time: 1, idle: DEADLINE });
    for mode in MODES {
        let node = node(mode);
        let quiet = node.start("hello", |_| ()).await;
        for (path, instances) in
            [("/spin", Instances::Fresh), ("/stutter?100,1", Instances::Fresh), ("/stutter?1500,20", reused)]
        {
            let noisy = Arc::new(node.start("unruly", |spec| spec.instances = instances).await);
            let (before, _clients) = (thread_cpu_time(), clients(&noisy, path, 8));
            until_it_has_used(&noisy, Duration::from_millis(200)).await;
            let (on_worker, total) = (thread_cpu_time() - before, noisy.meter().counts().cpu);
            assert_eq!(on_worker < total / 2, mode == Scheduling::Fair, "{path}: {on_worker:?} of {total:?}");
            assert_eq!(get(&quiet, "/").await.unwrap().status(), 200);
        }
        assert_eq!(node.metric("background_moves_total") > 0.0, mode == Scheduling::Fair);
    }
}

/// The median number of a flood's requests that are served between a quiet container's request arriving on a socket and being read.
async fn served_before_a_quiet_request(node: &Node) -> u64 {
    // Without optimisation, a request with a fresh instance may count as long, and so leave the worker thread.
    let reused = Instances::Reused(Reuse { requests: 1_000_000, at_a_time: 1, idle: DEADLINE });
    let quiet = node.start("hello", |spec| spec.instances = reused).await;
    let flooded = Arc::new(node.start("hello", |spec| spec.instances = reused).await);
    let (mut client, server) = std::os::unix::net::UnixStream::pair().unwrap();
    server.set_nonblocking(true).unwrap();
    let mut server = tokio::net::UnixStream::from_std(server).unwrap();
    let _clients = clients(&flooded, "/", 256);
    let quiet_client = tokio::spawn(async move {
        let served = || flooded.meter().latencies().map_or(0, |latencies| latencies.count());
        let mut overtaken = Vec::new();
        for _ in 0..21 {
            tokio::time::sleep(Duration::from_millis(10)).await;
            let before = served();
            client.write_all(b"?").unwrap();
            // A short read, so that the next one waits for the event loop again.
            assert_eq!(server.read(&mut [0; 2]).await.unwrap(), 1);
            assert_eq!(get(&quiet, "/").await.unwrap().status(), 200);
            overtaken.push(served() - before);
        }
        overtaken.sort_unstable();
        overtaken[10]
    });
    quiet_client.await.unwrap()
}

#[tokio::test]
async fn a_quiet_container_does_not_wait_behind_a_flood_of_short_requests() {
    let (fair, off) = (node(Scheduling::Fair), node(Scheduling::Off));
    let overtaken = [served_before_a_quiet_request(&fair).await, served_before_a_quiet_request(&off).await];
    assert!(overtaken[0] <= 8 && overtaken[1] > 50, "{overtaken:?}");
    assert!(fair.metric("contention_yields_total") > 0.0);
}
