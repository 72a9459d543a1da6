//! Pod creates without any policy, and with Pod Security, a ResourceQuota and a ValidatingAdmissionPolicy, compared with
//! kube-apiserver.

use std::time::Duration;

use anyhow::{Context as _, bail};
use serde_json::{Value, json};

use super::control_plane::ControlPlane;
use super::{Kubernetes, alternate};
use crate::bench::Bench;
use crate::connection::{ApiRequest, Connection, merge, post};
use crate::figure::Figure;
use crate::smoke;
use crate::workload::{NAMESPACE, namespace, pods};

const CREATES: usize = 1_000;
const REGISTRATION: &str = "/apis/admissionregistration.k8s.io/v1";

pub(crate) async fn run(bench: &Bench, kubernetes: &Kubernetes) -> anyhow::Result<Vec<Figure>> {
    let mut planes = vec![ControlPlane::member(bench).await?];
    planes.extend(ControlPlane::kubernetes(bench, kubernetes).await?);
    for plane in &planes {
        namespace(&mut Connection::open(&plane.endpoint).await?).await?;
    }
    let count = smoke::count(CREATES);
    let [before, _] = alternate(&planes, "Pod creates, no policy", count, |index| create("a", index)).await?;
    for plane in &planes {
        confine(&mut Connection::open(&plane.endpoint).await?).await.context("installing the policies")?;
    }
    let name = "Pod creates with Pod Security, a quota and a CEL policy";
    let [after, _] = alternate(&planes, name, count, |index| create("b", index)).await?;
    Ok(vec![before, after])
}

fn create(prefix: &str, index: usize) -> ApiRequest {
    post(&pods(), pod(&format!("{prefix}-{index}")).to_string())
}

/// A pod that passes the `restricted` level, and that no scheduler handles.
fn pod(name: &str) -> Value {
    let container = json!({
        "name": "c",
        "image": "example.com/app:v1",
        "resources": {"requests": {"cpu": "1m", "memory": "1Mi"}},
        "securityContext": {"allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"]}},
    });
    let context = json!({"runAsNonRoot": true, "seccompProfile": {"type": "RuntimeDefault"}});
    let spec = json!({"schedulerName": "none", "securityContext": context, "containers": [container]});
    json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec})
}

/// Installs the three policies, and waits until each of them denies a pod.
async fn confine(api: &mut Connection) -> anyhow::Result<()> {
    let namespace = format!("/api/v1/namespaces/{NAMESPACE}");
    let labels = json!({"metadata": {"labels": {"pod-security.kubernetes.io/enforce": "restricted"}}});
    api.expect(merge(&namespace, labels.to_string())).await?;
    let named = |spec: Value| json!({"metadata": {"name": "bench"}, "spec": spec}).to_string();
    let hard = json!({"pods": "1M", "requests.cpu": "1k", "requests.memory": "1Ti"});
    api.expect(post(&format!("{namespace}/resourcequotas"), named(json!({"hard": hard})))).await?;
    // kube-apiserver runs without the controller that would write the status, and denies every pod until there is one.
    let status =
        json!({"status": {"hard": hard, "used": {"pods": "0", "requests.cpu": "0", "requests.memory": "0"}}});
    api.expect(merge(&format!("{namespace}/resourcequotas/bench/status"), status.to_string())).await?;
    let rule =
        json!({"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["pods"]});
    let validation =
        json!({"expression": "object.spec.containers.all(c, c.image.startsWith('example.com/'))"});
    let policy = json!({"matchConstraints": {"resourceRules": [rule]}, "validations": [validation]});
    api.expect(post(&format!("{REGISTRATION}/validatingadmissionpolicies"), named(policy))).await?;
    let binding = named(json!({"policyName": "bench", "validationActions": ["Deny"]}));
    api.expect(post(&format!("{REGISTRATION}/validatingadmissionpolicybindings"), binding)).await?;
    for (field, value, denial) in [
        ("securityContext", json!({}), "violates PodSecurity"),
        ("image", json!("other"), "ValidatingAdmissionPolicy"),
        ("resources", json!({"requests": {"cpu": "2k", "memory": "1"}}), "exceeded quota"),
    ] {
        let mut pod = pod("denied");
        pod["spec"]["containers"][0][field] = value;
        await_denial(api, &pod, denial).await?;
    }
    Ok(())
}

async fn await_denial(api: &mut Connection, pod: &Value, denial: &str) -> anyhow::Result<()> {
    for _ in 0..200 {
        let (_, body) = api.fetch(post(&format!("{}?dryRun=All", pods()), pod.to_string())).await?;
        if String::from_utf8_lossy(&body).contains(denial) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    bail!("no pod was denied with {denial:?}")
}
