//! Translates security contexts to Docker's settings. A container's context overrides its pod's.

use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::{AppArmorProfile, Container as Declared, Pod, SELinuxOptions};

use crate::ContainerSpec;

/// Rejects a container that would run with different privileges than the pod specifies.
pub(crate) fn check(pod: &Pod, declared: &Declared) -> Result<(), String> {
    let of_pod = spec(pod).security_context.as_ref();
    let own = declared.security_context.as_ref();
    let seccomp = own.and_then(|own| own.seccomp_profile.as_ref());
    let seccomp = seccomp.or(of_pod.and_then(|pod| pod.seccomp_profile.as_ref()));
    if seccomp.is_some_and(|profile| profile.type_ == "Localhost") {
        return Err(
            "seccompProfile of type Localhost is not supported by this node: use RuntimeDefault".to_owned()
        );
    }
    if spec(pod).host_users == Some(false) {
        return Err(
            "hostUsers: false is not supported by this node: it does not create user namespaces".to_owned()
        );
    }
    if of_pod.is_some_and(|pod| pod.supplemental_groups_policy.as_deref() == Some("Strict")) {
        return Err("supplementalGroupsPolicy: Strict is not supported by this node: use Merge".to_owned());
    }
    if declared.volume_devices.as_ref().is_some_and(|devices| !devices.is_empty()) {
        return Err(
            "volumeDevices are not supported by this node: it mounts volumes as directories".to_owned()
        );
    }
    let mut mounts = declared.volume_mounts.iter().flatten();
    if mounts.any(|mount| mount.recursive_read_only.as_deref() == Some("Enabled")) {
        return Err("recursiveReadOnly: Enabled is not supported by this node: use IfPossible".to_owned());
    }
    Ok(())
}

/// Rejects a confinement that the daemon would accept but not apply. `offered` are the daemon's security options.
pub(crate) fn check_daemon(pod: &Pod, declared: &Declared, offered: &[String]) -> Result<(), String> {
    let own = declared.security_context.as_ref().and_then(|own| own.seccomp_profile.as_ref());
    let seccomp = own.or(spec(pod).security_context.as_ref().and_then(|pod| pod.seccomp_profile.as_ref()));
    // These types lift the confinement.
    let confines = |labels: &SELinuxOptions| {
        *labels != SELinuxOptions::default()
            && !matches!(labels.type_.as_deref(), Some("spc_t" | "unconfined_t"))
    };
    for (field, feature, is_wanted) in [
        ("seccompProfile", "seccomp", seccomp.is_some_and(|profile| profile.type_ != "Unconfined")),
        (
            "appArmorProfile",
            "apparmor",
            app_armor(pod, declared).is_some_and(|profile| profile.type_ != "Unconfined"),
        ),
        ("seLinuxOptions", "selinux", se_linux(pod, declared).is_some_and(confines)),
    ] {
        let name = format!("name={feature}");
        let is_enabled =
            |option: &String| option.starts_with(&name) && !option.ends_with("profile=unconfined");
        if is_wanted && !offered.iter().any(is_enabled) {
            return Err(format!(
                "{field} cannot be enforced: {feature} is not enabled in this node's Docker daemon. Enable it, or remove the field"
            ));
        }
    }
    Ok(())
}

/// The container's field, else the annotation that preceded that field, else the pod's.
fn app_armor(pod: &Pod, declared: &Declared) -> Option<AppArmorProfile> {
    let key = format!("container.apparmor.security.beta.kubernetes.io/{}", declared.name);
    let annotated =
        pod.metadata.annotations.as_ref().and_then(|all| all.get(&key)).filter(|value| !value.is_empty());
    let annotated = annotated.map(|value| {
        let (kind, name) = match value.strip_prefix("localhost/") {
            Some(name) => ("Localhost", Some(name.to_owned())),
            None if value == "unconfined" => ("Unconfined", None),
            None => ("RuntimeDefault", None),
        };
        AppArmorProfile { type_: kind.to_owned(), localhost_profile: name }
    });
    let own = declared.security_context.as_ref().and_then(|own| own.app_armor_profile.clone());
    own.or(annotated).or_else(|| spec(pod).security_context.as_ref()?.app_armor_profile.clone())
}

