//! Posts a review to a webhook, within limits of time, size and concurrency.

use std::time::Duration;

use bytes::Bytes;
use http::{Request, Uri, header};
use isopod_kubelet_client::body::read_response;
use isopod_service_client::{Client, Destination, Network, ServicePort, Trust};
use k8s_openapi::api::admissionregistration::v1::WebhookClientConfig;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::Semaphore;

/// Maximum concurrent calls from one member to one webhook. Further calls wait, within their timeout.
const CALLS_MAX: usize = 32;
const RESPONSE_BYTES_MAX: usize = 16 << 20;
/// Maximum number of bytes quoted from an error response.
const QUOTED_BYTES_MAX: usize = 256;

pub(crate) struct Endpoint {
    /// A configuration that cannot work fails every call.
    client: Result<Client, String>,
    path: String,
    timeout: Duration,
    calls: Semaphore,
    /// Text appended to error messages.
    hint: &'static str,
}

impl Endpoint {
    pub(crate) fn new(network: &Network, config: &WebhookClientConfig, timeout: Duration) -> Endpoint {
        let bundle =
            config.ca_bundle.as_ref().map(|bundle| bundle.0.as_slice()).filter(|pem| !pem.is_empty());
        let url = config.url.as_deref().and_then(|url| url.parse::<Uri>().ok());
        let (destination, path) = match (&config.service, &url) {
            (Some(service), _) => {
                let (namespace, name) = (service.namespace.clone(), service.name.clone());
                let port = ServicePort { namespace, name, port: service.port.unwrap_or(443) };
                (Some(Destination::Service(port)), service.path.as_deref().unwrap_or_default())
            }
            (None, Some(url)) => (url.authority().cloned().map(Destination::Host), url.path()),
            (None, None) => (None, ""),
        };
        let client = destination.ok_or_else(|| "it has neither a valid url nor a service".to_owned());
        let trust = bundle.map_or(Trust::Cluster, Trust::Bundle);
        let is_plain = bundle.is_none() && config.service.is_some();
        Endpoint {
            client: client.and_then(|destination| Client::new(network, destination, trust, None)),
            path: format!("/{}?timeout={}s", path.trim_start_matches('/'), timeout.as_secs()),
            timeout,
            calls: Semaphore::new(CALLS_MAX),
            hint: if is_plain { " (without a caBundle, pods are called over plain HTTP)" } else { "" },
        }
    }

    pub(crate) async fn post<T: DeserializeOwned>(&self, review: &Value) -> Result<T, String> {
        let client = self.client.as_ref().map_err(|error| format!("could not get REST client: {error}"))?;
        let exchange = Box::pin(self.exchange(client, review.to_string().into()));
        let body = tokio::time::timeout(self.timeout, exchange).await;
        let body = body.unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
        let response = body.and_then(|body| {
            serde_json::from_slice(&body).map_err(|error| format!("the response is not a review: {error}"))
        });
        response.map_err(|error| {
            format!("failed to call webhook: Post \"{}{}\": {error}{}", client.origin(), self.path, self.hint)
        })
    }

    async fn exchange(&self, client: &Client, body: Bytes) -> Result<Bytes, String> {
        let _call = self.calls.acquire().await;
        let request = Request::post(self.path.as_str())
            .header(header::CONTENT_TYPE, "application/json")
            .header(header::ACCEPT, "application/json")
            .header(header::USER_AGENT, "kube-apiserver-admission")
            .body(body);
        let (parts, body) = client.send(request.map_err(|error| error.to_string())?).await?.into_parts();
        let body = read_response(body, RESPONSE_BYTES_MAX).await.map_err(|error| error.to_string())?;
        if !parts.status.is_success() {
            let quoted = String::from_utf8_lossy(&body[..body.len().min(QUOTED_BYTES_MAX)]);
            return Err(format!("the server responded with {}: {:?}", parts.status, quoted.trim()));
        }
        Ok(body)
    }
}

/// The first review version in a webhook's list that is supported.
pub(crate) fn review_version(accepted: &[String]) -> &'static str {
    match accepted.iter().find(|version| matches!(version.as_str(), "v1" | "v1beta1")) {
        Some(version) if version == "v1beta1" => "v1beta1",
        _ => "v1",
    }
}
