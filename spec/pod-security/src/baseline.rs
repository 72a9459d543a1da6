//! The checks of the level `baseline`, as the Pod Security Standards define them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::SELinuxOptions;

use crate::modes::{Level, Standard};
use crate::pod::{ContainerView, PodView, Violation, counted, plural, quoted, verb_use, violation};

/// The minor version that began to check the `host` of probes and hooks.
pub(crate) const PROBE_HOSTS_SINCE: u32 = 34;
/// The minor version that replaced the seccomp annotations with fields, and began to require a profile.
pub(crate) const SECCOMP_FIELDS_SINCE: u32 = 19;
/// The minor version from which `restricted` has its own capabilities check.
pub(crate) const RESTRICTED_CAPABILITIES_SINCE: u32 = 22;

const CAPABILITIES: &[&str] = &[
    "AUDIT_WRITE",
    "CHOWN",
    "DAC_OVERRIDE",
    "FOWNER",
    "FSETID",
    "KILL",
    "MKNOD",
    "NET_BIND_SERVICE",
    "SETFCAP",
    "SETGID",
    "SETPCAP",
    "SETUID",
    "SYS_CHROOT",
];

/// Allowed sysctls, each with the minor version that allowed it.
const SYSCTLS: &[(&str, u32)] = &[
    ("kernel.shm_rmid_forced", 0),
    ("net.ipv4.ip_local_port_range", 0),
    ("net.ipv4.tcp_syncookies", 0),
    ("net.ipv4.ping_group_range", 0),
    ("net.ipv4.ip_unprivileged_port_start", 0),
    ("net.ipv4.ip_local_reserved_ports", 27),
    ("net.ipv4.tcp_keepalive_time", 29),
    ("net.ipv4.tcp_fin_timeout", 29),
    ("net.ipv4.tcp_keepalive_intvl", 29),
    ("net.ipv4.tcp_keepalive_probes", 29),
    ("net.ipv4.tcp_rmem", 32),
    ("net.ipv4.tcp_wmem", 32),
];

/// Allowed SELinux types, each with the minor version that allowed it.
const SELINUX_TYPES: &[(&str, u32)] = &[
    ("", 0),
    ("container_t", 0),
    ("container_init_t", 0),
    ("container_kvm_t", 0),
    ("container_engine_t", 31),
];

/// Leaves out the checks that `restricted` replaces by stricter ones.
pub(crate) fn check(standard: Standard, pod: &PodView<'_>) -> Vec<Violation> {
    let is_replaced = |since| standard.level == Level::Restricted && standard.since(since);
    let all = [
        app_armor(pod),
        capabilities(pod).filter(|_| !is_replaced(RESTRICTED_CAPABILITIES_SINCE)),
        host_namespaces(pod),
        host_paths(pod).filter(|_| !is_replaced(0)),
        host_ports(pod),
        probe_hosts(pod).filter(|_| standard.since(PROBE_HOSTS_SINCE)),
        privileged(pod),
        proc_mount(pod),
        se_linux(standard, pod),
        match standard.since(SECCOMP_FIELDS_SINCE) {
            true => seccomp(pod).filter(|_| !is_replaced(SECCOMP_FIELDS_SINCE)),
            false => seccomp_annotations(pod),
        },
        sysctls(standard, pod),
        host_process(pod),
    ];
    all.into_iter().flatten().collect()
}

fn is_listed(table: &[(&str, u32)], standard: Standard, name: &str) -> bool {
    table.iter().any(|(allowed, since)| *allowed == name && standard.since(*since))
}

/// Whether the type of a seccomp or AppArmor profile is forbidden; if so it is added to `values`.
fn is_unconfined<'a>(profile: &'a str, values: &mut BTreeSet<&'a str>) -> bool {
    let is_bad = !matches!(profile, "RuntimeDefault" | "Localhost");
    values.extend(is_bad.then_some(profile));
    is_bad
}

