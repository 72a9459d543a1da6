//! Tests of the node's server over TLS.

use http::{Method, Request, StatusCode};
use http_body_util::BodyExt;
use isopod_agent::handle::{AgentRequest, PodSummary, channel};
use isopod_agent::metrics::AgentMetrics;
use isopod_agent::probe::Purpose;
use isopod_agent::sample::{ContainerInfo, TrackedContainer};
use isopod_agent::usage::Usage;
use isopod_images::Images;
use isopod_node_client::api_client;
use isopod_node_pod::env::Host;
use isopod_node_pod::identity::pod_ref;
use isopod_node_pod::logs::{PodRef, Stream};
use isopod_node_pod::machine::Machine;
use isopod_node_pod::state::spec;
use isopod_node_pod::stats::{Counts, StatsSource, Traps};
use isopod_node_volumes::Volumes;
use isopod_node_volumes::sources::Sources;
use isopod_spec::stats::{PodReference, Summary};
use isopod_wasm::Runtime;
use k8s_openapi::api::core::v1::Pod;
use rcgen::{CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair};

use super::*;

struct Authority(CertifiedIssuer<'static, KeyPair>);

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
        Self(CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap())
    }

    fn issue(&self, group: &str) -> Identity {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::new(vec!["127.0.0.1".to_owned()]).unwrap();
        params.distinguished_name.push(DnType::OrganizationName, group);
        let certificate = params.signed_by(&key, &self.0).unwrap();
        Identity { certificate_pem: certificate.pem(), key_pem: key.serialize_pem() }
    }
}

struct Fixture {
    authority: Authority,
    address: SocketAddr,
    logs: Logs,
    stop: CancellationToken,
    _directory: tempfile::TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let authority = Authority::new();
        let directory = tempfile::tempdir().unwrap();
        let logs = Logs::new(directory.path().to_owned());
        let config = Config {
            listen: "127.0.0.1:0".parse().unwrap(),
            authority_pem: authority.0.pem(),
            identity: authority.issue("system:nodes"),
            groups: ["system:masters".to_owned()].into(),
            pods: "127.42.0.0/16".parse().unwrap(),
            local: LocalPods::default(),
        };
        let runtime = isopod_wasm::Config {
            live_instances: 1,
            ..isopod_wasm::Config::new(directory.path().join("code"))
        };
        let mut registry = crate::metrics::registry(&Runtime::new(runtime).unwrap());
        let work = AgentMetrics::default();
        work.register(&mut registry);
        work.evicted("memory.available");
        work.pod_looked_at(Duration::ZERO);
        work.container_started(Duration::ZERO, false);
        work.image_pulled(Duration::ZERO, true);
        // These tests never call the API.
        let unreachable = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        let unreachable = kube::Client::try_from(unreachable).unwrap();
        let claims = Claims::new(unreachable.clone(), "n", &directory.path().join("claims"));
        let images = isopod_images::Config::new(directory.path().join("images"));
        let images = Images::open(images, unreachable.clone()).unwrap();
        let address = "127.0.0.1".parse().unwrap();
        let host = Host { node_name: "n".into(), address, allocatable: Default::default() };
        let (data_dir, sources) = (directory.path().to_owned(), Sources::new(unreachable.clone()));
        let volumes = Volumes::new(data_dir.join("volumes"), sources, claims.clone(), images, host);
        let pod = pod();
        volumes.take_up(&pod, &spec(&pod).containers[0], [127, 42, 0, 1].into()).await;
        work.probes.of(&pod_ref(&pod), "c", Purpose::Liveness).passed.inc();
        let (to_agent, mut requests) = channel();
        tokio::spawn(async move {
            while let Some(message) = requests.0.recv().await {
                let AgentRequest::Pods(reply) = message else { panic!("nobody ends pods here") };
                reply.send(vec![pod_summary()]).ok();
            }
        });
        let machine = Machine::read(&data_dir);
        let (usage, probes) = (Usage::new("n", to_agent), work.probes.clone());
        let numbers = MetricSources { usage, registry, machine, data_dir, probes, volumes, api: unreachable };
        let server = Server::bind(config, logs.clone(), Consoles::default(), claims, numbers).await.unwrap();
        let (address, stop) = (server.address().unwrap(), CancellationToken::new());
        tokio::spawn(server.run(stop.clone()));
        tokio::spawn(logs.flusher().run(stop.clone()));
        Self { authority, address, logs, stop, _directory: directory }
    }

    async fn get(&self, identity: &Identity, path: &str) -> Result<(StatusCode, String), kube::Error> {
        self.get_as(identity, path, "*/*").await
    }

    async fn get_as(
        &self,
        identity: &Identity,
        path: &str,
        accept: &str,
    ) -> Result<(StatusCode, String), kube::Error> {
        let server = format!("https://{}", self.address).parse().unwrap();
        let client = api_client(&[server], None, &self.authority.0.pem(), identity).unwrap().client;
        let request = Request::get(path).header("accept", accept).body(kube::client::Body::empty()).unwrap();
        let response = client.send(request).await?;
        let status = response.status();
        let body = response.into_body().collect().await?.to_bytes();
        Ok((status, String::from_utf8(body.to_vec()).unwrap()))
    }
}

