//! When a guest must end: at its request's deadline, when its client has gone, and some time after a complete response.
//!
//! Time is paused once the guest is compiled. Scheduling is off, because paused time does not wait for other threads.

use http_body_util::StreamBody;
use tokio::time::{Instant, advance, pause};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const REUSED: Instances = Instances::Reused(Reuse { requests: 100, at_a_time: 1, idle: SECOND });
const KINDS: [Instances; 2] = [Instances::Fresh, REUSED];

async fn start(guest: &str, instances: Instances, request_timeout: Option<Duration>) -> (Node, Container) {
    let node = Node::with_options(Options { scheduling: Scheduling::Off }, |_| ());
    let spec = ContainerSpec { instances, ..node.spec(guest, node.artifact(guest).await) };
    let options = ContainerOptions { request_timeout, ..ContainerOptions::default() };
    let container = node.runtime.start_with_options(spec, options, node.network.clone()).unwrap();
    pause();
    (node, container)
}

/// Advances the clock until `future` is done, since paused time does not auto-advance while a guest computes. Also
/// returns the elapsed whole seconds.
async fn timed<T>(future: impl Future<Output = T>) -> (T, u64) {
    let start = Instant::now();
    let clock = async {
        while start.elapsed() < 2000 * SECOND {
            advance(SECOND / 10).await;
        }
    };
    tokio::select! {
        biased;
        output = future => (output, start.elapsed().as_secs()),
        () = clock => panic!("it never ends"),
    }
}

async fn call(container: &Container, path: &str, body: Body) -> Result<Response<Body>, CallError> {
    container.handler().unwrap().call(Caller { addr: pod().addr }, request(path, body)).await
}

async fn log_at_end(node: Node, container: Container) -> String {
    tokio::time::resume();
    drop(container);
    node.log().await
}

#[tokio::test]
async fn a_request_without_a_response_times_out_and_its_guest_ends() {
    for (guest, instances) in [("unruly", Instances::Fresh), ("unruly", REUSED), ("service3", REUSED)] {
        let (node, container) = start(guest, instances, Some(5 * SECOND)).await;
        let (result, seconds) = timed(call(&container, "/spin?secret", empty_body())).await;
        assert!(matches!(result, Err(CallError::Timeout)) && seconds == 5, "{result:?} after {seconds} s");
        assert_eq!(timed(node.no_instance_is_left()).await.1, 0);
        let log = log_at_end(node, container).await;
        assert!(
            log.starts_with("isopod: GET /spin timed out after 5 s; the annotation isopod.dev/"),
            "{log}"
        );
    }
}

#[tokio::test]
async fn a_request_timeout_covers_the_response_body() {
    for instances in KINDS {
        let (node, container) = start("unruly", instances, Some(5 * SECOND)).await;
        let body = call(&container, "/spin-late", empty_body()).await.unwrap().into_body();
        let (result, seconds) = timed(body.collect()).await;
        assert_eq!((result.unwrap_err().to_string().as_str(), seconds), ("the request timed out", 5));
        assert_eq!(timed(node.no_instance_is_left()).await.1, 1);
        assert!(log_at_end(node, container).await.contains("GET /spin-late timed out after 5 s"));
    }
}

#[tokio::test]
async fn the_default_deadline_ends_a_stalled_request_but_no_upload_or_stream() {
    let (_node, container) = start("unruly", Instances::Fresh, None).await;
    let slow = |pause| {
        let piece = move |_| async move {
            tokio::time::sleep(pause * SECOND).await;
            Ok(http_body::Frame::data(Bytes::from("x")))
        };
        StreamBody::new(futures::StreamExt::then(futures::stream::iter(0..3), piece)).boxed_unsync()
    };
    // This path reads the whole body before it responds.
    assert!(call(&container, "/after?0", slow(299)).await.is_ok());
    assert!(matches!(call(&container, "/after?0", slow(301)).await, Err(CallError::Timeout)));
    let stream = call(&container, "/echo", slow(1000)).await.unwrap().into_body();
    assert_eq!(stream.collect().await.unwrap().to_bytes(), "xxx");
}

#[tokio::test]
async fn a_guest_ends_when_its_client_has_gone() {
    for instances in KINDS {
        let (node, container) = start("unruly", instances, None).await;
        let gives_up = tokio::time::timeout(SECOND, call(&container, "/spin", empty_body()));
        assert!(timed(gives_up).await.0.is_err());
        assert_eq!(timed(node.no_instance_is_left()).await.1, 0, "before the response head");

        drop(call(&container, "/spin-late", empty_body()).await.unwrap());
        let mut body = call(&container, "/spin-late", empty_body()).await.unwrap().into_body();
        body.frame().await.unwrap().unwrap();
        drop(body);
        assert_eq!(timed(node.no_instance_is_left()).await.1, 1, "after it");
        let log = log_at_end(node, container).await;
        assert!(log.contains("still running after its response was abandoned"), "{log}");
    }
}

#[tokio::test]
async fn work_after_a_complete_response_runs_for_a_limited_time() {
    for instances in KINDS {
        let (node, container) = start("unruly", instances, Some(5 * SECOND)).await;
        // A guest that is preempted after the response head has not written the body when it is dropped.
        node.runtime.host.scheduler.stop_epochs();
        for (path, frames) in [("/after?20", 2), ("/after?21", 1), ("/after?22", 0), ("/after?40", 2)] {
            // A server stops reading at the content length, and a calling guest may not read at all.
            let mut body = call(&container, path, empty_body()).await.unwrap().into_body();
            for _ in 0..frames {
                body.frame().await;
            }
            drop(body);
            node.no_instance_is_left().await;
        }
        let log = log_at_end(node, container).await;
        let (done, stopped) = log.split_once("isopod: ").expect("the last one is stopped");
        assert_eq!(done, "done after 20 s\ndone after 21 s\ndone after 22 s\n");
        assert!(stopped.ends_with("still running 30 s after its response\n"), "{log}");
    }
}
