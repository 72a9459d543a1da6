//! Writes the files that are mounted into a pod's containers: `/etc/hosts`, `/etc/resolv.conf` and the termination
//! message file.

use std::collections::HashSet;
use std::io::{self, Read};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use isopod_node_net::netns::NAME_SERVER;
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;

use crate::DockerError;

/// Termination messages are truncated to this length, as upstream.
const MESSAGE_BYTES: u64 = 4096;
/// The kernel's maximum host name length.
const HOSTNAME_BYTES: usize = 64;

/// The pod's host name.
pub fn hostname(pod: &Pod) -> String {
    let full = full_name(pod).filter(|_| spec(pod).set_hostname_as_fqdn == Some(true));
    full.unwrap_or_else(|| short_name(pod))
}

/// Rejects a pod whose host name the kernel would not accept.
pub(crate) fn check_hostname(pod: &Pod) -> Result<(), String> {
    let name = hostname(pod);
    if name.len() > HOSTNAME_BYTES && spec(pod).host_network != Some(true) {
        return Err(format!(
            "the host name {name} is longer than {HOSTNAME_BYTES} bytes: shorten it, or remove \
             setHostnameAsFQDN"
        ));
    }
    Ok(())
}

/// The pod's name in its subdomain, if it has one.
fn full_name(pod: &Pod) -> Option<String> {
    let domain = spec(pod).subdomain.as_deref().filter(|domain| !domain.is_empty())?;
    let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
    Some(format!("{}.{domain}.{namespace}.svc.cluster.local", short_name(pod)))
}

fn short_name(pod: &Pod) -> String {
    let given = spec(pod).hostname.clone().filter(|name| !name.is_empty());
    let mut name = given.or_else(|| pod.metadata.name.clone()).unwrap_or_default();
    // The limit of a DNS label. A name must not end in a hyphen or a dot.
    name.truncate(63);
    name.trim_end_matches(['-', '.']).to_owned()
}

/// `/etc/hosts` as upstream writes it. On the host network it starts with the host's file, `of_machine`.
pub(crate) fn hosts(pod: &Pod, address: IpAddr, of_machine: impl FnOnce() -> String) -> String {
    let mut text = "# Kubernetes-managed hosts file.\n".to_owned();
    let (name, spec) = (short_name(pod), spec(pod));
    if spec.host_network == Some(true) {
        text.push_str(&format!("{}\n", of_machine().trim_end()));
    } else {
        text.push_str("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n");
        match full_name(pod) {
            Some(full) => text.push_str(&format!("{address}\t{full}\t{name}\n")),
            None => text.push_str(&format!("{address}\t{name}\n")),
        }
    }
    for alias in spec.host_aliases.iter().flatten() {
        let names = alias.hostnames.as_deref().unwrap_or_default().join("\t");
        text.push_str(&format!("{}\t{names}\n", alias.ip));
    }
    text
}

/// `/etc/resolv.conf` for the pod's DNS policy, which may be based on the host's file, `of_machine`.
pub(crate) fn resolv_conf(pod: &Pod, of_machine: impl FnOnce() -> String) -> String {
    let spec = spec(pod);
    let (mut servers, mut searches, mut options) = match spec.dns_policy.as_deref() {
        Some("None") => (vec![], vec![], vec![]),
        // Cluster DNS is not available on the host network.
        _ if spec.host_network == Some(true) => settings(&of_machine()),
        // The host's name servers are unreachable from the pod's network, so ours forwards the queries.
        Some("Default") => (vec![NAME_SERVER.to_owned()], vec![], vec![]),
        _ => {
            let namespace = pod.metadata.namespace.as_deref().unwrap_or_default();
            let searches = vec![
                format!("{namespace}.svc.cluster.local"),
                "svc.cluster.local".into(),
                "cluster.local".into(),
            ];
            (vec![NAME_SERVER.to_owned()], searches, vec!["ndots:5".to_owned()])
        }
    };
    if let Some(more) = &spec.dns_config {
        servers.extend(more.nameservers.iter().flatten().cloned());
        searches.extend(more.searches.iter().flatten().cloned());
        for option in more.options.iter().flatten() {
            let Some(name) = option.name.as_deref() else { continue };
            // Some resolvers use the first of two options with the same name.
            options.retain(|other| other.split(':').next() != Some(name));
            let value = option.value.as_ref().filter(|value| !value.is_empty());
            options.push(value.map_or_else(|| name.to_owned(), |value| format!("{name}:{value}")));
        }
    }
    for list in [&mut servers, &mut searches] {
        let mut seen = HashSet::new();
        list.retain(|one| seen.insert(one.clone()));
    }
    let mut text = String::new();
    for server in servers {
        text.push_str(&format!("nameserver {server}\n"));
    }
    if !searches.is_empty() {
        text.push_str(&format!("search {}\n", searches.join(" ")));
    }
    if !options.is_empty() {
        text.push_str(&format!("options {}\n", options.join(" ")));
    }
    text
}

