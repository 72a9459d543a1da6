//! The admission chain, which every write passes: those of API clients, of controllers and of the scheduler.
//!
//! | step | where |
//! |---|---|
//! | 1. Namespace lifecycle and built-in defaults | [`crate::admission`] |
//! | 2. Mutating policies, then mutating webhooks | [`Dynamic::mutate`] |
//! | 3. Built-in defaults again, and built-in checks | [`crate::admission`] |
//! | 4. Schema validation | `isopod_spec` |
//! | 5. Validating plugins | [`Plugin`] |
//! | 6. Validating policies, then validating webhooks | [`Dynamic::validate`] |
//! | 7. Resource quotas | [`Quota`] |
//!
//! Steps 1 and 2 are skipped unless a rule of a mutating policy or webhook matches. A delete, a connection, and a
//! subresource whose body is not the object pass steps 2 and 6 only.

use std::sync::Arc;

use futures::future::BoxFuture;
use isopod_raft_store::{Snapshot, Txn, TxnResponse};
use isopod_spec::resource::{Kind, Object, Target};
use isopod_spec::status::Status;
use serde_json::{Value, json};

use super::{Commit, ConversionWebhook, Objects, TRIES_MAX};
use crate::admission::{Notes, Plugin, Quota, Request, Requester};
use crate::stored::corrupt;

/// The steps that other crates provide.
#[derive(Default)]
pub struct Chain {
    /// Validating plugins, in order.
    pub plugins: Vec<Box<dyn Plugin>>,
    /// Policies and webhooks.
    pub dynamic: Option<Box<dyn Dynamic>>,
    /// Resource quotas.
    pub quota: Option<Box<dyn Quota>>,
}

/// Admission that API objects configure: policies and webhooks.
pub trait Dynamic: Send + Sync {
    /// Which steps have a rule for such a request. It must be cheap, and ignores names and selectors.
    fn phases(&self, objects: &Objects, snapshot: &Snapshot, attributes: &Attributes<'_>) -> Phases;

    /// Changes [`Review::object`] or denies the request. Returns whether it changed the object.
    fn mutate<'a>(&'a self, review: &'a mut Review<'_>) -> BoxFuture<'a, Result<bool, Status>>;

    /// Allows or denies the request.
    fn validate<'a>(&'a self, review: &'a Review<'_>) -> BoxFuture<'a, Result<(), Status>>;

    /// Sends custom objects to a conversion webhook, and returns the objects in its response.
    fn convert<'a>(
        &'a self,
        webhook: &'a ConversionWebhook,
        objects: &'a [Value],
        api_version: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Value>, String>>;
}

/// Which steps of [`Dynamic`] admission may apply to a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Phases {
    /// A mutating policy or webhook.
    pub mutates: bool,
    /// A validating policy or webhook.
    pub validates: bool,
    /// A webhook of either kind.
    pub calls_webhook: bool,
}

/// The operation of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Creates an object, or posts to a subresource such as `eviction`.
    Create,
    /// Updates or patches an object.
    Update,
    /// Deletes an object.
    Delete,
    /// Opens a connection, as `exec` and `proxy` do.
    Connect,
}

impl Operation {
    /// Its name in rules and reviews.
    pub fn as_str(self) -> &'static str {
        match self {
            Operation::Create => "CREATE",
            Operation::Update => "UPDATE",
            Operation::Delete => "DELETE",
            Operation::Connect => "CONNECT",
        }
    }
}

/// The request attributes that rules match on.
#[derive(Debug, Clone, Copy)]
pub struct Attributes<'a> {
    /// The resource, in the version of the request.
    pub kind: &'a Kind,
    /// The subresource, or empty.
    pub subresource: &'a str,
    /// The operation.
    pub operation: Operation,
    /// Empty for cluster-scoped kinds.
    pub namespace: &'a str,
    /// Empty while a name has yet to be generated.
    pub name: &'a str,
    /// Whether it is a dry run.
    pub commit: Commit,
}

/// A request with its objects as JSON.
pub struct Review<'a> {
    /// The handle through which the request writes. It holds the requester.
    pub objects: &'a Objects,
    /// The state on which the request is based.
    pub snapshot: &'a Snapshot,
    /// The request's attributes.
    pub attributes: Attributes<'a>,
    /// The request's body; null for a delete.
    pub object: Value,
    /// The stored object; null unless it is updated or deleted.
    pub old: Value,
    /// `CreateOptions`, `UpdateOptions` or `DeleteOptions`; null for a connection.
    pub options: Value,
}

