//! Tests of deprecation warnings.

use http::Method;
use serde_json::json;

use super::custom::{DEFINITIONS, accept};
use super::harness::Member;

/// A custom kind of which one version is deprecated.
async fn declare(member: &Member) {
    let schema = json!({"openAPIV3Schema": {"type": "object"}});
    let definition = json!({"metadata": {"name": "things.example.com"}, "spec": {
        "group": "example.com", "scope": "Cluster", "names": {"plural": "things", "kind": "Thing"},
        "versions": [
            {"name": "v1beta1", "served": true, "storage": false, "schema": schema, "deprecated": true,
                "deprecationWarning": "use v1"},
            {"name": "v1", "served": true, "storage": true, "schema": schema}]}});
    accept(member, member.created(DEFINITIONS, &definition).await).await;
}

#[tokio::test]
async fn whoever_asks_for_a_deprecated_kind_is_warned_once_by_every_answer() {
    let member = Member::start().await;
    declare(&member).await;
    let endpoints = r#"299 - "v1 Endpoints is deprecated in v1.33+; use discovery.k8s.io/v1 EndpointSlice""#;
    for (collection, expected) in [
        ("/api/v1/namespaces/default/endpoints", &[endpoints][..]),
        ("/apis/example.com/v1beta1/things", &[r#"299 - "use v1""#]),
        ("/apis/example.com/v1/things", &[]),
        ("/api/v1/namespaces/default/configmaps", &[]),
    ] {
        let (one, watch) = (format!("{collection}/a"), format!("{collection}?watch=1"));
        let (json, merge) = ("application/json", "application/merge-patch+json");
        for (method, path, content_type, body) in [
            (Method::POST, collection, json, r#"{"metadata":{"name":"a"}}"#),
            (Method::GET, &one, json, ""),
            (Method::GET, collection, json, ""),
            // A watch never ends, but its headers are like those of any other response.
            (Method::HEAD, &watch, json, ""),
            (Method::PATCH, &one, merge, r#"{"metadata":{"labels":{"a":"b"}}}"#),
            (Method::DELETE, &one, json, ""),
        ] {
            let headers = [("content-type", content_type)];
            let answer = member.send(method.clone(), path, &headers, body.as_bytes()).await;
            assert!(answer.code < 300, "{method} {path}: {}", answer.text());
            assert_eq!(answer.warnings(), expected, "{method} {path}");
        }
    }
}
