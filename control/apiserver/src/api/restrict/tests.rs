//! Tests of node restrictions. Escalation prevention is tested through the API.

use isopod_auth::identity::NODES;
use isopod_spec::registry;
use isopod_spec::resource::{Resource, Typed};
use k8s_openapi::api::core::v1::ConfigMap;
use serde_json::{Value, json};

use super::*;

fn object<T: Resource>(whole: Value) -> Typed<T> {
    Typed(serde_json::from_value(whole).expect("an object"))
}

async fn access() -> (Access, tempfile::TempDir) {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let config = isopod_raft_store::Config::new(directory.path());
    let (store, _driver) = isopod_raft_store::Store::open(config).await.expect("a fresh store");
    (Access::new(store, isopod_auth::SigningKey::generate().expect("a fresh key")), directory)
}

#[tokio::test]
async fn a_node_writes_what_is_its_own() {
    let (access, _directory) = access().await;
    let identity = Identity::named("system:node:n1", &[NODES]);
    let node = Caller { access: &access, identity: &identity };
    let own = |name: &str| object::<Node>(json!({"metadata": {"name": name}}));
    let pod = |node: &str| {
        object::<Pod>(json!({"metadata": {"name": "p"}, "spec": {"nodeName": node, "containers": []}}))
    };
    let nodes = registry::kind_of::<Node>();
    assert_eq!(node.may_create(nodes, "", &mut own("n1")), Ok(()));
    let refused = node.may_create(nodes, "", &mut own("n2")).expect_err("another node");
    assert_eq!(
        refused.message,
        "nodes \"n2\" is forbidden: node \"n1\" is not allowed to modify node \"n2\""
    );
    let identity = Identity::control_plane();
    assert_eq!(Caller { identity: &identity, ..node }.may_create(nodes, "", &mut own("n2")), Ok(()));
    let pods = registry::kind_of::<Pod>();
    assert_eq!(node.may_change(pods, &pod("n1")), Ok(()));
    assert_eq!(node.may_change(pods, &pod("n2")).expect_err("another's pod").code, 403);
    assert_eq!(node.may_change(registry::kind_of::<ConfigMap>(), &Typed(ConfigMap::default())), Ok(()));
}

#[tokio::test]
async fn a_node_chooses_neither_its_taints_nor_the_labels_that_fence_it_off() {
    let (access, _directory) = access().await;
    let identity = Identity::named("system:node:n1", &[NODES]);
    let node = Caller { access: &access, identity: &identity };
    let kind = registry::kind_of::<Node>();
    let stored = json!({"metadata": {"name": "n1", "ownerReferences": null, "labels": {"node-restriction.kubernetes.io/pci": "yes"}},
        "spec": {"taints": [{"key": "a", "effect": "NoSchedule"}]}});
    let with = |pointer: &str, value: Value| {
        let mut whole = stored.clone();
        *whole.pointer_mut(pointer).expect("there") = value;
        object::<Node>(whole)
    };
    let before = object::<Node>(stored.clone());
    let same = with("/metadata/labels", json!({"node-restriction.kubernetes.io/pci": "yes", "a": "b"}));
    assert_eq!(node.may_replace((kind, Target::Main), &before, &same), Ok(()));
    let also = |label: &str| {
        with("/metadata/labels", json!({"node-restriction.kubernetes.io/pci": "yes", label: "x"}))
    };
    for label in ["kubernetes.io/os", "node.kubernetes.io/instance-type", "notkubernetes.io/a"] {
        assert_eq!(node.may_replace((kind, Target::Main), &before, &also(label)), Ok(()));
    }
    let pod = |app: &str| {
        object::<Pod>(
            json!({"metadata": {"labels": {"app": app}}, "spec": {"nodeName": "n1", "containers": []}}),
        )
    };
    let relabel =
        |app| node.may_replace((registry::kind_of::<Pod>(), Target::Status), &pod("own"), &pod(app));
    assert_eq!((relabel("own").is_ok(), relabel("db").is_ok()), (true, false));
    for changed in [
        also("node-role.kubernetes.io/control-plane"),
        also("team.node-restriction.kubernetes.io/pci"),
        with(
            "/metadata/ownerReferences",
            json!([{"apiVersion": "v1", "kind": "Node", "name": "a", "uid": "a"}]),
        ),
        with("/metadata/labels", json!({})),
        with("/metadata/labels", json!({"node-restriction.kubernetes.io/pci": "no"})),
        with("/spec/taints", json!([])),
    ] {
        assert_eq!(node.may_replace((kind, Target::Main), &before, &changed).expect_err("refused").code, 403);
    }
    assert_eq!(node.may_create(kind, "", &mut before.clone()).expect_err("refused").code, 403);
}
