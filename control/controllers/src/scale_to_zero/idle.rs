//! One round of idle checks: queries every ready node about some Deployments, and scales the idle ones to zero.
//!
//! Before the write, each node retires the pods, in the same step in which it confirms that it has no traffic for them.
//! A request that arrives later waits for a new pod, so none reaches a pod that is being deleted.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use isopod_kubelet_client::traffic;
use isopod_reconcile::cache::{ObjectKey, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::Context;
use isopod_spec::apps::scale_to_zero::settings;
use isopod_spec::helpers;
use isopod_storage::outcome;
use isopod_traffic::idle::{Action, IdleCheck};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod, Service};

use super::write;
use crate::endpoint_slice::is_managed;

/// Retry delay for a Deployment that could not be checked or written.
const RETRY: Duration = Duration::from_secs(5);
/// Retry delay for a Deployment without a Service through which a request could wake it.
const RETRY_WITHOUT_SERVICE: Duration = Duration::from_secs(30);

/// A Deployment that may be idle.
pub(super) struct Candidate {
    deployment: Arc<Deployment>,
    check: IdleCheck,
}

/// Whether the proxy can hold traffic to the Service.
fn can_wake(service: &Service) -> bool {
    let mut ports = service.spec.iter().flat_map(|spec| spec.ports.iter().flatten());
    is_managed(service) && ports.any(|port| port.protocol.as_deref().is_none_or(|protocol| protocol == "TCP"))
}

impl Candidate {
    pub(super) fn new(deployment: &Arc<Deployment>, pods: &[&Arc<Pod>], view: &View) -> Option<Candidate> {
        let services = view.services.selecting_template(deployment).filter(|service| can_wake(service));
        let check = IdleCheck {
            namespace: helpers::namespace(&deployment.metadata).to_owned(),
            services: services.map(|service| helpers::name(&service.metadata).to_owned()).collect(),
            pods: pods.iter().filter_map(|pod| pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()).collect(),
            idle_millis: settings(&deployment.metadata)?.after.as_millis().try_into().ok()?,
            action: Action::Query,
        };
        Some(Candidate { deployment: Arc::clone(deployment), check })
    }
}

struct Round {
    context: Context,
    nodes: Vec<Arc<Node>>,
    again: Vec<(ObjectKey, Duration)>,
}

/// Returns the time after which each candidate is to be checked again, if it still has replicas then.
pub(super) async fn round(
    context: Context,
    nodes: Vec<Arc<Node>>,
    candidates: Vec<Candidate>,
) -> Vec<(ObjectKey, Duration)> {
    let mut round = Round { context, nodes, again: Vec::new() };
    let (unreachable, candidates): (Vec<_>, _) =
        candidates.into_iter().partition(|own| own.check.services.is_empty());
    for candidate in &unreachable {
        let why = "no Service with a TCP port selects its pods, so no request could scale it up again";
        round.blocked(candidate, why, RETRY_WITHOUT_SERVICE);
    }
    let (idle, _) = round.ask(candidates, Action::Query).await;
    let (retired, mut kept) = round.ask(idle, Action::Retire).await;
    let written = join_all(retired.iter().map(|own| write::sleep(&round.context, &own.deployment))).await;
    for (candidate, written) in retired.into_iter().zip(written) {
        match &written {
            Err(error) if !outcome::is_conflict(error) && !outcome::is_gone(error) => {
                round.blocked(&candidate, &error.to_string(), RETRY);
            }
            _ => round.check_again(&candidate, RETRY),
        }
        kept.extend(written.is_err().then_some(candidate));
    }
    if !kept.is_empty() {
        // A node that misses this releases the pods by itself.
        traffic::check_idle(&*round.context.nodes, &round.nodes, &checks(&kept, Action::Release)).await.ok();
    }
    round.again
}

fn checks(candidates: &[Candidate], action: Action) -> Vec<IdleCheck> {
    candidates.iter().map(|candidate| IdleCheck { action, ..candidate.check.clone() }).collect()
}

impl Round {
    /// Splits the candidates into those that are idle on all nodes, and the others, which it reschedules.
    async fn ask(&mut self, candidates: Vec<Candidate>, action: Action) -> (Vec<Candidate>, Vec<Candidate>) {
        let (mut idle, mut others) = (Vec::new(), Vec::new());
        if candidates.is_empty() {
            return (idle, others);
        }
        let answer =
            traffic::check_idle(&*self.context.nodes, &self.nodes, &checks(&candidates, action)).await;
        for (index, candidate) in candidates.into_iter().enumerate() {
            match answer.as_ref().map(|millis| candidate.check.idle_millis.saturating_sub(millis[index])) {
                Ok(0) => {
                    idle.push(candidate);
                    continue;
                }
                Ok(left) => self.check_again(&candidate, Duration::from_millis(left)),
                Err(error) => self.blocked(&candidate, &format!("its traffic is unknown: {error}"), RETRY),
            }
            others.push(candidate);
        }
        (idle, others)
    }

    fn check_again(&mut self, candidate: &Candidate, wait: Duration) {
        self.again.push((ObjectKey::of(&candidate.deployment.metadata), wait));
    }

    fn blocked(&mut self, candidate: &Candidate, why: &str, wait: Duration) {
        let message = format!("Not scaling to zero: {why}");
        write::event(&self.context, &candidate.deployment, Level::Warning, "FailedScaleToZero", message);
        self.check_again(candidate, wait);
    }
}