/// An object as JSON, with `apiVersion`, `kind` and its resourceVersion.
pub fn to_json(kind: &Kind, object: &dyn Object) -> Result<Value, Status> {
    let mut text = Vec::new();
    kind.append_object(&mut text, &object.to_stored(), None);
    let mut json: Value = serde_json::from_slice(&text).map_err(|error| corrupt(&error))?;
    if let Some(version) = &object.meta().resource_version {
        json["metadata"]["resourceVersion"] = version.as_str().into();
    }
    Ok(json)
}

/// The object as the body of a request for these attributes.
fn body(attributes: &Attributes<'_>, object: Option<&dyn Object>) -> Result<Value, Status> {
    match object {
        None => Ok(Value::Null),
        Some(object) if attributes.subresource == "scale" => Ok(json!(object.scale())),
        Some(object) => to_json(attributes.kind, object),
    }
}

impl Objects {
    /// Sets the chain of this handle and all of its clones. Call it once, before the first write.
    pub fn install(&self, chain: Chain) {
        let plugins: Vec<&str> = chain.plugins.iter().map(|plugin| plugin.name()).collect();
        tracing::debug!(?plugins, "installing the admission chain");
        assert!(self.chain.set(chain).is_ok(), "the admission chain is installed once");
    }

    /// A handle for an API request. Admission sees `requester`, and reports to `notes`.
    #[must_use]
    pub fn on_behalf_of(self, requester: Requester, notes: Notes) -> Objects {
        Objects { requester: Arc::new(requester), notes, ..self }
    }

    /// The user who writes through this handle.
    pub fn requester(&self) -> &Requester {
        &self.requester
    }

    /// Where admission reports warnings and audit annotations.
    pub fn notes(&self) -> &Notes {
        &self.notes
    }

    /// Runs policies and webhooks on a request whose body is not a stored object, such as an eviction or the options of
    /// `exec`. Returns the body if they changed it. `body` is called only if a rule matches.
    pub async fn admit_other(
        &self,
        attributes: Attributes<'_>,
        body: impl FnOnce() -> Value,
    ) -> Result<Option<Value>, Status> {
        if self.phases(&self.store.snapshot(), &attributes) == Phases::default() {
            return Ok(None);
        }
        let object = body();
        let snapshot = self.linearizable().await?;
        let mut review = Review { object, ..self.review(&snapshot, attributes, None, None)? };
        Ok(self.mutate_and_validate(&mut review).await?.then_some(review.object))
    }

    /// A handle for the writes that carry out an admitted request, which policies and webhooks do not see.
    pub(super) fn without_dynamic(&self) -> Objects {
        Objects { skips_dynamic: true, ..self.clone() }
    }

    pub(super) fn dynamic(&self) -> Option<&dyn Dynamic> {
        self.chain.get()?.dynamic.as_deref()
    }

    pub(super) fn phases(&self, snapshot: &Snapshot, attributes: &Attributes<'_>) -> Phases {
        let dynamic = self.dynamic().filter(|_| !self.skips_dynamic);
        dynamic.map(|dynamic| dynamic.phases(self, snapshot, attributes)).unwrap_or_default()
    }

    /// The initial state for a write, and whether it is the newest. A local snapshot normally suffices, since
    /// rejections are rechecked and commits are conditional. A dry run never commits, and a retry would call webhooks
    /// twice, so these use the newest state.
    pub(super) async fn initial_state(
        &self,
        attributes: &Attributes<'_>,
    ) -> Result<(Snapshot, bool), Status> {
        let snapshot = self.store.snapshot();
        let phases = self.phases(&snapshot, attributes);
        let calls_out =
            phases.mutates || phases.calls_webhook || self.conversion(&snapshot, attributes.kind).is_some();
        match calls_out || attributes.commit == Commit::DryRun {
            true => Ok((self.linearizable().await?, true)),
            false => Ok((snapshot, false)),
        }
    }

