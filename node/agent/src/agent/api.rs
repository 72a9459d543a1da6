//! The agent's API writes for a pod: patching its status and deleting it.

use http::{Request, header};
use serde::Deserialize;
use serde_json::json;

/// The field manager that the API records for these writes.
const FIELD_MANAGER: &str = "isopod-node";

/// Identifies a pod, with its UID so that a write never hits a new pod of the same name.
#[derive(Clone, Debug)]
pub(super) struct PodName {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's UID.
    pub uid: String,
}

/// Why a write failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    /// The pod was deleted, or replaced by one of the same name.
    #[error("the pod no longer exists")]
    Gone,
    /// Any other error; the write is retried.
    #[error("API write failed")]
    Failed(#[source] kube::Error),
}

#[derive(Deserialize)]
struct Written {
    metadata: WrittenMeta,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct WrittenMeta {
    resource_version: String,
}

/// Applies a strategic merge patch to the status and returns the new resource version.
pub(super) async fn patch_status(
    client: &kube::Client,
    pod: &PodName,
    patch: Vec<u8>,
) -> Result<String, WriteError> {
    let path =
        format!("/api/v1/namespaces/{}/pods/{}/status?fieldManager={FIELD_MANAGER}", pod.namespace, pod.name);
    let request = Request::patch(path)
        .header(header::CONTENT_TYPE, "application/strategic-merge-patch+json")
        .header(header::ACCEPT, "application/json")
        .body(patch)
        .map_err(|error| WriteError::Failed(kube::Error::HttpError(error)))?;
    let written: Written = client.request(request).await.map_err(write_error)?;
    Ok(written.metadata.resource_version)
}

/// Deletes the pod object. Call it once all its containers have stopped.
pub(super) async fn remove(client: &kube::Client, pod: &PodName) -> Result<(), WriteError> {
    let options = json!({"kind": "DeleteOptions", "apiVersion": "v1", "gracePeriodSeconds": 0,
                         "preconditions": {"uid": pod.uid}});
    let request = Request::delete(format!("/api/v1/namespaces/{}/pods/{}", pod.namespace, pod.name))
        .header(header::CONTENT_TYPE, "application/json")
        .body(options.to_string().into_bytes())
        .map_err(|error| WriteError::Failed(kube::Error::HttpError(error)))?;
    client.request_text(request).await.map(|_| ()).map_err(write_error)
}

fn write_error(error: kube::Error) -> WriteError {
    match &error {
        kube::Error::Api(status) if status.code == 404 => WriteError::Gone,
        // The only precondition is the uid.
        kube::Error::Api(status)
            if matches!(status.code, 409 | 422) && status.message.to_lowercase().contains("uid") =>
        {
            WriteError::Gone
        }
        _ => WriteError::Failed(error),
    }
}