fn app_armor(pod: &PodView<'_>) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let setters = pod.setters(
        |context| context.app_armor_profile.as_ref(),
        |context| context.app_armor_profile.as_ref(),
        |profile| is_unconfined(&profile.type_, &mut types),
    );
    let annotations: Vec<String> = pod
        .annotations()
        .filter(|(key, _)| key.starts_with("container.apparmor.security.beta.kubernetes.io/"))
        .filter(|(_, value)| !matches!(*value, "" | "runtime/default") && !value.starts_with("localhost/"))
        .map(|(key, value)| format!("{key}={value:?}"))
        .collect();
    let mut parts = setters.parts();
    parts.extend((!annotations.is_empty()).then(|| plural("annotation", annotations.len())));
    let values: Vec<&str> = types.into_iter().chain(annotations.iter().map(String::as_str)).collect();
    let reason = match values.len() {
        0 => return None,
        1 => "forbidden AppArmor profile",
        _ => "forbidden AppArmor profiles",
    };
    violation(
        reason,
        format!("{} must not set AppArmor profile type to {}", parts.join(" and "), quoted(values)),
    )
}

pub(crate) fn capabilities(pod: &PodView<'_>) -> Option<Violation> {
    violation("non-default capabilities", added_capabilities(pod, CAPABILITIES)?)
}

/// Describes the containers that add other capabilities than `allowed`.
pub(crate) fn added_capabilities(pod: &PodView<'_>, allowed: &[&str]) -> Option<String> {
    let mut forbidden = BTreeSet::new();
    let names = pod.containers_where(|container| {
        let added = container.context.and_then(|context| context.capabilities.as_ref()?.add.as_ref());
        let bad = added.into_iter().flatten().filter(|name| !allowed.contains(&name.as_str()));
        collect(bad, &mut forbidden)
    });
    let containers = counted("container", &names)?;
    Some(format!("{containers} must not include {} in securityContext.capabilities.add", quoted(forbidden)))
}

/// Adds `items` to `all`; false if there are none.
fn collect<T: Ord>(items: impl Iterator<Item = T>, all: &mut BTreeSet<T>) -> bool {
    let mut items = items.peekable();
    let has_any = items.peek().is_some();
    all.extend(items);
    has_any
}

fn host_namespaces(pod: &PodView<'_>) -> Option<Violation> {
    let spec = pod.spec;
    let fields = [
        (spec.host_network, "hostNetwork=true"),
        (spec.host_pid, "hostPID=true"),
        (spec.host_ipc, "hostIPC=true"),
    ];
    let set: Vec<&str> =
        fields.iter().filter(|(value, _)| *value == Some(true)).map(|(_, text)| *text).collect();
    violation("host namespaces", Some(set.join(", ")).filter(|text| !text.is_empty())?)
}

fn host_paths(pod: &PodView<'_>) -> Option<Violation> {
    let volumes = pod.spec.volumes.iter().flatten().filter(|volume| volume.host_path.is_some());
    violation(
        "hostPath volumes",
        counted("volume", &volumes.map(|volume| volume.name.as_str()).collect::<Vec<_>>())?,
    )
}

fn host_ports(pod: &PodView<'_>) -> Option<Violation> {
    let mut ports = BTreeSet::new();
    let names = pod.containers_where(|container| {
        let used = container.ports.iter().filter_map(|port| port.host_port).filter(|port| *port != 0);
        collect(used.map(|port| port.to_string()), &mut ports)
    });
    let (containers, noun) = (counted("container", &names)?, plural("hostPort", ports.len()));
    let ports = Vec::from_iter(ports).join(", ");
    violation("hostPort", format!("{containers} {} {noun} {ports}", verb_use(names.len())))
}

pub(crate) fn probe_hosts(pod: &PodView<'_>) -> Option<Violation> {
    let mut hosts = BTreeSet::new();
    let mut names = pod.containers_where(|container| collect(hosts_of(container), &mut hosts));
    names.sort_unstable();
    let (containers, noun) = (counted("container", &names)?, plural("probe or lifecycle host", hosts.len()));
    violation(
        "probe or lifecycle host",
        format!("{containers} {} {noun} {}", verb_use(names.len()), quoted(hosts)),
    )
}

fn hosts_of<'a>(container: &ContainerView<'a>) -> impl Iterator<Item = &'a str> + use<'a> {
    let probes = container.probes.into_iter().flatten().map(|probe| (&probe.http_get, &probe.tcp_socket));
    let hooks = container.lifecycle.into_iter().flat_map(|all| all.post_start.iter().chain(&all.pre_stop));
    probes
        .chain(hooks.map(|hook| (&hook.http_get, &hook.tcp_socket)))
        .flat_map(|(http, tcp)| {
            [
                http.as_ref().and_then(|get| get.host.as_deref()),
                tcp.as_ref().and_then(|tcp| tcp.host.as_deref()),
            ]
        })
        .flatten()
        .filter(|host| !host.is_empty())
}

