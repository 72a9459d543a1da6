//! Keeps the table up to date as objects change, at a cost that depends on the change and not on the number of routes.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use crate::claim::{Claim, Compiled, Problem};
use crate::context::{self, Context};
use crate::gateway::Gateway;
use crate::http_route::HttpRoute;
use crate::ingress::Ingress;
use crate::object::{Document, Id, Kind};
use crate::rule::PathMatch;
use crate::table::Table;
use crate::{host, overlap};

/// The routing objects of a cluster, and the table that they compile to.
#[derive(Default)]
pub struct Router {
    /// The fingerprint of every object that was set.
    fingerprints: HashMap<Id, u64>,
    context: Context,
    ingresses: HashMap<Id, Ingress>,
    gateways: HashMap<Id, Gateway>,
    routes: HashMap<Id, Box<HttpRoute>>,
    results: HashMap<Id, Outcome>,
    /// (object that was read or is referred to, reader).
    readers: BTreeSet<(Id, Id)>,
    /// (host key, object with a claim on it).
    claimants: BTreeSet<(Arc<str>, Id)>,
    /// The number of routes at each (Gateway, listener).
    attached: HashMap<(Id, Arc<str>), usize>,
    stale: BTreeSet<Id>,
    is_all_stale: bool,
    table: Table,
}

struct Outcome {
    /// `None` for an object of another controller.
    compiled: Option<Box<Compiled>>,
    reads: Box<[Id]>,
}

/// The objects affected by a call of [`Router::compile`].
#[derive(Debug, Default)]
pub struct Changes {
    /// Objects that were compiled again or removed.
    pub compiled: BTreeSet<Id>,
    /// Objects whose conflicts or attached routes may have changed with them.
    pub affected: BTreeSet<Id>,
    /// Secrets that any of these name, or named before.
    pub secrets: BTreeSet<Id>,
}

impl Router {
    /// Stores an object of one of [`Kind::WATCHED`], or removes it. Takes effect with the next [`Router::compile`].
    pub fn set(&mut self, id: &Id, document: Option<&Document>) {
        let fingerprint = document.map(Document::fingerprint);
        if self.fingerprints.get(id).copied() == fingerprint {
            return;
        }
        replace(&mut self.fingerprints, id, fingerprint);
        let kind = id.kind();
        match kind {
            Kind::Ingress => replace(&mut self.ingresses, id, document.map(|new| Ingress::parse(id, new))),
            Kind::Gateway => replace(&mut self.gateways, id, document.map(|new| Gateway::parse(id, new))),
            Kind::HttpRoute => {
                replace(&mut self.routes, id, document.map(|new| HttpRoute::parse(id, new).into()))
            }
            _ => self.is_all_stale |= self.context.set(id, document),
        }
        if matches!(kind, Kind::Ingress | Kind::Gateway | Kind::HttpRoute) {
            self.stale.insert(id.clone());
        }
        let read = if kind == Kind::ReferenceGrant { context::grants_of(id.namespace()) } else { id.clone() };
        let readers: Vec<Id> = self.readers(&read).cloned().collect();
        self.stale.extend(readers);
    }

    /// [`Router::set`] for an object as the store holds it. One that cannot be read counts as absent.
    pub fn set_stored(&mut self, id: &Id, stored: Option<&[u8]>) {
        self.set(id, stored.and_then(|stored| serde_json::from_slice(stored).ok()).as_ref());
    }

