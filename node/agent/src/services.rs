//! Watches Services and builds their environment variables (service links). Each variable is shared by all
//! containers, since copies would grow with the product of pods and Services.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, PoisonError, RwLock};

use futures::StreamExt;
use isopod_node_client::cache::Cache;
use isopod_node_client::watches;
use isopod_node_pod::env::{Link, LinkPort, Variable, links};
use k8s_openapi::api::core::v1::Service;
use kube::runtime::watcher::{self, Event};
use kube::{Api, ResourceExt};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// A Service's name is a DNS label (RFC 1035 §2.3.4).
const NAME_BYTES_MAX: usize = 63;

/// The variables of each Service, by namespace and name.
type ServiceVariables = HashMap<String, BTreeMap<String, Vec<Variable>>>;

/// A cheaply cloned handle to the Services, by namespace and name.
#[derive(Clone)]
pub struct Services {
    known: Arc<RwLock<ServiceVariables>>,
    synced: watch::Receiver<bool>,
}

/// The task that keeps [`Services`] up to date.
pub struct ServiceWatch {
    known: Arc<RwLock<ServiceVariables>>,
    synced: watch::Sender<bool>,
    client: kube::Client,
}

/// The service links of one container.
#[derive(Debug)]
pub struct Links {
    /// Sorted by name.
    pub variables: Vec<Variable>,
    /// The values of the variables that were requested by name, even if they are omitted from `variables`.
    pub named: BTreeMap<String, String>,
    /// The number of omitted Services: all in the namespace or none, since a subset would work unpredictably.
    pub left_out: usize,
}

impl Services {
    /// Creates the handle and the task that updates it.
    pub fn new(client: kube::Client) -> (Self, ServiceWatch) {
        let (sender, synced) = watch::channel(false);
        let known: Arc<RwLock<_>> = Arc::default();
        (Self { known: known.clone(), synced }, ServiceWatch { known, synced: sender, client })
    }

    /// Waits for the first complete list of Services.
    pub async fn synced(&mut self) {
        // An error means that the task has exited because the node is stopping.
        self.synced.wait_for(|synced| *synced).await.ok();
    }

    /// The variables of the API server's Service, plus those of `namespace` unless there are more than `at_most`.
    pub fn links<'a>(
        &self,
        namespace: Option<&str>,
        at_most: usize,
        names: impl Iterator<Item = &'a str>,
    ) -> Links {
        Links::of(&self.known.read().unwrap_or_else(PoisonError::into_inner), namespace, at_most, names)
    }
}

impl Links {
    fn of<'a>(
        known: &ServiceVariables,
        namespace: Option<&str>,
        at_most: usize,
        names: impl Iterator<Item = &'a str>,
    ) -> Self {
        let api_server = known.get("default").and_then(|services| services.get("kubernetes"));
        let none = BTreeMap::new();
        let own = namespace.and_then(|namespace| known.get(namespace)).unwrap_or(&none);
        let given = if own.values().flatten().nth(at_most).is_none() { own } else { &none };
        // The API server's variables come last, so that a same-named Service in the namespace does not override them.
        let by_name: BTreeMap<_, _> = given
            .values()
            .chain(api_server)
            .flatten()
            .map(|variable| (variable.0.as_str(), variable))
            .collect();
        let named = names.filter_map(|name| by_name.get(name).copied().or_else(|| find(own, name)));
        Self {
            named: named.map(|variable| (**variable).clone()).collect(),
            variables: by_name.into_values().cloned().collect(),
            left_out: own.len() - given.len(),
        }
    }
}

/// Finds a variable, using the fact that its name starts with its Service's name.
fn find<'a>(services: &'a BTreeMap<String, Vec<Variable>>, name: &str) -> Option<&'a Variable> {
    let ends = name.rmatch_indices('_').map(|(end, _)| end).filter(|end| *end <= NAME_BYTES_MAX);
    let services = ends.filter_map(|end| services.get(&name[..end].to_lowercase().replace('_', "-")));
    services.flatten().find(|variable| variable.0 == name)
}

