//! The admission that API objects configure: CEL policies, admission webhooks and CRD conversion webhooks.
//!
//! [`Admission`] provides steps 2 and 6 of `isopod_storage::objects::chain`. Order, matching and messages follow
//! `k8s.io/apiserver/pkg/admission/plugin`.

mod config;
mod conversion;
mod endpoint;
mod matcher;
mod mutating;
mod policy;
mod validating;
mod view;
mod webhook;

use std::collections::BTreeSet;

use futures::future::{BoxFuture, join_all};
use isopod_auth::Access;
use isopod_raft_store::Snapshot;
use isopod_service_client::Network;
use isopod_spec::status::Status;
use isopod_storage::objects::chain::{Attributes, Dynamic, Phases, Review};
use isopod_storage::objects::{ConversionWebhook, Objects};
use serde_json::Value;

use self::config::{Configs, Mutator};
use self::conversion::Converters;

/// The policies and webhooks of one member.
pub struct Admission {
    access: Access,
    configs: Configs,
    converters: Converters,
}

impl Admission {
    /// `access` backs the `authorizer` variable of CEL expressions.
    pub fn new(network: Network, access: Access) -> Admission {
        Admission { access, configs: Configs::new(network.clone()), converters: Converters::new(network) }
    }

    /// Runs the mutators in order. Those with `reinvocationPolicy: IfNeeded` run once more if a later one changed the object.
    async fn run_mutators(&self, review: &mut Review<'_>) -> Result<bool, Status> {
        let Some(config) = self.configs.at(review.snapshot) else { return Ok(false) };
        let (mut changed, mut invoked, mut again) = (false, Vec::<usize>::new(), BTreeSet::<usize>::new());
        for round in 0..2 {
            for (index, mutator) in config.mutators.iter().enumerate() {
                if round == 1 && !again.contains(&index) {
                    continue;
                }
                let (outcome, reinvokes) = match mutator {
                    Mutator::Policy(bound) => {
                        (mutating::run(bound, review, &self.access).await?, bound.policy.reinvokes)
                    }
                    Mutator::Webhook(hook) => {
                        (hook.mutate(review, &self.access, (round, index)).await?, hook.reinvokes)
                    }
                };
                let Some(changed_now) = outcome else { continue };
                if changed_now {
                    changed = true;
                    again.extend(invoked.drain(..));
                }
                if reinvokes {
                    invoked.push(index);
                }
            }
        }
        Ok(changed)
    }

    /// Evaluates the policies, then calls the webhooks concurrently.
    async fn run_validators(&self, review: &Review<'_>) -> Result<(), Status> {
        let Some(config) = self.configs.at(review.snapshot) else { return Ok(()) };
        validating::run(&config.policies, review, &self.access).await?;
        let mut calls = Vec::new();
        for (index, hook) in config.webhooks.iter().enumerate() {
            if hook.matcher.may_match(&review.attributes) {
                calls.push(hook.validate(review, &self.access, index));
            }
        }
        join_all(calls).await.into_iter().collect()
    }
}

impl Dynamic for Admission {
    fn phases(&self, _objects: &Objects, snapshot: &Snapshot, attributes: &Attributes<'_>) -> Phases {
        self.configs.at(snapshot).map(|config| config.phases(attributes)).unwrap_or_default()
    }

    fn mutate<'a>(&'a self, review: &'a mut Review<'_>) -> BoxFuture<'a, Result<bool, Status>> {
        Box::pin(self.run_mutators(review))
    }

    fn validate<'a>(&'a self, review: &'a Review<'_>) -> BoxFuture<'a, Result<(), Status>> {
        Box::pin(self.run_validators(review))
    }

    fn convert<'a>(
        &'a self,
        webhook: &'a ConversionWebhook,
        objects: &'a [Value],
        api_version: &'a str,
    ) -> BoxFuture<'a, Result<Vec<Value>, String>> {
        Box::pin(self.converters.convert(webhook, objects, api_version))
    }
}
