//! Tests of the counters and their exposition.

use super::*;

fn exposed(registry: &Registry) -> String {
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, registry).unwrap();
    text
}

#[test]
fn responses_are_exposed_by_service_and_route_until_those_are_deleted() {
    let mut registry = Registry::default();
    let metrics = Metrics::registered(registry.sub_registry_with_prefix("isopod_proxy"));
    let stats = metrics.service(&Arc::new(ServiceName::new("shop", "web")));
    let route = metrics.route("Ingress", "shop", "front");
    assert!(!exposed(&registry).contains("shop"));
    for code in [200, 200, 418].map(|code| StatusCode::from_u16(code).unwrap()) {
        stats.enter().responded(&Client::Ingress, code);
        route.responded(code, metrics.now());
    }
    let open = stats.enter();
    let text = exposed(&registry);
    for line in [
        r#"isopod_proxy_requests_total{namespace="shop",service="web",code="200"} 2"#,
        r#"isopod_proxy_requests_total{namespace="shop",service="web",code="418"} 1"#,
        r#"isopod_proxy_requests_in_flight{namespace="shop",service="web"} 1"#,
        r#"isopod_proxy_request_duration_seconds_bucket{le="+Inf",namespace="shop",service="web"} 3"#,
        r#"isopod_proxy_route_requests_total{kind="Ingress",namespace="shop",route="front",code="200"} 2"#,
        r#"isopod_proxy_route_request_duration_seconds_count{kind="Ingress",namespace="shop",route="front"} 3"#,
    ] {
        assert!(text.contains(line), "{line} is not in {text}");
    }
    drop((open, stats, route));
    assert!(!exposed(&registry).contains("shop"));
}

#[test]
fn callers_beyond_the_limit_are_counted_together() {
    let metrics = Metrics::default();
    let stats = metrics.service(&Arc::new(ServiceName::new("shop", "web")));
    for number in (0..100).chain([0]) {
        let client =
            Client::Workload { namespace: "shop".into(), kind: "Job".into(), name: number.to_string() };
        stats.enter().responded(&client, StatusCode::BAD_GATEWAY);
    }
    let traffic = metrics.report(Some("shop")).services.remove(0);
    let requests: Vec<_> = traffic.edges.iter().map(|edge| edge.counts.requests()).collect();
    assert_eq!((requests.len(), &requests[..3]), (counters::WORKLOADS + 1, &[72, 2, 1][..]));
    assert_eq!(traffic.total().server_errors, 101);
    assert!(metrics.report(Some("other")).services.is_empty());
}

#[test]
fn load_is_integrated_over_open_and_finished_requests() {
    let (load, late) = (Load::default(), isopod_traffic::BUSY_MODULUS * 3 - 20);
    load.enter(late);
    load.enter(late + 10);
    assert_eq!((load.read(late + 30), load.idle(late + 30)), ((2, 50), 0));
    load.leave(late + 40);
    load.leave(late + 50);
    assert_eq!((load.read(late + 70), load.idle(late + 70)), ((0, 80), 20));
}