    pub(super) fn review<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        attributes: Attributes<'a>,
        object: Option<&dyn Object>,
        old: Option<&dyn Object>,
    ) -> Result<Review<'a>, Status> {
        let options = |kind: &str| json!({"apiVersion": "meta.k8s.io/v1", "kind": kind});
        let mut options = match attributes.operation {
            Operation::Create => options("CreateOptions"),
            Operation::Update => options("UpdateOptions"),
            Operation::Delete => options("DeleteOptions"),
            Operation::Connect => Value::Null,
        };
        if object.is_some() {
            options["fieldManager"] = Value::from(&*self.manager);
        }
        if attributes.commit == Commit::DryRun {
            options["dryRun"] = json!(["All"]);
        }
        let (object, old) = (body(&attributes, object)?, body(&attributes, old)?);
        Ok(Review { objects: self, snapshot, attributes, object, old, options })
    }

    /// Steps 2 and 6. Returns whether the body changed.
    pub(super) async fn mutate_and_validate(&self, review: &mut Review<'_>) -> Result<bool, Status> {
        let Some(dynamic) = self.dynamic() else { return Ok(false) };
        let changed = dynamic.mutate(review).await?;
        dynamic.validate(review).await?;
        Ok(changed)
    }

    /// Step 2. Returns the object if it changed.
    pub(super) async fn mutate(
        &self,
        snapshot: &Snapshot,
        attributes: Attributes<'_>,
        object: &dyn Object,
        old: Option<&dyn Object>,
    ) -> Result<Option<Box<dyn Object>>, Status> {
        let Some(dynamic) = self.dynamic() else { return Ok(None) };
        let mut object = object.boxed_clone();
        object.set_defaults();
        object.meta_mut().managed_fields = None;
        if attributes.kind.namespaced() && object.namespace().is_empty() {
            object.meta_mut().namespace = Some(attributes.namespace.to_owned());
        }
        let mut review = self.review(snapshot, attributes, Some(object.as_ref()), old)?;
        if !dynamic.mutate(&mut review).await? {
            return Ok(None);
        }
        if attributes.subresource != "scale" {
            return attributes.kind.decode_value(&review.object).map(Some);
        }
        let replicas = review.object["spec"]["replicas"].as_i64().unwrap_or(0);
        object.set_replicas(
            i32::try_from(replicas)
                .map_err(|_| Status::internal("a mutation set spec.replicas out of range"))?,
        );
        Ok(Some(object))
    }

    /// Step 6.
    pub(super) async fn validate(
        &self,
        attributes: Attributes<'_>,
        request: &Request<'_>,
    ) -> Result<(), Status> {
        let Some(dynamic) = self.dynamic() else { return Ok(()) };
        let attributes = Attributes { name: request.object.name(), ..attributes };
        let review = self.review(request.snapshot, attributes, Some(request.object), request.old)?;
        dynamic.validate(&review).await
    }

    pub(super) fn request<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        attributes: Attributes<'a>,
        target: Target,
        object: &'a dyn Object,
        old: Option<&'a dyn Object>,
    ) -> Request<'a> {
        let Attributes { kind, namespace, commit, .. } = attributes;
        let (requester, notes, dry_run) = (&*self.requester, &self.notes, commit == Commit::DryRun);
        Request { snapshot, kind, target, namespace, object, old, requester, dry_run, notes }
    }

    /// Step 5.
    pub(super) fn run_plugins(&self, request: &Request<'_>) -> Result<(), Status> {
        let mut plugins = self.chain.get().into_iter().flat_map(|chain| &chain.plugins);
        plugins.try_for_each(|plugin| plugin.validate(request))
    }

    /// Step 7, and the commit. Returns `None` for a dry run. A failed compare in the response is one of `txn`.
    pub(super) async fn commit_within_quota(
        &self,
        request: &Request<'_>,
        txn: Txn,
    ) -> Result<Option<TxnResponse>, Status> {
        let quota = self.chain.get().and_then(|chain| chain.quota.as_deref());
        for attempt in 0..TRIES_MAX {
            let reserved = match quota {
                Some(quota) => quota.reserve(request, attempt).await?,
                None => Txn::default(),
            };
            if request.dry_run {
                return Ok(None);
            }
            let compares = [txn.compares.as_slice(), reserved.compares.as_slice()].concat();
            let ops = [txn.ops.as_slice(), reserved.ops.as_slice()].concat();
            let response = self.propose(Txn { compares, ops }).await?;
            if response.failed.is_none_or(|failed| failed < txn.compares.len()) {
                return Ok(Some(response));
            }
            self.caught_up(&response).await?;
        }
        Err(Status::server_timeout(request.kind, "quota evaluation", 1))
    }
}
