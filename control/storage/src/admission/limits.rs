//! Applies a namespace's LimitRanges to new pods and claims: default resources, minimums and maximums.
//!
//! Follows Kubernetes' `LimitRanger` plugin.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use isopod_raft_store::{KeyRange, Snapshot};
use isopod_spec::core::pod::qos;
use isopod_spec::quantity::Amount;
use isopod_spec::registry;
use isopod_spec::status::Status;
use k8s_openapi::api::core::v1::{
    Container, LimitRange, LimitRangeItem, PersistentVolumeClaim, Pod, PodSpec,
};
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

use crate::stored::try_decode;

/// The annotation that lists the applied defaults.
const NOTE: &str = "kubernetes.io/limit-ranger";

/// The LimitRanges of a namespace.
pub(super) fn of(snapshot: &Snapshot, namespace: &str) -> Result<Vec<LimitRange>, Status> {
    let range = KeyRange::prefix(registry::kind_of::<LimitRange>().prefix(Some(namespace)));
    snapshot.range(&range).map(|(_, entry)| try_decode(entry)).collect()
}

/// Applies default resources to the containers of a new pod. `Err` is the reason for a Forbidden response.
pub(super) fn admit_pod(ranges: &[LimitRange], pod: &mut Pod) -> Result<(), String> {
    if ranges.is_empty() {
        return Ok(());
    }
    let spec = pod.spec.get_or_insert_default();
    let mut given = Vec::new();
    for item in items(ranges, "Container") {
        let own = spec.containers.iter_mut().map(|own| ("container", own));
        let initial = spec.init_containers.iter_mut().flatten().map(|own| ("init container", own));
        own.chain(initial).for_each(|(word, container)| give(item, word, container, &mut given));
    }
    let spec = &*spec;
    let containers = || spec.containers.iter().chain(spec.init_containers.iter().flatten());
    let mut faults = Vec::new();
    for item in items(ranges, "Container") {
        containers().for_each(|container| ContainerResources::by(container).check(item, &mut faults));
    }
    items(ranges, "Pod").for_each(|item| ContainerResources::by_all(spec).check(item, &mut faults));
    // The defaults may have changed the QoS class.
    pod.status.get_or_insert_default().qos_class = Some(qos::class(spec).as_str().to_owned());
    if !given.is_empty() {
        let note = format!("LimitRanger plugin set: {}", given.join("; "));
        pod.metadata.annotations.get_or_insert_default().insert(NOTE.to_owned(), note);
    }
    outcome(faults)
}

/// Checks that a claim's request is within the limits. `Err` is the reason for a Forbidden response.
pub(super) fn admit_claim(ranges: &[LimitRange], claim: &PersistentVolumeClaim) -> Result<(), String> {
    let resources = claim.spec.as_ref().and_then(|spec| spec.resources.as_ref());
    let requests = amounts(resources.and_then(|own| own.requests.as_ref()));
    let mut faults = Vec::new();
    for item in items(ranges, "PersistentVolumeClaim") {
        for bound in Bound::all(item) {
            faults.extend(bound.fault(("request", requests.get(bound.name)), None));
        }
    }
    outcome(faults)
}

fn outcome(mut faults: Vec<String>) -> Result<(), String> {
    match faults.len() {
        0 => Ok(()),
        1 => Err(faults.remove(0)),
        _ => Err(format!("[{}]", faults.join(", "))),
    }
}

fn items<'r>(ranges: &'r [LimitRange], about: &'r str) -> impl Iterator<Item = &'r LimitRangeItem> {
    let all = ranges.iter().filter_map(|range| range.spec.as_ref()).flat_map(|spec| &spec.limits);
    all.filter(move |item| item.type_ == about)
}

fn give(item: &LimitRangeItem, word: &str, container: &mut Container, given: &mut Vec<String>) {
    let resources = container.resources.get_or_insert_default();
    for (what, defaults, own) in [
        ("request", &item.default_request, &mut resources.requests),
        ("limit", &item.default, &mut resources.limits),
    ] {
        let mut names = Vec::new();
        for (name, amount) in defaults.iter().flatten() {
            let own = own.get_or_insert_default();
            if !own.contains_key(name) {
                own.insert(name.clone(), amount.clone());
                names.push(name.as_str());
            }
        }
        if !names.is_empty() {
            given.push(format!("{} {what} for {word} {}", names.join(", "), container.name));
        }
    }
}

