//! The HorizontalPodAutoscaler controller: fetches usage from nodes and applies plans.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use isopod_kubelet_client::traffic;
use isopod_reconcile::cache::{Change as Changed, ObjectKey, View};
use isopod_reconcile::events::{Occurrence, reference};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::resource::{Kind, Target};
use isopod_spec::selector::Selector;
use isopod_spec::stats::{ContainerStats, PodStats};
use isopod_spec::status::Status;
use isopod_storage::objects::{Change, Commit, decode_stored};
use isopod_traffic::{Report, ServiceTraffic};
use jiff::Timestamp;
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerStatus};
use k8s_openapi::api::core::v1::{Node, Pod};

use super::behavior::History;
use super::requests::{self, Load, Traffic};
use super::{Amounts, Observed, Plan, Sample, ScaleEvent, plan, unable};

/// Interval between evaluations, as upstream.
const PERIOD: Duration = Duration::from_secs(15);

/// The window over which the first evaluation measures traffic.
const FIRST_WINDOW: Duration = Duration::from_secs(2);

/// The reports of nodes, by name.
type Reports = HashMap<String, Report>;

/// Scales targets by their load.
#[derive(Debug, Default)]
pub(crate) struct AutoscalingController {
    /// The recent history of each autoscaler. Lost when the leader changes, as upstream.
    histories: HashMap<ObjectKey, Arc<Mutex<History>>>,
    /// The traffic counters at the last evaluation.
    reports: HashMap<ObjectKey, Arc<Mutex<Reports>>>,
}

/// An autoscaler to evaluate, and the observed state.
pub(crate) struct Task {
    autoscaler: Arc<HorizontalPodAutoscaler>,
    view: View,
    history: Arc<Mutex<History>>,
    reports: Arc<Mutex<Reports>>,
}

impl Controller for AutoscalingController {
    const NAME: &'static str = "horizontal-pod-autoscaler";
    type Plan = Task;

    fn wakes(&mut self, change: &Changed, _: &View, wake: &mut dyn FnMut(ObjectKey)) {
        let Changed::HorizontalPodAutoscaler(delta) = change else { return };
        match (&delta.old, &delta.new) {
            (_, None) => {
                self.histories.remove(&delta.key);
                self.reports.remove(&delta.key);
            }
            // Ignore status changes, which this controller writes after each evaluation.
            (Some(old), Some(new)) if old.spec == new.spec => {}
            _ => {
                self.reports.remove(&delta.key);
                wake(delta.key.clone());
            }
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _: Timestamp) -> Planned<Task> {
        let Some(autoscaler) = view.horizontal_pod_autoscalers.get(key) else { return Planned::nothing() };
        let task = Task {
            autoscaler: autoscaler.clone(),
            view: view.clone(),
            history: self.histories.entry(key.clone()).or_default().clone(),
            reports: self.reports.entry(key.clone()).or_default().clone(),
        };
        Planned { plan: Some(task), again_after: Some(PERIOD) }
    }

    async fn apply(context: Context, task: Task) -> Result<(), Status> {
        let autoscaler = task.autoscaler.as_ref();
        let (status, events) = task.evaluate(&context).await;
        for (level, reason, message) in events {
            let about = reference(autoscaler);
            context.recorder.record(Occurrence { component: Self::NAME, about, level, reason, message });
        }
        if autoscaler.status.as_ref() == Some(&status) {
            return Ok(());
        }
        let updated = HorizontalPodAutoscaler { status: Some(status), ..autoscaler.clone() };
        context.objects.update_status(&updated).await.map(drop)
    }
}

/// A target's desired replica count and its pod selector.
struct Scale {
    kind: Arc<Kind>,
    replicas: i32,
    selector: Selector,
}

impl Task {
    async fn evaluate(&self, context: &Context) -> (HorizontalPodAutoscalerStatus, Vec<ScaleEvent>) {
        let failed = |(reason, message)| {
            let (status, event) = unable(&self.autoscaler, reason, message, Timestamp::now());
            (status, vec![event])
        };
        let scale = match self.scale(context) {
            Ok(scale) => scale,
            Err(why) => return failed(why),
        };
        let pods = self.view.pods.matching(helpers::namespace(&self.autoscaler.metadata), &scale.selector);
        let usage = self.usage(context, &pods).await;
        let traffic = Box::pin(self.traffic(context, &pods)).await;
        let observed = Observed { replicas: scale.replicas, pods, usage, traffic };
        let before = self.history.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let Plan { rescale, status, events, history } =
            plan(&self.autoscaler, &observed, &before, Timestamp::now());
        if let Some(rescale) = &rescale
            && let Err(error) = self.rescale(context, &scale.kind, rescale.to).await
        {
            return failed(("FailedUpdateScale", error.to_string()));
        }
        *self.history.lock().unwrap_or_else(PoisonError::into_inner) = history;
        (status, events)
    }

