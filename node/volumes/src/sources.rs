//! Fetches the ConfigMaps, Secrets and service account tokens that pods use, for volumes, variables and pull secrets.
//!
//! A container never sees an object older than its own start, unless the API is unreachable and its pod has fetched
//! the object before.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use isopod_images::Credentials;
use isopod_node_client::coalesce::Coalesce;
use isopod_node_pod::env::{Objects, Reference};
use isopod_node_pod::state::spec;
use k8s_openapi::api::authentication::v1::{BoundObjectReference, TokenRequest, TokenRequestSpec};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret, ServiceAccount, ServiceAccountTokenProjection};
use k8s_openapi::api::node::v1::RuntimeClass;
use kube::Api;
use kube::api::PostParams;
use tokio::time::Instant;

/// The ConfigMap that every namespace has.
pub const ROOT_CA: &str = "kube-root-ca.crt";
/// How long a pod in a new namespace waits for the objects that controllers create in every namespace.
const NEW_NAMESPACE: Duration = Duration::from_secs(2);
/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

type Fetched<T> = Result<Option<Arc<T>>, Arc<kube::Error>>;

/// The objects used for environment variables, by namespace and reference. Each is cached once for all pods.
type ObjectCache = HashMap<(String, Reference), CachedObject>;

/// An object as last fetched.
#[derive(Default)]
struct CachedObject {
    /// Only this object; empty if it did not exist.
    found: Objects,
    /// The UIDs of the pods that have fetched it.
    pods: HashSet<String>,
}

/// Fetches objects by namespace and name.
#[derive(Clone)]
pub struct Sources {
    client: kube::Client,
    config_maps: Coalesce<(String, String), Fetched<ConfigMap>>,
    secrets: Coalesce<(String, String), Fetched<Secret>>,
    classes: Coalesce<String, Fetched<RuntimeClass>>,
    cache: Arc<Mutex<ObjectCache>>,
}

impl Sources {
    /// Creates a fetcher that uses `client`.
    pub fn new(client: kube::Client) -> Self {
        Self {
            client,
            config_maps: Coalesce::default(),
            secrets: Coalesce::default(),
            classes: Coalesce::default(),
            cache: Arc::default(),
        }
    }

    /// Fetches those of the referenced objects that exist.
    pub async fn fetch(
        &self,
        namespace: &str,
        references: &[Reference],
    ) -> Result<Objects, Arc<kube::Error>> {
        let mut objects = Objects::default();
        for reference in references {
            match reference {
                Reference::ConfigMap(name) => {
                    let found = self.config_map(namespace, name).await?;
                    objects.config_maps.extend(found.map(|map| (name.clone(), map)));
                }
                Reference::Secret(name) => {
                    let found = self.secret(namespace, name).await?;
                    objects.secrets.extend(found.map(|secret| (name.clone(), secret)));
                }
            }
        }
        Ok(objects)
    }

