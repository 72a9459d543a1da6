//! Evicts pods, subject to their disruption budgets.
//!
//! An eviction is first recorded in the budget with a conditional write, so concurrent evictions cannot both use the
//! last allowed disruption.

use isopod_spec::resource::{Target, Typed};
use isopod_spec::selector::Selector;
use isopod_spec::status::{Cause, Reason, Status};
use isopod_spec::{helpers, registry};
use k8s_openapi::api::core::v1::{Pod, PodCondition};
use k8s_openapi::api::policy::v1::{PodDisruptionBudget, PodDisruptionBudgetStatus};
use k8s_openapi::jiff::Timestamp;

use super::{Commit, DeleteOptions, Objects, TRIES_MAX};

/// Maximum evictions that a budget records while their pods still exist.
const DISRUPTED_MAX: usize = 2000;
/// The retry delay for a recently changed budget whose status is not yet updated.
const RETRY_SECONDS: u32 = 10;
/// No `Retry-After`: it is unknown when the budget will allow an eviction, and the client would wait silently in vain.
const NO_RETRY_AFTER: u32 = 0;
const VIOLATES: &str = "Cannot evict pod as it would violate the pod's disruption budget.";

/// A budget's decision on an eviction.
#[derive(Debug, PartialEq)]
enum Verdict {
    /// The pod may be evicted without charging the budget.
    Free,
    /// The pod may be evicted once this status is written.
    Charged(Box<PodDisruptionBudget>),
    /// The eviction is denied for now, with the reason.
    Refused(Status),
}

impl Objects {
    /// Deletes a pod if its disruption budget allows; returns it as it was. Policies and webhooks see the eviction, through
    /// [`Objects::admit_other`], and not the writes that carry it out.
    pub async fn evict(
        &self,
        namespace: &str,
        name: &str,
        options: &DeleteOptions,
        commit: Commit,
    ) -> Result<Pod, Status> {
        let (kind, objects) = (registry::kind_of::<Pod>(), self.without_dynamic());
        for _ in 0..TRIES_MAX {
            // Read the newest state, which must include this member's previous decision.
            self.linearizable().await?;
            let pod = self.get::<Pod>(namespace, name).await?;
            let pod = pod.ok_or_else(|| Status::not_found(&**kind, name))?;
            super::delete::check(kind, &Typed(pod.clone()), options)?;
            let mut options = DeleteOptions { uid: pod.metadata.uid.clone(), ..options.clone() };
            let budgets = self.list(&self.store.snapshot(), Some(namespace));
            match judge(&pod, &budgets, Timestamp::now()) {
                Verdict::Refused(status) => return Err(status),
                Verdict::Free => {}
                Verdict::Charged(_) if commit == Commit::DryRun => {}
                Verdict::Charged(budget) => match objects.replace(&*budget, Target::Status).await {
                    Ok(_) => {}
                    Err(status) if status.reason == Reason::Conflict => continue,
                    Err(status) => return Err(status),
                },
            }
            if commit == Commit::Write {
                objects.mark_evicted(pod.clone(), &options).await?;
                // The resource version precondition was already checked when the pod was marked.
                options.resource_version = None;
            }
            objects.delete_object(kind, namespace, name, &options, commit).await?;
            return Ok(pod);
        }
        Err(Status::server_timeout(&**kind, "evict", 1))
    }

    /// Marks the pod, retrying on conflict as long as it meets the preconditions.
    async fn mark_evicted(&self, mut pod: Pod, options: &DeleteOptions) -> Result<(), Status> {
        let kind = registry::kind_of::<Pod>();
        for _ in 0..TRIES_MAX {
            match self.mark_disrupted(&pod, "EvictionByEvictionAPI", "Eviction API: evicting").await {
                Err(status) if status.reason == Reason::Conflict => {}
                marked => return marked,
            }
            let (namespace, name) = (helpers::namespace(&pod.metadata), helpers::name(&pod.metadata));
            let newer = self.get::<Pod>(namespace, name).await?;
            pod = newer.ok_or_else(|| Status::not_found(&**kind, name))?;
            super::delete::check(kind, &Typed(pod.clone()), options)?;
        }
        Err(Status::server_timeout(&**kind, "evict", 1))
    }

