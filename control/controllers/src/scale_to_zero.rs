//! Scales idle Deployments to zero, and back up when a node holds a request for them.
//!
//! The state is in the Deployment: `spec.replicas` is 0 and an annotation has the count to restore. Traffic is known
//! only to the nodes, which this controller polls, so nothing is written at request rate and a new leader starts from
//! scratch. It has its own loop because it also reacts to nodes, and queries them about many Deployments at once.

mod failure;
mod idle;
mod write;

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use isopod_kubelet_client::traffic;
use isopod_reconcile::cache::{Batch, Change, Delta, ObjectKey, View};
use isopod_reconcile::events::Level;
use isopod_reconcile::runner::Context;
use isopod_retry::Backoff;
use isopod_spec::apps::scale_to_zero::{replicas, settings};
use isopod_spec::helpers;
use isopod_traffic::idle::{Demand, ServiceRef};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{Node, Pod};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::task::AbortOnDropHandle;

use self::idle::Candidate;
pub(crate) use self::write::NAME;

/// Deployments that one round of idle checks covers, and the pause between two rounds.
const ROUND_SIZE: usize = 256;
const ROUND_PAUSE: Duration = Duration::from_millis(200);
/// Maximum number of concurrent scale-up writes. Nodes repeat their demand for the others.
const WRITES_MAX: usize = 256;
/// The initial and maximum back-off after a failed request to a node.
const RETRY: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// A finished task.
enum Done {
    Woken(ObjectKey),
    /// With the time after which each Deployment is to be checked again.
    Round(Vec<(ObjectKey, Duration)>),
}

struct Controller {
    context: Context,
    view: Arc<View>,
    /// The number of Deployments that scale to zero. Without any, no node is polled.
    enabled: usize,
    /// The next idle check of each one that has replicas. `schedule` holds the same, ordered by time.
    due: HashMap<ObjectKey, Instant>,
    schedule: BTreeSet<(Instant, ObjectKey)>,
    /// The Deployments of the last round, whose scale-down the view may not show yet.
    checked: HashSet<ObjectKey>,
    /// When the next round may start; None while one runs.
    next_round: Option<Instant>,
    /// Deployments to scale up once their old pods are terminating, and those whose scale-up is being written.
    wanted: HashSet<ObjectKey>,
    waking: HashSet<ObjectKey>,
    pollers: HashMap<ObjectKey, AbortOnDropHandle<()>>,
    demands: mpsc::Sender<Demand>,
    tasks: JoinSet<Done>,
}

/// Runs until the batch channel closes.
pub(crate) async fn run(context: Context, mut batches: mpsc::Receiver<Arc<Batch>>) {
    let (sender, mut demands) = mpsc::channel(64);
    let mut controller = Controller {
        context,
        view: Arc::default(),
        enabled: 0,
        due: HashMap::new(),
        schedule: BTreeSet::new(),
        checked: HashSet::new(),
        next_round: Some(Instant::now()),
        wanted: HashSet::new(),
        waking: HashSet::new(),
        pollers: HashMap::new(),
        demands: sender,
        tasks: JoinSet::new(),
    };
    loop {
        let round =
            controller.next_round.zip(controller.schedule.first()).map(|(next, (due, _))| next.max(*due));
        // Cancel-safe: the channels and the set lose nothing when a branch is cancelled.
        tokio::select! {
            batch = batches.recv() => match batch {
                Some(batch) => controller.observe(&batch),
                None => return,
            },
            Some(demand) = demands.recv() => controller.demanded(&demand),
            Some(done) = controller.tasks.join_next() => match done {
                Ok(done) => controller.finish(done),
                // The leader restarts all controllers.
                Err(error) => return tracing::error!(%error, "a scale-to-zero task panicked"),
            },
            () = async { sleep_until(round.unwrap_or_else(Instant::now)).await }, if round.is_some() => controller.start_round(),
        }
        controller.wake_wanted();
    }
}

fn is_enabled(deployment: &Deployment) -> bool {
    settings(&deployment.metadata).is_some() && !helpers::is_terminating(&deployment.metadata)
}

fn is_ready(deployment: &Deployment) -> bool {
    deployment.status.as_ref().and_then(|status| status.ready_replicas).unwrap_or(0) > 0
}

fn pods_of<'a>(deployment: &Deployment, view: &'a View) -> Vec<&'a Arc<Pod>> {
    let sets = view.replica_sets.controlled_by(helpers::uid(&deployment.metadata));
    let pods = sets.flat_map(|set| view.pods.controlled_by(helpers::uid(&set.metadata)));
    pods.filter(|pod| helpers::is_active(pod)).collect()
}

impl Controller {
    fn observe(&mut self, batch: &Batch) {
        self.view = Arc::clone(&batch.view);
        for change in &batch.changes {
            match change {
                Change::Deployment(delta) => self.deployment_changed(delta),
                Change::Node(Delta { key, old, new }) => {
                    let server = |node: &Option<Arc<Node>>| {
                        let status = node.as_ref()?.status.as_ref()?;
                        Some((status.addresses.clone(), status.daemon_endpoints.clone()))
                    };
                    if new.is_none() || server(old) != server(new) {
                        self.pollers.remove(key);
                    }
                }
                _ => {}
            }
        }
        if self.enabled == 0 {
            self.pollers.clear();
        } else if self.pollers.len() != self.view.nodes.len() {
            for (key, node) in self.view.nodes.iter() {
                self.pollers.entry(key.clone()).or_insert_with(|| {
                    let polling = poll(self.context.clone(), Arc::clone(node), self.demands.clone());
                    AbortOnDropHandle::new(tokio::spawn(polling))
                });
            }
        }
    }

