//! Explains an object as `isopod why` does, reading through the API with the viewer's permissions.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use http::Request;
use http_body_util::Empty;
use isopod_apiserver::api;
use isopod_auth::Identity;
use isopod_explain::Source;
use isopod_kubelet_client::body::read_response;
use isopod_spec::status::Status;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::state::Config;

/// Maximum size of a list that is decoded; about 3,000 pods.
const RESPONSE_BYTES_MAX: usize = 16 << 20;

pub(crate) struct ViewerSource<'a> {
    pub(crate) config: &'a Config,
    pub(crate) viewer: Arc<Identity>,
}

impl ViewerSource<'_> {
    pub(crate) async fn explain(
        &self,
        api_version: &str,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Vec<String>, Status> {
        let object = self.object(api_version, kind, namespace, name).await?;
        let facts = isopod_explain::facts(self, namespace, object).await?;
        Ok(isopod_explain::sentences(&facts, jiff::Timestamp::now()))
    }

    async fn object(
        &self,
        api_version: &str,
        kind: &str,
        namespace: &str,
        name: &str,
    ) -> Result<Value, Status> {
        let Some(kind) = self.config.objects.kinds().by_kind(api_version, kind).cloned() else {
            return Err(Status::bad_request(format!("the cluster has no kind {kind:?} in {api_version:?}")));
        };
        if name.is_empty() {
            return Err(Status::bad_request("the name parameter is required"));
        }
        let escape = |text: &str| utf8_percent_encode(text, NON_ALPHANUMERIC).to_string();
        let root = if kind.group.is_empty() { "api" } else { "apis" };
        let scope =
            if kind.namespaced() { format!("namespaces/{}/", escape(namespace)) } else { String::new() };
        let path = format!("/{root}/{api_version}/{scope}{}/{}", kind.plural, escape(name));
        self.get(&path).await
    }

    async fn get(&self, path: &str) -> Result<Value, Status> {
        let request = Request::get(path).body(Empty::<Bytes>::new()).map_err(Status::internal)?;
        let response =
            api::handle(Arc::clone(&self.config.api), Arc::clone(&self.viewer), request).boxed().await;
        let (head, body) = response.into_parts();
        let body = read_response(body, RESPONSE_BYTES_MAX).await.map_err(|error| {
            Status::bad_request(format!("failed to read {path}: {error}; use `isopod why` instead"))
        })?;
        let decoded = tokio::task::spawn_blocking(move || serde_json::from_slice::<Value>(&body)).await;
        let value = decoded.map_err(Status::internal)?.map_err(Status::internal)?;
        if head.status.is_success() {
            return Ok(value);
        }
        let message = value["message"].as_str().unwrap_or_default();
        let mut status = Status::bad_request(message);
        status.code = head.status.as_u16();
        Err(status)
    }
}

impl Source for ViewerSource<'_> {
    type Error = Status;

    async fn list(&self, path: &str) -> Result<Vec<Value>, Status> {
        match self.get(path).await?.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => Ok(items),
            _ => Ok(Vec::new()),
        }
    }

    async fn owner(&self, namespace: &str, reference: &Value) -> Option<Value> {
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        self.object(text("apiVersion"), text("kind"), namespace, text("name")).await.ok()
    }
}
