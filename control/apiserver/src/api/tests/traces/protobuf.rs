//! Tests with protobuf bodies as client-go's typed clients encode them.

use http::Method;
use k8s_pb::api::authentication::v1::{
    SelfSubjectReview, SelfSubjectReviewStatus, TokenRequest, TokenRequestSpec, TokenRequestStatus,
    TokenReview, TokenReviewSpec, TokenReviewStatus, UserInfo,
};
use k8s_pb::api::authorization::v1::{
    LocalSubjectAccessReview, ResourceAttributes, SelfSubjectAccessReview, SelfSubjectAccessReviewSpec,
    SelfSubjectRulesReview, SelfSubjectRulesReviewSpec, SubjectAccessReview, SubjectAccessReviewSpec,
    SubjectAccessReviewStatus, SubjectRulesReviewStatus,
};
use k8s_pb::api::autoscaling::v1::{Scale, ScaleSpec, ScaleStatus};
use k8s_pb::api::core::v1::{Binding, ObjectReference};
use k8s_pb::apimachinery::pkg::apis::meta::v1::{DeleteOptions, ObjectMeta, Time};
use k8s_pb::apimachinery::pkg::runtime::{TypeMeta, Unknown};
use prost::Message;
use serde_json::{Value, json};

use super::super::custom::{WIDGETS, declare, definition, widget};
use super::super::harness::Member;
use super::{DEPLOYMENTS, manifest};

/// The `Content-Type` that typed clients send.
pub(super) const PROTOBUF: &str = "application/vnd.kubernetes.protobuf";
/// Their `Accept` header.
pub(super) const TYPED: &str = "application/vnd.kubernetes.protobuf,application/json";

/// An object in Kubernetes' envelope.
pub(super) fn envelope(api_version: &str, kind: &str, object: &impl Message) -> Vec<u8> {
    let meta = TypeMeta { api_version: Some(api_version.to_owned()), kind: Some(kind.to_owned()) };
    let unknown = Unknown { type_meta: Some(meta), raw: Some(object.encode_to_vec()), ..Unknown::default() };
    [b"k8s\0".to_vec(), unknown.encode_to_vec()].concat()
}

/// The metadata of an object of the namespace `default`.
pub(super) fn named(name: &str) -> ObjectMeta {
    ObjectMeta { name: Some(name.to_owned()), namespace: Some("default".to_owned()), ..ObjectMeta::default() }
}

/// The body of a DELETE.
pub(super) fn delete_options() -> Vec<u8> {
    let options =
        DeleteOptions { propagation_policy: Some("Background".to_owned()), ..DeleteOptions::default() };
    envelope("v1", "DeleteOptions", &options)
}

/// Sends a request with a body, asserts success and returns the response.
async fn typed(member: &Member, method: Method, path: &str, body: &[u8]) -> Value {
    let answer = member.send(method, path, &[("content-type", PROTOBUF), ("accept", TYPED)], body).await;
    assert!(matches!(answer.code, 200 | 201), "{path}: {}", answer.text());
    answer.json()
}

#[tokio::test]
async fn questions_about_oneself_are_understood() {
    let member = Member::start().await;
    // As Go encodes them: non-pointer fields are sent even if empty.
    let who = SelfSubjectReview {
        metadata: Some(ObjectMeta::default()),
        status: Some(SelfSubjectReviewStatus { user_info: Some(UserInfo::default()) }),
    };
    let body = envelope("authentication.k8s.io/v1", "SelfSubjectReview", &who);
    let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews";
    let answer = typed(&member, Method::POST, path, &body).await;
    assert!(answer["status"]["userInfo"]["username"].is_string(), "{answer}");

    let may = SelfSubjectAccessReview {
        metadata: Some(ObjectMeta::default()),
        spec: Some(SelfSubjectAccessReviewSpec {
            resource_attributes: Some(ResourceAttributes {
                verb: Some("get".to_owned()),
                resource: Some("pods".to_owned()),
                ..ResourceAttributes::default()
            }),
            non_resource_attributes: None,
        }),
        status: Some(SubjectAccessReviewStatus { allowed: Some(false), ..Default::default() }),
    };
    let body = envelope("authorization.k8s.io/v1", "SelfSubjectAccessReview", &may);
    let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
    assert_eq!(typed(&member, Method::POST, path, &body).await["status"]["allowed"], true);

    let all = SelfSubjectRulesReview {
        metadata: Some(ObjectMeta::default()),
        spec: Some(SelfSubjectRulesReviewSpec { namespace: Some("default".to_owned()) }),
        status: Some(SubjectRulesReviewStatus { incomplete: Some(false), ..Default::default() }),
    };
    let body = envelope("authorization.k8s.io/v1", "SelfSubjectRulesReview", &all);
    let path = "/apis/authorization.k8s.io/v1/selfsubjectrulesreviews";
    assert!(typed(&member, Method::POST, path, &body).await["status"]["resourceRules"].is_array());
}

