//! Compiles admission policies and their bindings, and finds a binding's parameters.

use std::collections::BTreeMap;
use std::sync::Arc;

use isopod_raft_store::{Entry, KeyRange};
use isopod_spec::apiextensions::expressions::Expression;
use isopod_spec::resource::visit_labels;
use isopod_spec::selector::Selector;
use isopod_spec::status::Reason;
use isopod_storage::objects::chain::{Attributes, Review};
use k8s_openapi::api::admissionregistration::v1::{
    MutatingAdmissionPolicy, MutatingAdmissionPolicyBinding, ParamKind, ParamRef, ValidatingAdmissionPolicy,
    ValidatingAdmissionPolicyBinding, ValidatingAdmissionPolicySpec,
};
use serde_json::Value;

use crate::matcher::{Match, Matcher, Owner};

/// Maximum number of parameter objects per binding. The policy is evaluated once for each.
const PARAMS_MAX: usize = 1000;

/// A validating or a mutating policy.
pub(crate) struct Policy {
    pub(crate) name: String,
    pub(crate) mutates: bool,
    pub(crate) reinvokes: bool,
    pub(crate) fails_open: bool,
    matcher: Matcher,
    param_kind: Option<ParamKind>,
    pub(crate) conditions: Vec<Expression>,
    pub(crate) variables: Vec<(String, Expression)>,
    pub(crate) validations: Vec<Validation>,
    /// Audit annotation keys and their value expressions.
    pub(crate) annotations: Vec<(String, Expression)>,
    pub(crate) mutations: Vec<Mutation>,
}

pub(crate) struct Validation {
    pub(crate) rule: Expression,
    pub(crate) message: Option<String>,
    pub(crate) message_expression: Option<Expression>,
    pub(crate) reason: Reason,
}

pub(crate) enum Mutation {
    ApplyConfiguration(Expression),
    JsonPatch(Expression),
}

pub(crate) struct Binding {
    pub(crate) name: String,
    pub(crate) mutates: bool,
    pub(crate) policy: String,
    pub(crate) actions: Vec<String>,
    matcher: Matcher,
    param_ref: Option<ParamRef>,
}

/// A binding with its policy.
pub(crate) struct Bound {
    pub(crate) policy: Arc<Policy>,
    pub(crate) binding: Arc<Binding>,
}

impl Policy {
    pub(crate) fn validating(policy: ValidatingAdmissionPolicy) -> Policy {
        let spec = policy.spec.unwrap_or_default();
        let declared = spec.variables.unwrap_or_default();
        let compile = |text: &str| Expression::of_policy(text, &declared);
        let validations = spec.validations.into_iter().flatten().map(|validation| Validation {
            rule: compile(&validation.expression),
            message: validation.message,
            message_expression: validation.message_expression.as_deref().map(compile),
            reason: match validation.reason.as_deref() {
                Some("Forbidden") => Reason::Forbidden,
                Some("Unauthorized") => Reason::Unauthorized,
                Some("RequestEntityTooLarge") => Reason::RequestEntityTooLarge,
                _ => Reason::Invalid,
            },
        });
        let annotations = spec.audit_annotations.iter().flatten();
        Policy {
            name: policy.metadata.name.unwrap_or_default(),
            mutates: false,
            reinvokes: false,
            fails_open: spec.failure_policy.as_deref() == Some("Ignore"),
            matcher: Matcher::new(Owner::Policy, spec.match_constraints.unwrap_or_default()),
            param_kind: spec.param_kind,
            conditions: spec.match_conditions.iter().flatten().map(|own| compile(&own.expression)).collect(),
            variables: Expression::of_variables(&declared),
            validations: validations.collect(),
            annotations: annotations.map(|own| (own.key.clone(), compile(&own.value_expression))).collect(),
            mutations: Vec::new(),
        }
    }

    pub(crate) fn mutating(policy: MutatingAdmissionPolicy) -> Policy {
        let spec = policy.spec.unwrap_or_default();
        let declared = spec.variables.as_deref().unwrap_or_default();
        let compile = |text: Option<String>| Expression::of_policy(&text.unwrap_or_default(), declared);
        let mutations =
            spec.mutations.into_iter().flatten().map(|mutation| match mutation.patch_type.as_str() {
                "JSONPatch" => {
                    Mutation::JsonPatch(compile(mutation.json_patch.and_then(|own| own.expression)))
                }
                _ => Mutation::ApplyConfiguration(compile(
                    mutation.apply_configuration.and_then(|own| own.expression),
                )),
            });
        let mutations = mutations.collect();
        let common = ValidatingAdmissionPolicySpec {
            failure_policy: spec.failure_policy,
            match_conditions: spec.match_conditions,
            match_constraints: spec.match_constraints,
            param_kind: spec.param_kind,
            variables: spec.variables,
            ..ValidatingAdmissionPolicySpec::default()
        };
        let common =
            ValidatingAdmissionPolicy { metadata: policy.metadata, spec: Some(common), status: None };
        let reinvokes = spec.reinvocation_policy.as_deref() == Some("IfNeeded");
        Policy { mutates: true, reinvokes, mutations, ..Policy::validating(common) }
    }
}