    /// Brings the table up to date.
    pub fn compile(&mut self) -> Changes {
        if self.is_all_stale || self.stale.iter().any(|id| id.kind() == Kind::Gateway) {
            self.separate_gateways();
        }
        if std::mem::take(&mut self.is_all_stale) {
            self.stale.extend(self.results.keys().cloned());
        }
        let mut changes = Changes { compiled: std::mem::take(&mut self.stale), ..Changes::default() };
        let mut hosts = BTreeSet::new();
        for id in &changes.compiled {
            let (old, new) = (self.results.remove(id), self.compile_one(id));
            for (outcome, is_new) in [(&old, false), (&new, true)] {
                let Some(outcome) = outcome else { continue };
                self.index(id, outcome, is_new);
                let Some(compiled) = &outcome.compiled else { continue };
                hosts.extend(compiled.claims.iter().map(|claim| Arc::clone(&claim.host)));
                changes.secrets.extend(compiled.secrets.iter().cloned());
                changes.affected.extend(compiled.parents.iter().map(|parent| parent.gateway.clone()));
            }
            replace(&mut self.results, id, new);
        }
        for key in hosts {
            let claimants = self.claimants.range((Arc::clone(&key), Id::first())..);
            let mut claims = Vec::new();
            for (_, id) in claimants.take_while(|(host, _)| *host == key) {
                let Some(compiled) = self.results.get(id).and_then(|own| own.compiled.as_deref()) else {
                    continue;
                };
                claims.extend(compiled.claims.iter().filter(|claim| claim.host == key));
                changes.secrets.extend(compiled.secrets.iter().cloned());
                changes.affected.insert(id.clone());
            }
            self.table.set(&key, claims);
        }
        changes
    }

    /// Finds the overlapping listeners, and marks the Gateways for which that has changed, and their routes, as stale.
    fn separate_gateways(&mut self) {
        let (mut found, mut changed) = (overlap::find(&self.gateways, &self.context), Vec::new());
        for (id, gateway) in &mut self.gateways {
            let overlaps = found.remove(id).unwrap_or_default();
            if gateway.overlaps != overlaps {
                gateway.overlaps = overlaps;
                changed.push(id.clone());
            }
        }
        let routes: Vec<Id> = changed.iter().flat_map(|id| self.readers(id)).cloned().collect();
        self.stale.extend(changed.into_iter().chain(routes));
    }

    /// `None` if the object does not exist.
    fn compile_one(&self, id: &Id) -> Option<Outcome> {
        let mut reads = Vec::new();
        let mut compiled = match id.kind() {
            Kind::Ingress => self.ingresses.get(id)?.compile(&self.context),
            Kind::Gateway => self.gateways.get(id)?.compile(&self.context, &mut reads),
            _ => self.routes.get(id)?.compile(&self.gateways, &self.context, &mut reads),
        };
        if let Some(Compiled { backends, secrets, claims, unresolved, .. }) = &mut compiled {
            backends.dedup();
            backends.retain(|backend| {
                self.context.needs_tls(&backend.service).map(|problem| unresolved.push(problem)).is_none()
            });
            secrets.dedup();
            backends.shrink_to_fit();
            claims.shrink_to_fit();
            reads.extend(backends.iter().map(|backend| &backend.service).chain(secrets.iter()).cloned());
        }
        reads.sort_unstable();
        reads.dedup();
        Some(Outcome { compiled: compiled.map(Box::new), reads: reads.into() })
    }

    /// Adds an outcome to the indexes, or removes it.
    fn index(&mut self, id: &Id, outcome: &Outcome, is_new: bool) {
        for read in &outcome.reads {
            toggle(&mut self.readers, (read.clone(), id.clone()), is_new);
        }
        let Some(compiled) = &outcome.compiled else { return };
        for claim in &compiled.claims {
            toggle(&mut self.claimants, (Arc::clone(&claim.host), id.clone()), is_new);
        }
        let listeners = compiled.parents.iter().flat_map(|parent| {
            parent.listeners.iter().map(move |name| (parent.gateway.clone(), Arc::clone(name)))
        });
        for listener in listeners.collect::<BTreeSet<_>>() {
            let count = self.attached.remove(&listener).unwrap_or(0);
            let count = if is_new { count + 1 } else { count.saturating_sub(1) };
            self.attached.extend((count > 0).then_some((listener, count)));
        }
    }