fn se_linux<'a>(pod: &'a Pod, declared: &'a Declared) -> Option<&'a SELinuxOptions> {
    let own = declared.security_context.as_ref().and_then(|own| own.se_linux_options.as_ref());
    own.or_else(|| spec(pod).security_context.as_ref()?.se_linux_options.as_ref())
}

/// The user as `uid:gid`; `None` uses the image's. Fails if the container would run as root and must not.
pub(crate) fn user(wanted: &ContainerSpec<'_>) -> Result<Option<String>, String> {
    let own = wanted.declared.security_context.as_ref();
    let of_pod = spec(wanted.pod).security_context.as_ref();
    let uid = own.and_then(|own| own.run_as_user).or(of_pod.and_then(|pod| pod.run_as_user));
    let gid = own.and_then(|own| own.run_as_group).or(of_pod.and_then(|pod| pod.run_as_group));
    let not_root = own.and_then(|own| own.run_as_non_root).or(of_pod.and_then(|pod| pod.run_as_non_root));
    let of_image = wanted.image.user.split(':').next().unwrap_or_default();
    if not_root == Some(true) {
        match uid {
            Some(0) => return Err("container's runAsUser breaks non-root policy".to_owned()),
            Some(_) => {}
            None if matches!(of_image, "" | "root") || of_image.parse() == Ok(0_u32) => {
                return Err("container has runAsNonRoot and image will run as root".to_owned());
            }
            None if of_image.parse::<u32>().is_err() => {
                return Err(format!(
                    "container has runAsNonRoot and image has non-numeric user ({of_image}), cannot verify user is non-root"
                ));
            }
            None => {}
        }
    }
    Ok(match (uid, gid) {
        (Some(uid), Some(gid)) => Some(format!("{uid}:{gid}")),
        (Some(uid), None) => Some(uid.to_string()),
        (None, Some(gid)) => Some(format!("{}:{gid}", if of_image.is_empty() { "0" } else { of_image })),
        (None, None) => None,
    })
}

/// The container's security options for the daemon.
pub(crate) fn options(declared: &Declared, pod: &Pod) -> Vec<String> {
    let own = declared.security_context.clone().unwrap_or_default();
    let mut options = Vec::new();
    if own.allow_privilege_escalation == Some(false) {
        options.push("no-new-privileges".to_owned());
    }
    let of_pod = spec(pod).security_context.as_ref().and_then(|pod| pod.seccomp_profile.as_ref());
    let profile = own.seccomp_profile.as_ref().or(of_pod);
    // Any other profile gets the daemon's default, which is stricter than none.
    if profile.is_some_and(|profile| profile.type_ == "Unconfined") {
        options.push("seccomp=unconfined".to_owned());
    }
    match app_armor(pod, declared)
        .as_ref()
        .map(|profile| (profile.type_.as_str(), &profile.localhost_profile))
    {
        Some(("Unconfined", _)) => options.push("apparmor=unconfined".to_owned()),
        Some(("Localhost", Some(name))) => options.push(format!("apparmor={name}")),
        _ => {}
    }
    if let Some(SELinuxOptions { user, role, type_, level }) = se_linux(pod, declared) {
        let named = [("user", user), ("role", role), ("type", type_), ("level", level)];
        let given = named.into_iter().filter_map(|(name, value)| Some((name, value.as_deref()?)));
        options.extend(given.map(|(name, value)| format!("label={name}:{value}")));
    }
    options
}

#[cfg(test)]
mod tests {
    use isopod_images::daemon::Image;
    use serde_json::json;

    use crate::create_request::tests::made;