    fn deployment_changed(&mut self, delta: &Delta<Deployment>) {
        let [old, new] = [&delta.old, &delta.new].map(|own| own.as_deref().filter(|own| is_enabled(own)));
        self.enabled = (self.enabled + usize::from(new.is_some())).saturating_sub(usize::from(old.is_some()));
        let awake = new.filter(|new| replicas(new) > 0).and_then(|new| Some((new, settings(&new.metadata)?)));
        let Some((new, settings)) = awake else { return self.set_due(&delta.key, None) };
        let is_same = |old: &Deployment| {
            old.metadata.generation == new.metadata.generation && (is_ready(old) || !is_ready(new))
        };
        if !old.is_some_and(is_same) || !self.due.contains_key(&delta.key) {
            // Idle time counts from the first ready pod, or from the wake timeout if none becomes ready.
            let start = if is_ready(new) { Duration::ZERO } else { settings.wake_timeout };
            self.set_due(&delta.key, Some(Instant::now() + start + settings.after));
        }
    }

    fn set_due(&mut self, key: &ObjectKey, due: Option<Instant>) {
        if let Some(old) = self.due.remove(key) {
            self.schedule.remove(&(old, key.clone()));
        }
        if let Some(due) = due {
            self.due.insert(key.clone(), due);
            self.schedule.insert((due, key.clone()));
        }
    }

    /// The Deployments behind a Service that scale to zero.
    fn behind(&self, service: &ServiceRef) -> Vec<Arc<Deployment>> {
        let service = self.view.services.get(&ObjectKey::new(&service.namespace, &service.name));
        let all =
            service.into_iter().flat_map(|service| self.view.deployments.scaling_to_zero_behind(service));
        all.filter(|deployment| is_enabled(deployment)).cloned().collect()
    }

    fn demanded(&mut self, demand: &Demand) {
        for service in &demand.waiting {
            for deployment in self.behind(service) {
                let key = ObjectKey::of(&deployment.metadata);
                if replicas(&deployment) == 0 || self.checked.contains(&key) {
                    self.wanted.insert(key);
                }
            }
        }
        for service in &demand.timed_out {
            for deployment in self.behind(service) {
                let reason = failure::reason(&deployment, &pods_of(&deployment, &self.view), &self.view);
                let message =
                    format!("Requests to Service {} timed out waiting for a pod: {reason}", service.name);
                write::event(&self.context, &deployment, Level::Warning, "WakeFailed", message);
            }
        }
    }

    fn wake_wanted(&mut self) {
        let Controller { wanted, waking, checked, view, tasks, context, .. } = self;
        wanted.retain(|key| {
            let Some(deployment) = view.deployments.get(key).filter(|own| is_enabled(own)) else {
                return false;
            };
            if replicas(deployment) > 0 {
                return checked.contains(key);
            }
            checked.remove(key);
            // Nodes have retired these pods; scaling up now would keep them.
            if !pods_of(deployment, view).is_empty() {
                return true;
            }
            if waking.len() < WRITES_MAX && waking.insert(key.clone()) {
                let (context, key, deployment) = (context.clone(), key.clone(), Arc::clone(deployment));
                tasks.spawn(async move {
                    if let Err(error) = write::wake(&context, &deployment).await {
                        let message = format!("Failed to scale up from zero: {error}");
                        write::event(&context, &deployment, Level::Warning, "WakeFailed", message);
                    }
                    Done::Woken(key)
                });
            }
            false
        });
    }

    fn start_round(&mut self) {
        let (now, mut candidates) = (Instant::now(), Vec::new());
        self.checked.clear();
        self.wanted.retain(|key| self.view.deployments.get(key).is_some_and(|own| replicas(own) == 0));
        while candidates.len() < ROUND_SIZE && self.schedule.first().is_some_and(|(due, _)| *due <= now) {
            let Some((_, key)) = self.schedule.pop_first() else { break };
            let Some(deployment) = self.view.deployments.get(&key) else { continue };
            candidates.extend(Candidate::new(deployment, &pods_of(deployment, &self.view), &self.view));
            self.checked.insert(key);
        }
        let nodes = self.view.nodes.iter().map(|(_, node)| node).filter(|node| traffic::is_ready(node));
        let round = idle::round(self.context.clone(), nodes.cloned().collect(), candidates);
        self.next_round = None;
        self.tasks.spawn(async { Done::Round(round.await) });
    }

    fn finish(&mut self, done: Done) {
        match done {
            Done::Woken(key) => _ = self.waking.remove(&key),
            Done::Round(again) => {
                let now = Instant::now();
                self.next_round = Some(now + ROUND_PAUSE);
                for (key, wait) in again {
                    // A Deployment that changed meanwhile is already rescheduled, or at zero.
                    if self.due.get(&key).is_some_and(|due| !self.schedule.contains(&(*due, key.clone()))) {
                        self.set_due(&key, Some(now + wait));
                    }
                }
            }
        }
    }
}

/// Long-polls a node and forwards its responses.
async fn poll(context: Context, node: Arc<Node>, demands: mpsc::Sender<Demand>) {
    let (mut after, mut backoff) = (None, Backoff::new(RETRY[0], RETRY[1]));
    loop {
        match traffic::demand(&*context.nodes, &node, after.take()).await {
            Ok(demand) => {
                after = Some(demand.version);
                backoff.reset();
                if demands.send(demand).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                tracing::debug!(%error, "failed to ask a node for waiting requests");
                sleep(backoff.next_delay()).await;
            }
        }
    }
}
