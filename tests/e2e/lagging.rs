//! Requests to a lagging member: its response must reflect everything that the cluster had acknowledged before.
//!
//! The member is paused while the leader takes writes. When it resumes, both the request and the leader's messages are
//! pending.

use isopod_tests::client::client;
use isopod_tests::control_plane::ControlPlane;
use isopod_tests::lan::{CLIENT, Lan, succeeded};
use isopod_tests::{eventually, run};
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{ApiResource, DynamicObject, GroupVersionKind, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

/// The kernel decides whether the request or the leader's messages are read first, so each test is repeated.
const ROUNDS: usize = 4;

struct Fixture {
    plane: ControlPlane,
    leader: usize,
    runtime: Runtime,
}

impl Fixture {
    fn new() -> Fixture {
        let plane = ControlPlane::start(3);
        Fixture { leader: plane.leader(), plane, runtime: Runtime::new().expect("a runtime") }
    }

    /// Applies an object through the leader.
    fn apply(&self, object: &Value) {
        self.plane.servers[self.leader].kubectl_with(&["apply", "-f", "-"], &object.to_string()).ok();
    }

    fn field(&self, object: &str, path: &str) -> String {
        self.plane.servers[self.leader].kubectl(&["get", object, "-o", &format!("jsonpath={path}")]).ok()
    }

    /// Returns the response of a member that has not yet received the writes of the `missed` objects.
    fn request<F>(&self, missed: &[Value], request: impl FnOnce(Client) -> F) -> F::Output
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let lagging = &self.plane.servers[(self.leader + 1) % 3];
        let client = self.runtime.block_on(async {
            let client = client(&lagging.kubeconfig()).await;
            // After this read the member is up to date and the connection is established.
            Api::<ConfigMap>::default_namespaced(client.clone()).get_opt("none").await.expect("an answer");
            client
        });
        lagging.signal("STOP");
        missed.iter().for_each(|object| self.apply(object));
        let response = self.runtime.spawn(request(client));
        // Allow time for the request to be sent.
        self.field("namespace/default", "{.kind}");
        lagging.signal("CONT");
        self.runtime.block_on(response).expect("no panic")
    }
}

fn typed<T: DeserializeOwned>(object: Value) -> T {
    serde_json::from_value(object).expect("an object of that kind")
}

fn config_map(name: &str, value: &str) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": {"a": value}})
}

#[test]
fn a_lagging_member_does_not_take_a_change_back_for_no_change() {
    let fixture = Fixture::new();
    fixture.apply(&config_map("map", "old"));
    for _ in 0..ROUNDS {
        let patched = fixture.request(&[config_map("map", "new")], |client| async move {
            let back = Patch::Merge(json!({"data": {"a": "old"}}));
            Api::<ConfigMap>::default_namespaced(client).patch("map", &PatchParams::default(), &back).await
        });
        patched.expect("it is taken");
        assert_eq!(fixture.field("configmap/map", "{.data.a}"), "old");
    }
}

