//! Tests of the patch verb, including subresources.

use http::Method;
use isopod_raft_store::{Op, Txn};
use isopod_spec::registry::kind_of;
use k8s_openapi::api::apps::v1::Deployment;
use serde_json::{Value, json};

use super::harness::{Answer, Member};

const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";

fn deployment() -> Value {
    json!({
        "metadata": {"name": "web"},
        "spec": {
            "replicas": 2,
            "selector": {"matchLabels": {"app": "web"}},
            "template": {
                "metadata": {"labels": {"app": "web"}},
                "spec": {"containers": [{"name": "a", "image": "one"}, {"name": "b", "image": "two"}]}
            }
        }
    })
}

async fn patch(member: &Member, path: &str, kind: &str, patch: &Value) -> Answer {
    let content_type = format!("application/{kind}+json");
    member.send(Method::PATCH, path, &[("content-type", &content_type)], patch.to_string().as_bytes()).await
}

#[tokio::test]
async fn what_an_earlier_release_spelled_otherwise_is_no_change_of_the_spec() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &deployment()).await;
    let (store, key) = (member.objects.store(), kind_of::<Deployment>().key("default", "web"));
    let stored = String::from_utf8(store.snapshot().get(&key).unwrap().value.to_vec()).unwrap();
    let earlier = stored.replace(r#""dnsPolicy":"ClusterFirst""#, r#""hostPID":false"#);
    assert_ne!(earlier, stored);
    for change in [json!({"metadata": {"labels": {"a": "b"}}}), json!({"spec": {"replicas": 2}})] {
        let put = Op::Put(key.clone().into(), earlier.clone().into());
        store.propose(Txn { compares: Vec::new(), ops: vec![put] }).await.unwrap();
        let answer = patch(&member, &format!("{DEPLOYMENTS}/web"), "merge-patch", &change).await;
        assert_eq!(answer.json()["metadata"]["generation"], 1, "{change}: {}", answer.text());
    }
}

#[tokio::test]
async fn three_kinds_of_patches_change_what_they_name() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &deployment()).await;
    let web = format!("{DEPLOYMENTS}/web");
    let merged = patch(&member, &web, "merge-patch", &json!({"metadata": {"labels": {"l": "1"}}})).await;
    assert_eq!(merged.code, 200);
    assert_eq!(merged.json()["metadata"]["labels"], json!({"l": "1"}));
    assert_eq!(merged.json()["metadata"]["generation"], 1);
    let containers =
        json!({"spec": {"template": {"spec": {"containers": [{"name": "b", "image": "three"}]}}}});
    let strategic = patch(&member, &web, "strategic-merge-patch", &containers).await.json();
    let images: Vec<_> = strategic["spec"]["template"]["spec"]["containers"]
        .as_array()
        .expect("containers")
        .iter()
        .map(|own| &own["image"])
        .collect();
    assert_eq!(images, ["one", "three"]);
    assert_eq!(strategic["metadata"]["generation"], 2);
    let replaced =
        patch(&member, &web, "json-patch", &json!([{"op": "replace", "path": "/spec/replicas", "value": 5}]))
            .await;
    assert_eq!(replaced.json()["spec"]["replicas"], 5);
}

#[tokio::test]
async fn patches_that_do_not_fit_are_refused() {
    let member = Member::start().await;
    let made = member.created(DEPLOYMENTS, &deployment()).await;
    let web = format!("{DEPLOYMENTS}/web");
    for (kind, body, code) in [
        ("json-patch", json!([{"op": "test", "path": "/spec/replicas", "value": 7}]), 422),
        ("json-patch", json!({"not": "a list"}), 400),
        ("merge-patch", json!([1]), 400),
        ("merge-patch", json!({"metadata": {"resourceVersion": "1"}}), 409),
        ("merge-patch", json!({"metadata": {"name": "other"}}), 400),
        ("merge-patch", json!({"spec": {"replicas": -1}}), 422),
        ("merge-patch", json!({"spec": {"replicas": "many"}}), 400),
        ("apply-patch", json!({}), 415),
    ] {
        let answer = patch(&member, &web, kind, &body).await;
        assert_eq!(answer.code, code, "{kind} {body}: {}", answer.text());
    }
    let none = patch(&member, &format!("{DEPLOYMENTS}/none"), "merge-patch", &json!({})).await;
    assert_eq!(none.status(), "404 NotFound: deployments.apps \"none\" not found");
    let same = patch(&member, &web, "merge-patch", &json!({"spec": {"replicas": 2}})).await;
    assert_eq!(same.json(), made, "a patch that changes nothing moves nothing");
}

