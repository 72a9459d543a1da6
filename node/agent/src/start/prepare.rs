//! Builds a container's command line, environment and mounts, for either runtime.

use isopod_node_client::events::Kind;
use isopod_node_pod::env::{self, Inputs, Variable};
use isopod_node_pod::mount::Mount;
use isopod_node_pod::state::{WaitingReason, spec};
use isopod_node_volumes::{MountSupport, check_sub_paths};
use k8s_openapi::api::core::v1::{Container, PodSpec};

use super::{Request, StartError, Starter};
use crate::services::Links;

/// Maximum number of service link variables for a component. Each new instance that reads one receives all of them, and
/// the preview 1 adapter, which most components contain, traps at a few thousand.
const COMPONENT_LINKS_MAX: usize = 1000;

/// The container settings that both runtimes need.
pub(super) struct Prepared {
    pub program: String,
    pub args: Vec<String>,
    pub env: Vec<(String, String)>,
    /// The service link variables that `env` does not override.
    pub links: Vec<Variable>,
    pub mounts: Vec<Mount>,
}

impl Starter {
    /// Resolves the container's settings from the pod and the objects that it refers to.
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
        if takes == MountSupport::Folders {
            let user = rustix::process::geteuid().as_raw();
            check_host_paths(spec(&request.pod), &request.declared, user).map_err(not_configured)?;
        }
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

/// A component opens files as `node_user`, the node's own. Its sandbox satisfies every restriction of a security context, except
/// those that would limit which of the machine's files a `hostPath` gives it.
fn check_host_paths(pod: &PodSpec, container: &Container, node_user: u32) -> Result<(), String> {
    let is_mounted = |name: &str| container.volume_mounts.iter().flatten().any(|mount| mount.name == name);
    let mut volumes = pod.volumes.iter().flatten();
    let Some(volume) = volumes.find(|volume| volume.host_path.is_some() && is_mounted(&volume.name)) else {
        return Ok(());
    };
    let own = container.security_context.clone().unwrap_or_default();
    let of_pod = pod.security_context.clone().unwrap_or_default();
    let user = own.run_as_user.or(of_pod.run_as_user);
    let (app_armor, se_linux) = (
        own.app_armor_profile.or(of_pod.app_armor_profile),
        own.se_linux_options.or(of_pod.se_linux_options),
    );
    let restrictions = [
        ("runAsUser", user.is_some_and(|user| user != 0 && user != i64::from(node_user))),
        ("runAsNonRoot", node_user == 0 && own.run_as_non_root.or(of_pod.run_as_non_root) == Some(true)),
        ("hostUsers: false", pod.host_users == Some(false)),
        ("appArmorProfile", app_armor.is_some_and(|profile| profile.type_ == "Localhost")),
        ("seLinuxOptions", se_linux.is_some_and(|labels| labels != Default::default())),
    ];
    match restrictions.into_iter().find(|(_, is_unmet)| *is_unmet) {
        None => Ok(()),
        Some((field, _)) => Err(format!(
            "{field} cannot be enforced on the hostPath volume {:?}: a WebAssembly container opens files as the node's user \
             ({node_user}). Use another type of volume, or remove the field",
            volume.name
        )),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_component_gets_no_host_path_with_more_rights_than_it_asks_for() {
        for (context, mounted, node_user, refused) in [
            (json!({"runAsUser": 7}), "host", 0, Some("runAsUser")),
            (json!({"runAsNonRoot": true}), "host", 0, Some("runAsNonRoot")),
            (json!({"seLinuxOptions": {"level": "s0:c1"}}), "host", 7, Some("seLinuxOptions")),
            (json!({"runAsUser": 7, "runAsNonRoot": true}), "host", 7, None),
            (json!({"runAsUser": 7, "runAsNonRoot": true}), "scratch", 0, None),
            (json!({"seccompProfile": {"type": "RuntimeDefault"}}), "host", 0, None),
        ] {
            let pod: PodSpec = serde_json::from_value(json!({
                "securityContext": context,
                "volumes": [{"name": "host", "hostPath": {"path": "/etc"}}, {"name": "scratch", "emptyDir": {}}],
                "containers": [{"name": "c", "volumeMounts": [{"name": mounted, "mountPath": "/a"}]}],
            }))
            .unwrap();
            let error = check_host_paths(&pod, &pod.containers[0], node_user).err();
            assert_eq!(error.as_deref().and_then(|error| error.split(' ').next()), refused, "{context}");
        }
    }
}
