//! Replays the requests of kubectl's read-only commands.

use serde_json::{Value, json};

use super::super::harness::{Member, revision};
use super::protobuf::TYPED;
use super::{DEPLOYMENTS, DISCOVERY, TABLE, manifest, patch};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";

fn each(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().expect("a list").iter()
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a text")
}

fn name(object: &Value) -> String {
    text(&object["metadata"]["name"]).to_owned()
}

/// The paths of the kinds in the category `all`, according to discovery.
async fn paths_of_all(member: &Member) -> Vec<String> {
    let mut paths = Vec::new();
    for root in ["/api", "/apis"] {
        for group in each(&member.get_as(root, DISCOVERY).await.json()["items"]) {
            let version = &group["versions"][0];
            let place = [root, text(&group["metadata"]["name"]), text(&version["version"])];
            let place = place.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
            let own = each(&version["resources"]).filter(|own| own["categories"] == json!(["all"]));
            paths.extend(own.map(|own| format!("{place}/namespaces/default/{}", text(&own["resource"]))));
        }
    }
    paths
}

#[tokio::test]
async fn get_all_asks_for_a_table_of_each_kind_of_the_category() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &manifest("one")).await;
    let mut found = Vec::new();
    for path in paths_of_all(&member).await {
        let table = member.get_as(&format!("{path}?limit=500"), TABLE).await.json();
        assert_eq!(table["kind"], "Table", "{path}: {table}");
        let resource = path.rsplit('/').next().unwrap_or_default();
        found.push(format!("{resource}: {}", each(&table["rows"]).count()));
    }
    let expected = [
        "pods: 0",
        "replicationcontrollers: 0",
        "services: 0",
        "daemonsets: 0",
        "deployments: 1",
        "replicasets: 0",
        "statefulsets: 0",
        "horizontalpodautoscalers: 0",
        "cronjobs: 0",
        "jobs: 0",
    ];
    assert_eq!(found, expected);
}

#[tokio::test]
async fn get_reads_a_long_table_page_by_page() {
    let member = Member::start().await;
    for name in ["a", "b", "c", "d", "e"] {
        member.config_map(name, json!({})).await;
    }
    let (mut path, mut pages) = (format!("{MAPS}?limit=2"), Vec::new());
    loop {
        let page = member.get_as(&path, TABLE).await.json();
        assert_eq!(page["columnDefinitions"][0]["name"], "Name", "each page can be printed by itself");
        pages.push(each(&page["rows"]).map(|row| name(&row["object"])).collect::<Vec<_>>());
        let Some(token) = page["metadata"]["continue"].as_str() else { break };
        path = format!("{MAPS}?continue={token}&limit=2");
    }
    assert_eq!(pages, [vec!["a", "b"], vec!["c", "d"], vec!["e"]]);
}

#[tokio::test]
async fn describe_takes_what_begins_with_a_name_that_nothing_has() {
    let member = Member::start().await;
    for name in ["db", "web-1", "web-2"] {
        member.config_map(name, json!({})).await;
    }
    // Only NotFound makes kubectl fall back to a prefix search.
    let absent = member.get(&format!("{MAPS}/web")).await;
    assert_eq!(absent.status(), "404 NotFound: configmaps \"web\" not found");
    let all = member.get(&format!("{MAPS}?limit=500")).await.json();
    let names: Vec<String> = each(&all["items"]).map(name).filter(|name| name.starts_with("web")).collect();
    assert_eq!(names, ["web-1", "web-2"]);
    for name in names {
        assert_eq!(member.get_as(&format!("{MAPS}/{name}"), TYPED).await.json()["data"]["k"], json!(name));
        let about = format!("involvedObject.name%3D{name}%2CinvolvedObject.namespace%3Ddefault");
        let events = format!("/api/v1/namespaces/default/events?fieldSelector={about}&limit=500");
        assert_eq!(member.get_as(&events, TYPED).await.json()["items"], json!([]));
    }
}

#[tokio::test]
async fn rollout_history_is_read_from_the_replica_sets_of_a_deployment() {
    let member = Member::start().await;
    let uid = member.created(DEPLOYMENTS, &manifest("two")).await["metadata"]["uid"].clone();
    let sets = DEPLOYMENTS.replace("deployments", "replicasets");
    // ReplicaSets as the controller creates them.
    for (revision, image) in [("1", "one"), ("2", "two")] {
        let owner = json!({"apiVersion": "apps/v1", "kind": "Deployment", "name": "web", "uid": uid,
            "controller": true});
        let annotations =
            json!({"deployment.kubernetes.io/revision": revision, "kubernetes.io/change-cause": image});
        let mut set = manifest(image);
        set["kind"] = json!("ReplicaSet");
        set["metadata"] = json!({"name": format!("web-{revision}"), "labels": {"app": "web"},
            "annotations": annotations, "ownerReferences": [owner]});
        member.created(&sets, &set).await;
    }
    let deployment = member.get_as(&format!("{DEPLOYMENTS}/web"), TYPED).await.json();
    assert_eq!(deployment["spec"]["selector"]["matchLabels"], json!({"app": "web"}));
    let found = member.get_as(&format!("{sets}?labelSelector=app%3Dweb"), TYPED).await.json();
    let summaries: Vec<Value> = each(&found["items"])
        .map(|set| {
            let (metadata, template) = (&set["metadata"], &set["spec"]["template"]);
            let said = &metadata["annotations"];
            json!([
                metadata["ownerReferences"][0]["uid"],
                said["deployment.kubernetes.io/revision"],
                said["kubernetes.io/change-cause"],
                template["spec"]["containers"][0]["image"],
            ])
        })
        .collect();
    assert_eq!(summaries, [json!([uid, "1", "one", "one"]), json!([uid, "2", "two", "two"])]);
}

#[tokio::test]
async fn diff_reads_and_patches_again_when_another_write_came_between() {
    let member = Member::start().await;
    let web = format!("{DEPLOYMENTS}/web");
    let seen = revision(&member.created(DEPLOYMENTS, &manifest("one")).await);
    let labels = json!({"metadata": {"labels": {"a": "b"}}});
    assert_eq!(patch(&member, &web, "merge-patch", &labels).await.code, 200);
    let merged = async |version: u64| {
        let difference = json!({
            "metadata": {"resourceVersion": version.to_string()},
            "spec": {"template": {"spec": {
                "$setElementOrder/containers": [{"name": "a"}],
                "containers": [{"image": "two", "name": "a"}]
            }}}
        });
        let path = format!("{web}?dryRun=All&fieldManager=kubectl-client-side-apply");
        patch(&member, &path, "strategic-merge-patch", &difference).await
    };
    let refused = merged(seen).await;
    assert_eq!((refused.code, &refused.json()["reason"]), (409, &json!("Conflict")));
    let now = member.get(&web).await.json();
    let shown = merged(revision(&now)).await;
    assert_eq!(shown.code, 200, "{}", shown.text());
    assert_eq!(shown.json()["spec"]["template"]["spec"]["containers"][0]["image"], "two");
    assert_eq!(member.get(&web).await.json(), now);
}
