//! Creates the objects that every cluster has: system namespaces, the `kubernetes` Service, default roles and classes.
//!
//! Missing objects are created at the start of each leadership term. The Service's endpoints are the voting members.
//! Per-namespace objects are created by the namespace defaults controller.

mod extensions;
mod places;
mod priorities;
mod roles;
mod storage;
#[cfg(test)]
mod tests;

use std::net::{Ipv4Addr, SocketAddr};

use isopod_cluster::membership::record::MemberStore;
use isopod_pod_security::Modes;
use isopod_raft_store::WatchEnd;
use isopod_spec::registry;
use isopod_spec::resource::Resource;
use isopod_spec::status::Status;
use isopod_storage::admission::ServiceRange;
use isopod_storage::objects::{DeleteOptions, Objects};
use isopod_storage::outcome;
use k8s_openapi::api::core::v1::{Endpoints, Namespace, Service, ServicePort, ServiceSpec};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::networking::v1::{ServiceCIDR, ServiceCIDRSpec};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use tokio::time::Duration;
use tokio_util::sync::CancellationToken;

/// The settings that the bootstrap objects contain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Config {
    /// The address on which this member's API listens.
    pub api: SocketAddr,
    /// The API's Service address: the first of the Service range.
    pub service_address: Ipv4Addr,
    /// The CA certificate that signs the API's certificate, in PEM.
    pub root_ca_pem: String,
}

/// Namespaces that always exist.
const NAMESPACES: [&str; 4] = ["default", "kube-system", "kube-public", "kube-node-lease"];
/// Name of the API's Service and its endpoints.
const API: &str = "kubernetes";
/// The port of the Service.
const API_PORT: i32 = 443;
const API_PORT_NAME: &str = "https";
/// The retry interval while the store cannot be written.
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// Creates missing objects, retrying until it succeeds, and again whenever the members change. Runs until `shutdown`.
pub(crate) async fn run(
    objects: Objects,
    config: Config,
    pod_security: Option<Modes>,
    shutdown: CancellationToken,
) {
    let (store, member_store) = (objects.store().clone(), MemberStore::of(objects.store()));
    let mut members = store.members();
    loop {
        let state = store.snapshot();
        let voters = members.borrow_and_update().voters.clone();
        let places = places::of(&member_store.all(&state), &voters, config.api).await;
        if let Err(status) = create(&objects, &config, pod_security, &places).await {
            tracing::warn!(%status, "failed to create the bootstrap objects; retrying");
            match shutdown.run_until_cancelled(tokio::time::sleep(RETRY_AFTER)).await {
                Some(()) => continue,
                None => return,
            }
        }
        let mut changes = match store.watch(member_store.range(), state.revision()) {
            Ok(changes) => changes,
            Err(WatchEnd::Closed) => return shutdown.cancelled().await,
            // The snapshot's revision became too old to watch from.
            Err(_) => continue,
        };
        // Cancel-safe: the next iteration rereads everything.
        tokio::select! {
            () = shutdown.cancelled() => return,
            _ = changes.next() => {}
            _ = members.changed() => {}
        }
    }
}

/// Creates missing objects and updates the API's endpoints.
async fn create(
    objects: &Objects,
    config: &Config,
    pod_security: Option<Modes>,
    places: &[SocketAddr],
) -> Result<(), Status> {
    objects.note_service_range().await?;
    for name in NAMESPACES {
        let metadata = ObjectMeta { name: Some(name.to_owned()), ..ObjectMeta::default() };
        ensure(objects, Namespace { metadata, ..Namespace::default() }, |_, _| None).await?;
    }
    if let Some(defaults) = pod_security {
        crate::pod_security::store_defaults(objects, defaults).await?;
    }
    ensure(objects, service(config, places), at_real_port).await?;
    let slices = places::slices(places);
    let names: Vec<_> = slices.iter().filter_map(|slice| slice.metadata.name.clone()).collect();
    for slice in slices {
        ensure(objects, slice, |stored: &EndpointSlice, wanted: &EndpointSlice| {
            let is_current = stored.endpoints == wanted.endpoints && stored.ports == wanted.ports;
            let (endpoints, ports) = (wanted.endpoints.clone(), wanted.ports.clone());
            (!is_current).then(|| EndpointSlice { endpoints, ports, ..stored.clone() })
        })
        .await?;
    }
    remove_others(objects, &names).await?;
    ensure(objects, places::endpoints(places), |stored: &Endpoints, wanted: &Endpoints| {
        let subsets = wanted.subsets.clone();
        (stored.subsets != subsets).then(|| Endpoints { subsets, ..stored.clone() })
    })
    .await?;
    service_cidr(objects).await?;
    priorities::create(objects).await?;
    storage::create(objects).await?;
    extensions::create(objects, &config.root_ca_pem).await?;
    roles::create(objects).await
}

