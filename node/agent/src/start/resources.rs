//! Converts a container's CPU and memory requests and limits to the units that the runtimes take.

use isopod_node_pod::runtime::Allocation;
use isopod_spec::quantity::Amount;
use k8s_openapi::api::core::v1::Container as Declared;

/// The resources that a resize applies.
pub(crate) fn allocation(declared: &Declared) -> Result<Allocation, String> {
    Ok(Allocation {
        memory_limit_bytes: memory_limit(declared)?,
        cpu_limit_millis: cpu_limit(declared)?,
        cpu_request_millis: cpu_request(declared)?,
    })
}

/// In bytes. As in Kubernetes, 0 means no limit.
pub(super) fn memory_limit(declared: &Declared) -> Result<Option<u64>, String> {
    let limit = amount(declared, "memory", Bound::Limit)?;
    Ok(limit.and_then(|amount| u64::try_from(amount.value()).ok()).filter(|bytes| *bytes != 0))
}

/// In millicores. As in Kubernetes, 0 means no limit.
pub(super) fn cpu_limit(declared: &Declared) -> Result<Option<u32>, String> {
    Ok(cpu(declared, Bound::Limit)?.filter(|millis| *millis != 0))
}

/// In millicores. As in Kubernetes, the request defaults to the limit.
pub(super) fn cpu_request(declared: &Declared) -> Result<Option<u32>, String> {
    Ok(cpu(declared, Bound::Request)?.or(cpu_limit(declared)?))
}

/// In millicores.
fn cpu(declared: &Declared, bound: Bound) -> Result<Option<u32>, String> {
    Ok(amount(declared, "cpu", bound)?.and_then(|amount| u32::try_from(amount.milli_value()).ok()))
}

/// Selects a resource's limit or its request.
#[derive(Clone, Copy)]
pub(super) enum Bound {
    Limit,
    Request,
}

pub(super) fn amount(declared: &Declared, resource: &str, bound: Bound) -> Result<Option<Amount>, String> {
    let resources = declared.resources.as_ref();
    let (amounts, word) = match bound {
        Bound::Limit => (resources.and_then(|resources| resources.limits.as_ref()), "limit"),
        Bound::Request => (resources.and_then(|resources| resources.requests.as_ref()), "request"),
    };
    let Some(quantity) = amounts.and_then(|amounts| amounts.get(resource)) else { return Ok(None) };
    Amount::try_from(quantity).map(Some).map_err(|error| format!("invalid {resource} {word}: {error}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_limit_of_zero_is_none() {
        for (cpu, memory, millis, bytes) in [("0", "0", None, None), ("1m", "1Ki", Some(1), Some(1024))] {
            let declared = json!({"name": "c", "resources": {"limits": {"cpu": cpu, "memory": memory}}});
            let declared: Declared = serde_json::from_value(declared).unwrap();
            assert_eq!((cpu_limit(&declared), memory_limit(&declared)), (Ok(millis), Ok(bytes)));
        }
    }
}