    /// Records a disruption in a pod's status, which a Job's `podFailurePolicy` may match on. A deleted pod is not an
    /// error; a modified one is a conflict.
    pub async fn mark_disrupted(&self, pod: &Pod, reason: &str, message: &str) -> Result<(), Status> {
        let mut pod = pod.clone();
        let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
        conditions.retain(|own| own.type_ != "DisruptionTarget");
        conditions.push(PodCondition {
            type_: "DisruptionTarget".to_owned(),
            status: "True".to_owned(),
            reason: Some(reason.to_owned()),
            message: Some(message.to_owned()),
            last_transition_time: Some(helpers::stamp(Timestamp::now())),
            observed_generation: pod.metadata.generation,
            ..PodCondition::default()
        });
        match self.update_status(&pod).await {
            Ok(_) => Ok(()),
            Err(status) if status.reason == Reason::NotFound => Ok(()),
            Err(status) => Err(status),
        }
    }
}

fn judge(pod: &Pod, budgets: &[PodDisruptionBudget], now: Timestamp) -> Verdict {
    let is_pending = helpers::phase(pod) == "Pending";
    if is_pending || helpers::is_finished(pod) || helpers::is_terminating(&pod.metadata) {
        return Verdict::Free;
    }
    let mut own = budgets.iter().filter(|budget| covers(budget, pod));
    let Some(budget) = own.next() else { return Verdict::Free };
    if own.next().is_some() {
        let cause = "This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.";
        return Verdict::Refused(Status::internal(cause));
    }
    let name = helpers::name(&budget.metadata);
    let status = budget.status.clone().unwrap_or_default();
    if !helpers::is_ready(pod) && spares_unready(budget, &status) {
        return Verdict::Free;
    }
    if status.observed_generation < budget.metadata.generation {
        let why = format!("The disruption budget {name} is still being processed by the server.");
        return Verdict::Refused(refusal(&why, RETRY_SECONDS));
    }
    if status.disrupted_pods.as_ref().is_some_and(|pods| pods.len() > DISRUPTED_MAX) {
        let why = format!("DisruptedPods map too big for {name}: too many evictions not confirmed");
        return Verdict::Refused(refusal(&why, NO_RETRY_AFTER));
    }
    let allowed = status.disruptions_allowed.unwrap_or(0);
    if allowed <= 0 {
        let (desired, current) = (status.desired_healthy.unwrap_or(0), status.current_healthy.unwrap_or(0));
        let why =
            format!("The disruption budget {name} needs {desired} healthy pods and has {current} currently");
        return Verdict::Refused(refusal(&why, NO_RETRY_AFTER));
    }
    let mut charged = budget.clone();
    let status = charged.status.get_or_insert_default();
    status.disruptions_allowed = Some(allowed - 1);
    let disrupted = status.disrupted_pods.get_or_insert_default();
    disrupted.insert(helpers::name(&pod.metadata).to_owned(), helpers::stamp(now));
    Verdict::Charged(Box::new(charged))
}

/// A budget without selector covers nothing.
fn covers(budget: &PodDisruptionBudget, pod: &Pod) -> bool {
    let selector = budget.spec.as_ref().and_then(|spec| spec.selector.as_ref());
    selector.is_some_and(|chosen| Selector::of(Some(chosen)).matches(pod.metadata.labels.as_ref()))
}

/// An unready pod may be evicted if enough other pods are healthy, or always under the `AlwaysAllow` policy.
fn spares_unready(budget: &PodDisruptionBudget, status: &PodDisruptionBudgetStatus) -> bool {
    let policy = budget.spec.as_ref().and_then(|spec| spec.unhealthy_pod_eviction_policy.as_deref());
    let (current, desired) = (status.current_healthy.unwrap_or(0), status.desired_healthy.unwrap_or(0));
    policy == Some("AlwaysAllow") || (current >= desired && desired > 0)
}

fn refusal(why: &str, seconds: u32) -> Status {
    let mut status = Status::too_many_requests(VIOLATES, seconds);
    let cause =
        Cause { reason: "DisruptionBudget".to_owned(), message: why.to_owned(), field: String::new() };
    status.details_mut().causes.push(cause);
    status
}

#[cfg(test)]
mod tests {
    use k8s_openapi::api::core::v1::PodStatus;
    use k8s_openapi::api::policy::v1::PodDisruptionBudgetSpec;
    use k8s_openapi::apimachinery::pkg::apis::meta::v1::{LabelSelector, ObjectMeta};

