//! Derives what each component of a Spin application gets from the application's manifest and the pod.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use isopod_capabilities::Bindings;
use isopod_capabilities::key_value::Binding;
use isopod_images::Bundle;
use isopod_node_client::events::Kind;
use isopod_node_pod::state::WaitingReason;
use isopod_node_spin::{ComponentOutbound, Router};
use isopod_retry::chain;
use isopod_spin::variables::{self, environment_name, expand};
use isopod_spin::{Application, Component};
use isopod_wasm::{Artifact, ComponentSpec, ContainerSpec, World};

use super::bundle::root_mount;
use super::{Request, StartError, Starter};

/// An application that is about to start.
pub(super) struct Spin<'a> {
    pub(super) bundle: &'a Bundle,
    pub(super) application: &'a Arc<Application>,
    /// In the order of its components.
    pub(super) artifacts: Vec<Arc<Artifact>>,
}

impl Starter {
    /// The router and the components. `spec` and `bindings` are what the pod alone would give the container.
    pub(super) fn spin_components(
        &self,
        request: &Request,
        Spin { bundle, application, artifacts }: Spin<'_>,
        spec: &ContainerSpec,
        bindings: &Bindings,
    ) -> Result<(Arc<Router>, Vec<ComponentSpec>), StartError> {
        let router = Arc::new(Router::new(application.clone()));
        let value_of = |name: &str| {
            let variable = environment_name(name);
            let set = spec.env.iter().find(|(key, _)| *key == variable).map(|(_, value)| value.clone());
            set.or_else(|| application.variables.get(name)?.default.clone())
        };
        let (mut components, mut problems) = (Vec::new(), BTreeSet::new());
        for (index, (component, artifact)) in application.components.iter().zip(artifacts).enumerate() {
            check_entry_point(application, component, &artifact)?;
            let mut expanded =
                |template: &str| expand(template, value_of).map_err(|it| problems.insert(advice(&it))).ok();
            let config = component
                .config
                .iter()
                .filter_map(|(name, it)| Some((name.clone(), expanded(it)?)))
                .collect();
            let hosts: Vec<_> =
                component.metadata.allowed_outbound_hosts.iter().filter_map(|it| expanded(it)).collect();
            // The value is omitted because it may come from a Secret.
            let invalid =
                || format!("a variable makes an allowed host of component {:?} invalid", component.id);
            let rules = hosts
                .iter()
                .filter_map(|it| it.parse().map_err(|_| problems.insert(invalid())).ok())
                .collect();
            let outbound =
                Arc::new(ComponentOutbound { rules, router: router.clone(), pod: self.outbound.clone() });
            // Only a command sees the pod's volumes. A file server would publish them.
            let volumes = spec.mounts.iter().filter(|_| application.is_command()).cloned();
            let mut env = component.env.clone();
            env.extend(spec.env.iter().filter(|(name, _)| !name.starts_with("SPIN_VARIABLE_")).cloned());
            components.push(ComponentSpec {
                artifact,
                env: env.into_iter().collect(),
                mounts: volumes.chain(bundle.component_files(index).map(root_mount)).collect(),
                bindings: component_bindings(component, bindings, config, outbound.clone()),
                outbound,
            });
        }
        for problem in problems {
            self.emit_event(request, Kind::Warning, "InvalidVariable", problem);
        }
        Ok((router, components))
    }
}

fn advice(error: &variables::Error) -> String {
    match error {
        variables::Error::Undefined(name) => {
            format!(
                "the required variable {name:?} has no value: set {} in the container's env",
                environment_name(name)
            )
        }
        other => other.to_string(),
    }
}

fn check_entry_point(
    application: &Application,
    component: &Component,
    artifact: &Artifact,
) -> Result<(), StartError> {
    let (world, export) = if application.is_command() {
        (World::Command, "wasi:cli/run")
    } else {
        (World::Http, "a wasi:http handler")
    };
    if artifact.world() == world {
        return Ok(());
    }
    let message = format!("component {:?} does not export {export}, which its trigger needs", component.id);
    Err(StartError { reason: WaitingReason::CreateContainerError, message })
}

/// A component gets the stores that its manifest names, as the pod binds them.
fn component_bindings(
    component: &Component,
    pod: &Bindings,
    config: BTreeMap<String, String>,
    outbound: Arc<ComponentOutbound>,
) -> Bindings {
    let store =
        |name: &String| pod.key_value.get(name).cloned().unwrap_or_else(|| Binding::BuiltIn(name.clone()));
    let database = |name: &String| {
        let advice =
            || format!("it has no file: mount a volume and set isopod.dev/sqlite-databases: {name}=/PATH");
        pod.sqlite.get(name).cloned().unwrap_or_else(|| Err(advice()))
    };
    let names = &component.metadata;
    Bindings {
        config,
        key_value: names.key_value_stores.iter().map(|name| (name.clone(), store(name))).collect(),
        sqlite: names.databases.iter().map(|name| (name.clone(), database(name))).collect(),
        allowed_hosts: Some(Arc::new(move |scheme, host, port| {
            outbound.check(scheme, host, port).map_err(|error| chain(&error))
        })),
        ..pod.clone()
    }
}
