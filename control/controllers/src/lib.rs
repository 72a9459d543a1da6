//! The built-in controllers.
//!
//! Each controller is a pure function from observed objects to a plan, plus a `Controller` implementation that maps
//! changes to keys and applies plans. The loop is in `isopod_reconcile::runner`. Plans are level-triggered: they see
//! the whole state, not the change.

mod certificate_signer;
mod cluster_roles;
mod cron_job;
mod custom_resource_definition;
mod daemon_set;
pub(crate) mod debounce;
mod deployment;
mod disruption;
mod endpoint_mirror;
pub(crate) mod endpoint_slice;
mod endpoints;
pub mod event_expiry;
mod garbage_collector;
mod horizontal_pod_autoscaler;
pub(crate) mod job;
mod load_balancer;
mod namespace;
mod namespace_defaults;
mod node_lifecycle;
mod ownership;
mod pod_collector;
pub(crate) mod pods;
mod replica_set;
mod revisions;
mod scale_to_zero;
mod stateful_set;
mod taint_eviction;
#[cfg(test)]
mod tests;
mod token_secrets;
mod unresponsive_nodes;
pub(crate) mod volumes;

use std::sync::Arc;

use isopod_auth::CertificateAuthority;
use isopod_auth::tokens::Tokens;
use isopod_reconcile::cache::feed::Feed;
use isopod_reconcile::runner::metrics::WorkQueues;
use isopod_reconcile::runner::{AnyController, Context, Controller};
use k8s_openapi::api::apps::v1::ReplicaSet;
use k8s_openapi::api::core::v1::ReplicationController;
use tokio::task::JoinSet;

pub use self::node_lifecycle::Config as NodeConfig;
pub use self::node_lifecycle::rate::EvictionRates;
use self::replica_set::controller::ReplicaSetController;
use crate::custom_resource_definition::DefinitionController;

/// Settings and credentials of the controllers.
pub struct Config {
    /// Grace periods for unresponsive nodes.
    pub nodes: NodeConfig,
    /// Rate limits for evicting their pods.
    pub eviction: EvictionRates,
    /// The cluster's CA certificate, published in every namespace.
    pub root_ca_pem: String,
    /// Signs the tokens in ServiceAccount Secrets.
    pub tokens: Arc<Tokens>,
    /// Signs client certificates.
    pub authority: Arc<CertificateAuthority>,
    /// Metrics of the work queues.
    pub queues: WorkQueues,
}

/// Starts every controller; they end with the feed. **A new controller is one line here.**
pub fn spawn_all(tasks: &mut JoinSet<&'static str>, context: &Context, feed: &mut Feed, config: &Config) {
    let root_ca_pem = &config.root_ca_pem;
    let store = context.objects.store().clone();
    let mut starter = Starter { tasks, context, feed, queues: &config.queues };
    starter.start(deployment::controller::DeploymentController);
    starter.start(ReplicaSetController::<ReplicaSet>::default());
    starter.start(ReplicaSetController::<ReplicationController>::default());
    starter.start(stateful_set::controller::StatefulSetController);
    starter.start(daemon_set::controller::DaemonSetController);
    starter.start(cron_job::controller::CronJobController::default());
    starter.start(job::controller::JobController::default());
    starter.start(volumes::claims::controller::ClaimController::default());
    starter.start(volumes::reclaim::controller::VolumeController);
    starter.start(volumes::ephemeral::EphemeralController);
    starter.start(disruption::controller::DisruptionController);
    starter.start(horizontal_pod_autoscaler::controller::AutoscalingController::default());
    starter.start(endpoint_slice::controller::EndpointSliceController);
    starter.start(endpoint_mirror::EndpointMirror);
    starter.start(endpoints::controller::EndpointsController);
    starter.start(load_balancer::LoadBalancers::new(store.clone()));
    starter.start(namespace::controller::NamespaceController::default());
    starter.start(namespace_defaults::NamespaceDefaults::new(root_ca_pem));
    starter.start(token_secrets::TokenSecrets::new(config.tokens.clone(), root_ca_pem));
    starter.start(garbage_collector::controller::GarbageCollector::default());
    starter.start(node_lifecycle::controller::NodeLifecycle::new(config.nodes, config.eviction));
    starter.start(taint_eviction::TaintEviction::default());
    starter.start(pod_collector::PodCollector::default());
    starter.start(cluster_roles::ClusterRoles);
    starter.start(certificate_signer::CertificateSigner::new(config.authority.clone(), store));
    starter.start(DefinitionController::default());
    let scaling = scale_to_zero::run(context.clone(), feed.subscribe());
    tasks.spawn(async {
        scaling.await;
        scale_to_zero::NAME
    });
    let probing = unresponsive_nodes::run(context.clone(), feed.subscribe());
    tasks.spawn(async {
        probing.await;
        unresponsive_nodes::NAME
    });
}

struct Starter<'a> {
    tasks: &'a mut JoinSet<&'static str>,
    context: &'a Context,
    feed: &'a mut Feed,
    queues: &'a WorkQueues,
}

impl Starter<'_> {
    fn start<C: Controller>(&mut self, controller: C) {
        self.spawn(Box::new(controller));
    }

    fn spawn(&mut self, controller: Box<dyn AnyController>) {
        let (name, context, batches) = (controller.name(), self.context.clone(), self.feed.subscribe());
        let metrics = self.queues.of(name);
        self.tasks.spawn(async move {
            isopod_reconcile::runner::run(controller, context, metrics, batches).await;
            name
        });
    }
}
