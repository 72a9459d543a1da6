//! Makes the Deployment of `run` comply with a namespace that enforces the Pod Security level `restricted`.

use isopod_pod_security::{Level, Modes, SYSTEM_NAMESPACE};
use k8s_openapi::api::core::v1::Namespace;
use kube::{Api, Client};
use serde_json::{Value, json};

/// Also false if the user may not read the namespace; the API's warning then reports what is missing.
pub(super) async fn is_required(client: &Client, namespace: &str) -> bool {
    let api = Api::<Namespace>::all(client.clone());
    let (own, system) = tokio::join!(api.get(namespace), api.get(SYSTEM_NAMESPACE));
    let defaults = system.map(|system| Modes::defaults(&system.metadata)).unwrap_or_default();
    own.is_ok_and(|own| Modes::of(namespace, &own.metadata, defaults).enforce.level == Level::Restricted)
}

/// Sets the security context of a Deployment's container. A WebAssembly component complies in any case.
pub(super) fn apply(object: &mut Value) {
    if let Some(container) = object.pointer_mut("/spec/template/spec/containers/0") {
        container["securityContext"] = json!({
            "allowPrivilegeEscalation": false,
            "capabilities": { "drop": ["ALL"] },
            "runAsNonRoot": true,
            "seccompProfile": { "type": "RuntimeDefault" },
        });
    }
}
