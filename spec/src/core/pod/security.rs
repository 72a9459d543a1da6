//! Validation of pod and container security contexts.
//!
//! Follows `pkg/apis/core/validation` (ValidatePodSecurityContext, ValidateSecurityContext).

use k8s_openapi::api::core::v1::{AppArmorProfile, PodSpec, SeccompProfile, SecurityContext, Sysctl};

use super::volumes;
use crate::field_error::{FieldErrors, Path, Shown};
use crate::validation::{self, Unique};

const PROFILES: &[&str] = &["Localhost", "RuntimeDefault", "Unconfined"];
const SYSCTL_BYTES_MAX: usize = 253;

/// Validates the pod's security context and the namespaces that it shares.
pub(super) fn of_pod(spec: &PodSpec, path: &Path<'_>, errors: &mut FieldErrors) {
    if spec.share_process_namespace == Some(true) && spec.host_pid == Some(true) {
        let detail = "ShareProcessNamespace and HostPID cannot both be enabled";
        errors.invalid(&path.child("shareProcessNamespace"), true, detail);
    }
    let Some(context) = &spec.security_context else { return };
    let path = path.child("securityContext");
    id(context.run_as_user, &path.child("runAsUser"), errors);
    id(context.run_as_group, &path.child("runAsGroup"), errors);
    id(context.fs_group, &path.child("fsGroup"), errors);
    for (index, group) in context.supplemental_groups.iter().flatten().enumerate() {
        id(Some(*group), &path.child("supplementalGroups").index(index), errors);
    }
    sysctls(context.sysctls.as_deref().unwrap_or_default(), &path.child("sysctls"), errors);
    for (field, word, known) in [
        ("fsGroupChangePolicy", &context.fs_group_change_policy, ["Always", "OnRootMismatch"]),
        ("supplementalGroupsPolicy", &context.supplemental_groups_policy, ["Merge", "Strict"]),
        ("seLinuxChangePolicy", &context.se_linux_change_policy, ["MountOption", "Recursive"]),
    ] {
        validation::optional_word(&path.child(field), word.as_ref(), &known, errors);
    }
    profiles(context.seccomp_profile.as_ref(), context.app_armor_profile.as_ref(), &path, errors);
}

/// Validates a container's security context.
pub(super) fn of_container(context: &SecurityContext, path: &Path<'_>, errors: &mut FieldErrors) {
    id(context.run_as_user, &path.child("runAsUser"), errors);
    id(context.run_as_group, &path.child("runAsGroup"), errors);
    validation::optional_word(
        &path.child("procMount"),
        context.proc_mount.as_ref(),
        &["Default", "Unmasked"],
        errors,
    );
    profiles(context.seccomp_profile.as_ref(), context.app_armor_profile.as_ref(), path, errors);
    if context.allow_privilege_escalation == Some(false) && context.privileged == Some(true) {
        let detail = "cannot set `allowPrivilegeEscalation` to false and `privileged` to true";
        errors.invalid(path, Shown::json(context), detail);
    }
}

fn id(id: Option<i64>, path: &Path<'_>, errors: &mut FieldErrors) {
    validation::within(path, id.unwrap_or(0), 0, i32::MAX.into(), errors);
}

fn sysctls(sysctls: &[Sysctl], list: &Path<'_>, errors: &mut FieldErrors) {
    let is_edge = |char: char| char.is_ascii_lowercase() || char.is_ascii_digit();
    let is_part = |part: &str| {
        part.starts_with(is_edge)
            && part.ends_with(is_edge)
            && part.chars().all(|own| is_edge(own) || "-_".contains(own))
    };
    let mut names = Unique::default();
    for (index, Sysctl { name, .. }) in sysctls.iter().enumerate() {
        let item = list.index(index);
        let path = item.child("name");
        if name.is_empty() {
            errors.required(&path, "");
        } else if name.len() > SYSCTL_BYTES_MAX || !name.split(['.', '/']).all(is_part) {
            let part = "[a-z0-9]([-_a-z0-9]*[a-z0-9])?";
            let detail = format!(
                r"must have at most {SYSCTL_BYTES_MAX} characters and match regex ^({part}[\./])*{part}$"
            );
            errors.invalid(&path, name, &detail);
        }
        names.note(&path, name, errors);
    }
}

/// A misspelled profile must not leave a container less confined than its author believes.
fn profiles(
    seccomp: Option<&SeccompProfile>,
    app_armor: Option<&AppArmorProfile>,
    path: &Path<'_>,
    errors: &mut FieldErrors,
) {
    if let Some(file) = seccomp.and_then(|own| own.localhost_profile.as_ref()) {
        volumes::descending_path(file, &path.child("seccompProfile").child("localhostProfile"), errors);
    }
    let seccomp = seccomp.map(|own| ("seccompProfile", "seccomp", &own.type_, &own.localhost_profile));
    let app_armor = app_armor.map(|own| ("appArmorProfile", "AppArmor", &own.type_, &own.localhost_profile));
    for (field, what, word, local) in seccomp.into_iter().chain(app_armor) {
        let path = path.child(field);
        if word.is_empty() {
            errors.required(&path.child("type"), &format!("type is required when {field} is set"));
        }
        validation::optional_word(&path.child("type"), Some(word), PROFILES, errors);
        let (path, when) = (path.child("localhostProfile"), format!("be set when {what} type is Localhost"));
        match (word == "Localhost", local) {
            (true, None) => errors.required(&path, &format!("must {when}")),
            (false, Some(local)) => errors.invalid(&path, local, &format!("can only {when}")),
            _ => {}
        }
    }
}
