//! The table of admission hooks, with one row per kind.
//!
//! Rows are looked up by kind name. A custom kind may have the same name, so hooks ignore objects of other types.

use isopod_raft_store::{Compare, Op, Snapshot};
use isopod_spec::registry;
use isopod_spec::resource::{Kind, Object, Resource};
use isopod_spec::status::Status;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::{Endpoints, Namespace, PersistentVolumeClaim, Pod, Service, ServiceAccount};
use k8s_openapi::api::networking::v1::Ingress;
use k8s_openapi::api::scheduling::v1::PriorityClass;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::addresses::{self, Refusal};
use super::{
    Additions, Policy, definitions, ephemeral, ingress, limits, namespaces, pods, priority, runtime_class,
    storage, token_mount, zones,
};
use crate::stored::try_decode;

/// The context of a write that a hook receives, apart from its objects.
pub(super) struct Write<'a> {
    pub(super) policy: &'a Policy,
    pub(super) snapshot: &'a Snapshot,
    pub(super) kind: &'a Kind,
    /// Chooses among free values.
    pub(super) seed: u32,
}

/// The hooks of one kind, in the order in which they run.
pub(super) struct Hooks {
    group: &'static str,
    kind: &'static str,
    /// Completes or rejects a new object. No other hook can modify one, so only such kinds need a copy for retries.
    pub(super) fill_in: Option<FillIn>,
    /// Validates a new object, or the replacement of the given old one.
    pub(super) check: Option<Check>,
    /// Completes or rejects the replacement of the given old object.
    pub(super) update: Option<Update>,
    /// Returns the additions to the transaction that removes an object.
    pub(super) delete: Option<fn(&Snapshot, &dyn Object) -> Additions>,
}