/// The name servers, search domains and options of a `resolv.conf`.
fn settings(text: &str) -> (Vec<String>, Vec<String>, Vec<String>) {
    let (mut servers, mut searches, mut options) = (vec![], vec![], vec![]);
    for line in text.lines() {
        let mut words = line.split_whitespace().map(str::to_owned);
        match words.next().as_deref() {
            Some("nameserver") => servers.extend(words.next()),
            Some("search" | "domain") => searches = words.collect(),
            Some("options") => options.extend(words),
            _ => {}
        }
    }
    (servers, searches, options)
}

/// Writes a file, creating its directory.
pub(crate) fn write(path: &Path, content: &str) -> Result<(), DockerError> {
    let file = |source| DockerError::File { path: path.to_owned(), source };
    if let Some(directory) = path.parent() {
        std::fs::create_dir_all(directory).map_err(file)?;
    }
    std::fs::write(path, content).map_err(file)
}

/// Creates an empty file that any user in a container may write.
pub(crate) fn writable(path: &Path) -> Result<(), DockerError> {
    write(path, "")?;
    let anyone = std::os::unix::fs::PermissionsExt::from_mode(0o666);
    std::fs::set_permissions(path, anyone)
        .map_err(|source| DockerError::File { path: path.to_owned(), source })
}

/// Reads the termination message; empty if there is none.
pub(crate) fn message(path: &Path) -> String {
    let read = || -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        std::fs::File::open(path)?.take(MESSAGE_BYTES).read_to_end(&mut bytes)?;
        Ok(bytes)
    };
    read().map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).unwrap_or_default()
}

/// The path of the termination message of one run of a container.
pub(crate) fn message_path(directory: &Path, uid: &str, container: &str, attempt: u32) -> PathBuf {
    directory.join(uid).join(format!("{container}-{attempt}"))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn pod(spec: Value) -> Pod {
        serde_json::from_value(json!({"metadata": {"name": "web-0", "namespace": "shop"}, "spec": spec}))
            .unwrap()
    }

    #[test]
    fn hosts_names_the_pod_and_its_aliases() {
        let address = "127.42.0.9".parse().unwrap();
        let text = hosts(&pod(json!({"containers": [], "subdomain": "web"})), address, String::new);
        assert!(text.contains("127.42.0.9\tweb-0.web.shop.svc.cluster.local\tweb-0\n"), "{text}");
        let aliases = json!([{"ip": "127.0.0.9", "hostnames": ["a", "b"]}]);
        let text = hosts(
            &pod(json!({"containers": [], "hostname": "h", "hostAliases": aliases})),
            address,
            String::new,
        );
        assert!(text.ends_with("127.42.0.9\th\n127.0.0.9\ta\tb\n"), "{text}");
        let on_machine = pod(json!({"containers": [], "hostNetwork": true, "hostAliases": aliases}));
        let text = hosts(&on_machine, address, || "127.0.0.1 machine".to_owned());
        assert!(text.ends_with("file.\n127.0.0.1 machine\n127.0.0.9\ta\tb\n"), "{text}");
    }

    #[test]
    fn the_full_name_is_the_host_name_if_asked_for_and_not_too_long() {
        let named = |domain: &str, is_full: bool| {
            pod(json!({"containers": [], "subdomain": domain, "setHostnameAsFQDN": is_full}))
        };
        assert_eq!(hostname(&named("web", true)), "web-0.web.shop.svc.cluster.local");
        assert_eq!(hostname(&named("web", false)), "web-0");
        assert_eq!(hostname(&named("", true)), "web-0");
        for (bytes, is_full, is_taken) in [(35, true, true), (36, true, false), (36, false, true)] {
            assert_eq!(check_hostname(&named(&"d".repeat(bytes), is_full)).is_ok(), is_taken, "{bytes}");
        }
    }

    #[test]
    fn names_are_looked_up_by_the_pods_policy() {
        let own = "nameserver 127.0.0.53\nsearch shop.svc.cluster.local svc.cluster.local cluster.local\n";
        let config = json!({"nameservers": ["127.0.0.8"], "options": [{"name": "timeout", "value": "1"}]});
        let machine = "nameserver 127.0.0.7\nsearch lan\noptions timeout:9\n";
        let given = "nameserver 127.0.0.8\noptions timeout:1\n";
        let merged = "nameserver 127.0.0.7\nnameserver 127.0.0.8\nsearch lan\noptions timeout:1\n";
        for (policy, on_machine, config, want) in [
            ("ClusterFirst", false, None, format!("{own}options ndots:5\n")),
            ("None", false, Some(&config), given.to_owned()),
            ("None", true, Some(&config), given.to_owned()),
            ("Default", false, Some(&config), format!("nameserver 127.0.0.53\n{given}")),
            ("ClusterFirst", true, Some(&config), merged.to_owned()),
            ("ClusterFirstWithHostNet", true, None, machine.to_owned()),
        ] {
            let spec = json!({"containers": [], "dnsPolicy": policy, "hostNetwork": on_machine, "dnsConfig": config});
            assert_eq!(resolv_conf(&pod(spec.clone()), || format!("# Ours.\n{machine}")), want, "{spec}");
        }
    }
}
