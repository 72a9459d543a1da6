//! Compiles an HTTPRoute: attaches it to the listeners of its Gateways, and checks its backends against ReferenceGrants.

mod rules;

use std::collections::HashMap;
use std::sync::Arc;

use serde::Deserialize as _;

use self::rules::Parsed;
use crate::claim::{Claim, Compiled, ParentRef, ParentState, Problem};
use crate::claimed_at::Ages;
use crate::context::Context;
use crate::gateway::{Gateway, Listener, checked_id};
use crate::host;
use crate::object::{Document, Id, Kind, items};
use crate::rule::{Action, Rule};

pub(crate) struct HttpRoute {
    id: Id,
    parents: Vec<ParentRef>,
    /// Host keys; the empty one if it names no host.
    hosts: Vec<String>,
    ages: Ages,
    /// `Err` says why the route is invalid.
    rules: Result<Parsed, String>,
}

impl HttpRoute {
    pub(crate) fn parse(id: &Id, document: &Document) -> HttpRoute {
        let spec = &document.spec;
        let patterns: Vec<&str> =
            items(&spec["hostnames"]).iter().map(|name| name.as_str().unwrap_or_default()).collect();
        let checked = patterns.iter().try_for_each(|pattern| host::check(pattern));
        let mut hosts: Vec<String> = patterns.iter().map(|pattern| host::key(pattern).to_owned()).collect();
        if hosts.is_empty() {
            hosts.push(String::new());
        }
        HttpRoute {
            id: id.clone(),
            parents: items(&spec["parentRefs"])
                .iter()
                .filter_map(|parent| ParentRef::deserialize(parent).ok())
                .collect(),
            hosts,
            ages: Ages::of(&document.metadata),
            rules: checked.and_then(|()| rules::parse(id, items(&spec["rules"]))),
        }
    }

    /// `None` if all its parents belong to other controllers.
    pub(crate) fn compile(
        &self,
        gateways: &HashMap<Id, Gateway>,
        context: &Context,
        reads: &mut Vec<Id>,
    ) -> Option<Compiled> {
        let mut compiled = Compiled::default();
        let rules = self.resolve(context, reads, &mut compiled);
        reads.push(Id::new(Kind::Namespace, "", self.id.namespace()));
        let is_gateway = |parent: &&ParentRef| Kind::find(&parent.group, &parent.kind) == Some(Kind::Gateway);
        for reference in self.parents.iter().filter(is_gateway) {
            let namespace = reference.namespace.as_deref().unwrap_or(self.id.namespace());
            let Ok(id) = checked_id(Kind::Gateway, namespace, &reference.name) else { continue };
            reads.push(id.clone());
            let Some(gateway) = gateways.get(&id) else {
                compiled.problems.push(Problem::new("NoMatchingParent", format!("{id} does not exist")));
                continue;
            };
            if context.serves_gateway(&gateway.class) {
                let mut attachment =
                    Attachment { route: self, gateway, context, rules: &rules, compiled: &mut compiled };
                let (listeners, refusal) = match attachment.attach(reference, reads) {
                    Ok(listeners) => (listeners, None),
                    Err(problem) => (Vec::new(), Some(problem)),
                };
                compiled.parents.push(ParentState {
                    reference: reference.clone(),
                    refusal,
                    gateway: id,
                    listeners,
                });
            }
        }
        (!compiled.parents.is_empty() || !compiled.problems.is_empty()).then_some(compiled)
    }

    /// The rules, without the backends that the route may not use.
    fn resolve(&self, context: &Context, reads: &mut Vec<Id>, compiled: &mut Compiled) -> Vec<Arc<Rule>> {
        let Ok(Parsed { rules, unresolved }) = &self.rules else { return Vec::new() };
        compiled.unresolved.clone_from(unresolved);
        let mut resolve = |rule: &Arc<Rule>| {
            let mut restricted: Option<Action> = None;
            for (index, weighted) in rule.action.backends.iter().enumerate() {
                let Some(backend) = &weighted.backend else { continue };
                match context.may_refer(&self.id, &backend.service, reads) {
                    Ok(()) => compiled.backends.push(backend.clone()),
                    Err(problem) => {
                        compiled.unresolved.push(problem);
                        restricted.get_or_insert_with(|| Action::clone(&rule.action)).backends[index]
                            .backend = None;
                    }
                }
            }
            let Some(action) = restricted else { return Arc::clone(rule) };
            Arc::new(Rule {
                source: self.id.clone(),
                matcher: rule.matcher.clone(),
                action: Arc::new(action),
            })
        };
        rules.iter().map(&mut resolve).collect()
    }
}