    /// The table as of the last [`Router::compile`].
    pub fn table(&self) -> &Table {
        &self.table
    }

    /// The objects of a kind that were set.
    pub fn ids(&self, kind: Kind) -> impl Iterator<Item = &Id> {
        self.fingerprints.keys().filter(move |id| id.kind() == kind)
    }

    /// Whether the object was last set with these contents.
    pub fn is_current(&self, id: &Id, document: &Document) -> bool {
        self.fingerprints.get(id) == Some(&document.fingerprint())
    }

    /// The result for an Ingress, a Gateway or an HTTPRoute; `None` if Isopod does not serve it.
    pub fn compiled(&self, id: &Id) -> Option<&Compiled> {
        self.results.get(id)?.compiled.as_deref()
    }

    /// The objects that depend on this one. For a Secret or a Service, only served objects that may use it.
    pub fn readers<'a>(&'a self, id: &'a Id) -> impl Iterator<Item = &'a Id> {
        let from = self.readers.range((id.clone(), Id::first())..);
        from.take_while(move |(read, _)| read == id).map(|(_, reader)| reader)
    }

    /// Whether a served Ingress or Gateway names this Secret and may use it.
    pub fn uses_secret(&self, secret: &Id) -> bool {
        self.readers(secret).next().is_some()
    }

    fn claims(&self, id: &Id) -> &[Arc<Claim>] {
        self.compiled(id).map(|compiled| compiled.claims.as_slice()).unwrap_or_default()
    }

    /// The parts of an object that are not served because of older claims.
    pub fn conflicts(&self, id: &Id) -> Vec<Problem> {
        let claims = self.claims(id);
        // A default backend that also serves named hosts need not be the one for all other hosts.
        let is_implied = |claim: &Claim| {
            claims.len() > 1
                && claim.host.is_empty()
                && claim.rules.iter().all(|rule| rule.matcher.path == PathMatch::Any)
        };
        claims
            .iter()
            .filter(|claim| !is_implied(claim))
            .flat_map(|claim| self.table.conflicts(claim))
            .collect()
    }

    /// The host patterns for which an object uses a Secret, and whether it requests ACME.
    pub fn tls_hosts<'a>(&'a self, id: &Id, secret: &'a Id) -> impl Iterator<Item = (String, bool)> {
        let claims = self.claims(id).iter().filter(move |claim| claim.certificates.first() == Some(secret));
        claims.map(|claim| (host::pattern(&claim.host), claim.acme))
    }

    /// The hosts for which a Secret is to be issued by ACME: those that the requesting namespace owns.
    pub fn acme_hosts(&self, secret: &Id) -> BTreeSet<String> {
        let claims = self.readers(secret).flat_map(|id| self.claims(id));
        let wanted = claims.filter(|claim| claim.acme && claim.certificates.first() == Some(secret));
        let owned = wanted.filter(|claim| host::is_exact(&claim.host) && self.table.is_owner(claim));
        owned.map(|claim| claim.host.to_string()).collect()
    }

    /// The number of routes that are attached to a listener.
    pub fn attached_routes(&self, gateway: &Id, listener: &Arc<str>) -> usize {
        self.attached.get(&(gateway.clone(), Arc::clone(listener))).copied().unwrap_or(0)
    }

    /// The thumbprint with which ACME challenges are answered, once the cluster has an account.
    pub fn acme_thumbprint(&self) -> Option<&str> {
        self.context.thumbprint.as_deref()
    }
}

fn replace<V>(map: &mut HashMap<Id, V>, id: &Id, value: Option<V>) {
    match value {
        Some(value) => map.insert(id.clone(), value),
        None => map.remove(id),
    };
}

fn toggle<T: Ord>(set: &mut BTreeSet<T>, element: T, is_present: bool) {
    if is_present {
        set.insert(element);
    } else {
        set.remove(&element);
    }
}
