//! Calls the conversion webhooks of CRDs with a `ConversionReview`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use isopod_raft_store::Revision;
use isopod_service_client::Network;
use isopod_spec::registry;
use isopod_storage::objects::{ConversionWebhook, new_uid};
use k8s_openapi::api::admissionregistration::v1::{ServiceReference, WebhookClientConfig};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use crate::endpoint::{Endpoint, review_version};

/// Kubernetes' timeout.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The endpoints of conversion webhooks, by CRD name.
pub(crate) struct Converters {
    network: Network,
    endpoints: Mutex<HashMap<String, (Revision, Arc<Endpoint>)>>,
}

impl Converters {
    pub(crate) fn new(network: Network) -> Converters {
        Converters { network, endpoints: Mutex::default() }
    }

    pub(crate) async fn convert(
        &self,
        webhook: &ConversionWebhook,
        objects: &[Value],
        api_version: &str,
    ) -> Result<Vec<Value>, String> {
        let (uid, version) = (new_uid(), review_version(&webhook.config.conversion_review_versions));
        let review = json!({
            "apiVersion": format!("apiextensions.k8s.io/{version}"),
            "kind": "ConversionReview",
            "request": {"uid": uid, "desiredAPIVersion": api_version, "objects": objects},
        });
        let mut reply: Value = self.endpoint(webhook).post(&review).await?;
        let response = &reply["response"];
        if !response.is_object() {
            return Err("no response provided".to_owned());
        }
        if version == "v1" && response["uid"] != uid {
            return Err(format!("expected response.uid={uid:?}, got {}", response["uid"]));
        }
        if response["result"]["status"] != "Success" {
            let message = response["result"]["message"].as_str().filter(|message| !message.is_empty());
            return Err(message.unwrap_or("response.result.status was not 'Success'").to_owned());
        }
        match reply["response"]["convertedObjects"].take() {
            Value::Array(converted) => Ok(converted),
            _ => Ok(Vec::new()),
        }
    }

    fn endpoint(&self, webhook: &ConversionWebhook) -> Arc<Endpoint> {
        let mut endpoints = self.endpoints.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, endpoint)) =
            endpoints.get(&webhook.definition).filter(|(revision, _)| *revision == webhook.revision)
        {
            return Arc::clone(endpoint);
        }
        let client = webhook.config.client_config.clone().unwrap_or_default();
        let service = client.service.map(|service| ServiceReference {
            name: service.name,
            namespace: service.namespace,
            path: service.path,
            port: service.port,
        });
        let config = WebhookClientConfig { ca_bundle: client.ca_bundle, service, url: client.url };
        let endpoint = Arc::new(Endpoint::new(&self.network, &config, TIMEOUT));
        let (snapshot, kind) =
            (self.network.store.snapshot(), registry::kind_of::<CustomResourceDefinition>());
        endpoints.retain(|name, _| snapshot.get(&kind.key("", name)).is_some());
        endpoints.insert(webhook.definition.clone(), (webhook.revision, Arc::clone(&endpoint)));
        endpoint
    }
}
