//! CPU limits hold, guests can be stopped, and no neighbour starves a quiet container.
//!
//! Each test has one worker thread, and compares CPU times or counts of requests, which other load on the machine does not change.

use std::time::Instant;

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

#[tokio::test]
async fn a_request_to_a_busy_container_yields_while_a_quiet_one_is_in_use() {
    let node = Node::new();
    let (busy, quiet) = (node.start("hello", |_| ()).await, node.start("hello", |_| ()).await);
    let began = Instant::now();
    // A second round is needed only if this thread was descheduled for so long that the container is no longer busy.
    while node.metric("contention_yields_total") == 0.0 {
        assert!(began.elapsed() < DEADLINE, "no request yields");
        assert_eq!(get(&quiet, "/").await.unwrap().status(), 200);
        busy.meter().cpu.make_busy();
        assert_eq!(get(&busy, "/").await.unwrap().status(), 200);
    }
}
