//! Controllers: each brings one kind of object from what is to what is wanted.
//!
//! A controller is a pure plan over observed objects, in a file of its own; the runner is the one loop that watches,
//! queues, plans and applies. Plans are level-driven: they see the whole state and are never told what changed.

pub(crate) mod calm;
mod certificate_signer;
mod claim;
mod cluster_roles;
mod cron_job;
mod daemon_set;
mod deployment;
mod disruption;
mod endpoint_mirror;
pub(crate) mod endpoint_slice;
mod endpoints;
pub(crate) mod event_expiry;
pub(crate) mod facts;
mod garbage;
mod horizontal_pod_autoscaler;
pub(crate) mod job;
mod load_balancer;
mod namespace;
mod namespace_defaults;
mod node_lifecycle;
pub(crate) mod outcome;
mod pod_collector;
pub(crate) mod pods;
mod replica_set;
mod revisions;
pub(crate) mod runner;
mod stateful_set;
mod taint_eviction;
#[cfg(test)]
mod tests;
mod token_secrets;
pub(crate) mod volumes;

use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;
use tokio::task::JoinSet;

use self::replica_set::shell::ReplicaSetController;
use self::runner::meters::WorkQueues;
use self::runner::{AnyController, Controller, Shell};
use crate::cache::feed::Feed;
use crate::custom::controller::DefinitionController;
use crate::leader::Config;

#[cfg(test)]
pub(crate) use self::cluster_roles::rules as aggregated_rules;
pub(crate) use self::cron_job::zone::is_unknown_zone;
pub use self::node_lifecycle::Config as NodeConfig;
pub use self::node_lifecycle::rate::EvictionRates;

/// Starts every controller; they end with the feed. **A new controller is one line here.**
pub(crate) fn spawn_all(tasks: &mut JoinSet<&'static str>, shell: &Shell, feed: &mut Feed, config: &Config) {
    let root_ca_pem = &config.bootstrap.root_ca_pem;
    let store = shell.objects.store().clone();
    let mut starter = Starter { tasks, shell, feed, queues: &config.queues };
    starter.start(deployment::shell::DeploymentController);
    starter.start(ReplicaSetController::<ReplicaSet>::default());
    starter.start(ReplicaSetController::<ReplicationController>::default());
    starter.start(stateful_set::shell::StatefulSetController);
    starter.start(daemon_set::shell::DaemonSetController);
    starter.start(cron_job::shell::CronJobController::default());
    starter.start(job::shell::JobController::default());
    starter.start(volumes::claims::shell::ClaimController::default());
    starter.start(volumes::reclaim::shell::VolumeController);
    starter.start(volumes::ephemeral::EphemeralController);
    starter.start(disruption::shell::DisruptionController);
    starter.start(horizontal_pod_autoscaler::shell::AutoscalingController::default());
    starter.start(endpoint_slice::shell::EndpointSliceController);
    starter.start(endpoint_mirror::EndpointMirror);
    starter.start(endpoints::shell::EndpointsController);
    starter.start(load_balancer::LoadBalancers::new(store.clone()));
    starter.start(namespace::shell::NamespaceController::default());
    starter.start(namespace_defaults::NamespaceDefaults::new(root_ca_pem));
    starter.start(token_secrets::TokenSecrets::new(config.tokens.clone(), root_ca_pem));
    starter.start(garbage::shell::GarbageCollector::default());
    starter.start(node_lifecycle::shell::NodeLifecycle::new(config.nodes, config.eviction));
    starter.start(taint_eviction::TaintEviction::default());
    starter.start(pod_collector::PodCollector::default());
    starter.start(cluster_roles::ClusterRoles);
    starter.start(certificate_signer::CertificateSigner::new(config.authority.clone(), store));
    starter.start(DefinitionController::default());
}

struct Starter<'a> {
    tasks: &'a mut JoinSet<&'static str>,
    shell: &'a Shell,
    feed: &'a mut Feed,
    queues: &'a WorkQueues,
}

impl Starter<'_> {
    fn start<C: Controller>(&mut self, controller: C) {
        self.spawn(Box::new(controller));
    }

    fn spawn(&mut self, controller: Box<dyn AnyController>) {
        let (name, shell, batches) = (controller.name(), self.shell.clone(), self.feed.subscribe());
        let meters = self.queues.of(name);
        self.tasks.spawn(async move {
            runner::run(controller, shell, meters, batches).await;
            name
        });
    }
}
