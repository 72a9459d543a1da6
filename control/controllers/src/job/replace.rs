//! Decides which pods of a running Job to create and delete.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use isopod_spec::batch::job::is_indexed;
use isopod_spec::core::pod::stores::CRON_JOB;
use isopod_spec::helpers;
use jiff::Timestamp;
use k8s_openapi::api::batch::v1::{Job, JobSpec};
use k8s_openapi::api::core::v1::{Container, EnvVar, EnvVarSource, ObjectFieldSelector, Pod};

use super::backoff::Streak;
use super::count::{Tally, replaces_only_ended};
use super::{TRACKING, indexes};
use crate::pods;
use crate::replica_set::ranking;

/// Maximum number of pods created in one pass.
const PODS_PER_PASS: usize = 500;
/// The environment variable with the pod's completion index.
const INDEX_VARIABLE: &str = "JOB_COMPLETION_INDEX";

/// Pods to create and to delete.
#[derive(Debug, Default)]
pub(super) struct Change {
    pub(super) created: Vec<Pod>,
    /// To delete, and not to be counted as failed.
    pub(super) dismissed: Vec<Arc<Pod>>,
    /// To delete, and to be counted.
    pub(super) stopped: Vec<Arc<Pod>>,
    /// When more pods may be created.
    pub(super) again_after: Option<Duration>,
}

/// Brings the number of active pods to the desired number.
pub(super) fn change(job: &Job, spec: &JobSpec, tally: &Tally, streak: &Streak, now: Timestamp) -> Change {
    let wanted = wanted(spec, tally);
    let (mut kept, mut dismissed) =
        if is_indexed(spec) { split_by_index(spec, tally) } else { (tally.active.clone(), Vec::new()) };
    if kept.len() > wanted {
        ranking::sort_for_deletion(&mut kept, &[]);
        dismissed.extend(kept.drain(..kept.len() - wanted));
        return Change { dismissed, ..Change::default() };
    }
    let leaving = if replaces_only_ended(spec) { tally.terminating.as_slice() } else { &[] };
    let missing = wanted.saturating_sub(kept.len() + leaving.len()).min(PODS_PER_PASS);
    if missing == 0 {
        return Change { dismissed, ..Change::default() };
    }
    // With `backoffLimitPerIndex`, each index has its own back-off.
    let wait = match spec.backoff_limit_per_index {
        None => streak.wait(now),
        Some(_) => None,
    };
    if wait.is_some() {
        return Change { dismissed, again_after: wait, ..Change::default() };
    }
    if !is_indexed(spec) {
        let created = (0..missing).map(|_| new_pod(job, spec)).collect();
        return Change { created, dismissed, ..Change::default() };
    }
    let taken: BTreeSet<i32> = kept.iter().chain(leaving).filter_map(|pod| indexes::of(pod)).collect();
    let (mut created, mut again_after) = (Vec::new(), None);
    for index in tally.open(spec.completions.unwrap_or(0)).filter(|index| !taken.contains(index)) {
        if created.len() == missing {
            break;
        }
        match tally.tries.wait(index, now) {
            None => created.push(indexed_pod(job, spec, tally, index)),
            wait => again_after = helpers::sooner(again_after, wait),
        }
    }
    Change { created, dismissed, again_after, ..Change::default() }
}

/// How many pods should run now.
fn wanted(spec: &JobSpec, tally: &Tally) -> usize {
    let at_once = usize::try_from(spec.parallelism.unwrap_or(1)).unwrap_or(0);
    match spec.completions {
        Some(completions) => {
            let over = tally.succeeded() + tally.given_up.len();
            usize::try_from(completions).unwrap_or(0).saturating_sub(over).min(at_once)
        }
        // One success means that the work is done: other pods may finish, but no new ones start.
        None if tally.succeeded() > 0 => tally.active.len().min(at_once),
        None => at_once,
    }
}

/// Keeps one pod for each open index; all others are surplus.
fn split_by_index(spec: &JobSpec, tally: &Tally) -> (Vec<Arc<Pod>>, Vec<Arc<Pod>>) {
    let mut taken = BTreeSet::new();
    tally.active.iter().cloned().partition(|pod| {
        indexes::of(pod).is_some_and(|index| {
            index < spec.completions.unwrap_or(0) && tally.is_open(index) && taken.insert(index)
        })
    })
}

fn new_pod(job: &Job, spec: &JobSpec) -> Pod {
    let mut pod = pods::from_template(spec.template.clone(), job);
    pod.metadata.finalizers.get_or_insert_default().push(TRACKING.to_owned());
    if let Some(owner) = helpers::controller_of(&job.metadata).filter(|owner| owner.kind == "CronJob") {
        pod.metadata.annotations.get_or_insert_default().insert(CRON_JOB.to_owned(), owner.name.clone());
    }
    pod
}

fn indexed_pod(job: &Job, spec: &JobSpec, tally: &Tally, index: i32) -> Pod {
    let mut pod = new_pod(job, spec);
    tally.tries.annotate_failures(spec, index, &mut pod);
    let host = format!("{}-{index}", helpers::name(&job.metadata));
    pod.metadata.generate_name = Some(format!("{host}-"));
    for map in [&mut pod.metadata.annotations, &mut pod.metadata.labels] {
        map.get_or_insert_default().insert(indexes::INDEX.to_owned(), index.to_string());
    }
    let spec = pod.spec.get_or_insert_default();
    spec.hostname.get_or_insert(host);
    let containers = spec.containers.iter_mut().chain(spec.init_containers.iter_mut().flatten());
    containers.for_each(add_index_variable);
    pod
}

/// Adds the index variable, unless the container already defines it.
fn add_index_variable(container: &mut Container) {
    let variables = container.env.get_or_insert_default();
    if variables.iter().any(|own| own.name == INDEX_VARIABLE) {
        return;
    }
    let field = ObjectFieldSelector {
        field_path: format!("metadata.annotations['{}']", indexes::INDEX),
        ..ObjectFieldSelector::default()
    };
    variables.push(EnvVar {
        name: INDEX_VARIABLE.to_owned(),
        value_from: Some(EnvVarSource { field_ref: Some(field), ..EnvVarSource::default() }),
        ..EnvVar::default()
    });
}
