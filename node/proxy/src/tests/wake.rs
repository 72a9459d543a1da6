//! Tests of requests to Services whose Deployment scales to zero.

use isopod_spec::apps::scale_to_zero::WAKE_LABEL;
use isopod_traffic::idle::{Action, IdleCheck};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;
use crate::data_path::wake::QUEUE_PER_SERVICE;

impl Cluster {
    /// Gives a Service that scales to zero these endpoints.
    fn wakeable(&self, name: &str, seconds: u32, port: u16, endpoints: Vec<Value>) {
        let mut slice = slice(name, port, endpoints);
        slice.metadata.labels.get_or_insert_default().insert(WAKE_LABEL.to_owned(), seconds.to_string());
        self.slices.send(Event::Apply(slice)).unwrap();
    }

    /// Service `web` at zero.
    async fn at_zero(&self, seconds: u32) -> SocketAddr {
        let addr = self.service_addr(1);
        self.wakeable("web", seconds, 80, Vec::new());
        self.apply(service("web", addr));
        let is_known = || self.path.routes().by_addr(addr).is_some_and(|route| route.port.is_at_zero());
        eventually("the Service is at zero", || is_known() && self.path.metrics.listeners.get() == 1).await;
        addr
    }

    async fn waiting(&self, count: usize) {
        eventually("requests wait", || self.path.metrics.wake_waiting.get() == count as i64).await;
    }
}

fn ask(addr: SocketAddr) -> JoinHandle<(StatusCode, String)> {
    tokio::spawn(async move { get(&client(), addr).await })
}

#[tokio::test]
async fn requests_wait_in_a_bounded_queue_until_there_is_a_pod() {
    let cluster = Cluster::start().await;
    let addr = cluster.at_zero(600).await;
    let before = cluster.handle.activity().demand(None).await;
    let requests: Vec<_> = (0..QUEUE_PER_SERVICE).map(|_| ask(addr)).collect();
    assert_eq!(cluster.handle.activity().demand(Some(before.version)).await.waiting[0].name, "web");
    cluster.waiting(QUEUE_PER_SERVICE).await;
    let (status, body) = get(&client(), addr).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.contains("too many requests are waiting"), "{body}");

    let _pod = cluster.register(1, 80, named("awake"));
    cluster.wakeable("web", 600, 80, vec![here(cluster.pod_addr(1))]);
    for request in requests {
        assert_eq!(request.await.unwrap(), (StatusCode::OK, "awake".to_owned()));
    }
    assert!(cluster.handle.activity().demand(None).await.waiting.is_empty());
}

#[tokio::test]
async fn a_wake_that_times_out_is_a_503_and_is_reported_once() {
    let cluster = Cluster::start().await;
    let (status, body) = get(&client(), cluster.at_zero(1).await).await;
    assert_eq!(status, StatusCode::SERVICE_UNAVAILABLE);
    assert!(body.contains("no pod became ready within 1s"), "{body}");
    assert_eq!(cluster.handle.activity().demand(None).await.timed_out.len(), 1);
    assert!(cluster.handle.activity().demand(None).await.timed_out.is_empty());
}

#[tokio::test]
async fn a_connection_waits_until_the_new_pod_listens() {
    let cluster = Cluster::start().await;
    let mut connection = TcpStream::connect(cluster.at_zero(600).await).await.unwrap();
    cluster.waiting(1).await;
    let pod = TcpListener::bind((cluster.pod_addr(100), 0)).await.unwrap().local_addr().unwrap();
    cluster.wakeable("web", 600, pod.port(), vec![elsewhere(pod.ip())]);
    eventually("the pod refuses", || cluster.path.metrics.retries.get() > 1).await;
    let (mut accepted, _) = TcpListener::bind(pod).await.unwrap().accept().await.unwrap();
    accepted.write_all(b"hello").await.unwrap();
    assert_eq!(connection.read_u8().await.unwrap(), b'h');
}

#[tokio::test]
async fn a_retired_pod_gets_no_request_unless_the_service_was_in_use() {
    let cluster = Cluster::start().await;
    let addr = cluster.at_zero(600).await;
    let _pods = [cluster.register(1, 80, named("old")), cluster.register(2, 80, named("new"))];
    cluster.wakeable("web", 600, 80, vec![here(cluster.pod_addr(1))]);
    cluster.routes_to(1).await;
    let check = |action, idle_millis| {
        let (services, pods) = (vec!["web".to_owned()], vec![cluster.pod_addr(1)]);
        cluster.handle.activity().check(&IdleCheck {
            namespace: "shop".into(),
            services,
            pods,
            idle_millis,
            action,
        })
    };
    let route = cluster.path.routes().by_addr(addr).cloned().unwrap();
    let is_usable = || cluster.path.pick(&route, Caller { addr: addr.ip() }.into(), &[]).is_some();

    let in_flight = route.port.stats.enter();
    assert_eq!((check(Action::Retire, 1), is_usable()), (0, true));
    drop(in_flight);
    check(Action::Retire, 0);
    assert!(!is_usable());
    check(Action::Release, 0);
    assert!(is_usable());

    check(Action::Retire, 0);
    let racing = ask(addr);
    cluster.waiting(1).await;
    cluster.wakeable("web", 600, 80, vec![here(cluster.pod_addr(2))]);
    assert_eq!(racing.await.unwrap(), (StatusCode::OK, "new".to_owned()));
}

#[tokio::test]
async fn only_a_limited_number_of_services_at_zero_have_a_listener() {
    let cluster = Cluster::start().await;
    let metrics = &cluster.path.metrics;
    let counts = || (metrics.listeners.get(), metrics.listeners_skipped.get());
    for number in 0..5 {
        cluster.apply(service(&format!("app-{number}"), cluster.service_addr(number)));
        cluster.wakeable(&format!("app-{number}"), 30, 80, Vec::new());
    }
    eventually("the limit holds", || counts() == (2, 3)).await;
    for number in 0..4 {
        cluster.wakeable(&format!("app-{number}"), 30, 80, vec![elsewhere(cluster.pod_addr(100))]);
    }
    eventually("all are listened on", || counts() == (5, 0)).await;
}
