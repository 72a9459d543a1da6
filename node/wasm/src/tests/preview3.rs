//! Components of WASI 0.3, and configuration.

use super::*;
use crate::http::FINISH_TIME;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_of_wasi_0_3_answers_fresh_and_reused() {
    let node = Node::new();
    let fresh = node.start("service3", |spec| spec.env = vec![("A".into(), "1".into())]).await;
    assert_eq!(
        text(get(&fresh, "/request?x").await.unwrap()).await,
        "Some(Scheme::Http) Some(\"web.ns\") /request?x [(\"A\", \"1\")] [\"service3\"]\n"
    );
    for _ in 0..3 {
        assert_eq!(text(get(&fresh, "/count").await.unwrap()).await, "0\n");
    }
    let reused = node
        .start("service3", |spec| {
            spec.instances = Instances::Reused(Reuse { requests: 3, at_a_time: 2, idle: DEADLINE });
        })
        .await;
    let mut again = 0;
    for _ in 0..50 {
        let before: u32 = text(get(&reused, "/count").await.unwrap()).await.trim().parse().unwrap();
        assert!(before < 3, "{before} requests before this one");
        again += u32::from(before > 0);
    }
    assert!(again > 10, "{again} of 50 were not the first");
    for container in [&fresh, &reused] {
        let Err(CallError::Trap(message)) = get(container, "/trap").await else { panic!("it traps") };
        assert!(message.starts_with("wasm trap: wasm `unreachable` instruction executed\n"), "{message}");
        assert!(matches!(get(container, "/fail").await, Err(CallError::NoResponse)));
        assert_eq!(text(get(container, "/").await.unwrap()).await, "calm\n");
        container.stop(DEADLINE).await;
    }
    let _all =
        node.runtime.host.instances.all.free.acquire_many(node.runtime.live_instances()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bodies_and_trailers_pass_through_a_service_of_wasi_0_3() {
    let node = Node::new();
    let container = node.start("service3", |_| ()).await;
    let sent = "x".repeat(3 << 20);
    let mut trailers = ::http::HeaderMap::new();
    trailers.insert("x-sum", "7".parse().unwrap());
    let with_trailers =
        full_body(sent.clone()).with_trailers(std::future::ready(Some(Ok(trailers.clone())))).boxed_unsync();
    let response = ask(&container, request("/echo", with_trailers)).await.unwrap();
    let collected = tokio::time::timeout(DEADLINE, response.into_body().collect()).await.unwrap().unwrap();
    assert_eq!(collected.trailers(), Some(&trailers));
    assert!(collected.to_bytes() == sent);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_body_that_a_service_of_wasi_0_3_passes_on_may_come_after_the_guest_is_done() {
    let node = Node::new();
    let container = node.start("service3", |_| ()).await;
    for is_whole in [true, false] {
        let (sender, frames) = futures::channel::mpsc::unbounded();
        let body = http_body_util::StreamBody::new(frames).boxed_unsync();
        let mut echoed = ask(&container, request("/echo", body)).await.unwrap().into_body();
        for piece in ["one", "two"] {
            sender.unbounded_send(Ok(http_body::Frame::data(Bytes::from(piece)))).unwrap();
            let frame = tokio::time::timeout(DEADLINE, echoed.frame()).await.unwrap().unwrap().unwrap();
            assert_eq!(frame.into_data().unwrap(), piece);
        }
        if !is_whole {
            sender.unbounded_send(Err("the client is gone".into())).unwrap();
        }
        drop(sender);
        assert_eq!(tokio::time::timeout(DEADLINE, echoed.collect()).await.unwrap().is_ok(), is_whole);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_gigabyte_streams_through_a_service_of_wasi_0_3_without_staying_in_it() {
    hostile::echo("service3", 1 << 30).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_response_that_a_service_of_wasi_0_3_passes_on_ends_with_the_service() {
    let node = Node::new();
    let back = node.start("service3", |_| ()).await;
    node.network.hosts.lock().unwrap().insert("back.ns".into(), back.handler().unwrap());
    let reuse = Reuse { requests: 100, at_a_time: 2, idle: DEADLINE };
    for instances in [Instances::Fresh, Instances::Reused(reuse)] {
        let front = node.start("service3", |spec| spec.instances = instances).await;
        let mut body = get(&front, "/proxy?back.ns/endless").await.unwrap().into_body();
        body.frame().await.unwrap().unwrap();
        front.stop(Duration::ZERO).await;
        let broken = async { while body.frame().await.expect("it does not look whole").is_ok() {} };
        tokio::time::timeout(DEADLINE, broken).await.expect("it breaks off");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_of_wasi_0_3_that_traps_or_loops_fails_its_request_and_can_be_stopped() {
    let node = Node::new();
    let reuse = Reuse { requests: 100, at_a_time: 1, idle: DEADLINE };
    for instances in [Instances::Fresh, Instances::Reused(reuse)] {
        let container = node.start("service3", |spec| spec.instances = instances).await;
        if let Ok(begun) = get(&container, "/endless?trap").await {
            assert!(tokio::time::timeout(DEADLINE, begun.into_body().collect()).await.unwrap().is_err());
        }
        assert_eq!(get(&container, "/empty").await.unwrap().status(), 204);
        assert_eq!(text(get(&container, "/linger").await.unwrap()).await, "calm\n");
        let stop = container.stop(Duration::from_millis(200));
        let (spun, ()) = tokio::join!(biased; get(&container, "/spin"), stop);
        assert!(spun.is_err());
        let all = node.runtime.host.instances.all.free.acquire_many(node.runtime.live_instances());
        drop(tokio::time::timeout(DEADLINE, all).await.expect("no instance is left"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_of_wasi_0_3_reaches_the_names_of_the_cluster_alone() {
    let node = Node::new();
    let front = node.start("service3", |_| ()).await;
    let back = node.start("hello", |spec| spec.env = vec![("POD_NAME".into(), "back-0".into())]).await;
    node.network.hosts.lock().unwrap().insert("back.ns".into(), back.handler().unwrap());
    let fetch = |path: &'static str| async { text(get(&front, path).await.unwrap()).await };
    assert_eq!(fetch("/fetch?back.ns").await, "200 Hello from back-0! You asked for /x\n");
    let elsewhere = fetch("/fetch?elsewhere.example").await;
    assert!(elsewhere.contains("NXDOMAIN"), "{elsewhere}");
    // A streaming body comes from a guest that must run concurrently with this one.
    node.network.hosts.lock().unwrap().insert("chain.ns".into(), front.handler().unwrap());
    let chained = fetch("/fetch?chain.ns").await;
    assert_eq!(chained, "200 calm\n");
    let found = fetch("/lookup?back.ns").await;
    assert!(found.contains("127, 43, 0, 9") && found.contains("127, 43, 0, 10"), "{found}");
    let not_found = fetch("/lookup?localhost").await;
    assert!(not_found.contains("NameUnresolvable"), "{not_found}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_command_of_wasi_0_3_runs_to_its_end() {
    let cases: &[(&[&str], i32, Reason, &str)] = &[
        (&[], 0, Reason::Completed, "[\"command3\"] [(\"A\", \"1\")]\n"),
        (&["exit", "3"], 3, Reason::Error, "[\"command3\", \"exit\", \"3\"] [(\"A\", \"1\")]\n"),
        (&["fail"], 1, Reason::Error, "[\"command3\", \"fail\"] [(\"A\", \"1\")]\n"),
        (&["trap"], 134, Reason::Error, "[\"command3\", \"trap\"] [(\"A\", \"1\")]\n"),
        (&["list"], 0, Reason::Completed, "[\"command3\", \"list\"] [(\"A\", \"1\")]\n/data\n"),
    ];
    let dir = tempfile::tempdir().unwrap();
    for (args, code, reason, log) in cases {
        let node = Node::new();
        let mount = data(dir.path());
        let container = node
            .start("command3", |spec| {
                spec.args = args.iter().map(ToString::to_string).collect();
                spec.env = vec![("A".into(), "1".into())];
                spec.mounts = vec![mount];
            })
            .await;
        let (ended, why, _) = end(&container).await;
        let output = node.log().await;
        let (said, failure) = output.split_once("isopod: the command failed").unwrap_or((&output, ""));
        assert_eq!((ended, why, said), (*code, *reason, *log), "{args:?}");
        assert_eq!(!failure.is_empty(), *code == 134, "{output}");
    }
    let node = Node::new();
    let spinning = node.start("command3", |spec| spec.args = vec!["spin".into()]).await;
    tokio::time::timeout(DEADLINE, spinning.stop(DEADLINE)).await.expect("it stops");
    assert_eq!(end(&spinning).await.0, 143);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn configuration_is_what_the_pod_was_given() {
    let node = Node::new();
    let container = node
        .start("unruly", |spec| spec.config = vec![("b".into(), "2".into()), ("a".into(), "1".into())])
        .await;
    let output = text(get(&container, "/config?b").await.unwrap()).await;
    assert_eq!(output, "[(\"a\", \"1\"), (\"b\", \"2\")] Ok(Some(\"2\"))\n");
    let without = node.start("unruly", |_| ()).await;
    assert_eq!(text(get(&without, "/config?b").await.unwrap()).await, "[] Ok(None)\n");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn as_many_requests_as_allowed_share_an_instance_and_no_more() {
    let node = Node::new();
    let reuse = Reuse { requests: 100, at_a_time: 2, idle: DEADLINE };
    let container = node.start("service3", |spec| spec.instances = Instances::Reused(reuse)).await;
    let mut under_way = Vec::new();
    for requests in 1..=5_usize {
        let (sender, body) =
            futures::channel::mpsc::unbounded::<Result<_, isopod_node_net::body::BoxError>>();
        sender.unbounded_send(Ok(http_body::Frame::data(Bytes::from_static(b"first")))).unwrap();
        let body = http_body_util::StreamBody::new(body).boxed_unsync();
        let response = ask(&container, request("/echo", body)).await.unwrap();
        under_way.push((sender, response));
        let live =
            node.runtime.live_instances() as usize - node.runtime.host.instances.all.free.available_permits();
        assert_eq!(live, requests.div_ceil(2), "{requests} requests");
    }
    for (sender, response) in under_way {
        drop(sender);
        assert_eq!(text(response).await, "first");
    }
}

#[tokio::test]
async fn a_kept_instance_that_computes_on_after_its_last_response_is_ended() {
    let node = Node::new();
    // It starts computing before the idle timeout, and so never retires by itself.
    let reuse = Reuse { requests: 100, at_a_time: 1, idle: Duration::from_secs(5) };
    let change = |spec: &mut ContainerSpec| {
        (spec.instances, spec.cpu_limit_millis) = (Instances::Reused(reuse), Some(50));
    };
    let container = node.start("service3", change).await;
    assert_eq!(text(get(&container, "/linger").await.unwrap()).await, "calm\n");
    let deadline = tokio::time::Instant::now() + DEADLINE;
    // The second periodic check ends it. The clock skips to each check, and runs in real time while the guest computes.
    for _ in 0..2 {
        let used = container.meter().counts().cpu;
        scheduling::until_it_has_used(&container, used + Duration::from_millis(50)).await;
        tokio::time::pause();
        tokio::time::advance(reuse.idle + FINISH_TIME).await;
        tokio::time::resume();
    }
    tokio::time::timeout_at(deadline, node.no_instance_is_left()).await.expect("its instance is free again");
    assert_eq!(text(get(&container, "/count").await.unwrap()).await, "0\n");
}