fn privileged(pod: &PodView<'_>) -> Option<Violation> {
    let names =
        pod.containers_where(|one| one.context.is_some_and(|context| context.privileged == Some(true)));
    let containers = counted("container", &names)?;
    violation("privileged", format!("{containers} must not set securityContext.privileged=true"))
}

fn proc_mount(pod: &PodView<'_>) -> Option<Violation> {
    let mut values = BTreeSet::new();
    let names = pod.containers_where(|container| {
        let mount = container.context.and_then(|context| context.proc_mount.as_deref());
        collect(mount.into_iter().filter(|mount| *mount != "Default"), &mut values)
    });
    let containers = counted("container", &names)?;
    violation(
        "procMount",
        format!("{containers} must not set securityContext.procMount to {}", quoted(values)),
    )
}

fn se_linux(standard: Standard, pod: &PodView<'_>) -> Option<Violation> {
    let (mut types, mut has_user, mut has_role) = (BTreeSet::new(), false, false);
    let is_set = |field: &Option<String>| field.as_deref().is_some_and(|text| !text.is_empty());
    let setters = pod.setters(
        |context| context.se_linux_options.as_ref(),
        |context| context.se_linux_options.as_ref(),
        |SELinuxOptions { type_, user, role, .. }| {
            has_user |= is_set(user);
            has_role |= is_set(role);
            let bad = type_.iter().filter(|name| !is_listed(SELINUX_TYPES, standard, name));
            collect(bad.map(String::as_str), &mut types) || is_set(user) || is_set(role)
        },
    );
    let setters = setters.text()?;
    let faults = [
        counted("type", &Vec::from_iter(types)),
        has_user.then(|| "user may not be set".to_owned()),
        has_role.then(|| "role may not be set".to_owned()),
    ];
    let faults = faults.into_iter().flatten().collect::<Vec<_>>().join("; ");
    violation("seLinuxOptions", format!("{setters} set forbidden securityContext.seLinuxOptions: {faults}"))
}

pub(crate) fn seccomp(pod: &PodView<'_>) -> Option<Violation> {
    let mut types = BTreeSet::new();
    let setters = pod.setters(
        |context| context.seccomp_profile.as_ref(),
        |context| context.seccomp_profile.as_ref(),
        |profile| is_unconfined(&profile.type_, &mut types),
    );
    let (setters, types) = (setters.text()?, quoted(types));
    violation(
        "seccompProfile",
        format!("{setters} must not set securityContext.seccompProfile.type to {types}"),
    )
}

fn seccomp_annotations(pod: &PodView<'_>) -> Option<Violation> {
    let applies = |key: &str| {
        let container = key.strip_prefix("container.seccomp.security.alpha.kubernetes.io/");
        key == "seccomp.security.alpha.kubernetes.io/pod"
            || container.is_some_and(|name| pod.containers.iter().any(|one| one.name == name))
    };
    let is_allowed = |value: &str| {
        matches!(value, "runtime/default" | "docker/default") || value.starts_with("localhost/")
    };
    let bad = pod.annotations().filter(|(key, value)| applies(key) && !is_allowed(value));
    let bad: Vec<_> = bad.map(|(key, value)| format!("{key}={value:?}")).collect();
    let detail = || format!("forbidden {} {}", plural("annotation", bad.len()), bad.join(", "));
    violation("seccompProfile", (!bad.is_empty()).then(detail)?)
}

fn sysctls(standard: Standard, pod: &PodView<'_>) -> Option<Violation> {
    let names = pod.context()?.sysctls.iter().flatten().map(|sysctl| sysctl.name.as_str());
    let bad: Vec<&str> = names.filter(|name| !is_listed(SYSCTLS, standard, name)).collect();
    violation("forbidden sysctls", (!bad.is_empty()).then(|| bad.join(", "))?)
}

fn host_process(pod: &PodView<'_>) -> Option<Violation> {
    let setters = pod.setters(
        |context| context.windows_options.as_ref(),
        |context| context.windows_options.as_ref(),
        |options| options.host_process == Some(true),
    );
    let setters = setters.text()?;
    violation(
        "hostProcess",
        format!("{setters} must not set securityContext.windowsOptions.hostProcess=true"),
    )
}
