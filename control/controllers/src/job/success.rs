//! Evaluates the success policy of an Indexed Job.

use k8s_openapi::api::batch::v1::JobSpec;

use super::indexes::Indexes;
use super::status::Cause;

/// The first rule that holds, if there is one.
pub(super) fn met(spec: &JobSpec, completed: &Indexes) -> Option<Cause> {
    let rules = spec.success_policy.as_ref().map(|policy| policy.rules.as_slice()).unwrap_or_default();
    let met = rules.iter().position(|rule| {
        let named = rule.succeeded_indexes.as_deref();
        let named = named.map(|text| Indexes::parse(text, spec.completions.unwrap_or(0)));
        let reached = match &named {
            Some(named) => completed.shared_with(named),
            None => completed.len(),
        };
        match (rule.succeeded_count, named) {
            (Some(count), _) => reached >= usize::try_from(count).unwrap_or(0),
            (None, Some(named)) => reached == named.len(),
            (None, None) => false,
        }
    });
    met.map(|index| Cause::new("SuccessPolicy", format!("Matched rules at index {index}")))
}
