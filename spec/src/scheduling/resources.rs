//! Node capacity and pod requests. The scheduler and the nodes share this arithmetic.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::{Container, Pod, PodSpec};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::quantity::Amount;

/// The amounts assumed for a container without requests when nodes are scored, so that a node full of such pods does
/// not look empty. The values are Kubernetes'.
const UNSTATED_CPU_MILLI: i128 = 100;
const UNSTATED_MEMORY_BYTES: i128 = 200 * 1024 * 1024;

/// Amounts of each resource. Missing means zero. The integers are wide enough for any sum of valid requests.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Resources {
    /// Thousandths of a core.
    pub cpu_milli: i128,
    /// The `memory` resource.
    pub memory_bytes: i128,
    /// The `ephemeral-storage` resource.
    pub storage_bytes: i128,
    /// Other resources by name (devices, huge pages), in whole units.
    pub other: BTreeMap<String, i128>,
}

type Quantities = BTreeMap<String, Quantity>;

impl Resources {
    /// Converts an API resource map. An invalid quantity counts as zero; validation rejects those.
    pub fn of(quantities: Option<&Quantities>) -> Resources {
        let mut resources = Resources::default();
        for (name, quantity) in quantities.into_iter().flatten() {
            let Ok(amount) = Amount::parse(&quantity.0) else { continue };
            match name.as_str() {
                "cpu" => resources.cpu_milli = amount.milli_value().into(),
                "memory" => resources.memory_bytes = amount.value().into(),
                "ephemeral-storage" => resources.storage_bytes = amount.value().into(),
                "pods" => {}
                _ => {
                    resources.other.insert(name.clone(), amount.value().into());
                }
            }
        }
        resources
    }

    /// An amount of a resource that is neither cpu nor memory nor storage.
    pub fn of_other(&self, name: &str) -> i128 {
        self.other.get(name).copied().unwrap_or(0)
    }

    /// Adds `more` to each amount.
    pub fn add(&mut self, more: &Resources) {
        self.cpu_milli += more.cpu_milli;
        self.memory_bytes += more.memory_bytes;
        self.storage_bytes += more.storage_bytes;
        for (name, amount) in &more.other {
            *self.other.entry(name.clone()).or_default() += amount;
        }
    }

    /// Subtracts `less` from each amount.
    pub fn subtract(&mut self, less: &Resources) {
        self.cpu_milli -= less.cpu_milli;
        self.memory_bytes -= less.memory_bytes;
        self.storage_bytes -= less.storage_bytes;
        for (name, amount) in &less.other {
            *self.other.entry(name.clone()).or_default() -= amount;
        }
    }

    /// Replaces the amounts that can be set at pod level: CPU, memory and huge pages.
    fn replace(&mut self, whole: &Quantities) {
        let named = Resources::of(Some(whole));
        if whole.contains_key("cpu") {
            self.cpu_milli = named.cpu_milli;
        }
        if whole.contains_key("memory") {
            self.memory_bytes = named.memory_bytes;
        }
        self.other.extend(named.other.into_iter().filter(|(name, _)| name.starts_with("hugepages-")));
    }

    /// The larger of each amount.
    fn raise(&mut self, other: &Resources) {
        self.cpu_milli = self.cpu_milli.max(other.cpu_milli);
        self.memory_bytes = self.memory_bytes.max(other.memory_bytes);
        self.storage_bytes = self.storage_bytes.max(other.storage_bytes);
        for (name, amount) in &other.other {
            let own = self.other.entry(name.clone()).or_default();
            *own = (*own).max(*amount);
        }
    }
}

/// A pod's resource requests, both as stated and as used for scoring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Request {
    /// As stated.
    pub stated: Resources,
    /// CPU, with a default for each container that requests none.
    pub counted_cpu_milli: i128,
    /// The same for memory.
    pub counted_memory_bytes: i128,
}

impl Request {
    /// The sum of all containers, or the largest init container if that is more; sidecars are added to both. Pod-level
    /// requests take precedence.
    pub fn of(pod: &Pod) -> Request {
        let Some(spec) = &pod.spec else { return Request::default() };
        let mut stated = total(&spec.containers, spec.init_containers.as_deref(), requests);
        let mut counted = total(&spec.containers, spec.init_containers.as_deref(), counted);
        if let Some(whole) = spec.resources.as_ref().and_then(|own| own.requests.as_ref()) {
            stated.replace(whole);
            counted.replace(whole);
        }
        let overhead = Resources::of(spec.overhead.as_ref());
        let mut request = Request {
            stated,
            counted_cpu_milli: counted.cpu_milli + overhead.cpu_milli,
            counted_memory_bytes: counted.memory_bytes + overhead.memory_bytes,
        };
        request.stated.add(&overhead);
        request
    }
}

