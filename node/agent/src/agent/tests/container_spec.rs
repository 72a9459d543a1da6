//! Tests that the settings in a pod's spec reach its containers.

use super::*;

#[tokio::test(flavor = "multi_thread")]
async fn a_pod_without_service_links_gets_only_the_api_server() {
    let fixture = Fixture::new().await;
    for (name, links, web) in [
        ("unsaid", json!(null), "127.43.0.2"),
        ("with", json!(true), "127.43.0.2"),
        ("without", json!(false), "$(WEB_SERVICE_HOST)"),
    ] {
        let mut spec = tool(&["args", "$(KUBERNETES_SERVICE_HOST)", "$(WEB_SERVICE_HOST)"]);
        spec["enableServiceLinks"] = links;
        fixture.api.create_pod(name, spec);
        fixture.api.pod(name, |pod| pod["status"]["phase"] == "Succeeded").await;
        assert_eq!(fixture.log(name).await, format!("{:?}\n", ["c", "args", "127.43.0.1", web]), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn variables_of_services_are_there_once_and_give_way_to_the_pod() {
    let fixture = Fixture::new().await;
    let mut spec = tool(&["env"]);
    spec["containers"][0]["env"] =
        json!([{"name": "WEB_SERVICE_PORT", "value": "$(KUBERNETES_SERVICE_HOST)"}]);
    fixture.api.create_pod("p", spec);
    fixture.api.pod("p", |pod| pod["status"]["phase"] == "Succeeded").await;
    let log = fixture.log("p").await;
    for (name, want) in [
        ("WEB_SERVICE_HOST=", "127.43.0.2"),
        ("WEB_SERVICE_PORT=", "127.43.0.1"),
        ("KUBERNETES_SERVICE_HOST=", "127.43.0.1"),
    ] {
        let values: Vec<_> = log.lines().filter_map(|line| line.strip_prefix(name)).collect();
        assert_eq!(values, [want], "{log}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_cpu_request_of_a_component_is_its_share() {
    let fixture = Fixture::new().await;
    for (name, resources, weight) in [
        ("nothing", json!({}), 2),
        ("request", json!({"requests": {"cpu": "250m"}}), 256),
        ("both", json!({"requests": {"cpu": "500m"}, "limits": {"cpu": "2"}}), 512),
        ("limit", json!({"limits": {"cpu": "2"}}), 2048),
    ] {
        let hello = container("registry.local/hello:v1", json!({"resources": resources}));
        fixture.api.create_pod(name, json!({"containers": [hello]}));
        fixture.api.pod(name, is_ready).await;
        let pods = fixture.ask.pods().await.unwrap();
        let known = pods.iter().find(|known| known.pod.name == name).unwrap();
        assert_eq!(known.running[0].stats.cpu_weight(), Some(weight), "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_host_ip_gives_no_port_at_the_address_of_another_pod() {
    let fixture = Fixture::new().await;
    let hello = |more| json!({"containers": [container("registry.local/hello:v1", more)]});
    fixture.api.create_pod("victim", hello(json!({})));
    let victim = fixture.api.pod("victim", is_ready).await;
    let port = json!({"containerPort": 80, "hostPort": 8080, "hostIP": victim["status"]["podIP"]});
    fixture.api.create_pod("thief", hello(json!({"ports": [port]})));
    fixture.api.pod("thief", is_ready).await;
    assert_eq!(fixture.ask(&victim, 8080).await, None);
    let reported = fixture.api.event("HostPortNotOpened").await;
    assert!(reported.ends_with("is reserved for pods and Services"), "{reported}");
}