impl Binding {
    pub(crate) fn validating(binding: ValidatingAdmissionPolicyBinding) -> Binding {
        Binding {
            name: binding.metadata.name.unwrap_or_default(),
            mutates: false,
            policy: binding.spec.policy_name,
            actions: binding.spec.validation_actions,
            matcher: Matcher::new(Owner::Binding, binding.spec.match_resources.unwrap_or_default()),
            param_ref: binding.spec.param_ref,
        }
    }

    pub(crate) fn mutating(binding: MutatingAdmissionPolicyBinding) -> Binding {
        let spec = binding.spec.unwrap_or_default();
        Binding {
            name: binding.metadata.name.unwrap_or_default(),
            mutates: true,
            policy: spec.policy_name.unwrap_or_default(),
            actions: Vec::new(),
            matcher: Matcher::new(Owner::Binding, spec.match_resources.unwrap_or_default()),
            param_ref: spec.param_ref,
        }
    }
}

impl Bound {
    pub(crate) fn may_match(&self, attributes: &Attributes<'_>) -> bool {
        self.policy.matcher.may_match(attributes) && self.binding.matcher.may_match(attributes)
    }

    pub(crate) fn matches(&self, review: &Review<'_>) -> Option<Match> {
        self.policy.matcher.matches(review).filter(|_| self.binding.matcher.matches(review).is_some())
    }

    /// The value of `params` for each evaluation: null once, if the policy or the binding names none.
    pub(crate) async fn params(&self, review: &Review<'_>) -> Result<Vec<Value>, String> {
        let (Some(ParamKind { api_version, kind }), Some(reference)) =
            (&self.policy.param_kind, &self.binding.param_ref)
        else {
            return Ok(vec![Value::Null]);
        };
        let (api_version, name) =
            (api_version.as_deref().unwrap_or_default(), kind.as_deref().unwrap_or_default());
        let Some(kind) = review.objects.kinds().by_kind(api_version, name).cloned() else {
            let why =
                format!("failed to find resource referenced by paramKind: '{api_version}, Kind={name}'");
            return Err(format!("failed to configure policy: {why}"));
        };
        let misconfigured = |why: &str| format!("failed to configure binding: {why}");
        let namespace = match (kind.namespaced(), reference.namespace.as_deref()) {
            (false, Some(_)) => {
                return Err(misconfigured(
                    "paramRef.namespace must not be provided for a cluster-scoped `paramKind`",
                ));
            }
            (true, None) if !review.attributes.kind.namespaced() => {
                return Err(misconfigured(
                    "cannot use namespaced paramRef in policy binding that matches cluster-scoped resources",
                ));
            }
            (_, given) => given.unwrap_or(review.attributes.namespace),
        };
        let range = match &reference.name {
            Some(name) => KeyRange::key(kind.key(namespace, name)),
            None => KeyRange::prefix(kind.prefix(Some(namespace))),
        };
        let mut entries: Vec<Entry> = review.snapshot.range(&range).map(|(_, entry)| entry.clone()).collect();
        if let Some(selector) = &reference.selector {
            let selector = Selector::of(Some(selector));
            entries.retain(|entry| selector.matches(Some(&labels(entry))));
        }
        if entries.len() > PARAMS_MAX {
            return Err(misconfigured(&format!("paramRef selects more than {PARAMS_MAX} objects")));
        }
        if entries.is_empty() && reference.parameter_not_found_action.as_deref() == Some("Deny") {
            return Err(misconfigured(
                "no params found for policy binding with `Deny` parameterNotFoundAction",
            ));
        }
        Box::pin(review.objects.convert_entries(&kind, &mut entries))
            .await
            .map_err(|status| misconfigured(&status.message))?;
        let parse = |entry: &Entry| serde_json::from_slice(&kind.object_json(&entry.value, entry.modified.0));
        entries.iter().map(parse).collect::<Result<_, _>>().map_err(|error| misconfigured(&error.to_string()))
    }

    /// Kubernetes' message for a denial. `subject` is the name of the policy kind in that message.
    pub(crate) fn denial(&self, subject: &str, why: &str) -> String {
        format!("{subject} '{}' with binding '{}' denied request: {why}", self.policy.name, self.binding.name)
    }
}

fn labels(entry: &Entry) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    visit_labels(&entry.value, |name, value| drop(labels.insert(name.to_owned(), value.to_owned())));
    labels
}