#[test]
fn a_lagging_member_prunes_by_the_newest_schema() {
    let fixture = Fixture::new();
    let definition = |fields: usize| {
        let known: Value =
            (0..=fields).map(|field| (format!("f{field}"), json!({"type": "string"}))).collect();
        let schema =
            json!({"type": "object", "properties": {"spec": {"type": "object", "properties": known}}});
        json!({"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": {"name": "widgets.example.com"},
            "spec": {"group": "example.com", "scope": "Namespaced", "names": {"plural": "widgets", "kind": "Widget"},
                "versions": [{"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}}]}})
    };
    fixture.apply(&definition(0));
    let established = ["wait", "crd/widgets.example.com", "--for=condition=Established"];
    fixture.plane.servers[fixture.leader].kubectl(&established).ok();
    for round in 1..=ROUNDS {
        let spec = json!({format!("f{round}"): "kept"});
        let widget = json!({"apiVersion": "example.com/v1", "kind": "Widget", "metadata": {"generateName": "w-"}, "spec": spec});
        let created = fixture.request(&[definition(round)], |client| async move {
            let kind = ApiResource::from_gvk(&GroupVersionKind::gvk("example.com", "v1", "Widget"));
            Api::<DynamicObject>::default_namespaced_with(client, &kind)
                .create(&PostParams::default(), &typed(widget))
                .await
        });
        assert_eq!(created.expect("it is taken").data["spec"], spec);
    }
}

#[test]
fn a_lagging_member_gives_no_token_to_a_pod_whose_account_wants_none() {
    let fixture = Fixture::new();
    for round in 0..ROUNDS {
        let name = format!("round-{round}");
        let account = json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": name},
            "automountServiceAccountToken": false});
        let pod = json!({"metadata": {"name": name},
            "spec": {"serviceAccountName": name, "containers": [{"name": "c", "image": "any"}]}});
        let created = fixture.request(&[account], |client| async move {
            Api::<Pod>::default_namespaced(client).create(&PostParams::default(), &typed(pod)).await
        });
        assert_eq!(created.expect("it is taken").spec.and_then(|spec| spec.volumes), None);
    }
}

#[test]
fn a_dry_run_at_a_lagging_member_knows_what_exists() {
    let fixture = Fixture::new();
    for round in 0..ROUNDS {
        let map = config_map(&format!("round-{round}"), "");
        let again = typed(map.clone());
        let tried = fixture.request(&[map], |client| async move {
            let dry = PostParams { dry_run: true, ..PostParams::default() };
            Api::<ConfigMap>::default_namespaced(client).create(&dry, &again).await
        });
        assert!(matches!(&tried, Err(kube::Error::Api(status)) if status.code == 409), "{tried:?}");
    }
}

#[test]
#[ignore = "needs root"]
fn a_member_without_current_state_responds_with_503_and_denies_nothing() {
    let mut lan = Lan::new(3);
    (1..=3).for_each(|host| lan.member(host, &[]));
    eventually("all members vote", || {
        let list = succeeded(lan.isopod(&["member", "list"]))?;
        if list.matches("voter").count() == 3 { Ok(()) } else { Err(list) }
    });
    lan.k("create serviceaccount early");
    let early = lan.k("create token early");
    let code = |lan: &Lan, token: &str, path: &str| {
        let (header, url) =
            (format!("Authorization: Bearer {}", token.trim()), format!("https://192.0.2.3:6443{path}"));
        let curl = ["-sk", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "-H", &header, &url];
        run(lan.hosts.command(CLIENT, "curl").args(curl), "").stdout
    };
    let await_code = |lan: &Lan, token: &str, path: &str, expected: &str| {
        eventually(expected, || {
            Some(code(lan, token, path)).filter(|code| code != expected).map_or(Ok(()), Err)
        });
    };
    let (list, key_value) =
        ("/api/v1/namespaces?resourceVersion=0", "/isopod/v1/namespaces/default/keyvaluestores");
    await_code(&lan, &early, list, "403");

    // The member has state, but misses a grant and an account.
    lan.hosts.partition(3, &[1, 2]);
    eventually("the others take writes", || {
        let grant =
            "create clusterrolebinding all --clusterrole cluster-admin --group system:serviceaccounts";
        let outcome = succeeded(lan.kubectl(&grant.split(' ').collect::<Vec<_>>()));
        outcome.or_else(|error| if error.contains("already exists") { Ok(error) } else { Err(error) })
    });
    lan.k("create serviceaccount late");
    let late = lan.k("create token late");
    std::thread::scope(|scope| {
        for (token, path) in
            [(&early, list), (&early, key_value), (&early, "/v2/default/app/tags/list"), (&late, list)]
        {
            let lan = &lan;
            scope.spawn(move || assert_eq!(code(lan, token, path), "503", "{path}"));
        }
    });
    assert!(run(lan.kubectl_at(3).args(["get", "--raw", list]), "").ok().contains("kube-system"));

    // The member has no state.
    lan.kill("m3");
    std::fs::remove_dir_all(lan.path("m3/store")).expect("it has a store");
    lan.start("m3");
    await_code(&lan, "", "/livez", "200");
    for path in [list, "/api/v1/nodes?watch=true", key_value, "/v2/_catalog", "/isopod/v1/members"] {
        assert_eq!(code(&lan, &early, path), "503", "{path}");
    }
    let as_admin = run(lan.kubectl_at(3).args(["get", "--raw", list, "--request-timeout=2s"]), "");
    assert!(!as_admin.success, "{}", as_admin.stdout);
    lan.hosts.heal();
    await_code(&lan, &late, list, "200");
}
