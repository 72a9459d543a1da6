//! Tests of CertificateSigningRequests: the server sets the requester, and approval needs permission on the signer.

use bytes::Bytes;
use http::{Method, Request};
use http_body_util::Full;
use isopod_auth::Identity;
use isopod_auth::identity::AUTHENTICATED;
use serde_json::{Value, json};

use super::harness::{Answer, Member, read};

const REQUESTS: &str = "/apis/certificates.k8s.io/v1/certificatesigningrequests";
const ROLES: &str = "/apis/rbac.authorization.k8s.io/v1";

async fn send_as(member: &Member, user: &str, method: Method, path: &str, body: &Value) -> Answer {
    let request = Request::builder().method(method).uri(path).header("content-type", "application/json");
    let request = request.body(Full::new(Bytes::from(body.to_string()))).expect("a request");
    read(member.request_as(Identity::named(user, &[AUTHENTICATED]), request).await).await
}

/// Grants a user cluster-wide permissions.
async fn allow(member: &Member, user: &str, rules: Value) {
    let role = json!({"metadata": {"name": user}, "rules": rules});
    member.created(&format!("{ROLES}/clusterroles"), &role).await;
    let binding = json!({
        "metadata": {"name": user}, "subjects": [{"kind": "User", "name": user}],
        "roleRef": {"apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": user}
    });
    member.created(&format!("{ROLES}/clusterrolebindings"), &binding).await;
}

#[tokio::test]
async fn a_request_names_its_maker_and_is_approved_by_who_may() {
    let member = Member::start().await;
    let group = |verbs: Value, resources: Value| json!({"apiGroups": ["certificates.k8s.io"], "verbs": verbs, "resources": resources});
    allow(&member, "jane", json!([group(json!(["create", "get"]), json!(["certificatesigningrequests"]))]))
        .await;
    let approval = || group(json!(["update"]), json!(["certificatesigningrequests/approval"]));
    allow(&member, "half", json!([approval()])).await;
    let mut signers = group(json!(["approve"]), json!(["signers"]));
    signers["resourceNames"] = json!(["kubernetes.io/*"]);
    allow(&member, "boss", json!([approval(), signers])).await;

    let request = json!({
        "metadata": {"name": "jane"}, "status": {"conditions": [{"type": "Approved", "status": "True"}]},
        "spec": {
            "request": "LS0tLS1CRUdJTiBDRVJUSUZJQ0FURSBSRVFVRVNULS0tLS0=", "usages": ["client auth"],
            "signerName": "kubernetes.io/kube-apiserver-client", "username": "boss", "groups": ["system:masters"]
        }
    });
    let made = send_as(&member, "jane", Method::POST, REQUESTS, &request).await;
    assert_eq!(made.code, 201, "{}", made.text());
    let mut stored = made.json();
    assert_eq!(stored["spec"]["username"], "jane");
    assert_eq!(stored["spec"]["groups"], json!([AUTHENTICATED]));
    assert!(stored["status"]["conditions"].is_null(), "{stored}");

    stored["status"] =
        json!({"conditions": [{"type": "Approved", "status": "True", "reason": "KubectlApprove"}]});
    let path = format!("{REQUESTS}/jane/approval");
    let refused = send_as(&member, "half", Method::PUT, &path, &stored).await;
    assert_eq!(
        refused.status(),
        "403 Forbidden: certificatesigningrequests.certificates.k8s.io \"jane\" is forbidden: user not permitted to \
         approve requests with signerName \"kubernetes.io/kube-apiserver-client\""
    );
    let approved = send_as(&member, "boss", Method::PUT, &path, &stored).await;
    assert_eq!(approved.code, 200, "{}", approved.text());
    assert_eq!(approved.json()["status"]["conditions"][0]["type"], "Approved");

    allow(&member, "forger", json!([group(json!(["update"]), json!(["certificatesigningrequests/status"]))]))
        .await;
    let mut signed = approved.json();
    signed["status"]["certificate"] = json!("AAAA");
    let refused = send_as(&member, "forger", Method::PUT, &format!("{REQUESTS}/jane/status"), &signed).await;
    assert!(refused.status().contains("user not permitted to sign requests"), "{}", refused.text());

    let mut applied = json!({"apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest"});
    (applied["metadata"], applied["spec"]) = (json!({"name": "applied"}), request["spec"].clone());
    let (path, body) = (format!("{REQUESTS}/applied?fieldManager=m"), applied.to_string());
    let yaml = [("content-type", "application/apply-patch+yaml")];
    let made = member.send(Method::PATCH, &path, &yaml, body.as_bytes()).await;
    assert_eq!(made.code, 201, "{}", made.text());
    assert_ne!(made.json()["spec"]["username"], "boss");
}
