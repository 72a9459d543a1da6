//! Builds the daemon's create requests for containers and sandboxes, as pure functions of the pod.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use bollard::models::{ContainerCreateBody, HealthConfig, HostConfig, HostConfigLogConfig};
use isopod_images::daemon::Image;
use isopod_node_pod::mount::{Access, Mount};
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::{Container as Declared, Pod};

use crate::{ATTEMPT, CONTAINER_NAME, HOME, KIND, POD_NAME, POD_NAMESPACE, POD_UID, files, pause, security};

/// The daemon's copy of a log only has to cover the agent's downtime.
const LOG_OPTIONS: [(&str, &str); 2] = [("max-size", "10m"), ("max-file", "2")];
/// The CFS period, in microseconds.
pub(crate) const CPU_PERIOD: i64 = 100_000;

/// The parameters for creating a container.
pub struct ContainerSpec<'a> {
    /// Its pod.
    pub pod: &'a Pod,
    /// The container's definition in the pod spec.
    pub declared: &'a Declared,
    /// The attempt number, starting at 0.
    pub attempt: u32,
    /// Its image.
    pub image: &'a Image,
    /// The program and its arguments.
    pub command: Vec<String>,
    /// The complete environment.
    pub env: Vec<(String, String)>,
    /// The host paths to mount.
    pub mounts: Vec<Mount>,
    /// Its resource limits.
    pub limits: Limits,
    /// The daemon's ID of a container whose PID namespace it joins.
    pub beside: Option<&'a str>,
}

/// A container's resource limits and requests.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Limits {
    /// The memory limit, in bytes.
    pub memory: Option<u64>,
    /// The CPU limit, in millicores.
    pub cpu_millis: Option<u32>,
    /// The CPU request in millicores, which determines its share under contention.
    pub cpu_request_millis: u32,
    /// The OOM score adjustment: 1000 is killed first, -1000 never.
    pub oom_score: i64,
}

/// The source of a pod's network namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Network {
    /// The host network.
    OfMachine,
    /// The sandbox creates it.
    BySandbox,
    /// The daemon creates it.
    ByDaemon,
}

impl Network {
    /// Chooses the mode for a pod. Only the daemon can set network sysctls, and only in a namespace that it created.
    pub(crate) fn of(pod: &Pod) -> Network {
        match spec(pod).host_network {
            Some(true) => Network::OfMachine,
            _ if sysctls(pod).keys().any(|name| name.starts_with("net.")) => Network::ByDaemon,
            _ => Network::BySandbox,
        }
    }
}

/// The pod's sysctls, with names in the form that the daemon accepts.
fn sysctls(pod: &Pod) -> HashMap<String, String> {
    let security = spec(pod).security_context.as_ref();
    let sysctls = security.and_then(|security| security.sysctls.as_ref()).into_iter().flatten();
    sysctls.map(|one| (dotted(&one.name), one.value.clone())).collect()
}

/// As in sysctl.d(5): if the first separator is a slash, slashes and dots are swapped.
fn dotted(name: &str) -> String {
    if name.matches(['.', '/']).next() != Some("/") {
        return name.to_owned();
    }
    name.split('/').map(|part| part.replace('.', "/")).collect::<Vec<_>>().join(".")
}

/// A daemon with userns-remap shares the host's namespaces and privileges only with containers that keep the host's users.
fn userns_mode(pod: &Pod) -> Option<String> {
    let spec = spec(pod);
    let mut containers = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let is_privileged =
        containers.any(|own| own.security_context.as_ref().is_some_and(|own| own.privileged == Some(true)));
    (is_privileged || [spec.host_network, spec.host_pid, spec.host_ipc].contains(&Some(true)))
        .then(|| "host".to_owned())
}