    #[test]
    fn root_is_refused_where_the_pod_forbids_it() {
        let not_root = json!({"securityContext": {"runAsNonRoot": true}});
        let by = |user: &str| Image { user: user.into(), ..Image::default() };
        for (own, image, refused) in [
            (json!({}), by(""), "container has runAsNonRoot and image will run as root"),
            (json!({}), by("00"), "container has runAsNonRoot and image will run as root"),
            (json!({}), by("root:root"), "container has runAsNonRoot and image will run as root"),
            (
                json!({}),
                by("web"),
                "container has runAsNonRoot and image has non-numeric user (web), cannot verify user is non-root",
            ),
            (
                json!({"securityContext": {"runAsUser": 0}}),
                by("5"),
                "container's runAsUser breaks non-root policy",
            ),
            (json!({}), by("5"), ""),
            (json!({"securityContext": {"runAsUser": 5}}), by(""), ""),
        ] {
            let result = made(not_root.clone(), own, image).err().unwrap_or_default();
            assert_eq!(result, refused);
        }
    }

    #[test]
    fn a_container_that_would_run_with_other_privileges_is_rejected() {
        let plain = json!({});
        for (pod, own, why) in [
            (json!({"hostUsers": false}), plain.clone(), "hostUsers: false"),
            (
                json!({"securityContext": {"supplementalGroupsPolicy": "Strict"}}),
                plain.clone(),
                "supplementalGroupsPolicy",
            ),
            (
                json!({"securityContext": {"seccompProfile": {"type": "Localhost"}}}),
                plain.clone(),
                "seccompProfile",
            ),
            (
                plain.clone(),
                json!({"volumeDevices": [{"name": "a", "devicePath": "/dev/a"}]}),
                "volumeDevices",
            ),
            (
                plain.clone(),
                json!({"volumeMounts": [{"name": "a", "mountPath": "/a", "recursiveReadOnly": "Enabled"}]}),
                "recursiveReadOnly",
            ),
        ] {
            let error = made(pod, own, Image::default()).err().unwrap_or_default();
            assert!(error.starts_with(why), "{error}");
        }
    }

    #[test]
    fn a_confinement_that_the_daemon_lacks_is_refused() {
        let annotation = json!({"container.apparmor.security.beta.kubernetes.io/c": "localhost/x"});
        for (context, annotations, needed) in [
            (
                json!({"seccompProfile": {"type": "RuntimeDefault"}}),
                json!({}),
                Some("name=seccomp,profile=builtin"),
            ),
            (json!({"appArmorProfile": {"type": "RuntimeDefault"}}), json!({}), Some("name=apparmor")),
            (json!({}), annotation, Some("name=apparmor")),
            (json!({"seLinuxOptions": {"level": "s0:c1"}}), json!({}), Some("name=selinux")),
            (json!({"seLinuxOptions": {}, "appArmorProfile": {"type": "Unconfined"}}), json!({}), None),
            (json!({"seLinuxOptions": {"type": "spc_t"}}), json!({}), None),
        ] {
            let spec = json!({"securityContext": context, "containers": [{"name": "c"}]});
            let pod = serde_json::from_value(json!({"metadata": {"annotations": annotations}, "spec": spec}))
                .unwrap();
            let check = |offered: &str| {
                super::check_daemon(&pod, &super::spec(&pod).containers[0], &[offered.to_owned()])
            };
            assert_eq!(check("name=seccomp,profile=unconfined").is_err(), needed.is_some(), "{context}");
            assert_eq!(check(needed.unwrap_or_default()), Ok(()), "{context}");
        }
    }

    #[test]
    fn labels_and_profiles_are_passed_to_the_daemon() {
        let of_pod = json!({"securityContext": {"appArmorProfile": {"type": "Unconfined"},
            "seLinuxOptions": {"level": "s0:c1"}}});
        let own =
            json!({"securityContext": {"appArmorProfile": {"type": "Localhost", "localhostProfile": "x"}}});
        let options_for = |own| {
            made(of_pod.clone(), own, Image::default()).unwrap().host_config.unwrap().security_opt.unwrap()
        };
        assert_eq!(options_for(json!({})), ["apparmor=unconfined", "label=level:s0:c1"]);
        assert_eq!(options_for(own), ["apparmor=x", "label=level:s0:c1"]);
    }
}
