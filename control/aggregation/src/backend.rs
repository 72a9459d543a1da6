//! One extension server: forwards requests to it, and reads its discovery documents.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, header};
use isopod_auth::Identity;
use isopod_auth::identity::MASTERS;
use isopod_auth::tls::RenewingCertificate;
use isopod_kubelet_client::body::{ResponseBody, read_response};
use isopod_service_client::{Client, Destination, Network, ServicePort, Trust};
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::{APIService, APIServiceSpec};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout};

use crate::discovery::Discovered;

/// Timeout and size limit for a discovery document. Fetching it delays the member's own discovery.
const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(5);
const DISCOVERY_BYTES_MAX: usize = 4 << 20;
/// How long the result is cached, even if it is a failure.
const DISCOVERY_LIFETIME: Duration = Duration::from_secs(30);

const ESCAPED_IN_HEADER_NAMES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_');

/// The extension server of one revision of an APIService.
pub struct Backend {
    pub(crate) spec: APIServiceSpec,
    pub(crate) service: ServicePort,
    /// The last availability check did not fail.
    is_available: bool,
    client: Result<Client, String>,
    cache: Mutex<Option<(Instant, Arc<Discovered>)>>,
}

impl Backend {
    pub(crate) fn new(
        network: &Network,
        object: APIService,
        certificate: Arc<RenewingCertificate>,
    ) -> Backend {
        let spec = object.spec.unwrap_or_default();
        let reference = spec.service.clone().unwrap_or_default();
        let (namespace, name) = (reference.namespace.unwrap_or_default(), reference.name.unwrap_or_default());
        let service = ServicePort { namespace, name, port: reference.port.unwrap_or(443) };
        let trust = match &spec.ca_bundle {
            _ if spec.insecure_skip_tls_verify == Some(true) => Trust::Insecure,
            Some(bundle) if !bundle.0.is_empty() => Trust::Bundle(&bundle.0),
            _ => Trust::System,
        };
        let client = Client::new(network, Destination::Service(service.clone()), trust, Some(certificate));
        let conditions = object.status.and_then(|status| status.conditions).unwrap_or_default();
        let is_available = !conditions.iter().any(|own| own.type_ == "Available" && own.status == "False");
        Backend { spec, service, is_available, client, cache: Mutex::default() }
    }

    pub(crate) fn serves(&self, group: &str, version: &str) -> bool {
        self.spec.group.as_deref() == Some(group) && self.spec.version.as_deref() == Some(version)
    }

    /// Sends a request on behalf of `user`. The caller has removed the client's credentials and `X-Remote-*` headers.
    pub async fn forward(
        &self,
        user: &Identity,
        mut request: Request<Bytes>,
    ) -> Result<Response<ResponseBody>, String> {
        identify(request.headers_mut(), user)
            .map_err(|error| format!("the user cannot be forwarded: {error}"))?;
        Box::pin(self.client.as_ref().map_err(String::clone)?.send(request)).await
    }

    /// The `APIResourceList` of the group and version.
    pub(crate) async fn resources(&self) -> Result<Value, String> {
        self.get(&format!("/{}", self.path())).await
    }

    pub(crate) async fn discovered(&self) -> Arc<Discovered> {
        let mut cache = self.cache.lock().await;
        if let Some((_, discovered)) = cache.as_ref().filter(|(read, _)| read.elapsed() < DISCOVERY_LIFETIME)
        {
            return Arc::clone(discovered);
        }
        let (group, version) =
            (self.spec.group.clone().unwrap_or_default(), self.spec.version.clone().unwrap_or_default());
        let mut discovered = Discovered { group, version, resources: None, has_openapi: false };
        if self.is_available {
            let (resources, index) = futures::join!(self.resources(), self.get("/openapi/v3"));
            discovered.resources = resources.ok().map(|list| discovered.convert(&list));
            discovered.has_openapi = index.is_ok_and(|index| index["paths"].get(self.path()).is_some());
        }
        let discovered = Arc::new(discovered);
        *cache = Some((Instant::now(), Arc::clone(&discovered)));
        discovered
    }

    fn path(&self) -> String {
        let APIServiceSpec { group, version, .. } = &self.spec;
        format!("apis/{}/{}", group.as_deref().unwrap_or_default(), version.as_deref().unwrap_or_default())
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let exchange = async {
            let request = Request::get(path).header(header::ACCEPT, "application/json").body(Bytes::new());
            let user = Identity::named("system:kube-aggregator", &[MASTERS]);
            let (parts, body) =
                self.forward(&user, request.map_err(|error| error.to_string())?).await?.into_parts();
            if !parts.status.is_success() {
                return Err(format!("bad status: {}", parts.status.as_u16()));
            }
            let body = read_response(body, DISCOVERY_BYTES_MAX).await.map_err(|error| error.to_string())?;
            serde_json::from_slice::<Value>(&body).map_err(|error| format!("invalid JSON: {error}"))
        };
        let outcome = timeout(DISCOVERY_TIMEOUT, exchange)
            .await
            .unwrap_or_else(|_| Err("context deadline exceeded".to_owned()));
        let ServicePort { namespace, name, port } = &self.service;
        outcome.map_err(|why| {
            format!("failing or missing response from https://{name}.{namespace}.svc:{port}{path}: {why}")
        })
    }
}

fn identify(headers: &mut HeaderMap, user: &Identity) -> Result<(), http::Error> {
    let value = |text: &str| HeaderValue::from_bytes(text.as_bytes());
    headers.insert("x-remote-user", value(&user.user)?);
    if !user.uid.is_empty() {
        headers.insert("x-remote-uid", value(&user.uid)?);
    }
    for group in &user.groups {
        headers.append("x-remote-group", value(group)?);
    }
    for (key, values) in &user.extra {
        let name = HeaderName::try_from(format!(
            "x-remote-extra-{}",
            utf8_percent_encode(key, ESCAPED_IN_HEADER_NAMES)
        ))?;
        for text in values {
            headers.append(name.clone(), value(text)?);
        }
    }
    Ok(())
}