/// The container that holds the pod's network.
pub(crate) fn sandbox(pod: &Pod, home: &Path, network: Network) -> ContainerCreateBody {
    let makes_network = network == Network::BySandbox;
    let capabilities = ["SYS_ADMIN", "NET_ADMIN", "SETUID", "SETGID"].map(str::to_owned);
    let host = HostConfig {
        network_mode: Some(if network == Network::ByDaemon { "none" } else { "host" }.to_owned()),
        ipc_mode: Some(if spec(pod).host_ipc == Some(true) { "host" } else { "shareable" }.to_owned()),
        userns_mode: userns_mode(pod),
        cap_drop: Some(vec!["ALL".to_owned()]),
        // The sandbox drops these capabilities once it has created the network.
        cap_add: makes_network.then(|| capabilities.to_vec()),
        readonly_rootfs: Some(true),
        security_opt: Some(vec!["no-new-privileges".to_owned()]),
        sysctls: Some(sysctls(pod)).filter(|sysctls| !sysctls.is_empty()),
        log_config: Some(HostConfigLogConfig { typ: Some("none".to_owned()), config: None }),
        // As upstream: the OOM killer picks every other container of the pod first.
        oom_score_adj: Some(-998),
        ..Default::default()
    };
    let user = if makes_network { 0 } else { pause::NOBODY };
    ContainerCreateBody {
        image: Some(pause::IMAGE.to_owned()),
        cmd: makes_network.then(|| vec![pause::OWN_NETWORK.to_owned()]),
        hostname: (network != Network::OfMachine).then(|| files::hostname(pod)),
        user: Some(format!("{user}:{user}")),
        labels: Some(labels(pod, home, "sandbox")),
        host_config: Some(host),
        ..Default::default()
    }
}

/// The create request for a container that joins its sandbox's namespaces.
pub(crate) fn container(
    wanted: &ContainerSpec<'_>,
    home: &Path,
    sandbox: &str,
) -> Result<ContainerCreateBody, String> {
    let ContainerSpec { pod, declared, image, .. } = wanted;
    security::check(pod, declared)?;
    check_paths(wanted)?;
    let user = security::user(wanted)?;
    let mut labels = labels(pod, home, "container");
    labels.insert(CONTAINER_NAME.to_owned(), declared.name.clone());
    labels.insert(ATTEMPT.to_owned(), wanted.attempt.to_string());
    let mut command = wanted.command.iter().cloned();
    let env = wanted.env.iter().map(|(name, value)| format!("{name}={value}"));
    Ok(ContainerCreateBody {
        image: Some(image.id.clone()),
        entrypoint: Some(command.by_ref().take(1).collect()),
        cmd: Some(command.collect()),
        env: Some(env.collect()),
        working_dir: declared.working_dir.clone().filter(|directory| !directory.is_empty()),
        user,
        stop_signal: declared.lifecycle.as_ref().and_then(|lifecycle| lifecycle.stop_signal.clone()),
        // Probes determine health, so the image's health check is disabled.
        healthcheck: Some(HealthConfig { test: Some(vec!["NONE".to_owned()]), ..Default::default() }),
        tty: declared.tty,
        open_stdin: declared.stdin,
        stdin_once: declared.stdin_once,
        labels: Some(labels),
        host_config: Some(host_config(wanted, home, sandbox)),
        ..Default::default()
    })
}

/// Microseconds per [`CPU_PERIOD`], at least the kernel's minimum.
pub(crate) fn cpu_quota(millis: u32) -> i64 {
    (i64::from(millis) * CPU_PERIOD / 1000).max(1000)
}

/// 1024 per requested core, at least the kernel's minimum.
pub(crate) fn cpu_shares(millis: u32) -> i64 {
    (i64::from(millis) * 1024 / 1000).max(2)
}