    use super::*;

    fn pod(phase: &str, ready: bool) -> Pod {
        let condition = PodCondition {
            type_: "Ready".into(),
            status: if ready { "True" } else { "False" }.into(),
            ..PodCondition::default()
        };
        Pod {
            metadata: ObjectMeta {
                name: Some("web-1".into()),
                labels: Some([("app".to_owned(), "web".to_owned())].into()),
                ..ObjectMeta::default()
            },
            status: Some(PodStatus {
                phase: Some(phase.into()),
                conditions: Some(vec![condition]),
                ..PodStatus::default()
            }),
            ..Pod::default()
        }
    }

    /// A budget for these labels that requires two healthy pods and has `current`.
    fn budget(label: Option<&str>, current: i32, policy: Option<&str>) -> PodDisruptionBudget {
        let selector = label.map(|label| LabelSelector {
            match_labels: Some([("app".to_owned(), label.to_owned())].into()),
            ..LabelSelector::default()
        });
        PodDisruptionBudget {
            metadata: ObjectMeta { name: Some("b".into()), generation: Some(1), ..ObjectMeta::default() },
            spec: Some(PodDisruptionBudgetSpec {
                selector,
                unhealthy_pod_eviction_policy: policy.map(str::to_owned),
                ..PodDisruptionBudgetSpec::default()
            }),
            status: Some(PodDisruptionBudgetStatus {
                observed_generation: Some(1),
                desired_healthy: Some(2),
                current_healthy: Some(current),
                disruptions_allowed: Some((current - 2).max(0)),
                ..PodDisruptionBudgetStatus::default()
            }),
        }
    }

    fn verdict(pod: &Pod, budgets: &[PodDisruptionBudget]) -> String {
        match judge(pod, budgets, Timestamp::UNIX_EPOCH) {
            Verdict::Free => "free".to_owned(),
            Verdict::Charged(budget) => {
                let status = budget.status.unwrap();
                format!(
                    "charged, {} left, {} gone",
                    status.disruptions_allowed.unwrap(),
                    status.disrupted_pods.unwrap().len()
                )
            }
            Verdict::Refused(status) => {
                let causes = &status.details.as_ref().unwrap().causes;
                format!("{} {}", status.code, causes[0].message)
            }
        }
    }

    #[test]
    fn a_budget_is_charged_until_nothing_is_left_of_it() {
        let ready = pod("Running", true);
        for (budgets, expected) in [
            (vec![], "free"),
            (vec![budget(Some("other"), 0, None)], "free"),
            (vec![budget(None, 0, None)], "free"),
            (vec![budget(Some("web"), 3, None)], "charged, 0 left, 1 gone"),
            (
                vec![budget(Some("web"), 2, None)],
                "429 The disruption budget b needs 2 healthy pods and has 2 currently",
            ),
            (
                vec![budget(Some("web"), 9, None), budget(Some("web"), 9, None)],
                "500 This pod has more than one PodDisruptionBudget, which the eviction subresource does not support.",
            ),
        ] {
            assert_eq!(verdict(&ready, &budgets), expected);
        }
        let mut newer = budget(Some("web"), 9, None);
        newer.metadata.generation = Some(2);
        assert_eq!(
            verdict(&ready, &[newer]),
            "429 The disruption budget b is still being processed by the server."
        );
    }

    #[test]
    fn pods_that_serve_nobody_are_not_charged_for() {
        let full = |policy| [budget(Some("web"), 1, policy)];
        for phase in ["Pending", "Succeeded", "Failed"] {
            assert_eq!(verdict(&pod(phase, false), &full(None)), "free", "{phase}");
        }
        let unready = pod("Running", false);
        assert!(verdict(&unready, &full(None)).starts_with("429"));
        assert_eq!(verdict(&unready, &full(Some("AlwaysAllow"))), "free");
        assert_eq!(verdict(&unready, &[budget(Some("web"), 2, None)]), "free");
        let mut leaving = pod("Running", true);
        leaving.metadata.deletion_timestamp = Some(helpers::stamp(Timestamp::UNIX_EPOCH));
        assert_eq!(verdict(&leaving, &full(None)), "free");
    }
}