#[tokio::test]
async fn patches_that_come_at_the_same_time_are_all_kept() {
    let member = Member::start().await;
    member.config_map("a", json!({})).await;
    let path = "/api/v1/namespaces/default/configmaps/a";
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    let bodies = keys.map(|key| json!({"data": {key: "new"}}));
    let patches = bodies.iter().map(|body| patch(&member, path, "merge-patch", body));
    for answer in futures::future::join_all(patches).await {
        assert_eq!(answer.code, 200, "{}", answer.text());
    }
    let map = member.get(path).await.json();
    for key in keys {
        assert_eq!(map["data"][key], "new", "{key}");
    }
}

#[tokio::test]
async fn a_patch_of_metadata_alone_is_read_as_one_of_the_whole() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &deployment()).await;
    let web = format!("{DEPLOYMENTS}/web?dryRun=All");
    for metadata in [
        json!({"labels": {"l": "1", "m": null}, "annotations": {"a": "}"}}),
        json!({"finalizers": ["example.com/a"], "unknown": 1}),
        json!({"labels": {"l": 5}}),
        json!({"labels": {"not a name": "1"}}),
        json!({"uid": "other"}),
        json!({"managedFields": [{}]}),
        Value::Null,
    ] {
        for kind in ["merge-patch", "strategic-merge-patch"] {
            let alone = patch(&member, &web, kind, &json!({"metadata": metadata})).await;
            let whole = patch(&member, &web, kind, &json!({"metadata": metadata, "spec": {}})).await;
            let said =
                |answer: &Answer| (answer.code, answer.header("warning"), without_times(answer.json()));
            assert_eq!(said(&alone), said(&whole), "{kind} {metadata}");
        }
    }
}

fn without_times(mut object: Value) -> Value {
    for entry in object["metadata"]["managedFields"].as_array_mut().into_iter().flatten() {
        entry["time"].take();
    }
    object
}

#[tokio::test]
async fn unknown_fields_are_warned_about_or_refused() {
    let member = Member::start().await;
    let mut sent = deployment();
    sent["spec"]["foo"] = json!(1);
    let strict = member.post(&format!("{DEPLOYMENTS}?fieldValidation=Strict"), &sent).await;
    assert_eq!(
        strict.status(),
        "400 BadRequest: Deployment in version \"v1\" cannot be handled as a Deployment: strict decoding error: unknown field \"spec.foo\""
    );
    let loud = member.post(&format!("{DEPLOYMENTS}?fieldValidation=Loud"), &sent).await;
    assert_eq!(
        loud.status(),
        "422 Invalid: CreateOptions.meta.k8s.io \"\" is invalid: fieldValidation: Unsupported value: \"Loud\": supported values: \"\", \"Ignore\", \"Strict\", \"Warn\""
    );
    let warned = member.post(DEPLOYMENTS, &sent).await;
    assert_eq!(warned.code, 201);
    assert_eq!(warned.header("warning"), r#"299 - "unknown field \"spec.foo\"""#);
    let body = json!({"spec": {"foo": 1}});
    let path = format!("{DEPLOYMENTS}/web?fieldValidation=Strict");
    let refused = patch(&member, &path, "merge-patch", &body).await;
    assert_eq!(refused.status(), "400 BadRequest: strict decoding error: unknown field \"spec.foo\"");
    let ignored =
        patch(&member, &format!("{DEPLOYMENTS}/web?fieldValidation=Ignore"), "merge-patch", &body).await;
    assert_eq!((ignored.code, ignored.header("warning").as_str()), (200, ""));
}

#[tokio::test]
async fn status_is_written_apart_from_the_rest() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &deployment()).await;
    let body = json!({"spec": {"replicas": 9}, "status": {"replicas": 2, "observedGeneration": 1}});
    let main = patch(&member, &format!("{DEPLOYMENTS}/web"), "merge-patch", &body).await.json();
    assert_eq!((&main["spec"]["replicas"], &main["status"]["replicas"]), (&json!(9), &Value::Null));
    let body = json!({"spec": {"replicas": 4}, "status": {"replicas": 2, "observedGeneration": 1}});
    let status = patch(&member, &format!("{DEPLOYMENTS}/web/status"), "merge-patch", &body).await.json();
    assert_eq!((&status["spec"]["replicas"], &status["status"]["replicas"]), (&json!(9), &json!(2)));
    assert_eq!(status["metadata"]["generation"], 2);
    let mut whole = status.clone();
    whole["status"]["replicas"] = json!(3);
    let put = member.put(&format!("{DEPLOYMENTS}/web/status"), &whole).await.json();
    assert_eq!(put["status"]["replicas"], 3);
    assert_eq!(member.get(&format!("{DEPLOYMENTS}/web/status")).await.json(), put);
}

