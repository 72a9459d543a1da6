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
use isopod_raft_store::{ReadError, Revision, Store};
use isopod_spec::status::Status;
use k8s_openapi::api::rbac::v1::{PolicyRule, RoleRef};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::attributes::Attributes;
use crate::authorize::{self, Decision};
use crate::identity::{ANONYMOUS, Identity, MASTERS};
use crate::node::Pods;
use crate::oidc;
use crate::rbac::{Policy, escalation};
use crate::tokens::{SigningKey, Tokens};

/// How long a denial waits for the index to catch up with this member's state, so that earlier grants take effect.
const CATCH_UP: Duration = Duration::from_secs(1);
/// How long a denial waits for a quorum to confirm this member's state.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(3);

/// Authenticates and authorizes requests. Cheap to clone.
#[derive(Clone)]
pub struct Access {
    shared: Arc<Shared>,
}

struct Shared {
    store: Store,
    tokens: Tokens,
    oidc: OnceLock<Arc<oidc::Authenticator>>,
    policy: ArcSwap<Policy>,
    /// Never held across an await or code that can panic.
    pods: RwLock<Pods>,
    /// The revision that the policy and pods reflect.
    seen: watch::Sender<Revision>,
    /// See [`Access::is_synchronized`].
    synchronized: watch::Sender<bool>,
}

impl Access {
    /// Builds the index from the store's current state; [`Access::run`] keeps it up to date. Tokens are signed with
    /// `key`.
    pub fn new(store: Store, key: SigningKey) -> Access {
        let is_voter = store.members().borrow().voters.contains(&store.id());
        let access = Access {
            shared: Arc::new(Shared {
                tokens: Tokens::new(key),
                oidc: OnceLock::new(),
                policy: ArcSwap::default(),
                pods: RwLock::default(),
                seen: watch::Sender::new(Revision::default()),
                synchronized: watch::Sender::new(is_voter),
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
        shutdown.run_until_cancelled(async { tokio::join!(self.shared.follow(), self.synchronize()) }).await;
    }

    async fn synchronize(&self) {
        while !self.is_synchronized() {
            match self.shared.store.linearizable().await {
                Err(ReadError::Closed) => return,
                Ok(_) if self.caught_up().await => _ = self.shared.synchronized.send_replace(true),
                _ => {}
            }
        }
    }

    /// False from a start without a voter's state, as after a join or the loss of the store, until the member has caught up
    /// with the leader. Its state is empty or partial meanwhile, and must not be served.
    #[doc(hidden)]
    pub fn is_synchronized(&self) -> bool {
        *self.shared.synchronized.borrow()
    }

    /// Returns once [`Access::is_synchronized`] holds.
    #[doc(hidden)]
    pub async fn synchronized(&self) {
        // The sender is in `self`, so this cannot fail.
        drop(self.shared.synchronized.subscribe().wait_for(|is_synchronized| *is_synchronized).await);
    }

    /// Waits until decisions reflect every write that any member has acknowledged. Fails with 503 if that cannot be confirmed.
    #[doc(hidden)]
    pub async fn confirm(&self) -> Result<(), Status> {
        let read = tokio::time::timeout(CONFIRM_TIMEOUT, self.shared.store.linearizable()).await;
        if matches!(read, Ok(Ok(_))) && self.caught_up().await {
            return Ok(());
        }
        Err(Status::unavailable(
            "cannot check access: this member has no quorum or is behind the others; retry, or use another member",
        ))
    }

    /// This member's current state.
    pub fn state(&self) -> isopod_raft_store::Snapshot {
        self.shared.store.snapshot()
    }

    /// Issues and verifies ServiceAccount tokens.
    pub fn tokens(&self) -> &Tokens {
        &self.shared.tokens
    }

    /// Authorizes a request. Also denies if this member cannot confirm its state.
    pub async fn authorize(&self, identity: &Identity, attributes: &Attributes<'_>) -> Decision {
        let decision = self.try_authorize(identity, attributes).await;
        decision.unwrap_or_else(|status| Decision::Deny(status.message))
    }

    /// Authorizes a request. Clients treat a denial as final, so one that stale state may have caused becomes a 503.
    #[doc(hidden)]
    pub async fn try_authorize(
        &self,
        identity: &Identity,
        attributes: &Attributes<'_>,
    ) -> Result<Decision, Status> {
        let decision = self.decide_when_current(identity, attributes).await?;
        audit::decided(attributes, &decision);
        Ok(decision)
    }

    async fn decide_when_current(
        &self,
        identity: &Identity,
        attributes: &Attributes<'_>,
    ) -> Result<Decision, Status> {
        // The escalation check runs later and cannot wait, so requests that grant permissions confirm the state first.
        if !attributes.grants_permissions() && self.allows(identity, attributes) {
            return Ok(Decision::Allow);
        }
        if identity.user == ANONYMOUS {
            // Anonymous callers must not be able to load the leader.
            self.caught_up().await;
        } else {
            Box::pin(self.confirm()).await?;
        }
        Ok(self.shared.decide(identity, attributes))
    }

    /// Authorizes a request, and returns the reason if it is allowed.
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

    /// Checks that the caller has all of `rules`; `Err` is the reason for a Forbidden response.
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

    /// The rules that a binding to this role grants in `namespace` (empty for cluster-wide).
    pub fn rules_of(&self, role: &RoleRef, namespace: &str) -> Option<Arc<Vec<PolicyRule>>> {
        self.shared.policy.load().rules_of(role, namespace).cloned()
    }

    /// Decides from the current index, without waiting.
    pub fn allows(&self, identity: &Identity, attributes: &Attributes<'_>) -> bool {
        self.shared.decide(identity, attributes) == Decision::Allow
    }

    /// Waits for the index to reach this member's applied revision; false on timeout.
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

    /// Only nodes' permissions depend on pods.
    fn with_pods<T>(&self, identity: &Identity, decide: impl FnOnce(&Pods) -> T) -> T {
        match identity.node() {
            Some(_) => decide(&self.pods.read().unwrap_or_else(PoisonError::into_inner)),
            None => decide(&Pods::default()),
        }
    }
}