/// The pod as it is declared.
fn pod() -> Pod {
    let container = serde_json::json!({"name": "c", "volumeMounts": [{"name": "v", "mountPath": "/v"}]});
    let pod = serde_json::json!({
        "metadata": {"namespace": "ns", "name": "p", "uid": "u"},
        "spec": {"volumes": [{"name": "v", "emptyDir": {}}], "containers": [container]}
    });
    serde_json::from_value(pod).unwrap()
}

/// The statistics of a component that has done nothing.
struct Idle;

impl StatsSource for Idle {
    fn counts(&self) -> Counts {
        Counts::default()
    }

    fn traps(&self) -> Option<Traps> {
        Some(Traps::default())
    }
}

/// A pod with one container, which runs and does nothing.
fn pod_summary() -> PodSummary {
    let container = serde_json::json!(
        {"name": "c", "image": "i:1", "resources": {"limits": {"cpu": "500m", "memory": "1Mi"}}}
    );
    let declared = ContainerInfo::of(&serde_json::from_value(container).unwrap(), "wasmtime://1");
    let watched = TrackedContainer::new(declared, Arc::new(Idle), "2026-01-01T00:00:01Z".parse().unwrap());
    PodSummary {
        pod: PodReference { name: "p".into(), namespace: "ns".into(), uid: "u".into() },
        seen_at: "2026-01-01T00:00:00Z".parse().unwrap(),
        running: vec![Arc::new(watched)],
        exited: 0,
        priority: 0,
        requested: None,
        carried: Default::default(),
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[tokio::test]
async fn members_read_logs_and_metrics() {
    let fixture = Fixture::new().await;
    let member = fixture.authority.issue("system:masters");
    let pod = PodRef { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
    let sink = fixture.logs.open(&pod, "c", 0);
    sink.writer(Stream::Stdout).write(b"one\ntwo\n");
    sink.close();
    let get = async |path: &str| fixture.get(&member, path).await.unwrap();
    assert_eq!(get("/healthz").await, (StatusCode::OK, "ok".to_owned()));
    assert_eq!(get("/containerLogs/ns/p/c?follow=true").await, (StatusCode::OK, "one\ntwo\n".to_owned()));
    assert_eq!(get("/containerLogs/ns/p/c?tailLines=1").await, (StatusCode::OK, "two\n".to_owned()));
    for (path, status) in [
        ("/containerLogs/ns/other/c", StatusCode::NOT_FOUND),
        ("/containerLogs/ns/p/other", StatusCode::BAD_REQUEST),
        ("/containerLogs/ns/p/c?previous=true", StatusCode::BAD_REQUEST),
        ("/containerLogs/ns/p/c?tailLines=x", StatusCode::BAD_REQUEST),
        ("/other", StatusCode::NOT_FOUND),
    ] {
        assert_eq!(get(path).await.0, status, "{path}");
    }
    let (status, counted) = get("/metrics").await;
    assert_eq!(status, StatusCode::OK);
    assert!(counted.contains("kubelet_evictions{eviction_signal=\"memory.available\"} 1\n"), "{counted}");
}

#[tokio::test]
async fn methods_and_paths_are_checked_after_the_caller() {
    let fixture = Fixture::new().await;
    let client = |group| {
        let server = format!("https://{}", fixture.address).parse().unwrap();
        let identity = fixture.authority.issue(group);
        api_client(&[server], None, &fixture.authority.0.pem(), &identity).unwrap().client
    };
    let (member, other_node) = (client("system:masters"), client("system:nodes"));
    for (method, path, status) in [
        (Method::GET, "/metrics/probes", 200),
        (Method::DELETE, "/volumes/pvc-1", 200),
        (Method::DELETE, "/volumes/a/b", 400),
        (Method::DELETE, "/volumes/..%2Flogs", 404),
        (Method::GET, "/containerLogs/ns/p/..%2Fc", 404),
        (Method::GET, "/volumes/pvc-1", 404),
        (Method::DELETE, "/metrics", 404),
        (Method::HEAD, "/healthz", 405),
        (Method::POST, "/exec/ns/p/c", 405),
        (Method::POST, "/other", 405),
        (Method::PUT, "/podProxy/http/127.42.0.1/80/a%2Fb", 502),
        (Method::GET, "/podProxy/", 502),
    ] {
        for (client, status) in [(&member, status), (&other_node, 403)] {
            let request = Request::builder().method(&method).uri(path).body(kube::client::Body::empty());
            let response = client.send(request.unwrap()).await.unwrap();
            assert_eq!(response.status().as_u16(), status, "{method} {path}");
        }
    }
}

#[tokio::test]
async fn pods_are_reported_in_the_kubelets_format() {
    let fixture = Fixture::new().await;
    let member = fixture.authority.issue("system:masters");
    let get = async |path: &str| {
        let (status, body) = fixture.get(&member, path).await.unwrap();
        assert_eq!(status, StatusCode::OK, "{path}: {body}");
        body
    };
    let own = r#"container="c",namespace="ns",pod="p""#;
    let total_volumes = |state| {
        let plugin = "kubernetes.io/empty-dir";
        format!("volume_manager_total_volumes{{plugin_name=\"{plugin}\",state=\"{state}\"}} 1\n")
    };
    let all = r#"container="c",id="wasmtime://1",image="i:1",name="1",namespace="ns",pod="p""#;
    for (path, lines) in [
        (
            "/metrics",
            vec![
                r#"kubelet_node_name{node="n"} 1"#.to_owned(),
                "kubelet_running_pods 1".to_owned(),
                r#"kubelet_runtime_operations_total{operation_type="pull_image"} 1"#.to_owned(),
                r#"kubelet_running_containers{container_state="running"} 1"#.to_owned(),
                total_volumes("desired_state_of_world"),
                total_volumes("actual_state_of_world"),
            ],
        ),
        (
            "/metrics/probes",
            vec![format!(
                "prober_probe_total{{probe_type=\"Liveness\",result=\"successful\",{own},pod_uid=\"u\"}} 1"
            )],
        ),
        (
            "/metrics/cadvisor",
            vec![
                format!("container_cpu_usage_seconds_total{{{all}}} 0.0"),
                format!("container_memory_working_set_bytes{{{all}}} 0.0"),
                format!("container_spec_memory_limit_bytes{{{all}}} 1048576.0"),
                format!("container_spec_cpu_quota{{{all}}} 50000.0"),
                format!("container_start_time_seconds{{{all}}} 1767225601.0"),
                "machine_cpu_cores ".to_owned(),
            ],
        ),
        (
            "/metrics/resource",
            vec![
                "# TYPE node_cpu_usage_seconds_total counter\nnode_cpu_usage_seconds_total ".to_owned(),
                "node_memory_working_set_bytes ".to_owned(),
                format!("container_cpu_usage_seconds_total{{{own}}} 0.0"),
                format!("container_memory_working_set_bytes{{{own}}} 0.0"),
                "pod_cpu_usage_seconds_total{namespace=\"ns\",pod=\"p\"} 0.0".to_owned(),
                "resource_scrape_error 0.0".to_owned(),
            ],
        ),
    ] {
        let text = get(path).await;
        for line in lines {
            assert!(text.contains(&line), "{path} lacks {line}:\n{text}");
        }
        assert!(text.ends_with("# EOF\n"));
    }
    let summary: Summary = serde_json::from_str(&get("/stats/summary").await).unwrap();
    assert_eq!((summary.node.node_name.as_str(), summary.pods[0].containers[0].name.as_str()), ("n", "c"));
    assert!(summary.node.memory.working_set_bytes > 0 && summary.node.fs.is_some());
}

/// Metrics that every node has, under the names that kubelet dashboards and alerts expect.
const NAMES: [(&str, &str); 4] = [
    (
        "/metrics",
        "kubelet_node_name kubelet_running_pods kubelet_running_containers kubelet_evictions \
         kubelet_pod_start_duration_seconds_bucket kubelet_pod_start_sli_duration_seconds_bucket \
         kubelet_pod_worker_duration_seconds_bucket kubelet_runtime_operations_total \
         kubelet_runtime_operations_errors_total kubelet_runtime_operations_duration_seconds_bucket \
         kubelet_certificate_manager_client_expiration_renew_errors kubelet_server_expiration_renew_errors \
         volume_manager_total_volumes isopod_runtime_live_instances isopod_runtime_live_instances_max \
         isopod_runtime_failed_requests_total isopod_runtime_compile_duration_seconds_bucket \
         isopod_runtime_code_cache_hits_total isopod_runtime_code_cache_misses_total",
    ),
    ("/metrics/probes", "prober_probe_total"),
    (
        "/metrics/cadvisor",
        "container_cpu_usage_seconds_total container_cpu_cfs_throttled_seconds_total \
         container_cpu_cfs_periods_total container_cpu_cfs_throttled_periods_total \
         container_spec_cpu_period container_spec_cpu_quota container_spec_memory_limit_bytes \
         container_memory_usage_bytes container_memory_working_set_bytes container_memory_rss \
         container_memory_cache container_start_time_seconds container_last_seen container_oom_events_total \
         container_network_receive_bytes_total container_network_transmit_bytes_total \
         isopod_container_traps_total machine_cpu_cores machine_memory_bytes",
    ),
    (
        "/metrics/resource",
        "node_cpu_usage_seconds_total node_memory_working_set_bytes pod_cpu_usage_seconds_total \
         pod_memory_working_set_bytes container_cpu_usage_seconds_total container_memory_working_set_bytes \
         container_start_time_seconds resource_scrape_error",
    ),
];

#[tokio::test]
async fn metrics_have_the_names_that_dashboards_expect() {
    let fixture = Fixture::new().await;
    let member = fixture.authority.issue("system:masters");
    for (path, names) in NAMES {
        let (_, text) = fixture.get(&member, path).await.unwrap();
        let exposed: BTreeSet<_> = text.lines().filter_map(|line| line.split(['{', ' ']).next()).collect();
        let missing: Vec<_> = names.split(' ').filter(|name| !exposed.contains(name)).collect();
        assert!(missing.is_empty(), "{path} lacks {missing:?}:\n{text}");
    }
}

#[tokio::test]
async fn samples_for_metrics_server_have_timestamps_in_the_unit_of_their_format() {
    let before = jiff::Timestamp::now().as_millisecond();
    let fixture = Fixture::new().await;
    let member = fixture.authority.issue("system:masters");
    for (accept, decimals) in [("*/*", ""), ("application/openmetrics-text; version=1.0.0", ".000")] {
        let (_, text) = fixture.get_as(&member, "/metrics/resource", accept).await.unwrap();
        let meanwhile = before..=jiff::Timestamp::now().as_millisecond();
        let samples: Vec<_> = text.lines().filter(|line| !line.starts_with('#')).collect();
        assert!(!samples.is_empty() && text.ends_with("\n# EOF\n"), "{text}");
        for sample in samples {
            let time = sample.split(' ').nth(2).expect(sample);
            assert_eq!(time.find('.').map_or(0, |at| time.len() - at), decimals.len(), "{sample}");
            assert!(meanwhile.contains(&time.replace('.', "").parse::<i64>().unwrap()), "{sample}");
        }
    }
}

#[tokio::test]
async fn unauthorized_clients_are_rejected() {
    let fixture = Fixture::new().await;
    let node = fixture.authority.issue("system:nodes");
    assert_eq!(fixture.get(&node, "/healthz").await.unwrap().0, StatusCode::FORBIDDEN);
    let foreign = Authority::new().issue("system:masters");
    assert!(fixture.get(&foreign, "/healthz").await.is_err(), "a certificate of another authority");
}

#[tokio::test]
async fn a_client_fails_over_from_an_unresponsive_server() {
    let fixture = Fixture::new().await;
    let member = fixture.authority.issue("system:masters");
    // Accepts connections but never responds, like a stopped process.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let servers = [silent.local_addr().unwrap(), fixture.address];
    let servers = servers.map(|address| format!("https://{address}").parse().unwrap());
    let client = api_client(&servers, None, &fixture.authority.0.pem(), &member).unwrap().client;
    let request = async || {
        let request = Request::get("/healthz").body(kube::client::Body::empty()).unwrap();
        client.send(request).await.map(|response| response.status())
    };
    assert!(request().await.is_err(), "the request that found out fails");
    assert_eq!(request().await.unwrap(), StatusCode::OK);
}