/// The most memory that the containers of a pod may have at a time; `None` if one of them has no limit.
pub fn memory_limit(spec: &PodSpec) -> Option<u64> {
    fn limits(container: &Container) -> Resources {
        Resources::of(container.resources.as_ref().and_then(|own| own.limits.as_ref()))
    }
    let whole = Resources::of(spec.resources.as_ref().and_then(|own| own.limits.as_ref())).memory_bytes;
    if whole > 0 {
        return u64::try_from(whole).ok();
    }
    let mut all = spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let is_limited = all.all(|container| limits(container).memory_bytes > 0);
    let bytes = total(&spec.containers, spec.init_containers.as_deref(), limits).memory_bytes;
    u64::try_from(bytes).ok().filter(|bytes| is_limited && *bytes > 0)
}

fn total(containers: &[Container], init: Option<&[Container]>, of: fn(&Container) -> Resources) -> Resources {
    let mut running = Resources::default();
    for container in containers {
        running.add(&of(container));
    }
    let mut sidecars = Resources::default();
    let mut starting = Resources::default();
    for container in init.unwrap_or_default() {
        let mut own = of(container);
        if container.restart_policy.as_deref() == Some("Always") {
            running.add(&own);
            sidecars.add(&own);
            own = sidecars.clone();
        } else {
            own.add(&sidecars);
        }
        starting.raise(&own);
    }
    running.raise(&starting);
    running
}

fn requests(container: &Container) -> Resources {
    Resources::of(container.resources.as_ref().and_then(|resources| resources.requests.as_ref()))
}

fn counted(container: &Container) -> Resources {
    let mut resources = requests(container);
    if resources.cpu_milli == 0 {
        resources.cpu_milli = UNSTATED_CPU_MILLI;
    }
    if resources.memory_bytes == 0 {
        resources.memory_bytes = UNSTATED_MEMORY_BYTES;
    }
    resources
}

#[cfg(test)]
mod tests {
    use super::*;
    use k8s_openapi::api::core::v1::{PodSpec, ResourceRequirements};

    fn container(cpu: &str, memory: &str, policy: Option<&str>) -> Container {
        let requests =
            [("cpu", cpu), ("memory", memory)].into_iter().filter(|(_, amount)| !amount.is_empty());
        let requests =
            requests.map(|(name, amount)| (name.to_owned(), Quantity(amount.to_owned()))).collect();
        let resources = ResourceRequirements { requests: Some(requests), ..ResourceRequirements::default() };
        Container {
            resources: Some(resources),
            restart_policy: policy.map(str::to_owned),
            ..Container::default()
        }
    }

    fn request(
        containers: Vec<Container>,
        init: Vec<Container>,
        overhead: &[(&str, &str)],
    ) -> (i128, i128, i128) {
        let overhead =
            overhead.iter().map(|(name, amount)| ((*name).to_owned(), Quantity((*amount).to_owned())));
        let spec = PodSpec {
            containers,
            init_containers: Some(init),
            overhead: Some(overhead.collect()),
            ..PodSpec::default()
        };
        let request = Request::of(&Pod { spec: Some(spec), ..Pod::default() });
        (request.stated.cpu_milli, request.stated.memory_bytes, request.counted_cpu_milli)
    }

    #[test]
    fn a_pod_asks_for_what_its_containers_need_at_their_worst() {
        let plain = |cpu, memory| container(cpu, memory, None);
        let sidecar = |cpu| container(cpu, "1", Some("Always"));
        for (containers, init, overhead, expected) in [
            (vec![plain("100m", "1Ki"), plain("0.5", "1Ki")], vec![], vec![], (600, 2048, 600)),
            (vec![plain("", "")], vec![], vec![], (0, 0, 100)),
            (vec![plain("100m", "1")], vec![plain("1", "1"), plain("300m", "9")], vec![], (1000, 9, 1000)),
            (vec![plain("100m", "1")], vec![sidecar("200m"), plain("500m", "1")], vec![], (700, 2, 700)),
            (vec![plain("600m", "1")], vec![sidecar("200m"), plain("500m", "1")], vec![], (800, 2, 800)),
            (vec![plain("100m", "1")], vec![], vec![("cpu", "50m")], (150, 1, 150)),
        ] {
            assert_eq!(request(containers, init, &overhead), expected);
        }
    }

    #[test]
    fn what_a_pod_asks_for_as_a_whole_counts_in_place_of_its_containers() {
        let spec = PodSpec {
            containers: vec![container("100m", "1Ki", None)],
            resources: container("8", "", None).resources,
            overhead: Some([("cpu".to_owned(), Quantity("50m".to_owned()))].into()),
            ..PodSpec::default()
        };
        let Request { stated, counted_cpu_milli, .. } =
            Request::of(&Pod { spec: Some(spec), ..Pod::default() });
        assert_eq!((stated.cpu_milli, stated.memory_bytes, counted_cpu_milli), (8050, 1024, 8050));
    }
}