fn host_config(wanted: &ContainerSpec<'_>, home: &Path, sandbox: &str) -> HostConfig {
    let own = wanted.declared.security_context.clone().unwrap_or_default();
    let of_pod = spec(wanted.pod).security_context.clone().unwrap_or_default();
    let joined = format!("container:{sandbox}");
    let shared = spec(wanted.pod).share_process_namespace == Some(true);
    let pid_mode = match (spec(wanted.pod).host_pid, wanted.beside) {
        (Some(true), _) => Some("host".to_owned()),
        (_, Some(beside)) if !shared => Some(format!("container:{beside}")),
        _ => shared.then(|| joined.clone()),
    };
    let capabilities = own.capabilities.clone().unwrap_or_default();
    let groups = of_pod.supplemental_groups.iter().flatten().chain(of_pod.fs_group.as_ref());
    let groups: Vec<String> = groups.map(i64::to_string).collect();
    let bare = own.proc_mount.as_deref() == Some("Unmasked");
    let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let memory = wanted.limits.memory.map(number);
    HostConfig {
        network_mode: Some(joined.clone()),
        ipc_mode: Some(joined),
        pid_mode,
        userns_mode: userns_mode(wanted.pod),
        binds: Some(binds(wanted, home)),
        memory,
        // No swap in addition to the memory limit.
        memory_swap: memory,
        cpu_period: wanted.limits.cpu_millis.map(|_| CPU_PERIOD),
        cpu_quota: wanted.limits.cpu_millis.map(cpu_quota),
        cpu_shares: Some(cpu_shares(wanted.limits.cpu_request_millis)),
        privileged: own.privileged,
        readonly_rootfs: own.read_only_root_filesystem,
        cap_add: capabilities.add,
        cap_drop: capabilities.drop,
        group_add: Some(groups).filter(|groups| !groups.is_empty()),
        security_opt: Some(security::options(wanted.declared, wanted.pod)),
        masked_paths: bare.then(Vec::new),
        readonly_paths: bare.then(Vec::new),
        oom_score_adj: Some(wanted.limits.oom_score),
        log_config: Some(HostConfigLogConfig {
            typ: Some("json-file".to_owned()),
            config: Some(LOG_OPTIONS.map(|(name, value)| (name.to_owned(), value.to_owned())).into()),
        }),
        ..Default::default()
    }
}

/// Rejects paths with a colon: the daemon splits the entries of [`binds`] at each one.
fn check_paths(wanted: &ContainerSpec<'_>) -> Result<(), String> {
    let inside = wanted.mounts.iter().map(|mount| &mount.guest_path);
    let inside = inside.chain(&wanted.declared.termination_message_path).map(Path::new);
    let mut paths = inside.chain(wanted.mounts.iter().map(|mount| mount.host_path.as_path()));
    match paths.find(|path| path.to_string_lossy().contains(':')) {
        Some(path) => {
            Err(format!("{path:?} cannot be mounted in a Docker container: use a path without a colon"))
        }
        None => Ok(()),
    }
}

fn binds(wanted: &ContainerSpec<'_>, home: &Path) -> Vec<String> {
    let uid = wanted.pod.metadata.uid.as_deref().unwrap_or_default();
    let mounted = |path: &str| wanted.mounts.iter().any(|mount| mount.guest_path == path);
    let bind = |from: &PathBuf, to: &str, how: &str| format!("{}:{to}:{how}", from.display());
    let mut binds = Vec::new();
    for name in ["hosts", "resolv.conf"] {
        let (file, at) = (home.join(uid).join(name), format!("/etc/{name}"));
        if file.exists() && !mounted(&at) {
            binds.push(bind(&file, &at, "rw"));
        }
    }
    let message = wanted.declared.termination_message_path.as_deref().unwrap_or("/dev/termination-log");
    let file = files::message_path(home, uid, &wanted.declared.name, wanted.attempt);
    binds.push(bind(&file, message, "rw"));
    for mount in &wanted.mounts {
        let how = if mount.access == Access::ReadWrite { "rw" } else { "ro" };
        binds.push(bind(&mount.host_path, &mount.guest_path, how));
    }
    binds
}

