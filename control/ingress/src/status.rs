//! Builds the status of an Ingress, a GatewayClass, a Gateway and an HTTPRoute.

use isopod_routes::{CONTROLLER, Compiled, GATEWAY_GROUP, Id, Kind, ListenerState, Problem, Router};
use jiff::Timestamp;
use serde_json::{Value, json};

use crate::addresses::Addresses;

/// The length that the upstream definitions allow for a condition's message is 32,768.
const MESSAGE_CHARS_MAX: usize = 2048;

/// The context shared by the conditions of one object.
pub(crate) struct Writer<'a> {
    /// The stored status.
    pub(crate) old: &'a Value,
    pub(crate) generation: i64,
    pub(crate) now: Timestamp,
}

pub(crate) fn ingress(addresses: &Addresses) -> Value {
    let points = addresses.iter().map(|(address, ports)| {
        let ports: Vec<Value> = ports.iter().map(|port| json!({ "port": port, "protocol": "TCP" })).collect();
        json!({ "ip": address.to_string(), "ports": ports })
    });
    match addresses.is_empty() {
        true => json!({ "loadBalancer": {} }),
        false => json!({ "loadBalancer": { "ingress": points.collect::<Vec<_>>() } }),
    }
}

/// Why nothing is served while no node listens.
pub(crate) fn no_listener() -> Problem {
    Problem::new(
        "AddressNotAssigned",
        "no ready node has a public listener: start one with --http-listen or --https-listen",
    )
}

impl Writer<'_> {
    /// A condition that is true unless there is a problem. It keeps the transition time from `old` if its status is
    /// unchanged.
    fn condition(&self, old: &Value, kind: &str, problem: Option<&Problem>) -> Value {
        let status = if problem.is_none() { "True" } else { "False" };
        let before =
            items(&old["conditions"]).iter().find(|own| own["type"] == kind && own["status"] == status);
        let time = before.and_then(|own| own["lastTransitionTime"].as_str()).map(str::to_owned);
        let message = problem.map(|problem| problem.message.as_str()).unwrap_or_default();
        json!({
            "type": kind,
            "status": status,
            "reason": problem.map_or(kind.rsplit('/').next().unwrap_or(kind), |problem| problem.reason),
            "message": message.chars().take(MESSAGE_CHARS_MAX).collect::<String>(),
            "observedGeneration": self.generation,
            "lastTransitionTime": time.unwrap_or_else(|| self.now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string()),
        })
    }

    pub(crate) fn gateway_class(&self) -> Value {
        json!({ "conditions": [self.condition(self.old, "Accepted", None)] })
    }

    /// `unusable` are the Secrets that are missing or invalid.
    pub(crate) fn gateway(
        &self,
        (router, id): (&Router, &Id),
        compiled: &Compiled,
        addresses: &Addresses,
        unusable: &[(Id, Problem)],
    ) -> Value {
        let unassigned = addresses.is_empty().then(no_listener);
        let listener = |state: &ListenerState| {
            let old = items(&self.old["listeners"]).iter().find(|old| old["name"] == *state.name);
            let old = old.unwrap_or(&Value::Null);
            let secret = unusable.iter().find(|(secret, _)| state.secrets.contains(secret));
            let secret =
                secret.map(|(_, problem)| Problem { reason: "InvalidCertificateRef", ..problem.clone() });
            let unresolved = state.unresolved.clone().or(secret);
            let blocking = unresolved.as_ref().filter(|problem| problem.reason != "InvalidRouteKinds");
            let invalid = state
                .refusal
                .as_ref()
                .or(blocking)
                .map(|problem| Problem { reason: "Invalid", ..problem.clone() });
            let pending = unassigned.clone().map(|problem| Problem { reason: "Pending", ..problem });
            let kind =
                state.takes_routes.then(|| json!({ "group": GATEWAY_GROUP, "kind": Kind::HttpRoute.name() }));
            let mut conditions = vec![
                self.condition(old, "Accepted", state.refusal.as_ref()),
                self.condition(old, "ResolvedRefs", unresolved.as_ref()),
                self.condition(old, "Programmed", invalid.or(pending).as_ref()),
            ];
            if let Some(conflict) =
                state.refusal.as_ref().filter(|problem| problem.reason == "HostnameConflict")
            {
                let mut condition = self.condition(old, "Conflicted", None);
                (condition["reason"], condition["message"]) =
                    (json!(conflict.reason), json!(conflict.message));
                conditions.push(condition);
            }
            json!({
                "name": &*state.name,
                "attachedRoutes": router.attached_routes(id, &state.name),
                "supportedKinds": kind.as_slice(),
                "conditions": conditions,
            })
        };
        let is_useless = compiled.listeners.iter().all(|listener| listener.refusal.is_some());
        let useless = is_useless
            .then(|| Problem::new("ListenersNotValid", "no listener is accepted: see status.listeners"));
        let refusal = compiled.refusal.clone().or(useless);
        let invalid = refusal.clone().map(|problem| Problem { reason: "Invalid", ..problem });
        let mut accepted = self.condition(self.old, "Accepted", refusal.as_ref());
        if refusal.is_none() && compiled.listeners.iter().any(|listener| listener.refusal.is_some()) {
            accepted["reason"] = json!("ListenersNotValid");
        }
        let served = addresses.keys().filter(|_| refusal.is_none());
        let points = served.map(|address| json!({ "type": "IPAddress", "value": address.to_string() }));
        json!({
            "addresses": points.collect::<Vec<_>>(),
            "conditions": [accepted, self.condition(self.old, "Programmed", invalid.as_ref().or(unassigned.as_ref()))],
            "listeners": compiled.listeners.iter().map(listener).collect::<Vec<_>>(),
        })
    }

    /// Preserves the entries of other controllers. `None` if there is nothing to write.
    pub(crate) fn http_route(
        &self,
        compiled: Option<&Compiled>,
        unresolved: Option<&Problem>,
        conflict: Option<&Problem>,
    ) -> Option<Value> {
        let (ours, mut parents): (Vec<Value>, Vec<Value>) = items(&self.old["parents"])
            .iter()
            .cloned()
            .partition(|parent| parent["controllerName"] == CONTROLLER);
        let states = compiled.map(|compiled| compiled.parents.as_slice()).unwrap_or_default();
        let mut new = Vec::new();
        for state in states {
            let reference = json!(state.reference);
            let old = ours.iter().find(|old| old["parentRef"] == reference).unwrap_or(&Value::Null);
            let mut conditions = vec![
                self.condition(old, "Accepted", state.refusal.as_ref()),
                self.condition(old, "ResolvedRefs", unresolved),
            ];
            conditions.extend(
                conflict.map(|conflict| self.condition(old, "isopod.dev/HostsAvailable", Some(conflict))),
            );
            new.push(
                json!({ "parentRef": reference, "controllerName": CONTROLLER, "conditions": conditions }),
            );
        }
        // Comparing only our entries keeps two controllers from reordering the list in turn.
        (new != ours).then(|| {
            parents.extend(new);
            json!({ "parents": parents })
        })
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}
