//! The parts of a pod that the checks read, and the wording that their messages share.

use k8s_openapi::api::core::v1::{
    ContainerPort, Lifecycle, PodSecurityContext, PodSpec, Probe, SecurityContext,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

/// One failed check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Violation {
    pub(crate) reason: &'static str,
    pub(crate) detail: String,
}

/// A pod or a pod template.
pub struct PodView<'a> {
    pub(crate) metadata: &'a ObjectMeta,
    pub(crate) spec: &'a PodSpec,
    /// Init containers, containers, then ephemeral containers.
    pub(crate) containers: Vec<ContainerView<'a>>,
}

pub(crate) struct ContainerView<'a> {
    pub(crate) name: &'a str,
    pub(crate) context: Option<&'a SecurityContext>,
    pub(crate) ports: &'a [ContainerPort],
    pub(crate) probes: [Option<&'a Probe>; 3],
    pub(crate) lifecycle: Option<&'a Lifecycle>,
}

/// The pod and the containers that set a field to a forbidden value.
pub(crate) struct Setters<'a> {
    pub(crate) pod: bool,
    pub(crate) containers: Vec<&'a str>,
}

/// `Container` and `EphemeralContainer` have the same fields, but no common trait.
macro_rules! view {
    ($container:expr) => {
        ContainerView {
            name: &$container.name,
            context: $container.security_context.as_ref(),
            ports: $container.ports.as_deref().unwrap_or_default(),
            probes: [
                $container.liveness_probe.as_ref(),
                $container.readiness_probe.as_ref(),
                $container.startup_probe.as_ref(),
            ],
            lifecycle: $container.lifecycle.as_ref(),
        }
    };
}

impl<'a> PodView<'a> {
    /// The pod with this metadata and spec.
    pub fn new(metadata: &'a ObjectMeta, spec: &'a PodSpec) -> PodView<'a> {
        let regular = spec.init_containers.iter().flatten().chain(&spec.containers).map(|one| view!(one));
        let ephemeral = spec.ephemeral_containers.iter().flatten().map(|one| view!(one));
        PodView { metadata, spec, containers: regular.chain(ephemeral).collect() }
    }

    pub(crate) fn context(&self) -> Option<&'a PodSecurityContext> {
        self.spec.security_context.as_ref()
    }

    pub(crate) fn annotations(&self) -> impl Iterator<Item = (&'a str, &'a str)> + use<'a> {
        self.metadata.annotations.iter().flatten().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    /// The names of the containers for which `is_bad` holds.
    pub(crate) fn containers_where(
        &self,
        mut is_bad: impl FnMut(&ContainerView<'a>) -> bool,
    ) -> Vec<&'a str> {
        self.containers.iter().filter(|one| is_bad(one)).map(|one| one.name).collect()
    }

    /// Tests a field that both kinds of security context have, wherever it is set.
    pub(crate) fn setters<T>(
        &self,
        of_pod: impl Fn(&'a PodSecurityContext) -> Option<T>,
        of_container: impl Fn(&'a SecurityContext) -> Option<T>,
        mut is_bad: impl FnMut(T) -> bool,
    ) -> Setters<'a> {
        let pod = self.context().and_then(of_pod).is_some_and(&mut is_bad);
        let containers =
            self.containers_where(|one| one.context.and_then(&of_container).is_some_and(&mut is_bad));
        Setters { pod, containers }
    }
}

impl Setters<'_> {
    /// `pod` and `containers "a", "b"`, as far as they apply.
    pub(crate) fn parts(&self) -> Vec<String> {
        let pod = self.pod.then(|| "pod".to_owned());
        pod.into_iter().chain(counted("container", &self.containers)).collect()
    }

    /// `pod and container "a"`; `None` if nothing sets the field.
    pub(crate) fn text(&self) -> Option<String> {
        Some(self.parts().join(" and ")).filter(|text| !text.is_empty())
    }
}

pub(crate) fn violation(reason: &'static str, detail: String) -> Option<Violation> {
    Some(Violation { reason, detail })
}

/// `"a", "b"`.
pub(crate) fn quoted(items: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    items.into_iter().map(|item| format!("\"{}\"", item.as_ref())).collect::<Vec<_>>().join(", ")
}

/// `container "a"` or `containers "a", "b"`; `None` without names.
pub(crate) fn counted(noun: &str, names: &[&str]) -> Option<String> {
    (!names.is_empty()).then(|| format!("{} {}", plural(noun, names.len()), quoted(names)))
}

pub(crate) fn plural(noun: &str, count: usize) -> String {
    if count == 1 { noun.to_owned() } else { format!("{noun}s") }
}

pub(crate) fn verb_use(subjects: usize) -> &'static str {
    if subjects == 1 { "uses" } else { "use" }
}