/// Attaches one route to one Gateway.
struct Attachment<'a> {
    route: &'a HttpRoute,
    gateway: &'a Gateway,
    context: &'a Context,
    rules: &'a [Arc<Rule>],
    compiled: &'a mut Compiled,
}

impl Attachment<'_> {
    /// Adds the route's claims, and returns the names of the listeners that accept it.
    fn attach(&mut self, reference: &ParentRef, reads: &mut Vec<Id>) -> Result<Vec<Arc<str>>, Problem> {
        let (route, gateway, context) = (self.route, self.gateway, self.context);
        if let Err(why) = &route.rules {
            return Err(Problem::new("UnsupportedValue", why.clone()));
        }
        let is_named = |listener: &&Listener| {
            reference.section_name.as_deref().is_none_or(|name| name == &*listener.name)
                && reference.port.is_none_or(|port| port == listener.port)
        };
        // The refusal of the listener that came closest to accepting the route.
        let mut refusal = Problem::new("NoMatchingParent", format!("{} has no such listener", gateway.id));
        let (mut attached, mut is_admitted) = (Vec::new(), false);
        for listener in gateway.listeners.iter().filter(is_named) {
            let state = gateway.state(listener, context, reads);
            let is_allowed = state.takes_routes && gateway.admits(listener, route.id.namespace(), context);
            if state.refusal.is_some() || !is_allowed {
                let why = if is_allowed { "is not accepted" } else { "does not allow this route" };
                if !is_admitted {
                    let message = format!("listener {} of {} {why}", listener.name, gateway.id);
                    refusal = Problem::new("NotAllowedByListeners", message);
                }
                continue;
            }
            is_admitted = true;
            match self.claim_hosts(&gateway.claim(listener, &state)) {
                Ok(()) => attached.push(Arc::clone(&listener.name)),
                Err(problem) => refusal = problem,
            }
        }
        if attached.is_empty() { Err(refusal) } else { Ok(attached) }
    }

    /// Claims the hosts that the route and a listener have in common.
    fn claim_hosts(&mut self, listener: &Claim) -> Result<(), Problem> {
        let (route, gateway, context) = (self.route, self.gateway, self.context);
        let (namespace, before) = (route.id.namespace(), self.compiled.claims.len());
        let mut reserved = Vec::new();
        for own in &route.hosts {
            let key: &str = match (host::covers(&listener.host, own), host::covers(own, &listener.host)) {
                (true, _) => own,
                (_, true) => &listener.host,
                _ => continue,
            };
            if let Err(problem) = context.may_claim(namespace, Some(gateway.id.namespace()), key) {
                reserved.push(problem);
                continue;
            }
            // A Gateway shares a host by naming it in a listener that admits the route.
            let shares = |other: &Listener| other.host() == key && gateway.admits(other, namespace, context);
            let is_shared = gateway.listeners.iter().any(shares);
            self.compiled.claims.push(Arc::new(Claim {
                source: route.id.clone(),
                host: key.into(),
                owner: if is_shared { Arc::clone(&listener.owner) } else { namespace.into() },
                age: listener.age.max(route.ages.get(own)),
                rules: self.rules.to_vec(),
                certificates: listener.certificates.clone(),
                excluded: listener.excluded.clone(),
                ..*listener
            }));
        }
        if self.compiled.claims.len() > before {
            self.compiled.problems.append(&mut reserved);
            return Ok(());
        }
        let unmatched = || format!("no hostname of the route matches a listener of {}", gateway.id);
        Err(reserved.pop().unwrap_or_else(|| Problem::new("NoMatchingListenerHostname", unmatched())))
    }
}