type Admitted = Result<Additions, Status>;
type FillIn = fn(&Write<'_>, &mut dyn Object) -> Admitted;
type Check = fn(&Write<'_>, &dyn Object, Option<&dyn Object>) -> Result<(), Status>;
type Update = fn(&Write<'_>, &mut dyn Object, &dyn Object) -> Admitted;

const NONE: Hooks = Hooks { group: "", kind: "", fill_in: None, check: None, update: None, delete: None };

const TABLE: &[Hooks] = &[
    Hooks { fill_in: Some(new_pod), update: Some(changed_pod), ..row::<Pod>() },
    Hooks {
        fill_in: Some(|write, object| service(write, object, None)),
        update: Some(|write, object, old| service(write, object, old.get())),
        delete: Some(removed_service),
        ..row::<Service>()
    },
    Hooks { fill_in: Some(new_claim), update: Some(changed_claim), ..row::<PersistentVolumeClaim>() },
    Hooks { fill_in: Some(new_ingress), ..row::<Ingress>() },
    Hooks { check: Some(|write, object, _| priority_class(write, object)), ..row::<PriorityClass>() },
    Hooks { check: Some(|write, object, old| zones::refuse(write.kind, object, old)), ..row::<CronJob>() },
    Hooks {
        check: Some(|write, object, old| namespaces::refuse(write.kind, object, old)),
        ..row::<Namespace>()
    },
    Hooks {
        update: Some(|write, object, old| {
            Ok(definitions::record_storage_change(write.snapshot, object, old))
        }),
        delete: Some(definitions::forget_storage_changes),
        ..row::<CustomResourceDefinition>()
    },
];

/// The hooks of a kind; most have none.
pub(super) fn of(kind: &Kind) -> &'static Hooks {
    TABLE.iter().find(|hooks| kind.kind == hooks.kind && kind.group == hooks.group).unwrap_or(&NONE)
}

const fn row<T: Resource>() -> Hooks {
    Hooks { group: T::GROUP, kind: T::KIND, ..NONE }
}

fn new_pod(write: &Write<'_>, object: &mut dyn Object) -> Admitted {
    let Write { snapshot, kind, seed, .. } = *write;
    let (name, namespace) = (object.name().to_owned(), object.namespace().to_owned());
    let Some(pod) = object.get_mut::<Pod>() else { return Ok(Additions::default()) };
    ephemeral::refuse_first(kind, pod)?;
    pods::complete(pod);
    let forbidden = |why: String| Status::forbidden(kind, &name, &why);
    limits::admit_pod(&limits::of(snapshot, &namespace)?, pod).map_err(forbidden)?;
    let spec = pod.spec.get_or_insert_default();
    pods::tolerate_memory_pressure(spec);
    let priority = priority::find(snapshot, spec)?.map_err(forbidden)?;
    priority::give(spec, priority).map_err(forbidden)?;
    runtime_class::admit(snapshot, spec)?.map_err(forbidden)?;
    let account = pods::service_account(pod).to_owned();
    let key = registry::kind_of::<ServiceAccount>().key(&namespace, &account);
    let stored = snapshot.get(&key).map(try_decode::<ServiceAccount>).transpose()?;
    token_mount::add(pod, stored.as_ref(), seed.into());
    // A controller creates the default account shortly after the namespace; a pod need not wait for it.
    if account == pods::DEFAULT_SERVICE_ACCOUNT {
        return Ok(Additions::default());
    }
    if stored.is_none() {
        let why = format!(
            "error looking up service account {namespace}/{account}: serviceaccount \"{account}\" not found"
        );
        return Err(forbidden(why));
    }
    Ok(Additions { compares: vec![Compare::Present(key.into())], ops: Vec::new() })
}

fn changed_pod(write: &Write<'_>, object: &mut dyn Object, old: &dyn Object) -> Admitted {
    if let Some((pod, old)) = object.get_mut::<Pod>().zip(old.get::<Pod>()) {
        ephemeral::refuse(write.snapshot, write.kind, pod, old)?;
        pods::tolerate_as_before(pod, old);
    }
    Ok(Additions::default())
}

fn service(write: &Write<'_>, object: &mut dyn Object, old: Option<&Service>) -> Admitted {
    let Write { policy, snapshot, kind, seed } = *write;
    let name = object.name().to_owned();
    let Some(service) = object.get_mut::<Service>() else { return Ok(Additions::default()) };
    addresses::assign(service, old, policy.service_range, snapshot, seed).map_err(|refusal| match refusal {
        Refusal::Invalid(errors) => Status::invalid(kind, &name, &errors),
        Refusal::Full(why) => Status::internal(why),
    })
}

/// Removing a Service also removes its addresses and the Endpoints of the same name, whoever wrote them.
fn removed_service(snapshot: &Snapshot, object: &dyn Object) -> Additions {
    let Some(service) = object.get::<Service>() else { return Additions::default() };
    let mut additions = addresses::release(service);
    let key = registry::kind_of::<Endpoints>().key(object.namespace(), object.name());
    let Some(entry) = snapshot.get(&key) else { return additions };
    // Endpoints with an owner or a finalizer follow the normal deletion process.
    let is_free = |meta: ObjectMeta| meta.owner_references.is_none() && meta.finalizers.is_none();
    if try_decode::<Endpoints>(entry).is_ok_and(|endpoints| is_free(endpoints.metadata)) {
        additions.compares.push(Compare::Modified(key.clone().into(), entry.modified));
        additions.ops.push(Op::Delete(key.into()));
    }
    additions
}

fn new_claim(write: &Write<'_>, object: &mut dyn Object) -> Admitted {
    if let Some(claim) = object.get_mut::<PersistentVolumeClaim>() {
        storage::give_class(write.snapshot, claim)?;
        let ranges = limits::of(write.snapshot, claim.metadata.namespace.as_deref().unwrap_or_default())?;
        let admitted = limits::admit_claim(&ranges, claim);
        admitted.map_err(|why| Status::forbidden(write.kind, object.name(), &why))?;
    }
    Ok(Additions::default())
}

fn changed_claim(write: &Write<'_>, object: &mut dyn Object, old: &dyn Object) -> Admitted {
    if let Some((claim, before)) = object.get_mut::<PersistentVolumeClaim>().zip(old.get()) {
        storage::keep_class(claim, before);
        if let Some(why) = storage::refuse_growth(write.snapshot, claim, before)? {
            return Err(Status::forbidden(write.kind, old.name(), why));
        }
    }
    Ok(Additions::default())
}

fn new_ingress(write: &Write<'_>, object: &mut dyn Object) -> Admitted {
    if let Some(new) = object.get_mut::<Ingress>() {
        ingress::admit(write.snapshot, write.kind, new)?;
    }
    Ok(Additions::default())
}

fn priority_class(write: &Write<'_>, object: &dyn Object) -> Result<(), Status> {
    let Some(class) = object.get::<PriorityClass>() else { return Ok(()) };
    match priority::refuse_second_default(write.snapshot, class)? {
        Some(why) => Err(Status::forbidden(write.kind, object.name(), &why)),
        None => Ok(()),
    }
}