fn labels(pod: &Pod, home: &Path, kind: &str) -> HashMap<String, String> {
    let meta = &pod.metadata;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    HashMap::from([
        (HOME.to_owned(), home.display().to_string()),
        (KIND.to_owned(), kind.to_owned()),
        (POD_UID.to_owned(), text(&meta.uid)),
        (POD_NAME.to_owned(), text(&meta.name)),
        (POD_NAMESPACE.to_owned(), text(&meta.namespace)),
    ])
}

#[cfg(test)]
pub(crate) mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value, container_spec: Value) -> Pod {
        let mut declared = json!({"name": "c"});
        declared.as_object_mut().unwrap().extend(container_spec.as_object().unwrap().clone());
        let mut whole = json!({"containers": [declared]});
        whole.as_object_mut().unwrap().extend(spec.as_object().unwrap().clone());
        let meta = json!({"name": "p", "namespace": "ns", "uid": "u"});
        serde_json::from_value(json!({"metadata": meta, "spec": whole})).unwrap()
    }

    pub(crate) fn made(
        spec: Value,
        container_spec: Value,
        image: Image,
    ) -> Result<ContainerCreateBody, String> {
        made_in(Path::new("/home"), pod(spec, container_spec), image, ("/v", "/data"))
    }

    fn made_in(
        home: &Path,
        pod: Pod,
        image: Image,
        (from, to): (&str, &str),
    ) -> Result<ContainerCreateBody, String> {
        let directory = Mount {
            host_path: from.into(),
            guest_path: to.into(),
            access: Access::ReadOnly,
            held: None,
            filling: None,
        };
        let wanted = ContainerSpec {
            pod: &pod,
            declared: &pod.spec.as_ref().unwrap().containers[0],
            attempt: 2,
            image: &image,
            command: vec!["/bin/x".into(), "a".into()],
            env: vec![("A".into(), "b=c".into())],
            mounts: vec![directory],
            limits: Limits { memory: Some(64), cpu_millis: Some(500), cpu_request_millis: 250, oom_score: 7 },
            beside: None,
        };
        container(&wanted, home, "sandbox")
    }

    #[test]
    fn the_files_for_names_are_mounted_on_the_machines_network_too() {
        let home = tempfile::TempDir::new().unwrap();
        let file = home.path().join("u/hosts");
        files::write(&file, "").unwrap();
        let pod = pod(json!({"hostNetwork": true}), json!({}));
        let body = made_in(home.path(), pod, Image::default(), ("/v", "/data"));
        let binds = body.unwrap().host_config.unwrap().binds.unwrap();
        assert!(binds.contains(&format!("{}:/etc/hosts:rw", file.display())), "{binds:?}");
    }

    #[test]
    fn a_path_with_a_colon_is_refused_by_name() {
        for (own, mount) in [
            (json!({}), ("/v", "/a:b")),
            (json!({}), ("/a:b", "/data")),
            (json!({"terminationMessagePath": "/a:b"}), ("/v", "/data")),
        ] {
            let error =
                made_in(Path::new("/home"), pod(json!({}), own), Image::default(), mount).unwrap_err();
            assert!(error.starts_with("\"/a:b\" cannot be mounted"), "{error}");
        }
    }

    #[test]
    fn the_health_check_of_an_image_is_turned_off() {
        let body = made(json!({}), json!({}), Image::default()).unwrap();
        assert_eq!(body.healthcheck.unwrap().test.unwrap(), ["NONE"]);
    }

    #[test]
    fn the_create_request_follows_the_pod_spec() {
        let security = json!({"securityContext": {"runAsUser": 7, "readOnlyRootFilesystem": true,
            "allowPrivilegeEscalation": false, "capabilities": {"drop": ["ALL"], "add": ["CHOWN"]}}});
        let of_pod = json!({"shareProcessNamespace": true, "securityContext": {"runAsGroup": 8, "fsGroup": 9,
            "seccompProfile": {"type": "Unconfined"}}});
        let body = made(of_pod, security, Image { id: "sha256:1".into(), ..Image::default() }).unwrap();
        assert_eq!(body.entrypoint.unwrap(), ["/bin/x"]);
        assert_eq!(body.cmd.unwrap(), ["a"]);
        assert_eq!(body.env.unwrap(), ["A=b=c"]);
        assert_eq!(body.user.as_deref(), Some("7:8"));
        assert_eq!(body.labels.unwrap()[ATTEMPT], "2");
        let host = body.host_config.unwrap();
        assert_eq!(host.network_mode.as_deref(), Some("container:sandbox"));
        assert_eq!(host.pid_mode.as_deref(), Some("container:sandbox"));
        assert_eq!((host.memory, host.memory_swap), (Some(64), Some(64)));
        assert_eq!(
            (host.cpu_quota, host.cpu_period, host.cpu_shares),
            (Some(50_000), Some(100_000), Some(256))
        );
        assert_eq!(host.readonly_rootfs, Some(true));
        assert_eq!(
            (host.cap_add.unwrap(), host.cap_drop.unwrap()),
            (vec!["CHOWN".into()], vec!["ALL".into()])
        );
        assert_eq!(host.group_add.unwrap(), ["9"]);
        assert_eq!(host.security_opt.unwrap(), ["no-new-privileges", "seccomp=unconfined"]);
        assert_eq!(host.binds.unwrap(), ["/home/u/c-2:/dev/termination-log:rw", "/v:/data:ro"]);
        assert_eq!(host.oom_score_adj, Some(7));
    }

    #[test]
    fn privileges_directory_and_stop_signal_are_set_only_if_the_container_specifies_them() {
        let all = json!({"securityContext": {"privileged": true}, "workingDir": "/srv",
            "lifecycle": {"stopSignal": "SIGQUIT"}});
        for (own, want) in [
            (all, (Some(true), Some("/srv"), Some("SIGQUIT"))),
            (json!({"securityContext": {"privileged": false}, "workingDir": ""}), (Some(false), None, None)),
            (json!({}), (None, None, None)),
        ] {
            let body = made(json!({}), own, Image::default()).unwrap();
            let privileged = body.host_config.unwrap().privileged;
            assert_eq!((privileged, body.working_dir.as_deref(), body.stop_signal.as_deref()), want);
        }
    }

    #[test]
    fn containers_have_the_ipc_of_their_sandbox_which_may_be_that_of_the_machine() {
        for (of_pod, want) in [(json!({}), "shareable"), (json!({"hostIPC": true}), "host")] {
            let held = sandbox(&pod(of_pod.clone(), json!({})), Path::new("/home"), Network::BySandbox);
            assert_eq!(held.host_config.unwrap().ipc_mode.as_deref(), Some(want));
            let own = made(of_pod, json!({}), Image::default()).unwrap();
            assert_eq!(own.host_config.unwrap().ipc_mode.as_deref(), Some("container:sandbox"));
        }
    }

    #[test]
    fn sysctls_are_set_on_the_sandbox_and_those_of_a_network_need_one_of_the_daemon() {
        for (name, expected, network, mode) in [
            ("kernel.shm_rmid_forced", "kernel.shm_rmid_forced", Network::BySandbox, "host"),
            ("net.ipv4.conf.e/1.forwarding", "net.ipv4.conf.e/1.forwarding", Network::ByDaemon, "none"),
            ("net/ipv4/conf/e.1/forwarding", "net.ipv4.conf.e/1.forwarding", Network::ByDaemon, "none"),
        ] {
            let pod = pod(json!({"securityContext": {"sysctls": [{"name": name, "value": "1"}]}}), json!({}));
            assert_eq!(Network::of(&pod), network);
            let host = sandbox(&pod, Path::new("/home"), network).host_config.unwrap();
            assert_eq!(host.sysctls, Some([(expected.to_owned(), "1".to_owned())].into()));
            assert_eq!(host.network_mode.as_deref(), Some(mode));
        }
    }
}