    /// Fetches the objects for the pod's variables. While the API is unavailable, it returns the cached version of
    /// objects that the pod has fetched before.
    pub async fn for_variables(&self, pod: &Pod, wanted: &[Reference]) -> Result<Objects, Arc<kube::Error>> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let mut objects = Objects::default();
        for reference in wanted {
            let key = (namespace.to_owned(), reference.clone());
            let found = match self.fetch(namespace, std::slice::from_ref(reference)).await {
                Ok(found) => {
                    let mut cache = self.cache();
                    let last = cache.entry(key).or_default();
                    last.pods.insert(uid.to_owned());
                    last.found = found.clone();
                    found
                }
                Err(error) if is_refusal(&error) => return Err(error),
                Err(error) => {
                    let cache = self.cache();
                    cache.get(&key).filter(|last| last.pods.contains(uid)).ok_or(error)?.found.clone()
                }
            };
            objects.config_maps.extend(found.config_maps);
            objects.secrets.extend(found.secrets);
        }
        Ok(objects)
    }

    /// Evicts the objects cached only for this pod, once none of its containers will start again.
    pub fn forget(&self, uid: &str) {
        self.cache().retain(|_, last| {
            last.pods.remove(uid);
            !last.pods.is_empty()
        });
    }

    fn cache(&self) -> MutexGuard<'_, ObjectCache> {
        // Never held while anything can panic.
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads the pod's `imagePullSecrets`. As upstream, a missing or invalid one is skipped, since the image may not
    /// need it.
    pub async fn credentials(&self, pod: &Pod) -> Credentials {
        let mut credentials = Credentials::named_by(pod);
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        for reference in spec(pod).image_pull_secrets.iter().flatten() {
            let secret = match self.secret(namespace, &reference.name).await {
                Ok(Some(secret)) => secret,
                Ok(None) => continue,
                Err(error) => {
                    tracing::warn!(namespace, name = reference.name, %error, "failed to read pull secret");
                    continue;
                }
            };
            let Some(data) = &secret.data else { continue };
            let added = match (data.get(".dockerconfigjson"), data.get(".dockercfg")) {
                (Some(json), _) => credentials.add_docker_config(&reference.name, &json.0),
                (None, Some(json)) => credentials.add_dockercfg(&reference.name, &json.0),
                (None, None) => continue,
            };
            if let Err(error) = added {
                tracing::warn!(namespace, name = reference.name, %error, "invalid pull secret");
            }
        }
        credentials
    }

    /// Requests a new token for the pod's ServiceAccount. It is valid until the pod is deleted or it expires.
    pub async fn token(
        &self,
        pod: &Pod,
        wanted: &ServiceAccountTokenProjection,
    ) -> Result<String, kube::Error> {
        let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
        let account = spec(pod).service_account_name.as_deref().unwrap_or("default");
        let bound = BoundObjectReference {
            api_version: Some("v1".to_owned()),
            kind: Some("Pod".to_owned()),
            name: pod.metadata.name.clone(),
            uid: pod.metadata.uid.clone(),
        };
        let request = TokenRequest {
            spec: Some(TokenRequestSpec {
                audiences: wanted
                    .audience
                    .clone()
                    .filter(|audience| !audience.is_empty())
                    .map(|own| vec![own]),
                bound_object_ref: Some(bound),
                expiration_seconds: wanted.expiration_seconds,
            }),
            ..TokenRequest::default()
        };
        let api: Api<ServiceAccount> = Api::namespaced(self.client.clone(), namespace);
        let deadline = Instant::now() + NEW_NAMESPACE;
        let made = loop {
            match api.create_token_request(account, &PostParams::default(), &request).await {
                Err(kube::Error::Api(status)) if status.is_not_found() && Instant::now() < deadline => {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
                made => break made?,
            }
        };
        Ok(made.status.and_then(|status| status.token).unwrap_or_default())
    }

    /// Waits for the ConfigMap with the cluster's CA, which a controller creates shortly after its namespace.
    pub async fn await_root_ca(&self, namespace: &str) {
        let deadline = Instant::now() + NEW_NAMESPACE;
        while Instant::now() < deadline {
            match self.config_map(namespace, ROOT_CA).await {
                Ok(Some(_)) => return,
                Err(error) if !is_refusal(&error) => return,
                _ => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Fetches the named RuntimeClass, if it exists.
    pub async fn runtime_class(&self, name: &str) -> Fetched<RuntimeClass> {
        self.classes.get(name.to_owned(), fetch(Api::all(self.client.clone()), name.to_owned())).await
    }

    async fn config_map(&self, namespace: &str, name: &str) -> Fetched<ConfigMap> {
        let key = (namespace.to_owned(), name.to_owned());
        let api: Api<ConfigMap> = Api::namespaced(self.client.clone(), namespace);
        self.config_maps.get(key.clone(), async move { fetch(api, key.1).await }).await
    }

    async fn secret(&self, namespace: &str, name: &str) -> Fetched<Secret> {
        let key = (namespace.to_owned(), name.to_owned());
        let api: Api<Secret> = Api::namespaced(self.client.clone(), namespace);
        self.secrets.get(key.clone(), async move { fetch(api, key.1).await }).await
    }
}

/// Whether the API responded and rejected the request.
fn is_refusal(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.code < 500)
}

async fn fetch<K>(api: Api<K>, name: String) -> Fetched<K>
where
    K: Clone + std::fmt::Debug + serde::de::DeserializeOwned,
{
    api.get_opt(&name).await.map(|found| found.map(Arc::new)).map_err(Arc::new)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Fetches from an API that always responds with `code`, and for 200 with a ConfigMap of this version.
    async fn version_for(uid: &str, sources: &mut Sources, code: u16, version: &str) -> Option<String> {
        let response = match code {
            200 => json!({"metadata": {"name": "m", "resourceVersion": version}}),
            _ => json!({"status": "Failure", "message": "no", "reason": "No", "code": code}),
        };
        let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
            let body = http_body_util::Full::new(bytes::Bytes::from(response.to_string()));
            std::future::ready(http::Response::builder().status(code).body(body))
        });
        sources.client = kube::Client::new(service, "default");
        let pod: Pod = serde_json::from_value(json!({"metadata": {"namespace": "ns", "uid": uid}})).unwrap();
        let objects = sources.for_variables(&pod, &[Reference::ConfigMap("m".into())]).await.ok()?;
        objects.config_maps["m"].metadata.resource_version.clone()
    }

    #[tokio::test]
    async fn only_a_pod_that_has_had_an_object_gets_the_last_one_while_the_api_is_away() {
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        let mut sources = Sources::new(kube::Client::try_from(config).unwrap());
        for (uid, code, version, want) in [
            ("a", 200, "1", Some("1")),
            ("a", 500, "", Some("1")),
            ("a", 403, "", None),
            ("b", 500, "", None),
            ("b", 200, "2", Some("2")),
            ("a", 500, "", Some("2")),
        ] {
            let got = version_for(uid, &mut sources, code, version).await;
            assert_eq!(got.as_deref(), want, "{uid} {code}");
        }
        sources.forget("a");
        assert_eq!(sources.cache().len(), 1);
        sources.forget("b");
        assert!(sources.cache().is_empty());
    }
}
