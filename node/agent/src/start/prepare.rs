//! Builds a container's command line, environment and mounts, for either runtime.

use isopod_node_client::events::Kind;
use isopod_node_pod::env::{self, Inputs, Variable};
use isopod_node_pod::mount::Mount;
use isopod_node_pod::state::{WaitingReason, spec};
use isopod_node_volumes::{MountSupport, check_sub_paths};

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
        check_sub_paths(&request.declared, &variables).map_err(not_configured)?;
        let mounts = self.volumes.mounts(&inputs, &variables, takes).await;
        let mounts = mounts.map_err(|error| self.not_mounted(request, &error))?;
        links.retain(|link| !variables.contains_key(&link.0));
        Ok(Prepared { program, args, env: variables.into_iter().collect(), links, mounts })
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