/// The requests and limits of a container or a whole pod.
#[derive(Default)]
struct ContainerResources {
    requests: BTreeMap<String, Amount>,
    limits: BTreeMap<String, Amount>,
}

impl ContainerResources {
    fn by(container: &Container) -> ContainerResources {
        let resources = container.resources.as_ref();
        ContainerResources {
            requests: amounts(resources.and_then(|own| own.requests.as_ref())),
            limits: amounts(resources.and_then(|own| own.limits.as_ref())),
        }
    }

    /// The sum over the containers, or the largest init container if that is more: those run first, one at a time.
    fn by_all(spec: &PodSpec) -> ContainerResources {
        let mut all = ContainerResources::default();
        for asked in spec.containers.iter().map(ContainerResources::by) {
            for (sums, own) in [(&mut all.requests, asked.requests), (&mut all.limits, asked.limits)] {
                for (name, amount) in own {
                    sums.entry(name).and_modify(|sum| *sum += amount).or_insert(amount);
                }
            }
        }
        for asked in spec.init_containers.iter().flatten().map(ContainerResources::by) {
            for (most, own) in [(&mut all.requests, asked.requests), (&mut all.limits, asked.limits)] {
                for (name, amount) in own {
                    most.entry(name).and_modify(|most| *most = amount.max(*most)).or_insert(amount);
                }
            }
        }
        all
    }

    fn check(&self, item: &LimitRangeItem, faults: &mut Vec<String>) {
        for bound in Bound::all(item) {
            let request = ("request", self.requests.get(bound.name));
            let limit = ("limit", self.limits.get(bound.name));
            let (first, second) =
                if bound.beyond == Ordering::Less { (request, limit) } else { (limit, request) };
            faults.extend(bound.fault(first, Some(second)));
        }
        for (name, most) in amounts(item.max_limit_request_ratio.as_ref()) {
            let head = format!("{name} max limit to request ratio per {} is {most}, but", item.type_);
            let value = |from: &BTreeMap<String, Amount>| {
                from.get(&name).filter(|amount| !amount.is_zero()).map(|amount| amount.approximate())
            };
            match (value(&self.requests), value(&self.limits)) {
                (None, _) => faults.push(format!("{head} no request is specified or request is 0")),
                (_, None) => faults.push(format!("{head} no limit is specified or limit is 0")),
                (Some(request), Some(limit)) if limit / request > most.approximate() => {
                    faults.push(format!("{head} provided ratio is {:.6}", limit / request));
                }
                _ => {}
            }
        }
    }
}

/// A bound of one resource in one direction.
struct Bound<'i> {
    word: &'static str,
    /// The ordering of a value that violates the bound.
    beyond: Ordering,
    per: &'i str,
    name: &'i str,
    amount: Amount,
}

