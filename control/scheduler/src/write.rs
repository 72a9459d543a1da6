//! Writes decisions: bindings, or the condition and event of an unschedulable pod.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use isopod_reconcile::cache::ObjectKey;
use isopod_reconcile::events::{Level, Occurrence, reference};
use isopod_reconcile::runner::Context;
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::objects::DeleteOptions;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, Pod, PodCondition};
use tokio::time::Instant;

use crate::Decided;
use crate::cache::{DISRUPTED, PREEMPTED};
use crate::fit_error::{ClusterEvents, FitError};
use crate::pass::Decision;
use crate::pending::SCHEDULER;
use crate::preemption::Victim;
use crate::reporting::Reason;
use crate::requirements::Candidate;

/// The result of writing a decision.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Outcome {
    pub(super) key: ObjectKey,
    pub(super) resolution: Resolution,
    /// Victims that could not be evicted.
    pub(super) spared: Vec<ObjectKey>,
}

/// How a decision ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Resolution {
    /// The pod is bound.
    Bound,
    /// The pod is unschedulable; these events may help it.
    Refused(ClusterEvents),
    /// The node is chosen, and the pod's claims are to be bound first.
    Awaits,
    /// The binding could not be written.
    Failed,
}

/// Writes decisions concurrently, so that they share the store's batches.
pub(super) async fn write(context: Context, decided: Vec<Decided>) -> Vec<Outcome> {
    let writes = decided.into_iter().map(|(candidate, decision)| {
        let context = &context;
        async move {
            let mut spared = Vec::new();
            let resolution = match decision {
                Decision::Bind(node) => bind(context, &candidate, &node).await,
                Decision::Refuse { fit_error, kept } => {
                    refuse(context, &candidate.pod, &fit_error, kept.as_deref()).await;
                    Resolution::Refused(fit_error.retry_on)
                }
                Decision::Preempt { node, victims, fit_error } => {
                    spared = preempt(context, &candidate, &node, &victims).await;
                    refuse(context, &candidate.pod, &fit_error, Some(&node)).await;
                    if spared.is_empty() {
                        Resolution::Refused(fit_error.retry_on)
                    } else {
                        Resolution::Failed
                    }
                }
            };
            Outcome { key: candidate.key, resolution, spared }
        }
    });
    join_all(writes).await
}

async fn bind(context: &Context, candidate: &Candidate, node: &str) -> Resolution {
    match have_claims(context, candidate, node).await {
        Ok(true) => {}
        Ok(false) => return Resolution::Awaits,
        Err(status) => {
            tracing::debug!(pod = %candidate.key, node, %status, "failed to set the selected node of a claim");
            return Resolution::Failed;
        }
    }
    let began = Timestamp::now();
    match context.objects.bind_seen(&candidate.pod, node).await {
        Ok(()) => {
            let message = format!("Successfully assigned {} to {node}", candidate.key);
            // The node may have started the pod by now, so the event is dated earlier.
            context
                .recorder
                .record_at(occurrence(&candidate.pod, Level::Normal, "Scheduled", message), began);
            Resolution::Bound
        }
        Err(status) => {
            tracing::debug!(pod = %candidate.key, node, %status, "failed to bind a pod");
            Resolution::Failed
        }
    }
}

/// Sets the selected node on claims that wait for one; returns true when all claims are bound.
async fn have_claims(context: &Context, candidate: &Candidate, node: &str) -> Result<bool, Status> {
    let mut are_bound = true;
    for claim in &candidate.requirements.claims {
        let namespace = candidate.key.namespace();
        let found = context.objects.get::<PersistentVolumeClaim>(namespace, &claim.name).await?;
        let Some(mut found) = found else { return Ok(false) };
        if isopod_reconcile::volumes::is_bound(&found) {
            continue;
        }
        are_bound = false;
        if helpers::annotation(&found.metadata, isopod_reconcile::volumes::SELECTED_NODE).is_none() {
            let annotations = found.metadata.annotations.get_or_insert_default();
            annotations.insert(isopod_reconcile::volumes::SELECTED_NODE.to_owned(), node.to_owned());
            context.objects.update(&found).await?;
        }
    }
    Ok(are_bound)
}

/// Reports why the pods are unschedulable, and returns how long that took.
pub(super) async fn report_unschedulable(context: Context, failures: Vec<(Arc<Pod>, Reason)>) -> Duration {
    let (context, began) = (&context, Instant::now());
    let failures = failures.into_iter().map(|(pod, (fit_error, kept))| async move {
        refuse(context, &pod, &fit_error, kept.as_deref()).await;
    });
    join_all(failures).await;
    began.elapsed()
}