/// Publishes the Service range as Kubernetes does, for tools that discover it.
async fn service_cidr(objects: &Objects) -> Result<(), Status> {
    let Some(range) = ServiceRange::stored(&objects.store().snapshot()) else { return Ok(()) };
    let metadata = ObjectMeta { name: Some(API.to_owned()), ..ObjectMeta::default() };
    let spec = Some(ServiceCIDRSpec { cidrs: Some(vec![range.to_string()]) });
    ensure(objects, ServiceCIDR { metadata, spec, status: None }, |_, _| None).await
}

/// Removes the API's EndpointSlices that are not in `names`.
async fn remove_others(objects: &Objects, names: &[String]) -> Result<(), Status> {
    let slices = objects.list::<EndpointSlice>(&objects.store().snapshot(), Some("default"));
    for slice in slices.iter().filter(|slice| places::is_ours(slice)) {
        let name = slice.metadata.name.as_deref().unwrap_or_default();
        if !names.iter().any(|known| known == name) {
            let options = DeleteOptions { uid: slice.metadata.uid.clone(), ..DeleteOptions::default() };
            outcome::settled(objects.delete::<EndpointSlice>("default", name, &options).await)?;
        }
    }
    Ok(())
}

/// The key of the object that is created last: if it exists, all do.
pub(crate) fn last_key() -> Vec<u8> {
    registry::kind_of::<Endpoints>().key("default", API)
}

/// The Service with the API's actual port, if the stored port differs.
fn at_real_port(stored: &Service, wanted: &Service) -> Option<Service> {
    let port = |service: &Service| {
        let ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
        ports.filter(|port| port.port == API_PORT).find_map(|port| port.target_port.clone())
    };
    let target = port(wanted);
    if port(stored) == target {
        return None;
    }
    let mut corrected = stored.clone();
    let ports = corrected.spec.iter_mut().flat_map(|spec| spec.ports.iter_mut().flatten());
    for port in ports.filter(|port| port.port == API_PORT) {
        port.target_port.clone_from(&target);
    }
    Some(corrected)
}

/// Creates the object, or updates the stored one with the result of `correct`.
async fn ensure<T: Resource>(
    objects: &Objects,
    wanted: T,
    correct: impl Fn(&T, &T) -> Option<T>,
) -> Result<(), Status> {
    let meta = wanted.metadata();
    let (namespace, name) =
        (meta.namespace.clone().unwrap_or_default(), meta.name.clone().unwrap_or_default());
    match objects.get::<T>(&namespace, &name).await? {
        Some(stored) => match correct(&stored, &wanted) {
            Some(corrected) => objects.update(&corrected).await.map(drop),
            None => Ok(()),
        },
        None => match objects.create(wanted).await {
            Err(status) if outcome::is_taken(&status) => Ok(()),
            created => created.map(drop),
        },
    }
}

fn metadata(labels: &[(&str, &str)]) -> ObjectMeta {
    ObjectMeta {
        name: Some(API.to_owned()),
        namespace: Some("default".to_owned()),
        labels: Some(labels.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()),
        ..ObjectMeta::default()
    }
}

fn service(config: &Config, places: &[SocketAddr]) -> Service {
    let port = ServicePort {
        name: Some(API_PORT_NAME.to_owned()),
        port: API_PORT,
        protocol: Some("TCP".to_owned()),
        // If members listen on different ports, use the first member's.
        target_port: places.first().map(|place| IntOrString::Int(i32::from(place.port()))),
        ..ServicePort::default()
    };
    Service {
        metadata: metadata(&[("component", "apiserver"), ("provider", "kubernetes")]),
        spec: Some(ServiceSpec {
            cluster_ip: Some(config.service_address.to_string()),
            ports: Some(vec![port]),
            type_: Some("ClusterIP".to_owned()),
            ..ServiceSpec::default()
        }),
        status: None,
    }
}