impl ServiceWatch {
    /// Watches Services until `shutdown`.
    pub async fn run(self, shutdown: CancellationToken) {
        self.run_cached(Cache::default(), shutdown).await;
    }

    /// Like [`Self::run`], but starts from the Services that the proxy has cached if no member is reachable.
    pub async fn run_cached(self, cache: Cache, shutdown: CancellationToken) {
        let api: Api<Service> = Api::all(self.client.clone());
        let mut changes = cache.or_restored(|| watches::watch(api.clone(), watcher::Config::default()));
        let mut listed = HashMap::new();
        while let Some(Some(change)) = shutdown.run_until_cancelled(changes.next()).await {
            self.take(change, &mut listed);
        }
    }

    fn take(&self, change: Event<Service>, listed: &mut ServiceVariables) {
        let mut known = self.known.write().unwrap_or_else(PoisonError::into_inner);
        match change {
            Event::Init => listed.clear(),
            Event::InitApply(service) => put(listed, &service),
            Event::InitDone => {
                *known = std::mem::take(listed);
                self.synced.send_replace(true);
            }
            Event::Apply(service) => put(&mut known, &service),
            Event::Delete(service) => remove(&mut known, &service),
        }
    }
}

fn put(known: &mut ServiceVariables, service: &Service) {
    match link(service) {
        Some(link) => {
            let services = known.entry(service.namespace().unwrap_or_default()).or_default();
            let variables = links(&link).into_iter().map(Arc::new).collect();
            services.insert(link.name, variables);
        }
        None => remove(known, service),
    }
}

fn remove(known: &mut ServiceVariables, service: &Service) {
    let namespace = service.namespace().unwrap_or_default();
    if let Some(services) = known.get_mut(&namespace) {
        services.remove(&service.name_any());
        if services.is_empty() {
            known.remove(&namespace);
        }
    }
}

/// `None` for a Service without a cluster IP or ports.
fn link(service: &Service) -> Option<Link> {
    let spec = service.spec.as_ref()?;
    let address = spec.cluster_ip.clone().filter(|address| !address.is_empty() && address != "None")?;
    let ports: Vec<_> = spec
        .ports
        .iter()
        .flatten()
        .map(|port| LinkPort {
            name: port.name.clone().unwrap_or_default(),
            port: port.port,
            protocol: port.protocol.clone().unwrap_or_else(|| "TCP".to_owned()),
        })
        .collect();
    (!ports.is_empty()).then(|| Link { name: service.name_any(), address, ports })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn known() -> ServiceVariables {
        let mut known = ServiceVariables::new();
        for (namespace, name, address) in [
            ("default", "kubernetes", "127.43.0.1"),
            ("shop", "kubernetes", "127.43.0.2"),
            ("shop", "my-web", "127.43.0.3"),
        ] {
            let service = json!({"metadata": {"namespace": namespace, "name": name},
                                 "spec": {"clusterIP": address, "ports": [{"port": 80}]}});
            put(&mut known, &serde_json::from_value(service).unwrap());
        }
        known
    }

    #[test]
    fn containers_share_their_variables() {
        let known = known();
        let [one, other] = [(); 2].map(|()| Links::of(&known, Some("shop"), 14, [].into_iter()));
        assert_eq!((one.variables.len(), one.left_out), (14, 0));
        assert!(one.variables.iter().zip(&other.variables).all(|(one, other)| Arc::ptr_eq(one, other)));
    }

    #[test]
    fn too_many_are_left_out_and_may_still_be_named() {
        let names = ["KUBERNETES_SERVICE_HOST", "MY_WEB_SERVICE_HOST", "MY_SERVICE_HOST", "MY_WEB_", "ü_"];
        let links = Links::of(&known(), Some("shop"), 13, names.into_iter());
        assert_eq!((links.variables.len(), links.left_out), (7, 2));
        assert_eq!(links.named.into_values().collect::<Vec<_>>(), ["127.43.0.1", "127.43.0.3"]);
    }
}