#[tokio::test]
async fn scale_is_read_and_written_for_any_workload() {
    let member = Member::start().await;
    member.created(DEPLOYMENTS, &deployment()).await;
    let path = format!("{DEPLOYMENTS}/web/scale");
    let scale = member.get(&path).await.json();
    assert_eq!(scale["kind"], "Scale");
    assert_eq!(scale["apiVersion"], "autoscaling/v1");
    assert_eq!(scale["spec"], json!({"replicas": 2}));
    assert_eq!(scale["status"]["selector"], "app=web");
    let patched = patch(&member, &path, "merge-patch", &json!({"spec": {"replicas": 7}})).await;
    assert_eq!(patched.json()["spec"], json!({"replicas": 7}));
    assert_eq!(member.put(&path, &scale).await.code, 409, "the version of the first read is stale");
    let mut fresh = member.get(&path).await.json();
    fresh["spec"]["replicas"] = json!(1);
    assert_eq!(member.put(&path, &fresh).await.json()["spec"], json!({"replicas": 1}));
    fresh["metadata"]["resourceVersion"] = Value::Null;
    fresh["spec"]["replicas"] = json!(-1);
    assert_eq!(
        member.put(&path, &fresh).await.status(),
        "422 Invalid: Scale.autoscaling \"web\" is invalid: spec.replicas: Invalid value: -1: must be greater than or equal to 0"
    );
    assert_eq!(member.get(&format!("{DEPLOYMENTS}/web")).await.json()["spec"]["replicas"], 1);
    assert_eq!(member.delete(&path, None).await.code, 405);

    // The scale of a ReplicaSet that no owner reconciles.
    let sets = DEPLOYMENTS.replace("deployments", "replicasets");
    member.created(&sets, &deployment()).await;
    let path = format!("{sets}/web/scale");
    assert_eq!(member.get(&path).await.json()["status"], json!({"replicas": 0, "selector": "app=web"}));
    let patched = patch(&member, &path, "merge-patch", &json!({"spec": {"replicas": 7}})).await;
    assert_eq!(patched.json()["spec"], json!({"replicas": 7}));
    assert_eq!(member.get(&format!("{sets}/web")).await.json()["spec"]["replicas"], 7);
}

#[tokio::test]
async fn yaml_bodies_are_read_too() {
    let member = Member::start().await;
    let body = b"apiVersion: v1\nkind: ConfigMap\nmetadata:\n  name: a\ndata:\n  k: v\n";
    let path = "/api/v1/namespaces/default/configmaps";
    let made = member.send(Method::POST, path, &[("content-type", "application/yaml")], body).await;
    assert_eq!(made.code, 201, "{}", made.text());
    assert_eq!(made.json()["data"], json!({"k": "v"}));
}

#[tokio::test]
async fn every_patch_of_a_kind_without_effect_gets_a_warning() {
    let member = Member::start().await;
    let path = "/api/v1/namespaces/default/podtemplates/web?fieldManager=test";
    let template = json!({"apiVersion": "v1", "kind": "PodTemplate", "metadata": {"name": "web"},
        "template": {"spec": {"containers": [{"name": "web", "image": "web:1"}]}}});
    let warning = r#"299 - "PodTemplate has no effect yet: it is stored only""#;
    for (form, body, code) in [
        ("apply-patch+yaml", template.clone(), 201),
        ("apply-patch+yaml", template, 200),
        ("merge-patch+json", json!({"metadata": {"labels": {"a": "b"}}}), 200),
        ("strategic-merge-patch+json", json!({"template": {"spec": {"hostname": "web"}}}), 200),
        ("json-patch+json", json!([{"op": "add", "path": "/metadata/labels/c", "value": "d"}]), 200),
    ] {
        let content_type = format!("application/{form}");
        let headers = [("content-type", content_type.as_str())];
        let answer = member.send(Method::PATCH, path, &headers, body.to_string().as_bytes()).await;
        assert_eq!((answer.code, answer.warnings()), (code, vec![warning]), "{form}: {}", answer.text());
    }
}
