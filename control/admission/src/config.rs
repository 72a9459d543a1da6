//! The compiled webhook configurations, policies and bindings of a state of the store.
//!
//! They are derived from the snapshot of each write rather than from a watch, so a change applies to the member's next
//! request. Only changed objects are compiled again.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};

use arc_swap::ArcSwap;
use bytes::Bytes;
use isopod_raft_store::{Entry, KeyRange, Revision, Snapshot};
use isopod_service_client::Network;
use isopod_spec::registry;
use isopod_spec::status::Status;
use isopod_storage::objects::chain::{Attributes, Phases};
use isopod_storage::stored::try_decode;
use k8s_openapi::api::admissionregistration::v1::{
    MutatingWebhookConfiguration, ValidatingWebhookConfiguration,
};

use crate::policy::{Binding, Bound, Policy};
use crate::webhook::Webhook;

const PREFIX: &str = "/registry/admissionregistration.k8s.io/";

/// Caches the newest [`Config`].
pub(crate) struct Configs {
    network: Network,
    range: KeyRange,
    current: ArcSwap<Config>,
    compiling: Mutex<()>,
}

/// The mutators and validators, in execution order.
#[derive(Default)]
pub(crate) struct Config {
    revision: Revision,
    /// The number of objects and their newest revision, which together change with every write to one of them.
    fingerprint: (usize, Revision),
    items: BTreeMap<Bytes, (Revision, Item)>,
    pub(crate) mutators: Vec<Mutator>,
    /// Validating policies.
    pub(crate) policies: Vec<Bound>,
    /// Validating webhooks.
    pub(crate) webhooks: Vec<Arc<Webhook>>,
}

pub(crate) enum Mutator {
    Policy(Bound),
    Webhook(Arc<Webhook>),
}

/// One compiled object.
#[derive(Clone)]
enum Item {
    Webhooks(Vec<Arc<Webhook>>),
    Policy(Arc<Policy>),
    Binding(Arc<Binding>),
}

impl Configs {
    pub(crate) fn new(network: Network) -> Configs {
        Configs {
            network,
            range: KeyRange::prefix(PREFIX),
            current: ArcSwap::default(),
            compiling: Mutex::default(),
        }
    }

    /// The configuration of this state or a newer one; `None` if the state has no such objects.
    pub(crate) fn at(&self, snapshot: &Snapshot) -> Option<Arc<Config>> {
        let entries = snapshot.range(&self.range);
        let fingerprint = entries.fold((0, Revision::default()), |(count, newest), (_, entry)| {
            (count + 1, newest.max(entry.modified))
        });
        if fingerprint.0 == 0 {
            return None;
        }
        let usable = || {
            let current = self.current.load_full();
            (current.fingerprint == fingerprint || current.revision > snapshot.revision()).then_some(current)
        };
        usable().or_else(|| {
            let _compiling = self.compiling.lock().unwrap_or_else(PoisonError::into_inner);
            usable().or_else(|| {
                let config = Arc::new(self.compile(snapshot, fingerprint));
                self.current.store(Arc::clone(&config));
                Some(config)
            })
        })
    }

    fn compile(&self, snapshot: &Snapshot, fingerprint: (usize, Revision)) -> Config {
        let (known, mut items) = (self.current.load_full(), BTreeMap::new());
        for (key, entry) in snapshot.range(&self.range) {
            let cached = known.items.get(key).filter(|(revision, _)| *revision == entry.modified);
            let item = cached.map_or_else(|| self.compile_item(key, entry), |(_, item)| Ok(item.clone()));
            match item {
                Ok(item) => drop(items.insert(key.clone(), (entry.modified, item))),
                Err(error) => {
                    tracing::error!(key = %key.escape_ascii(), %error, "ignoring a damaged admission configuration")
                }
            }
        }
        let (mut policies, mut bindings, mut webhooks) = (HashMap::new(), Vec::new(), Vec::new());
        for (_, item) in items.values() {
            match item {
                Item::Webhooks(hooks) => webhooks.extend(hooks.iter().cloned()),
                Item::Policy(policy) => {
                    drop(policies.insert((policy.mutates, policy.name.clone()), Arc::clone(policy)))
                }
                Item::Binding(binding) => bindings.push(Arc::clone(binding)),
            }
        }
        bindings.sort_by(|one, other| one.policy.cmp(&other.policy));
        let bound = bindings.into_iter().filter_map(|binding| {
            Some(Bound {
                policy: Arc::clone(policies.get(&(binding.mutates, binding.policy.clone()))?),
                binding,
            })
        });
        let (mutating, policies): (Vec<_>, Vec<_>) = bound.partition(|bound| bound.policy.mutates);
        let (mutating_hooks, webhooks): (Vec<_>, Vec<_>) =
            webhooks.into_iter().partition(|hook| hook.mutates);
        let mutators =
            mutating.into_iter().map(Mutator::Policy).chain(mutating_hooks.into_iter().map(Mutator::Webhook));
        Config {
            revision: snapshot.revision(),
            fingerprint,
            items,
            mutators: mutators.collect(),
            policies,
            webhooks,
        }
    }

    fn compile_item(&self, key: &[u8], entry: &Entry) -> Result<Item, Status> {
        let (kind, name) = registry::builtin().of_key(key).ok_or_else(Status::no_such_resource)?;
        let name = String::from_utf8_lossy(name);
        Ok(match kind.kind.as_str() {
            "MutatingWebhookConfiguration" => {
                let hooks = try_decode::<MutatingWebhookConfiguration>(entry)?.webhooks.into_iter().flatten();
                Item::Webhooks(
                    hooks.map(|hook| Arc::new(Webhook::mutating(&self.network, &name, hook))).collect(),
                )
            }
            "ValidatingWebhookConfiguration" => {
                let hooks =
                    try_decode::<ValidatingWebhookConfiguration>(entry)?.webhooks.into_iter().flatten();
                Item::Webhooks(
                    hooks.map(|hook| Arc::new(Webhook::validating(&self.network, &name, hook))).collect(),
                )
            }
            "MutatingAdmissionPolicy" => Item::Policy(Arc::new(Policy::mutating(try_decode(entry)?))),
            "ValidatingAdmissionPolicy" => Item::Policy(Arc::new(Policy::validating(try_decode(entry)?))),
            "MutatingAdmissionPolicyBinding" => {
                Item::Binding(Arc::new(Binding::mutating(try_decode(entry)?)))
            }
            _ => Item::Binding(Arc::new(Binding::validating(try_decode(entry)?))),
        })
    }
}

impl Config {
    pub(crate) fn phases(&self, attributes: &Attributes<'_>) -> Phases {
        let mut phases = Phases::default();
        for mutator in &self.mutators {
            match mutator {
                Mutator::Policy(bound) => phases.mutates |= bound.may_match(attributes),
                Mutator::Webhook(hook) => phases.calls_webhook |= hook.matcher.may_match(attributes),
            }
        }
        phases.mutates |= phases.calls_webhook;
        let calls_validator = self.webhooks.iter().any(|hook| hook.matcher.may_match(attributes));
        phases.calls_webhook |= calls_validator;
        phases.validates = calls_validator || self.policies.iter().any(|bound| bound.may_match(attributes));
        phases
    }
}
