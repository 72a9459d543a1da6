//! API aggregation: an APIService delegates a group and version to an extension server behind a Service.
//!
//! A member authenticates and authorizes a request, and forwards it with the user in `X-Remote-*` headers and a
//! front-proxy client certificate. Built-in groups are always served locally. Follows `k8s.io/kube-aggregator`.

pub mod availability;
mod backend;
mod discovery;

use std::cmp::Reverse;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::join_all;
use isopod_auth::CertificateAuthority;
use isopod_auth::ca::{self, Subject};
use isopod_auth::tls::{self, RenewingCertificate};
use isopod_raft_store::{Entry, KeyRange, Revision};
use isopod_service_client::Network;
use isopod_spec::resource::Object;
use isopod_spec::{apiextensions, registry};
use isopod_storage::stored::try_decode;
use k8s_openapi::kube_aggregator::pkg::apis::apiregistration::v1::APIService;

pub use self::backend::Backend;
pub use self::discovery::Discovered;

/// The common name of the certificate with which members call extension servers. The API grants it nothing.
pub const FRONT_PROXY_USER: &str = "system:auth-proxy";

/// One member's registry of extension servers.
pub struct Aggregator {
    network: Network,
    certificate: Arc<RenewingCertificate>,
    /// Keyed by APIService name.
    backends: Mutex<HashMap<String, Cached>>,
}

/// A revision of an APIService, and its backend unless it is local.
type Cached = (Revision, Option<Arc<Backend>>);

impl Aggregator {
    /// Issues the front-proxy certificate from `authority`.
    pub fn new(network: Network, authority: &Arc<CertificateAuthority>) -> Result<Aggregator, tls::Error> {
        let (issuer, subject) =
            (Arc::clone(authority), Subject { user: FRONT_PROXY_USER.to_owned(), groups: Vec::new() });
        let certificate =
            RenewingCertificate::new(ca::LIFE, move || issuer.issue_client(&subject))?.following(authority);
        Ok(Aggregator { network, certificate: Arc::new(certificate), backends: Mutex::default() })
    }

    /// The extension server of a group and version, if there is one.
    pub fn find(&self, group: &str, version: &str) -> Option<Arc<Backend>> {
        let (name, snapshot) = (format!("{version}.{group}"), self.network.store.snapshot());
        let entry = snapshot.get(&registry::kind_of::<APIService>().key("", &name))?;
        self.backend(&name, entry).filter(|backend| backend.serves(group, version))
    }

    /// The resources of all extension servers, by descending priority. An unavailable server is listed without
    /// resources.
    pub async fn discover(&self) -> Vec<Arc<Discovered>> {
        let mut backends = self.all();
        backends.sort_by_cached_key(|backend| {
            let spec = &backend.spec;
            let version = apiextensions::preference(spec.version.as_deref().unwrap_or_default());
            (spec.group.clone(), Reverse(spec.version_priority), version)
        });
        let mut priorities = HashMap::new();
        for backend in &backends {
            let priority = priorities.entry(backend.spec.group.clone()).or_insert(0);
            *priority = backend.spec.group_priority_minimum.max(*priority);
        }
        backends.sort_by_key(|backend| Reverse(priorities[&backend.spec.group]));
        let mut lookups = Vec::new();
        for backend in &backends {
            lookups.push(backend.discovered());
        }
        join_all(lookups).await
    }

    fn all(&self) -> Vec<Arc<Backend>> {
        let (prefix, snapshot) =
            (registry::kind_of::<APIService>().prefix(None), self.network.store.snapshot());
        let entries = snapshot.range(&KeyRange::prefix(prefix.clone()));
        entries
            .filter_map(|(key, entry)| self.backend(&String::from_utf8_lossy(&key[prefix.len()..]), entry))
            .collect()
    }

    fn backend(&self, name: &str, entry: &Entry) -> Option<Arc<Backend>> {
        let mut backends = self.backends.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, backend)) = backends.get(name).filter(|(revision, _)| *revision == entry.modified) {
            return backend.clone();
        }
        let service = try_decode::<APIService>(entry).ok().filter(|service| !is_local(service));
        let backend = service
            .map(|service| Arc::new(Backend::new(&self.network, service, Arc::clone(&self.certificate))));
        let (kind, snapshot) = (registry::kind_of::<APIService>(), self.network.store.snapshot());
        backends.retain(|name, _| snapshot.get(&kind.key("", name)).is_some());
        backends.insert(name.to_owned(), (entry.modified, backend.clone()));
        backend
    }
}

fn is_local(service: &APIService) -> bool {
    service
        .spec
        .as_ref()
        .is_none_or(|spec| spec.service.is_none() || is_built_in(spec.group.as_deref().unwrap_or_default()))
}

fn is_built_in(group: &str) -> bool {
    registry::builtin().iter().any(|kind| kind.group == group)
}

/// The warning for an APIService that names a Service for a built-in group.
pub fn warning(object: &dyn Object) -> Option<String> {
    let spec = object.get::<APIService>()?.spec.as_ref().filter(|spec| spec.service.is_some())?;
    let group = spec.group.as_deref().filter(|group| is_built_in(group))?;
    Some(format!("spec.service has no effect: the group {group} is built in, and is served locally"))
}
