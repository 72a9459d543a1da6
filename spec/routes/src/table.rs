//! The routing table: for each host, its rules in the order in which they are tried.
//!
//! A host belongs to the namespace with the oldest claim on it. That namespace's rules come first, and only it provides
//! the certificate. Other namespaces get the paths that it does not match, over plain HTTP and outside `/.well-known/`.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use http::{HeaderMap, Method};

use crate::claim::{Claim, Problem};
use crate::object::Id;
use crate::rule::Rule;
use crate::{CHALLENGE_PREFIX, host, path};

/// All hosts. Cheap to clone; a clone never changes.
#[derive(Clone, Default)]
pub struct Table {
    hosts: imbl::HashMap<Arc<str>, Arc<Host>>,
}

struct Host {
    owner: Arc<str>,
    entries: Vec<Entry>,
    /// The owner's TLS Secrets, oldest claim first.
    certificates: Vec<Id>,
    acme: bool,
    any_depth: bool,
}

struct Entry {
    rule: Arc<Rule>,
    claim: Arc<Claim>,
    is_owner: bool,
}

/// The parts of a request that select a rule.
pub struct Query<'a> {
    /// The host, from [`host::split`].
    pub host: &'a str,
    /// Whether the request came over TLS.
    pub https: bool,
    /// Its method.
    pub method: &'a Method,
    /// Its path, as it was sent.
    pub path: &'a str,
    /// Its query, without the question mark.
    pub query: &'a str,
    /// Its headers.
    pub headers: &'a HeaderMap,
}

/// The rule for a request.
#[derive(Debug)]
pub struct Found<'a> {
    /// The rule.
    pub rule: &'a Rule,
    /// Whether the client should be redirected to HTTPS instead.
    pub requires_https: bool,
}

/// Why a request has no rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Miss {
    /// The path is refused; the text continues "the path ...".
    BadPath(&'static str),
    /// No object names the host.
    UnknownHost,
    /// No rule of the host matches.
    NoRule,
}

impl Table {
    /// Replaces the claims on a host.
    pub(crate) fn set(&mut self, key: &Arc<str>, claims: Vec<&Arc<Claim>>) {
        match Host::compile(claims) {
            Some(host) => self.hosts.insert(Arc::clone(key), Arc::new(host)),
            None => self.hosts.remove(key),
        };
    }

