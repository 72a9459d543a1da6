//! Tests of options common to all writes: dry run, field validation and response formats.

use http::Method;
use serde_json::json;

use super::harness::{Member, revision};

const MAPS: &str = "/api/v1/namespaces/default/configmaps";
const MAP: &str = "/api/v1/namespaces/default/configmaps/a";
const DEPLOYMENTS: &str = "/apis/apps/v1/namespaces/default/deployments";
const JSON: &str = "application/json";
const MERGE: &str = "application/merge-patch+json";

async fn create_web(member: &Member) {
    let labels = json!({"app": "web"});
    let containers = json!([{"name": "a", "image": "i"}]);
    let template = json!({"metadata": {"labels": labels}, "spec": {"containers": containers}});
    let spec = json!({"replicas": 1, "selector": {"matchLabels": labels}, "template": template});
    member.created(DEPLOYMENTS, &json!({"metadata": {"name": "web"}, "spec": spec})).await;
}

#[tokio::test]
async fn a_dry_run_is_of_all_or_refused_whatever_the_verb() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let whole = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"a"}}"#;
    let asked = format!("{MAP}?fieldManager=m&dryRun=Some");
    for (method, path, content_type, body, options) in [
        (Method::PUT, &*asked, JSON, whole, "UpdateOptions"),
        (Method::PATCH, &asked, MERGE, r#"{"data":null}"#, "PatchOptions"),
        (Method::PATCH, &asked, "application/apply-patch+yaml", whole, "PatchOptions"),
        (Method::DELETE, &asked, JSON, "", "DeleteOptions"),
        (Method::DELETE, MAP, JSON, r#"{"dryRun":["Some"]}"#, "DeleteOptions"),
        (Method::DELETE, MAP, JSON, r#"{"dryRun":["All","Some"]}"#, "DeleteOptions"),
    ] {
        let answer = member.send(method, path, &[("content-type", content_type)], body.as_bytes()).await;
        let why = r#"dryRun: Unsupported value: "Some": supported values: "All""#;
        let expected = format!(r#"422 Invalid: {options}.meta.k8s.io "" is invalid: {why}"#);
        assert_eq!(answer.status(), expected, "{content_type} {body}");
    }
    assert_eq!(member.get(MAP).await.json(), made);
}

#[tokio::test]
async fn a_dry_run_shows_a_change_and_stores_nothing_whatever_is_changed_and_how() {
    let member = Member::start().await;
    create_web(&member).await;
    let before = member.objects.store().snapshot().revision();
    let step = r#"[{"op":"replace","path":"/spec/replicas","value":5}]"#;
    let wanted = r#"{"metadata":{"name":"web"},"spec":{"replicas":5}}"#;
    let seen = r#"{"metadata":{"name":"web"},"status":{"replicas":5}}"#;
    for (method, below, content_type, body, part) in [
        (Method::PATCH, "", "application/json-patch+json", step, "spec"),
        (Method::PATCH, "", MERGE, wanted, "spec"),
        (Method::PATCH, "", "application/strategic-merge-patch+json", wanted, "spec"),
        (Method::PATCH, "/scale", MERGE, wanted, "spec"),
        (Method::PUT, "/scale", JSON, wanted, "spec"),
        (Method::PATCH, "/status", MERGE, seen, "status"),
        (Method::PUT, "/status", JSON, seen, "status"),
    ] {
        let path = format!("{DEPLOYMENTS}/web{below}?dryRun=All");
        let answer = member.send(method, &path, &[("content-type", content_type)], body.as_bytes()).await;
        assert_eq!(answer.json()[part]["replicas"], 5, "{below} {content_type}: {}", answer.text());
        assert_eq!(member.objects.store().snapshot().revision(), before, "{below} {content_type}");
    }
}

#[tokio::test]
async fn what_was_written_is_a_table_for_those_who_ask_for_one() {
    let member = Member::start().await;
    for (method, path, content_type, body, code) in [
        (Method::POST, MAPS, JSON, r#"{"metadata":{"name":"a"}}"#, 201),
        (Method::PUT, MAP, JSON, r#"{"metadata":{"name":"a"},"data":{"k":"1"}}"#, 200),
        (Method::PATCH, MAP, MERGE, r#"{"data":{"k":"2"}}"#, 200),
    ] {
        let accept = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
        let headers = [("content-type", content_type), ("accept", accept)];
        let answer = member.send(method, path, &headers, body.as_bytes()).await;
        let (table, stored) = (answer.json(), member.get(MAP).await.json());
        assert_eq!((answer.code, &table["kind"]), (code, &json!("Table")), "{table}");
        assert_eq!(revision(&table), revision(&stored));
        assert_eq!(table["rows"][0]["cells"][0], "a");
        assert_eq!(table["rows"][0]["object"]["metadata"], stored["metadata"]);
    }
}

#[tokio::test]
async fn unknown_and_duplicate_fields_are_reported_rejected_or_ignored() {
    let member = Member::start().await;
    let made = member.config_map("a", json!({})).await;
    let put = async |validation: &str| {
        let body = br#"{"metadata":{"name":"a"},"data":{"k":"1","k":"2"},"date":{}}"#;
        let path = format!("{MAP}?fieldValidation={validation}");
        member.send(Method::PUT, &path, &[("content-type", JSON)], body).await
    };
    let refused = put("Strict").await.status();
    let why = r#"strict decoding error: duplicate field "data.k", unknown field "date""#;
    assert!(refused.starts_with("400 BadRequest: ") && refused.ends_with(why), "{refused}");
    assert_eq!(member.get(MAP).await.json(), made);
    let expected_warnings = [r#"299 - "duplicate field \"data.k\"""#, r#"299 - "unknown field \"date\"""#];
    for (validation, warnings) in
        [("Warn", &expected_warnings[..]), ("", &expected_warnings), ("Ignore", &[])]
    {
        let answer = put(validation).await;
        assert_eq!((answer.code, &answer.json()["data"]), (200, &json!({"k": "2"})), "{validation}");
        assert_eq!(answer.warnings(), warnings, "{validation}");
    }
}

#[tokio::test]
async fn fields_of_bodies_that_are_not_stored_are_checked_too() {
    let member = Member::start().await;
    create_web(&member).await;
    let core = "/api/v1/namespaces/default";
    let pod = json!({"metadata": {"name": "p"}, "spec": {"containers": [{"name": "a", "image": "i"}]}});
    member.created(&format!("{core}/pods"), &pod).await;
    member.created(&format!("{core}/serviceaccounts"), &json!({"metadata": {"name": "robot"}})).await;
    let (scale, pod) = (format!("{DEPLOYMENTS}/web/scale"), format!("{core}/pods/p"));
    let (token, reviews) =
        (format!("{core}/serviceaccounts/robot/token"), "/apis/authentication.k8s.io/v1/tokenreviews");
    let (unknown, twice) = (r#"unknown field "spec.replica""#, r#"duplicate field "spec.replicas""#);
    let odd = r#"unknown field "odd""#;
    for (method, path, body, found) in [
        (Method::PUT, &*scale, r#"{"spec":{"replica":5}}"#, unknown),
        (Method::PATCH, &scale, r#"{"spec":{"replica":5}}"#, unknown),
        (Method::PATCH, &scale, r#"{"spec":{"replicas":5,"replicas":5}}"#, twice),
        (Method::POST, &format!("{pod}/binding"), r#"{"target":{"kind":"Node","name":"n1"},"odd":1}"#, odd),
        (Method::POST, &format!("{pod}/eviction"), r#"{"apiVersion":"policy/v1beta1","odd":1}"#, odd),
        (Method::POST, &token, r#"{"spec":{},"odd":1}"#, odd),
        (Method::POST, reviews, r#"{"spec":{"token":"t"},"odd":1}"#, odd),
    ] {
        let headers = [("content-type", if method == Method::PATCH { MERGE } else { JSON })];
        let send = async |query: &str| {
            member.send(method.clone(), &format!("{path}?{query}"), &headers, body.as_bytes()).await
        };
        let refused = send("fieldValidation=Strict").await.status();
        let why = format!("strict decoding error: {found}");
        assert!(refused.starts_with("400 BadRequest: ") && refused.ends_with(&why), "{path}: {refused}");
        let expected_warnings = format!("299 - {found:?}");
        for (query, warnings) in
            [("dryRun=All", &[&*expected_warnings][..]), ("dryRun=All&fieldValidation=Ignore", &[])]
        {
            let answer = send(query).await;
            assert!(matches!(answer.code, 200 | 201), "{path}?{query}: {}", answer.text());
            assert_eq!(answer.warnings(), warnings, "{path}?{query}");
        }
    }
    assert_eq!(member.get(&scale).await.json()["spec"]["replicas"], 1);
}

#[tokio::test]
async fn tables_and_metadata_are_of_the_version_that_was_asked_for() {
    let member = Member::start().await;
    let before = revision(&member.config_map("b", json!({})).await);
    member.config_map("a", json!({})).await;
    // Watchers share frames, but each must get the frames of its own version.
    for version in ["v1", "v1beta1"] {
        let expected = format!("meta.k8s.io/{version}");
        for (form, path, inner) in [
            ("Table", MAPS, "/rows/0/object"),
            ("Table", MAP, "/rows/0/object"),
            ("PartialObjectMetadataList", MAPS, "/items/0"),
            ("PartialObjectMetadata", MAP, ""),
        ] {
            let accept = format!("application/json;as={form};v={version};g=meta.k8s.io");
            let answer = member.get_as(path, &accept).await.json();
            assert_eq!(answer["apiVersion"], expected, "{accept}");
            assert_eq!(answer.pointer(inner).expect("an object")["apiVersion"], expected, "{accept}");
            let mut frames =
                member.watch_as(&format!("{MAPS}?watch=1&resourceVersion={before}"), &accept).await;
            assert_eq!(frames.next().await.expect("an event")["object"]["apiVersion"], expected, "{accept}");
        }
    }
}
