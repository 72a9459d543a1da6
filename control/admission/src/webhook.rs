//! Calls a mutating or validating admission webhook with an `AdmissionReview`, and applies its response.

mod response;

use std::time::Duration;

use isopod_auth::Access;
use isopod_service_client::Network;
use isopod_spec::apiextensions::expressions::{Evaluator, Expression};
use isopod_spec::patch::{self, PatchType};
use isopod_spec::status::Status;
use isopod_storage::objects::chain::Review;
use isopod_storage::objects::new_uid;
use k8s_openapi::api::admissionregistration::v1::{
    MatchResources, MutatingWebhook, NamedRuleWithOperations, ValidatingWebhook,
};
use serde_json::{Value, json};

use self::response::Reply;
use crate::endpoint::{Endpoint, review_version};
use crate::matcher::{Matcher, Owner};
use crate::view::{Inputs, View, conditions_hold};

pub(crate) struct Webhook {
    name: String,
    configuration: String,
    pub(crate) mutates: bool,
    pub(crate) reinvokes: bool,
    pub(crate) matcher: Matcher,
    conditions: Vec<Expression>,
    fails_open: bool,
    api_version: String,
    endpoint: Endpoint,
}

/// The round of invocation, and the webhook's position in it. Audit annotations are keyed by them.
type Position = (usize, usize);

impl Webhook {
    pub(crate) fn validating(network: &Network, configuration: &str, hook: ValidatingWebhook) -> Webhook {
        let rules = hook.rules.into_iter().flatten().map(|rule| NamedRuleWithOperations {
            api_groups: rule.api_groups,
            api_versions: rule.api_versions,
            operations: rule.operations,
            resource_names: None,
            resources: rule.resources,
            scope: rule.scope,
        });
        let resources = MatchResources {
            exclude_resource_rules: None,
            match_policy: hook.match_policy,
            namespace_selector: hook.namespace_selector,
            object_selector: hook.object_selector,
            resource_rules: Some(rules.collect()),
        };
        let timeout = Duration::from_secs(hook.timeout_seconds.unwrap_or(10).unsigned_abs().into());
        let conditions = hook.match_conditions.iter().flatten();
        Webhook {
            name: hook.name,
            configuration: configuration.to_owned(),
            mutates: false,
            reinvokes: false,
            matcher: Matcher::new(Owner::Webhook, resources),
            conditions: conditions.map(|condition| Expression::of_webhook(&condition.expression)).collect(),
            fails_open: hook.failure_policy.as_deref() == Some("Ignore"),
            api_version: format!("admission.k8s.io/{}", review_version(&hook.admission_review_versions)),
            endpoint: Endpoint::new(network, &hook.client_config, timeout),
        }
    }

    pub(crate) fn mutating(network: &Network, configuration: &str, hook: MutatingWebhook) -> Webhook {
        let reinvokes = hook.reinvocation_policy.as_deref() == Some("IfNeeded");
        let common =
            serde_json::from_value(json!(hook)).expect("a validating webhook has a subset of the fields");
        Webhook { mutates: true, reinvokes, ..Webhook::validating(network, configuration, common) }
    }

    pub(crate) async fn validate(
        &self,
        review: &Review<'_>,
        access: &Access,
        index: usize,
    ) -> Result<(), Status> {
        let Some(found) = self.matcher.matches(review) else { return Ok(()) };
        let view = View::new(review, access, &found).await?;
        if self.applies(&view)? {
            self.call(&view, (0, index)).await?;
        }
        Ok(())
    }

    /// Returns whether the object changed; `None` if the webhook does not apply.
    pub(crate) async fn mutate(
        &self,
        review: &mut Review<'_>,
        access: &Access,
        (round, index): Position,
    ) -> Result<Option<bool>, Status> {
        let Some(found) = self.matcher.matches(review) else { return Ok(None) };
        let view = View::new(review, access, &found).await?;
        if !self.applies(&view)? {
            return Ok(None);
        }
        let mutated = match self.call(&view, (round, index)).await? {
            Some(patch) => Some(self.patched(&view, &patch).await?),
            None => None,
        };
        drop(view);
        let mutated = mutated.filter(|mutated| *mutated != review.object);
        let changed = mutated.is_some();
        let note = json!({"configuration": self.configuration, "webhook": self.name, "mutated": changed});
        let key = format!("mutation.webhook.admission.k8s.io/round_{round}_index_{index}");
        review.objects.notes().annotate(&key, note.to_string());
        if let Some(mutated) = mutated {
            review.object = mutated;
        }
        Ok(Some(changed))
    }

    fn applies(&self, view: &View<'_>) -> Result<bool, Status> {
        if self.conditions.is_empty() {
            return Ok(true);
        }
        let inputs = Inputs { view, params: &Value::Null };
        match conditions_hold(&self.conditions, &mut Evaluator::new(&inputs, &[])) {
            Ok(hold) => Ok(hold),
            Err(_) if self.fails_open => Ok(false),
            Err(error) => {
                Err(view.forbidden(&format!("failed matchConditions of webhook {:?}: {error}", self.name)))
            }
        }
    }

    /// Returns the JSON patch of a response that allows the request.
    async fn call(&self, view: &View<'_>, (round, index): Position) -> Result<Option<Vec<u8>>, Status> {
        let (uid, mut request, notes) = (new_uid(), view.request(), view.review.objects.notes());
        request["uid"] = json!(uid);
        request["object"] = Value::clone(&view.object);
        request["oldObject"] = Value::clone(&view.old);
        let mut review = json!({"apiVersion": self.api_version, "kind": "AdmissionReview"});
        review["request"] = request;
        let reply = self.endpoint.post::<Reply>(&review).await;
        let verdict = match reply.and_then(|reply| reply.verify(&self.api_version, &uid, self.mutates)) {
            Ok(verdict) => verdict,
            Err(error) if self.fails_open => {
                tracing::warn!(
                    webhook = self.name,
                    configuration = self.configuration,
                    error,
                    "failed calling webhook; failing open"
                );
                let phase = if self.mutates { "mutation" } else { "validating" };
                let key = format!("failed-open.{phase}.webhook.admission.k8s.io/round_{round}_index_{index}");
                notes.annotate(&key, self.name.clone());
                return Ok(None);
            }
            Err(error) => {
                return Err(Status::internal(format!("failed calling webhook {:?}: {error}", self.name)));
            }
        };
        verdict.apply(&self.name, notes)
    }

    async fn patched(&self, view: &View<'_>, patch: &[u8]) -> Result<Value, Status> {
        let name = &self.name;
        if view.object.is_null() {
            let why = "attempted to modify the object, which is not supported for this operation";
            return Err(Status::internal(format!("admission webhook {name:?} {why}")));
        }
        let invalid = |why: String| {
            Status::internal(format!("the patch of admission webhook {name:?} is invalid: {why}"))
        };
        let patched = patch::apply(PatchType::Json, None, &view.object.to_string(), patch);
        let patched = patched.map_err(|error| invalid(error.to_string()))?;
        let patched: Value = serde_json::from_str(&patched).map_err(|error| invalid(error.to_string()))?;
        view.restore(patched).await.map_err(|status| invalid(status.message))
    }
}