    /// The target's scale, or a reason and a message.
    fn scale(&self, context: &Context) -> Result<Scale, (&'static str, String)> {
        let target = &self.autoscaler.spec.scale_target_ref;
        let failed = |message: String| ("FailedGetScale", message);
        let api_version = target.api_version.as_deref().unwrap_or("v1");
        let snapshot = context.objects.store().snapshot();
        let kinds = context.objects.kinds_at(&snapshot);
        let group = api_version.split_once('/').map_or("", |(group, _)| group);
        let kind = kinds.by_group_kind(group, &target.kind).cloned();
        let kind = kind.filter(|kind| kind.subresource("scale").is_some()).ok_or_else(|| {
            let wanted = format!("{api_version}, Kind={}", target.kind);
            failed(format!("no scalable kind is registered as {wanted:?}"))
        })?;
        let entry = snapshot.get(&kind.key(helpers::namespace(&self.autoscaler.metadata), &target.name));
        let entry = entry.ok_or_else(|| failed(Status::not_found(&*kind, &target.name).to_string()))?;
        let object = decode_stored(&kind, entry).map_err(|error| failed(error.to_string()))?;
        let scale =
            object.scale().ok_or_else(|| failed(format!("{} has no scale subresource", target.name)))?;
        let selector = scale.status.and_then(|status| status.selector).unwrap_or_default();
        let invalid = |message: String| ("InvalidSelector", message);
        if selector.is_empty() {
            return Err(invalid("it is missing a selector".to_owned()));
        }
        let selector = Selector::parse(&selector).map_err(|error| invalid(error.to_string()))?;
        Ok(Scale { kind, replicas: scale.spec.and_then(|spec| spec.replicas).unwrap_or(0), selector })
    }

    /// The resource usage of these pods, as far as their nodes report it.
    async fn usage(&self, context: &Context, pods: &[Arc<Pod>]) -> BTreeMap<String, Sample> {
        let mut names: Vec<&str> = pods.iter().filter_map(|pod| helpers::node_name(pod)).collect();
        names.sort_unstable();
        names.dedup();
        let nodes = names.into_iter().filter_map(|name| self.view.nodes.get(&ObjectKey::new("", name)));
        let nodes: Vec<Arc<Node>> = nodes.cloned().collect();
        let uids: HashMap<&str, &str> =
            pods.iter().map(|pod| (helpers::uid(&pod.metadata), helpers::name(&pod.metadata))).collect();
        let answers = context.usage.of_all(nodes).await;
        for error in &answers.missing {
            tracing::warn!(%error, "failed to get pod metrics for an autoscaler");
        }
        let measured = answers.summaries.iter().flat_map(|summary| &summary.pods);
        let own =
            measured.filter_map(|pod| Some(((*uids.get(pod.pod_ref.uid.as_str())?).to_owned(), sample(pod))));
        own.collect()
    }