#[tokio::test]
async fn questions_about_the_bearer_of_a_token_are_understood() {
    let member = Member::start().await;
    let accounts = "/api/v1/namespaces/default/serviceaccounts";
    member.created(accounts, &json!({"metadata": {"name": "robot"}})).await;
    let made = member.created(&format!("{accounts}/robot/token"), &json!({"spec": {}})).await;
    let token = made["status"]["token"].as_str().expect("a token").to_owned();
    let review = TokenReview {
        metadata: Some(ObjectMeta::default()),
        spec: Some(TokenReviewSpec { token: Some(token), ..TokenReviewSpec::default() }),
        status: Some(TokenReviewStatus {
            authenticated: Some(false),
            user: Some(UserInfo::default()),
            ..TokenReviewStatus::default()
        }),
    };
    let body = envelope("authentication.k8s.io/v1", "TokenReview", &review);
    let path = "/apis/authentication.k8s.io/v1/tokenreviews";
    let answer = typed(&member, Method::POST, path, &body).await;
    assert_eq!(answer["status"]["user"]["username"], "system:serviceaccount:default:robot", "{answer}");
}

#[tokio::test]
async fn questions_about_the_rights_of_others_are_understood() {
    let member = Member::start().await;
    let version = "authorization.k8s.io/v1";
    for (group, allowed) in [("system:masters", true), ("staff", false)] {
        let spec = Some(SubjectAccessReviewSpec {
            resource_attributes: Some(ResourceAttributes {
                namespace: Some("default".to_owned()),
                verb: Some("get".to_owned()),
                resource: Some("pods".to_owned()),
                ..ResourceAttributes::default()
            }),
            user: Some("jane".to_owned()),
            groups: vec![group.to_owned()],
            ..SubjectAccessReviewSpec::default()
        });
        let status = Some(SubjectAccessReviewStatus { allowed: Some(false), ..Default::default() });
        let everywhere = SubjectAccessReview {
            metadata: Some(ObjectMeta::default()),
            spec: spec.clone(),
            status: status.clone(),
        };
        let local = LocalSubjectAccessReview { metadata: Some(named("")), spec, status };
        for (path, body) in [
            ("subjectaccessreviews", envelope(version, "SubjectAccessReview", &everywhere)),
            (
                "namespaces/default/localsubjectaccessreviews",
                envelope(version, "LocalSubjectAccessReview", &local),
            ),
        ] {
            let answer = typed(&member, Method::POST, &format!("/apis/{version}/{path}"), &body).await;
            assert_eq!(answer["status"]["allowed"], allowed, "{path} {group}");
        }
    }
}

#[tokio::test]
async fn options_for_deleting_are_understood_where_objects_are_json_only() {
    let member = Member::start().await;
    declare(&member, &definition()).await;
    member.created(WIDGETS, &widget("a")).await;
    let options =
        DeleteOptions { propagation_policy: Some("Foreground".to_owned()), ..DeleteOptions::default() };
    let body = envelope("v1", "DeleteOptions", &options);
    let marked = typed(&member, Method::DELETE, &format!("{WIDGETS}/a"), &body).await;
    assert_eq!(marked["metadata"]["finalizers"], json!(["foregroundDeletion"]), "{marked}");
}

#[tokio::test]
async fn bodies_of_subresources_are_understood() {
    let member = Member::start().await;
    let core = "/api/v1/namespaces/default";
    member.created(&format!("{core}/serviceaccounts"), &json!({"metadata": {"name": "default"}})).await;
    let request = TokenRequest {
        metadata: Some(ObjectMeta::default()),
        spec: Some(TokenRequestSpec { expiration_seconds: Some(600), ..TokenRequestSpec::default() }),
        status: Some(TokenRequestStatus {
            token: Some(String::new()),
            expiration_timestamp: Some(Time::default()),
        }),
    };
    let body = envelope("authentication.k8s.io/v1", "TokenRequest", &request);
    let made = typed(&member, Method::POST, &format!("{core}/serviceaccounts/default/token"), &body).await;
    assert_eq!(made["spec"]["expirationSeconds"], 600);
    assert!(made["status"]["token"].as_str().is_some_and(|token| token.starts_with("ey")), "{made}");

    member.created("/api/v1/nodes", &json!({"metadata": {"name": "one"}})).await;
    let pod = json!({"metadata": {"name": "web"}, "spec": {"containers": [{"name": "a", "image": "a"}]}});
    member.created(&format!("{core}/pods"), &pod).await;
    let node = ObjectReference {
        kind: Some("Node".to_owned()),
        name: Some("one".to_owned()),
        ..ObjectReference::default()
    };
    let binding = Binding { metadata: Some(named("web")), target: Some(node) };
    let body = envelope("v1", "Binding", &binding);
    typed(&member, Method::POST, &format!("{core}/pods/web/binding"), &body).await;
    assert_eq!(member.get(&format!("{core}/pods/web")).await.json()["spec"]["nodeName"], "one");

    member.created(DEPLOYMENTS, &manifest("one")).await;
    let scale = Scale {
        metadata: Some(named("web")),
        spec: Some(ScaleSpec { replicas: Some(3) }),
        status: Some(ScaleStatus { replicas: Some(0), selector: Some(String::new()) }),
    };
    let body = envelope("autoscaling/v1", "Scale", &scale);
    let scaled = typed(&member, Method::PUT, &format!("{DEPLOYMENTS}/web/scale"), &body).await;
    assert_eq!(scaled["spec"]["replicas"], 3);
}