    /// The entries that match a host name, most specific first.
    fn matching<'a>(&'a self, name: &str) -> impl Iterator<Item = (&'a Host, bool)> {
        let found =
            host::keys(name).filter_map(move |(key, is_deep)| Some((&**self.hosts.get(key)?, is_deep)));
        found.filter(|(host, is_deep)| host.any_depth || !is_deep)
    }

    /// The rule for a request.
    pub fn find(&self, query: &Query<'_>) -> Result<Found<'_>, Miss> {
        if !query.path.starts_with('/') {
            return Err(Miss::BadPath("does not begin with a slash"));
        }
        let canonical = path::canonical(query.path).map_err(Miss::BadPath)?;
        let lenient = path::lenient(&canonical).map_err(Miss::BadPath)?;
        let (host, entry) = self.entry(query, &canonical)?;
        if let Some(lenient) = lenient {
            let other = self.entry(query, &lenient).ok();
            if other.is_some_and(|(_, other)| !Arc::ptr_eq(&other.rule.action, &entry.rule.action))
                || !entry.may_serve(&lenient)
            {
                return Err(Miss::BadPath("matches another rule once it is decoded"));
            }
        }
        let requires_https = !query.https
            && (entry.claim.forbids_http
                || (entry.claim.redirects && entry.is_owner && !host.certificates.is_empty()))
            && !canonical.starts_with(CHALLENGE_PREFIX);
        Ok(Found { rule: &entry.rule, requires_https })
    }

    fn entry(&self, query: &Query<'_>, path: &str) -> Result<(&Host, &Entry), Miss> {
        let mut owner: Option<&str> = None;
        for (host, is_deep) in self.matching(query.host) {
            let applies = |entry: &&Entry| {
                entry.has_scheme(query.https)
                    && entry.rule.matcher.matches(query.method, path, query.query, query.headers)
                    && (entry.claim.any_depth || !is_deep)
                    && !entry.claim.excluded.iter().any(|key| host::covers(key, query.host))
                    && entry.may_serve(path)
                    // Requests that the host's own rules do not match must not fall through to another namespace's
                    // wildcard.
                    && owner.is_none_or(|owner| entry.rule.source.namespace() == owner)
            };
            if let Some(entry) = host.entries.iter().find(applies) {
                return Ok((host, entry));
            }
            owner = owner.or(Some(&*host.owner));
        }
        Err(if owner.is_some() { Miss::NoRule } else { Miss::UnknownHost })
    }

    /// The TLS Secrets for a server name, which is empty if the client sent none.
    pub fn certificates(&self, name: &str) -> &[Id] {
        let mut hosts = self.matching(name).map(|(host, _)| host).peekable();
        let Some(first) = hosts.peek().copied() else { return &[] };
        let found = hosts.find(|host| host.owner == first.owner && !host.certificates.is_empty());
        found.map(|host| host.certificates.as_slice()).unwrap_or_default()
    }

    /// Whether the host's owner has requested an ACME certificate.
    pub fn uses_acme(&self, name: &str) -> bool {
        self.hosts.get(name).is_some_and(|host| host.acme)
    }

    pub(crate) fn is_owner(&self, claim: &Claim) -> bool {
        self.hosts.get(&claim.host).is_some_and(|host| host.owner == claim.owner)
    }

    /// The parts of a claim that older claims take precedence over.
    pub(crate) fn conflicts(&self, claim: &Arc<Claim>) -> Vec<Problem> {
        let Some(host) = self.hosts.get(&claim.host) else { return Vec::new() };
        let (name, mut problems) = (host::pattern(&claim.host), Vec::new());
        if host.owner != claim.owner && !claim.certificates.is_empty() {
            let message = format!(
                "host {name} is not served over HTTPS: namespace {} has an older claim on it",
                host.owner
            );
            problems.push(Problem::new("HostConflict", message));
        }
        let own = host.entries.iter().enumerate().filter(|(_, entry)| Arc::ptr_eq(&entry.claim, claim));
        for (index, entry) in own {
            let hides = |other: &&Entry| {
                other.rule.source != claim.source
                    && [false, true]
                        .into_iter()
                        .any(|https| entry.has_scheme(https) && other.has_scheme(https))
                    && other.rule.matcher.covers(&entry.rule.matcher)
            };
            if let Some(winner) = host.entries[..index].iter().find(hides) {
                let why =
                    if winner.claim.closes_host { "closes the host" } else { "has an older claim on it" };
                let (matcher, winner) = (&entry.rule.matcher, &winner.rule.source);
                let message = format!("host {name}, {matcher} is not served: {winner} {why}");
                problems.push(Problem::new("HostConflict", message));
            }
        }
        problems
    }
}

impl Host {
    /// `None` without claims. The result does not depend on the order of different objects' claims.
    fn compile(mut claims: Vec<&Arc<Claim>>) -> Option<Host> {
        claims.sort_by(|one, other| (one.age, &one.source).cmp(&(other.age, &other.source)));
        let owner = Arc::clone(&claims.first()?.owner);
        let (mut ranks, mut entries) = (HashMap::new(), Vec::new());
        for claim in &claims {
            let next = ranks.len();
            let rank = *ranks.entry(&*claim.owner).or_insert(next);
            let entry =
                |rule| Entry { rule: Arc::clone(rule), claim: Arc::clone(claim), is_owner: rank == 0 };
            entries.extend(claim.rules.iter().map(|rule| (rank, entry(rule))));
        }
        entries
            .sort_by_key(|(rank, entry)| (*rank, !entry.claim.closes_host, entry.rule.matcher.precedence()));
        let mut entries: Vec<Entry> = entries.into_iter().map(|(_, entry)| entry).collect();
        entries.shrink_to_fit();
        let (owned, mut seen) = (|| claims.iter().filter(|claim| claim.owner == owner), HashSet::new());
        let certificates = owned().flat_map(|claim| &claim.certificates).filter(|id| seen.insert(*id));
        let (certificates, acme) = (certificates.cloned().collect(), owned().any(|claim| claim.acme));
        let any_depth = claims.iter().any(|claim| claim.any_depth);
        Some(Host { owner, entries, certificates, acme, any_depth })
    }
}

impl Entry {
    fn has_scheme(&self, https: bool) -> bool {
        if https { self.claim.https && self.is_owner } else { self.claim.http }
    }

    /// Control of `/.well-known/` is enough to obtain a certificate for the host, so only the owner may serve it.
    fn may_serve(&self, path: &str) -> bool {
        self.is_owner || !path::has_prefix(path, "/.well-known")
    }
}
