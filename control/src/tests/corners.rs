//! Tests of edge cases: orphaned objects, unsatisfiable specs and far-future times.

use isopod_spec::resource::Resource;
use k8s_openapi::api::apps::v1::{ControllerRevision, DaemonSet, StatefulSet};
use k8s_openapi::api::batch::v1::{CronJob, Job};
use k8s_openapi::api::core::v1::LimitRange;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::*;

async fn create<T: Resource + DeserializeOwned>(cluster: &Cluster, name: &str, mut object: Value) -> T {
    object["metadata"] = json!({"name": name, "namespace": "default"});
    cluster.create(serde_json::from_value::<T>(object).unwrap()).await
}

fn job_spec() -> Value {
    json!({"template": {"spec": {"restartPolicy": "Never", "containers": [{"name": "c", "image": "v1"}]}}})
}

fn set_spec(app: &str, image: &str) -> Value {
    let containers = json!([{"name": "c", "image": image}]);
    let template = json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": containers}});
    json!({"spec": {"selector": {"matchLabels": {"app": app}}, "template": template}})
}

async fn pods(cluster: &Cluster, count: usize) -> Vec<Pod> {
    let ready = async || {
        Some(cluster.list::<Pod>("default"))
            .filter(|pods| pods.len() == count && pods.iter().all(helpers::is_ready))
    };
    cluster.until(&format!("there are {count} pods"), ready).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn times_beyond_all_clocks_stop_nobody() {
    let cluster = Cluster::start(1).await;
    let mut spec = job_spec();
    spec["activeDeadlineSeconds"] = i64::MAX.into();
    create::<Job>(&cluster, "long", json!({"spec": spec})).await;
    pods(&cluster, 1).await;
    let spec = json!({"schedule": "0 0 1 1 *", "startingDeadlineSeconds": i64::MAX, "jobTemplate": {"spec": job_spec()}});
    create::<CronJob>(&cluster, "late", json!({"spec": spec})).await;
    let long_ago = serde_json::from_value(json!({"lastScheduleTime": "2020-01-01T00:00:00Z"})).unwrap();
    let late = cluster.until("its status is set", async || {
        let late = cluster.get::<CronJob>("default", "late").await?;
        cluster.objects().update_status(&CronJob { status: Some(Clone::clone(&long_ago)), ..late }).await.ok()
    });
    late.await;
    pods(&cluster, 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pods_that_a_job_has_given_up_are_not_held() {
    let cluster = Cluster::start(1).await;
    create::<Job>(&cluster, "once", json!({"spec": job_spec()})).await;
    let first = pods(&cluster, 1).await.remove(0);
    cluster.change::<Pod>("default", helpers::name(&first.metadata), |pod| pod.metadata.labels = None).await;
    pods(&cluster, 2).await;
    cluster.delete::<Job>("default", "once", Some(Propagation::Orphan)).await;
    let is_free = |pod: &Pod| pod.metadata.finalizers.as_ref().is_none_or(Vec::is_empty);
    cluster.until("both are free", async || pods(&cluster, 2).await.iter().all(is_free).then_some(())).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workloads_whose_pods_are_refused_do_not_count_those_that_are_gone() {
    let cluster = Cluster::start(1).await;
    let spec = |app: &str| {
        let container = json!({"name": "c", "image": "v1", "resources": {"limits": {"memory": "64Mi"}}});
        let template = json!({"metadata": {"labels": {"app": app}}, "spec": {"containers": [container]}});
        json!({"spec": {"selector": {"matchLabels": {"app": app}}, "template": template}})
    };
    create::<Deployment>(&cluster, "a", spec("a")).await;
    create::<StatefulSet>(&cluster, "b", spec("b")).await;
    create::<DaemonSet>(&cluster, "c", spec("c")).await;
    let are_ready = async |count: i32| {
        let a = cluster.get::<Deployment>("default", "a").await?.status?.ready_replicas.unwrap_or(0);
        let b = cluster.get::<StatefulSet>("default", "b").await?.status?.ready_replicas.unwrap_or(0);
        let c = cluster.get::<DaemonSet>("default", "c").await?.status?.number_ready;
        ([a, b, c] == [count; 3]).then_some(())
    };
    cluster.until("each has its pod", async || are_ready(1).await).await;
    let limits = json!({"spec": {"limits": [{"type": "Container", "max": {"memory": "32Mi"}}]}});
    create::<LimitRange>(&cluster, "small", limits).await;
    let at_once = DeleteOptions { grace_period_seconds: Some(0), ..DeleteOptions::default() };
    for pod in cluster.list::<Pod>("default") {
        cluster.objects().delete::<Pod>("default", helpers::name(&pod.metadata), &at_once).await.unwrap();
    }
    cluster.until("none is ready", async || are_ready(0).await).await;
    cluster.until_quiescent().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_taint_without_a_time_is_tolerated_for_a_while_and_its_eviction_is_a_disruption() {
    let cluster = Cluster::start(1).await;
    let toleration = json!({"key": "k", "operator": "Exists", "effect": "NoExecute", "tolerationSeconds": 1});
    let spec = json!({"tolerations": [toleration], "containers": [{"name": "c", "image": "v1"}]});
    create::<Pod>(&cluster, "guest", json!({"spec": spec})).await;
    pods(&cluster, 1).await;
    cluster
        .change::<Pod>("default", "guest", |pod| {
            pod.metadata.finalizers = Some(vec!["example.org/held".into()])
        })
        .await;
    let taints: Vec<_> = serde_json::from_value(json!([{"key": "k", "effect": "NoExecute"}])).unwrap();
    cluster
        .change::<Node>("", "node-0", |node| node.spec.get_or_insert_default().taints = Some(taints.clone()))
        .await;
    let leaves = async || {
        cluster.get::<Pod>("default", "guest").await.filter(|pod| helpers::is_terminating(&pod.metadata))
    };
    let conditions = cluster.until("it leaves", leaves).await.status.unwrap().conditions.unwrap();
    let disrupted = conditions.iter().find(|condition| condition.type_ == "DisruptionTarget");
    assert_eq!(disrupted.and_then(|condition| condition.reason.as_deref()), Some("DeletionByTaintManager"));
    assert_eq!(disrupted.and_then(|condition| condition.observed_generation), Some(1));
    assert_eq!(event(&cluster, "TaintManagerEviction").await.involved_object.name.as_deref(), Some("guest"));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_of_a_service_without_a_selector_become_slices() {
    let cluster = Cluster::start(0).await;
    create::<Service>(&cluster, "db", json!({"spec": {"ports": [{"port": 5432}]}})).await;
    let subsets = json!([
        {"addresses": [{"ip": "192.0.2.1"}, {"ip": "2001:db8::1"}], "notReadyAddresses": [{"ip": "192.0.2.2"}], "ports": [{"port": 1}]},
        {"addresses": [{"ip": "192.0.2.3"}]},
    ]);
    create::<Endpoints>(&cluster, "db", json!({"subsets": subsets})).await;
    let are = async |wanted: &[&str]| {
        let slices = cluster
            .list::<EndpointSlice>("default")
            .into_iter()
            .filter(|slice| helpers::name(&slice.metadata).starts_with("db-"));
        let shown = |slice: EndpointSlice| {
            let ready = slice.endpoints.iter().flatten().map(|own| {
                format!("{}={}", own.addresses[0], own.conditions.as_ref().unwrap().ready.unwrap())
            });
            let ports = slice.ports.iter().flatten().map(|port| port.port.unwrap().to_string());
            ready.chain(ports).collect::<Vec<_>>().join(" ")
        };
        let mut found: Vec<String> = slices.map(shown).collect();
        found.sort();
        (found == wanted).then_some(())
    };
    let all = ["192.0.2.1=true 192.0.2.2=false 1", "192.0.2.3=true", "2001:db8::1=true 1"];
    cluster.until("they are mirrored", async || are(&all).await).await;
    cluster.until_quiescent().await;
    let one = |endpoints: &mut Endpoints| {
        endpoints.subsets.as_mut().unwrap().retain(|subset| subset.ports.is_none())
    };
    cluster.change("default", "db", one).await;
    cluster.until("they follow", async || are(&["192.0.2.3=true"]).await).await;
    cluster.delete::<Service>("default", "db", None).await;
    cluster.until("they go with the Service", async || are(&[]).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_whose_slices_are_rejected_gets_an_event() {
    let cluster = Cluster::start(0).await;
    create::<Service>(
        &cluster,
        "web",
        json!({"spec": {"selector": {"app": "web"}, "ports": [{"port": 80}]}}),
    )
    .await;
    // Bound, so that the scheduler leaves it alone. A pod may have a link-local address, and an endpoint may not.
    cluster.add_node("quiet").await;
    cluster.silence("quiet");
    let spec = json!({"nodeName": "quiet", "containers": [{"name": "c", "image": "v1"}]});
    let mut pod = create::<Pod>(&cluster, "odd", json!({"spec": spec})).await;
    pod.status.get_or_insert_default().pod_ip = Some("169.254.0.1".into());
    cluster.objects().update_status(&pod).await.unwrap();
    let labels = Some([("app".to_owned(), "web".to_owned())].into());
    cluster.change::<Pod>("default", "odd", |pod| pod.metadata.labels.clone_from(&labels)).await;
    let warning = event(&cluster, "FailedToUpdateEndpointSlices").await;
    assert_eq!(
        (warning.type_.as_deref(), warning.involved_object.name.as_deref()),
        (Some("Warning"), Some("web"))
    );
    assert!(warning.message.as_ref().unwrap().contains("169.254.0.1"), "{:?}", warning.message);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn workloads_with_the_longest_names_get_pods() {
    let cluster = Cluster::start(1).await;
    create::<Deployment>(&cluster, &"a".repeat(253), set_spec("a", "v1")).await;
    create::<DaemonSet>(&cluster, &"b".repeat(253), set_spec("b", "v1")).await;
    pods(&cluster, 2).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stateful_set_whose_pod_name_is_taken_counts_no_pod_until_it_is_free() {
    let cluster = Cluster::start(1).await;
    create::<StatefulSet>(&cluster, "db", set_spec("db", "v1")).await;
    let counts = async |count: i32| {
        let status = cluster.get::<StatefulSet>("default", "db").await?.status?;
        ([status.replicas, status.ready_replicas.unwrap_or(0)] == [count; 2]).then_some(())
    };
    cluster.until("it has its pod", async || counts(1).await).await;
    cluster.change::<Pod>("default", "db-0", |pod| pod.metadata.labels = None).await;
    cluster.until("it has none", async || counts(0).await).await;
    cluster.delete::<Pod>("default", "db-0", None).await;
    cluster.until("it has a new one", async || counts(1).await).await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn revisions_that_were_left_behind_are_adopted() {
    let cluster = Cluster::start(1).await;
    for (name, app) in [("of-a", "a"), ("of-b", "b"), ("other", "other")] {
        let metadata = json!({"name": name, "namespace": "default", "labels": {"app": app}});
        let revision = json!({"metadata": metadata, "revision": 1, "data": set_spec(app, "v1")});
        cluster.create::<ControllerRevision>(serde_json::from_value(revision).unwrap()).await;
    }
    create::<StatefulSet>(&cluster, "a", set_spec("a", "v2")).await;
    create::<DaemonSet>(&cluster, "b", set_spec("b", "v2")).await;
    pods(&cluster, 2).await;
    let revisions = cluster.list::<ControllerRevision>("default");
    let mut found: Vec<_> = revisions
        .iter()
        .map(|own| {
            (helpers::controller_of(&own.metadata).map_or("", |owner| owner.name.as_str()), own.revision)
        })
        .collect();
    found.sort_unstable();
    assert_eq!(found, [("", 1), ("a", 1), ("a", 2), ("b", 1), ("b", 2)]);
    cluster.stop().await;
}
