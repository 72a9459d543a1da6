//! Builds a container's command line, environment and mounts, for either runtime.

use isopod_node_client::events::Kind;
use isopod_node_pod::env::{self, Inputs, Objects, Variable};
use isopod_node_pod::mount::Mount;
use isopod_node_pod::state::{WaitingReason, spec};
use isopod_node_volumes::MountSupport;
use k8s_openapi::api::core::v1::Container as Declared;

use super::{Request, StartError, Starter};
use crate::services::Links;

/// Variables of Services that a component is given at most. Each fresh instance that reads one is handed all, and the adapter for
/// preview 1, which is part of most components, traps at a few thousand.
const COMPONENT_LINKS_MAX: usize = 1000;

/// What both runtimes have to know of a container.
pub(super) struct Prepared {
    pub program: String,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// The variables of Services that `env` does not have.
    pub links: Vec<Variable>,
    pub mounts: Vec<Mount>,
    pub config: Vec<(String, String)>,
}

impl Starter {
    /// What the objects and the pod say, for either runtime.
    pub(super) async fn prepare(
        &self,
        request: &Request,
        image_env: &[(String, String)],
        entrypoint: &[String],
        cmd: &[String],
        takes: MountSupport,
    ) -> Result<Prepared, StartError> {
        let not_configured =
            |message: String| StartError { reason: WaitingReason::CreateContainerConfigError, message };
        let objects = self.sources.for_variables(&request.pod, &env::references(&request.declared)).await;
        let objects = objects.map_err(|error| not_configured(error.to_string()))?;
        let Links { variables: mut links, named, .. } = self.links(request, image_env, takes);
        let inputs = Inputs {
            pod: &request.pod,
            container: &request.declared,
            address: request.address,
            host: &self.host,
            objects: &objects,
            links: named,
            image: image_env,
        };
        let variables = env::environment(&inputs).map_err(|error| not_configured(error.to_string()))?;
        let (program, args) = env::command_line(
            &request.declared,
            entrypoint,
            cmd,
            &variables,
            env::SizeBudget::of(&request.pod),
        )
        .map_err(|error| not_configured(error.to_string()))?;
        let mounts = self.volumes.mounts(&inputs, &variables, takes).await;
        let mounts = mounts.map_err(|error| self.not_mounted(request, &error))?;
        let config = config_values(&request.declared, &objects);
        links.retain(|link| !variables.contains_key(&link.0));
        Ok(Prepared { program, args, env: variables.into_iter().collect(), links, mounts, config })
    }

    fn links(&self, request: &Request, image_env: &[(String, String)], takes: MountSupport) -> Links {
        let Request { pod, declared, role, .. } = request;
        let namespace =
            pod.metadata.namespace.as_deref().filter(|_| spec(pod).enable_service_links != Some(false));
        let at_most = if takes == MountSupport::Folders { COMPONENT_LINKS_MAX } else { usize::MAX };
        let names = env::mentioned(declared).chain(image_env.iter().map(|(name, _)| name.as_str()));
        let links = self.services.links(namespace, at_most, names);
        if links.left_out > 0 {
            let message = format!(
                "The {} Services in this namespace have more than {at_most} variables, so the \
                 component gets only those that it references as $(NAME). Use DNS names for Services, \
                 and set enableServiceLinks: false",
                links.left_out
            );
            self.events.pod(
                pod,
                Some((&declared.name, *role)),
                Kind::Warning,
                "TooManyServiceLinks",
                message,
            );
        }
        links
    }
}

/// What a component reads through `wasi:config`: the text of the ConfigMaps that the container takes its environment
/// from, also under names that no variable can have. As in the environment, the last one wins.
fn config_values(declared: &Declared, objects: &Objects) -> Vec<(String, String)> {
    let mut values = Vec::new();
    for source in declared.env_from.iter().flatten() {
        let map = source.config_map_ref.as_ref().and_then(|map| objects.config_maps.get(&map.name));
        let prefix = source.prefix.as_deref().unwrap_or_default();
        let data = map.and_then(|map| map.data.as_ref()).into_iter().flatten();
        values.extend(data.map(|(key, value)| (format!("{prefix}{key}"), value.clone())));
    }
    values
}
