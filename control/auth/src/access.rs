//! Authenticates and authorizes every API request.
//!
//! Each member keeps an index of RBAC objects and pods from a watch, so a decision reads nothing from the store and its
//! cost depends only on the caller's roles.

mod audit;
mod follow;
mod identify;

use std::ops::ControlFlow;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use isopod_raft_store::{Revision, Store};
use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::attributes::Attributes;
use crate::authorize::{self, Decision};
use crate::identity::{Identity, MASTERS};
use crate::node::Pods;
use crate::oidc;
use crate::rbac::{Policy, escalation};
use crate::tokens::{SigningKey, Tokens};

/// How long a refused caller waits for the index to reach the state that this member has: what was granted before the
/// request counts.
const CATCH_UP: Duration = Duration::from_secs(1);

/// Who may do what. Cloning costs a pointer.
#[derive(Clone)]
pub struct Access {
    shared: Arc<Shared>,
}

struct Shared {
    store: Store,
    tokens: Tokens,
    oidc: OnceLock<Arc<oidc::Authenticator>>,
    policy: ArcSwap<Policy>,
    /// Never held while anything waits or can panic.
    pods: RwLock<Pods>,
    /// The revision that policy and pods are of.
    seen: watch::Sender<Revision>,
}

impl Access {
    /// Decides by what is in the store now; [`Access::run`] keeps it up to date. Tokens are signed with `key`.
    pub fn new(store: Store, key: SigningKey) -> Access {
        let access = Access {
            shared: Arc::new(Shared {
                tokens: Tokens::new(key),
                oidc: OnceLock::new(),
                policy: ArcSwap::default(),
                pods: RwLock::default(),
                seen: watch::Sender::new(Revision::default()),
                store,
            }),
        };
        access.shared.read_all(&access.shared.store.snapshot());
        access
    }

    /// Also accepts the tokens of an OpenID Connect provider. Only the first call has an effect.
    pub fn accept_oidc(&self, authenticator: Arc<oidc::Authenticator>) {
        self.shared.oidc.get_or_init(|| authenticator);
    }

    /// Follows the store until `shutdown`, or until it is closed.
    pub async fn run(self, shutdown: CancellationToken) {
        shutdown.run_until_cancelled(self.shared.follow()).await;
    }

    /// This member's current state.
    pub fn state(&self) -> isopod_raft_store::Snapshot {
        self.shared.store.snapshot()
    }

    /// Makes tokens, and knows those that it made.
    pub fn tokens(&self) -> &Tokens {
        &self.shared.tokens
    }

    /// May the caller do this?
    pub async fn authorize(&self, identity: &Identity, attributes: &Attributes<'_>) -> Decision {
        let decision = self.decide_when_current(identity, attributes).await;
        audit::decided(attributes, &decision);
        decision
    }

    async fn decide_when_current(&self, identity: &Identity, attributes: &Attributes<'_>) -> Decision {
        if attributes.hands_on_rights() {
            // What its rules give is decided later, where nothing can be waited for.
            self.caught_up().await;
        }
        let seen = *self.shared.seen.borrow();
        let decision = self.shared.decide(identity, attributes);
        if decision == Decision::Allow {
            return decision;
        }
        self.caught_up().await;
        // The index may also have moved on before there was anything to wait for.
        let is_outdated = *self.shared.seen.borrow() != seen;
        if is_outdated { self.shared.decide(identity, attributes) } else { decision }
    }

    /// The same, with the reason why when it may.
    pub async fn grant(&self, identity: &Identity, attributes: &Attributes<'_>) -> Option<String> {
        self.caught_up().await;
        self.shared.with_pods(identity, |pods| {
            authorize::grant(&self.shared.policy.load(), pods, identity, attributes)
        })
    }

    /// All rules that the caller has in a namespace.
    pub async fn rules(&self, identity: &Identity, namespace: &str) -> Vec<PolicyRule> {
        self.caught_up().await;
        let mut rules = Vec::new();
        self.shared.policy.load().visit_rules(identity, namespace, |rule| {
            rules.push(rule.clone());
            ControlFlow::Continue(())
        });
        rules
    }

    /// Whether the caller has all of `rules`; `Err` is the clause of a Forbidden answer.
    pub fn may_hand_on(
        &self,
        identity: &Identity,
        namespace: &str,
        rules: &[PolicyRule],
    ) -> Result<(), String> {
        if identity.is_in(MASTERS) {
            return Ok(());
        }
        escalation::may_hand_on(&self.shared.policy.load(), identity, namespace, rules)
    }

    /// The rules that a binding in `namespace` (empty: of the cluster) to this role hands on.
    pub fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Arc<Vec<PolicyRule>>> {
        self.shared.policy.load().rules_of(role, namespace).cloned()
    }

    /// Decides without waiting for anything.
    pub fn allows(&self, identity: &Identity, attributes: &Attributes<'_>) -> bool {
        self.shared.decide(identity, attributes) == Decision::Allow
    }

    /// Waits for what this member has applied; false if the index has not reached it in time.
    pub async fn caught_up(&self) -> bool {
        let newest = self.shared.store.snapshot().revision();
        let mut seen = self.shared.seen.subscribe();
        if *seen.borrow() >= newest {
            return true;
        }
        let reached = seen.wait_for(|seen| *seen >= newest);
        tokio::time::timeout(CATCH_UP, reached).await.is_ok()
    }
}

impl Shared {
    fn decide(&self, identity: &Identity, attributes: &Attributes<'_>) -> Decision {
        self.with_pods(identity, |pods| authorize::authorize(&self.policy.load(), pods, identity, attributes))
    }

    /// Only nodes' rights depend on pods.
    fn with_pods<T>(&self, identity: &Identity, decide: impl FnOnce(&Pods) -> T) -> T {
        match identity.node() {
            Some(_) => decide(&self.pods.read().unwrap_or_else(PoisonError::into_inner)),
            None => decide(&Pods::default()),
        }
    }
}