async fn refuse(context: &Context, pod: &Pod, fit_error: &FitError, node: Option<&str>) {
    let message = &*fit_error.message;
    record_event(context, pod, Level::Warning, "FailedScheduling", message.to_owned());
    if let Err(status) = note_refusal(context, pod, message, node).await {
        // The pod changed concurrently; the condition is written after the next failed attempt.
        let key = ObjectKey::of(&pod.metadata);
        tracing::debug!(pod = %key, %status, "failed to mark a pod as unschedulable");
    }
}

/// Writes the unschedulable condition and the nominated node to the pod's status.
async fn note_refusal(context: &Context, pod: &Pod, message: &str, node: Option<&str>) -> Result<(), Status> {
    let known = helpers::pod_condition(pod, "PodScheduled");
    let since =
        known.filter(|known| known.status == "False").and_then(|known| known.last_transition_time.clone());
    let refused = PodCondition {
        type_: "PodScheduled".to_owned(),
        status: "False".to_owned(),
        reason: Some("Unschedulable".to_owned()),
        message: Some(message.to_owned()),
        last_probe_time: None,
        last_transition_time: since.or_else(|| Some(helpers::stamp(Timestamp::now()))),
        observed_generation: pod.metadata.generation,
    };
    let nominated = pod.status.as_ref().and_then(|status| status.nominated_node_name.as_deref());
    if known == Some(&refused) && nominated == node {
        return Ok(());
    }
    let mut pod = pod.clone();
    let status = pod.status.get_or_insert_default();
    status.nominated_node_name = node.map(str::to_owned);
    put_condition(&mut pod, refused);
    context.objects.update_status(&pod).await.map(drop)
}

fn put_condition(pod: &mut Pod, new: PodCondition) {
    let conditions = pod.status.get_or_insert_default().conditions.get_or_insert_default();
    match conditions.iter_mut().find(|condition| condition.type_ == new.type_) {
        Some(condition) => *condition = new,
        None => conditions.push(new),
    }
}

/// Evicts the victims, and returns those that could not be evicted.
async fn preempt(context: &Context, candidate: &Candidate, node: &str, victims: &[Victim]) -> Vec<ObjectKey> {
    let evictions = victims.iter().map(|victim| async move {
        match evict(context, &victim.pod).await {
            Ok(()) => {
                let uid = helpers::uid(&candidate.pod.metadata);
                let message = format!("Preempted by pod {uid} on node {node}");
                record_event(context, &victim.pod, Level::Normal, "Preempted", message);
                None
            }
            Err(status) => {
                tracing::debug!(pod = %victim.key, %status, "failed to preempt a pod");
                Some(victim.key.clone())
            }
        }
    });
    join_all(evictions).await.into_iter().flatten().collect()
}

/// Records the preemption in the pod's status, and deletes it with its grace period.
async fn evict(context: &Context, pod: &Pod) -> Result<(), Status> {
    let meta = &pod.metadata;
    let mut marked = pod.clone();
    put_condition(
        &mut marked,
        PodCondition {
            type_: DISRUPTED.to_owned(),
            status: "True".to_owned(),
            reason: Some(PREEMPTED.to_owned()),
            message: Some(format!("{SCHEDULER}: preempting to accommodate a higher priority pod")),
            last_transition_time: Some(helpers::stamp(Timestamp::now())),
            observed_generation: meta.generation,
            ..PodCondition::default()
        },
    );
    match context.objects.update_status(&marked).await {
        Ok(_) => {}
        // A concurrent status write takes precedence; the pod is deleted anyway.
        Err(status) if outcome::is_conflict(&status) => {}
        Err(status) if outcome::is_gone(&status) => return Ok(()),
        Err(status) => return Err(status),
    }
    let options = DeleteOptions { uid: meta.uid.clone(), ..DeleteOptions::default() };
    let (namespace, name) = (helpers::namespace(meta), helpers::name(meta));
    outcome::settled(context.objects.delete::<Pod>(namespace, name, &options).await)
}

fn record_event(context: &Context, pod: &Pod, level: Level, reason: &'static str, message: String) {
    context.recorder.record(occurrence(pod, level, reason, message));
}

fn occurrence(pod: &Pod, level: Level, reason: &'static str, message: String) -> Occurrence {
    Occurrence { component: SCHEDULER, about: reference(pod), level, reason, message }
}