impl<'i> Bound<'i> {
    fn all(item: &'i LimitRangeItem) -> impl Iterator<Item = Bound<'i>> {
        let least = item.min.iter().flatten().map(|own| ("minimum", Ordering::Less, own));
        let most = item.max.iter().flatten().map(|own| ("maximum", Ordering::Greater, own));
        least.chain(most).filter_map(|(word, beyond, (name, amount))| {
            let amount = Amount::try_from(amount).ok()?;
            Some(Bound { word, beyond, per: &item.type_, name, amount })
        })
    }

    /// The violation, if any: the first value must be present, and neither value may be beyond the bound.
    fn fault(
        &self,
        first: (&str, Option<&Amount>),
        second: Option<(&str, Option<&Amount>)>,
    ) -> Option<String> {
        let head = format!("{} {} usage per {} is {}", self.word, self.name, self.per, self.amount);
        if first.1.is_none() {
            return Some(format!("{head}.  No {} is specified", first.0));
        }
        let values = std::iter::once(first).chain(second);
        let mut values = values.filter_map(|(word, value)| Some((word, value?)));
        let (word, value) = values.find(|(_, value)| (*value).cmp(&self.amount) == self.beyond)?;
        Some(format!("{head}, but {word} is {value}"))
    }
}

/// The quantities that parse; validation has rejected the rest.
fn amounts(list: Option<&BTreeMap<String, Quantity>>) -> BTreeMap<String, Amount> {
    let readable =
        |(name, amount): (&String, &Quantity)| Some((name.clone(), Amount::try_from(amount).ok()?));
    list.into_iter().flatten().filter_map(readable).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn ranges(item: Value) -> Vec<LimitRange> {
        vec![serde_json::from_value(json!({"spec": {"limits": [item]}})).expect("a range")]
    }

    fn pod(resources: &[Value]) -> Pod {
        let containers: Vec<Value> = resources
            .iter()
            .enumerate()
            .map(|(index, own)| json!({"name": format!("c{index}"), "resources": own}))
            .collect();
        serde_json::from_value(json!({"spec": {"containers": containers}})).expect("a pod")
    }

    #[test]
    fn containers_get_what_they_do_not_ask_for() {
        let defaults = ranges(
            json!({"type": "Container", "default": {"cpu": "1"}, "defaultRequest": {"cpu": "1", "memory": "1Gi"}}),
        );
        let mut pod = pod(&[json!({}), json!({"requests": {"cpu": "2"}, "limits": {"cpu": "3"}})]);
        assert_eq!(admit_pod(&defaults, &mut pod), Ok(()));
        let spec = pod.spec.as_ref().expect("a spec");
        let given: Vec<Value> = spec.containers.iter().map(|own| json!(own.resources)).collect();
        assert_eq!(
            given,
            [
                json!({"limits": {"cpu": "1"}, "requests": {"cpu": "1", "memory": "1Gi"}}),
                json!({"limits": {"cpu": "3"}, "requests": {"cpu": "2", "memory": "1Gi"}}),
            ]
        );
        assert_eq!(
            pod.metadata.annotations.expect("a note")[NOTE],
            "LimitRanger plugin set: cpu, memory request for container c0; cpu limit for container c0; \
             memory request for container c1"
        );
        assert_eq!(pod.status.and_then(|status| status.qos_class).as_deref(), Some("Burstable"));
    }

    #[test]
    fn requests_outside_the_limits_are_rejected() {
        let one = |resources: Value| vec![resources];
        for (item, resources, expected) in [
            (json!({"type": "Container", "max": {"cpu": "1"}}), one(json!({"limits": {"cpu": "1"}})), ""),
            (
                json!({"type": "Container", "max": {"memory": "1Gi"}}),
                one(json!({"limits": {"memory": "1536Mi"}})),
                "maximum memory usage per Container is 1Gi, but limit is 1536Mi",
            ),
            (
                json!({"type": "Container", "max": {"cpu": "1"}, "min": {"cpu": "100m"}}),
                one(json!({})),
                "[minimum cpu usage per Container is 100m.  No request is specified, \
                 maximum cpu usage per Container is 1.  No limit is specified]",
            ),
            (
                json!({"type": "Pod", "max": {"cpu": "1"}}),
                vec![json!({"limits": {"cpu": "600m"}}), json!({"limits": {"cpu": "600m"}})],
                "maximum cpu usage per Pod is 1, but limit is 1200m",
            ),
            (
                json!({"type": "Container", "maxLimitRequestRatio": {"cpu": "2"}}),
                one(json!({"requests": {"cpu": "1"}, "limits": {"cpu": "3"}})),
                "cpu max limit to request ratio per Container is 2, but provided ratio is 3.000000",
            ),
        ] {
            let outcome = admit_pod(&ranges(item), &mut pod(&resources));
            assert_eq!(outcome.err().unwrap_or_default(), expected);
        }
        let claim = json!({"spec": {"resources": {"requests": {"storage": "3Gi"}}}});
        let claim: PersistentVolumeClaim = serde_json::from_value(claim).expect("a claim");
        let most = ranges(json!({"type": "PersistentVolumeClaim", "max": {"storage": "2Gi"}}));
        assert_eq!(
            admit_claim(&most, &claim),
            Err("maximum storage usage per PersistentVolumeClaim is 2Gi, but request is 3Gi".to_owned())
        );
    }
}
