//! The checks that the level `restricted` adds to `baseline`, as the Pod Security Standards define them.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::Volume;

use crate::baseline::{self, RESTRICTED_CAPABILITIES_SINCE, SECCOMP_FIELDS_SINCE};
use crate::modes::Standard;
use crate::pod::{PodView, Violation, counted, plural, quoted, verb_use, violation};

pub(crate) fn check(standard: Standard, pod: &PodView<'_>) -> Vec<Violation> {
    let is_windows = standard.since(25) && pod.spec.os.as_ref().is_some_and(|os| os.name == "windows");
    let on_linux_since = |minor| standard.since(minor) && !is_windows;
    let all = [
        escalation(pod).filter(|_| on_linux_since(8)),
        // A pod that claims to be for Windows still must not gain what `baseline` forbids.
        match is_windows {
            true => baseline::capabilities(pod),
            false => capabilities(pod).filter(|_| standard.since(RESTRICTED_CAPABILITIES_SINCE)),
        },
        volumes(pod),
        non_root(pod),
        root_user(pod).filter(|_| standard.since(23)),
        baseline::seccomp(pod)
            .or_else(|| missing_seccomp(pod).filter(|_| !is_windows))
            .filter(|_| standard.since(SECCOMP_FIELDS_SINCE)),
    ];
    all.into_iter().flatten().collect()
}

fn escalation(pod: &PodView<'_>) -> Option<Violation> {
    let names = pod.containers_where(|one| {
        one.context.and_then(|context| context.allow_privilege_escalation) != Some(false)
    });
    let detail =
        format!("{} must set securityContext.allowPrivilegeEscalation=false", counted("container", &names)?);
    violation("allowPrivilegeEscalation != false", detail)
}

fn capabilities(pod: &PodView<'_>) -> Option<Violation> {
    let names = pod.containers_where(|container| {
        let dropped = container.context.and_then(|context| context.capabilities.as_ref()?.drop.as_ref());
        !dropped.into_iter().flatten().any(|name| name == "ALL")
    });
    let kept = counted("container", &names)
        .map(|containers| format!(r#"{containers} must set securityContext.capabilities.drop=["ALL"]"#));
    let faults: Vec<_> =
        kept.into_iter().chain(baseline::added_capabilities(pod, &["NET_BIND_SERVICE"])).collect();
    violation("unrestricted capabilities", (!faults.is_empty()).then(|| faults.join("; "))?)
}

fn volumes(pod: &PodView<'_>) -> Option<Violation> {
    let bad: Vec<&Volume> = pod.spec.volumes.iter().flatten().filter(|volume| !is_allowed(volume)).collect();
    let names: Vec<&str> = bad.iter().map(|volume| volume.name.as_str()).collect();
    let volumes = counted("volume", &names)?;
    let types: BTreeSet<String> = bad.into_iter().map(type_of).collect();
    let noun = plural("restricted volume type", types.len());
    violation(
        "restricted volume types",
        format!("{volumes} {} {noun} {}", verb_use(names.len()), quoted(types)),
    )
}

fn is_allowed(volume: &Volume) -> bool {
    volume.host_path.is_none()
        && (volume.config_map.is_some()
            || volume.csi.is_some()
            || volume.downward_api.is_some()
            || volume.empty_dir.is_some()
            || volume.ephemeral.is_some()
            || volume.image.is_some()
            || volume.persistent_volume_claim.is_some()
            || volume.projected.is_some()
            || volume.secret.is_some())
}

/// The name of the field that holds the volume's source.
fn type_of(volume: &Volume) -> String {
    let fields = serde_json::to_value(volume).unwrap_or_default();
    let source = fields.as_object().and_then(|fields| fields.keys().find(|key| *key != "name"));
    source.map_or("unknown", String::as_str).to_owned()
}

fn non_root(pod: &PodView<'_>) -> Option<Violation> {
    const REASON: &str = "runAsNonRoot != true";
    let setters =
        pod.setters(|context| context.run_as_non_root, |context| context.run_as_non_root, |value| !value);
    if let Some(setters) = setters.text() {
        return violation(REASON, format!("{setters} must not set securityContext.runAsNonRoot=false"));
    }
    if pod.context().is_some_and(|context| context.run_as_non_root.is_some()) {
        return None;
    }
    let names =
        pod.containers_where(|one| one.context.is_none_or(|context| context.run_as_non_root.is_none()));
    violation(
        REASON,
        format!("pod or {} must set securityContext.runAsNonRoot=true", counted("container", &names)?),
    )
}

fn root_user(pod: &PodView<'_>) -> Option<Violation> {
    let setters = pod.setters(|context| context.run_as_user, |context| context.run_as_user, |user| user == 0);
    violation("runAsUser=0", format!("{} must not set runAsUser=0", setters.text()?))
}

fn missing_seccomp(pod: &PodView<'_>) -> Option<Violation> {
    if pod.context().is_some_and(|context| context.seccomp_profile.is_some()) {
        return None;
    }
    let names =
        pod.containers_where(|one| one.context.is_none_or(|context| context.seccomp_profile.is_none()));
    let containers = counted("container", &names)?;
    violation(
        "seccompProfile",
        format!(
            r#"pod or {containers} must set securityContext.seccompProfile.type to "RuntimeDefault" or "Localhost""#
        ),
    )
}