    /// The Services that the autoscaler names or that select these pods, each with the pods' share of its traffic.
    fn services(&self, pods: &[Arc<Pod>]) -> BTreeMap<String, Load> {
        let namespace = helpers::namespace(&self.autoscaler.metadata);
        let is_serving = |pod: &&Arc<Pod>| helpers::is_active(pod) && helpers::is_ready(pod);
        let metrics = self.autoscaler.spec.metrics.iter().flatten();
        let named = metrics.filter_map(|metric| Some(&metric.object.as_ref()?.described_object.name));
        let mut own: BTreeMap<ObjectKey, u32> =
            named.map(|name| (ObjectKey::new(namespace, name), 0)).collect();
        for key in pods.iter().filter(is_serving).flat_map(|pod| self.view.services.selecting(pod)) {
            *own.entry(key.clone()).or_default() += 1;
        }
        let load = |(key, own): (ObjectKey, u32)| {
            let all = self.view.pods.behind(self.view.services.get(&key)?).filter(is_serving).count().max(1);
            Some((key.name().to_owned(), Load { share: f64::from(own) / all as f64, ..Load::default() }))
        };
        own.into_iter().filter_map(load).collect()
    }

    /// The traffic since the last evaluation, if a metric needs it.
    async fn traffic(&self, context: &Context, pods: &[Arc<Pod>]) -> Traffic {
        let mut earlier = std::mem::take(&mut *self.reports.lock().unwrap_or_else(PoisonError::into_inner));
        if pods.is_empty() || !self.autoscaler.spec.metrics.iter().flatten().any(requests::is_used_by) {
            return Traffic { services: self.services(&[]), is_partial: true };
        }
        let services = self.services(pods);
        // A newly added Service has no earlier counters to compare with.
        let is_known = |name: &String| {
            earlier.values().all(|report| report.services.iter().any(|own| own.name == *name))
        };
        if earlier.is_empty() || !services.keys().all(is_known) {
            earlier = self.fetch(context, &services).await.0;
            tokio::time::sleep(FIRST_WINDOW).await;
        }
        let (later, is_partial) = self.fetch(context, &services).await;
        let mut traffic = Traffic { services, is_partial };
        for (node, report) in &later {
            match earlier.get(node) {
                Some(before) => traffic.add(before, report),
                None => traffic.is_partial = true,
            }
        }
        *self.reports.lock().unwrap_or_else(PoisonError::into_inner) = later;
        traffic
    }

    /// The counters of exactly these Services on all ready nodes, and whether some node did not respond.
    async fn fetch(&self, context: &Context, services: &BTreeMap<String, Load>) -> (Reports, bool) {
        let nodes = self.view.nodes.iter().map(|(_, node)| node).filter(|node| traffic::is_ready(node));
        let (nodes, namespace) = (nodes.cloned().collect(), helpers::namespace(&self.autoscaler.metadata));
        let mut answers = traffic::reports(&*context.nodes, nodes, Some(namespace)).await;
        for error in &answers.missing {
            tracing::warn!(%error, "failed to get traffic metrics for an autoscaler");
        }
        for (_, report) in &mut answers.reports {
            let counters = |name: &String| {
                let counted = report.services.iter().find(|own| own.name == *name).cloned();
                counted.unwrap_or_else(|| ServiceTraffic { name: name.clone(), ..ServiceTraffic::default() })
            };
            report.services = services.keys().map(counters).collect();
        }
        (answers.reports.into_iter().collect(), !answers.missing.is_empty())
    }

    async fn rescale(&self, context: &Context, kind: &Arc<Kind>, to: i32) -> Result<(), Status> {
        let change = Change {
            kind,
            namespace: helpers::namespace(&self.autoscaler.metadata),
            name: &self.autoscaler.spec.scale_target_ref.name,
            target: Target::Scale,
            commit: Commit::Write,
        };
        let written = context.objects.update_object(&change, |current| {
            let mut object = current.object.boxed_clone();
            object.set_replicas(to);
            Ok(object)
        });
        written.await.map(drop)
    }
}

fn sample(pod: &PodStats) -> Sample {
    let amounts = |container: &ContainerStats| Amounts {
        cpu_milli: i64::try_from(container.cpu.usage_nano_cores.div_ceil(1_000_000)).unwrap_or(i64::MAX),
        memory_milli: i64::try_from(container.memory.working_set_bytes.saturating_mul(1000))
            .unwrap_or(i64::MAX),
    };
    Sample {
        at: pod.cpu.time.0,
        window: Duration::from_millis(pod.cpu.window_milliseconds),
        containers: pod.containers.iter().map(|own| (own.name.clone(), amounts(own))).collect(),
    }
}
