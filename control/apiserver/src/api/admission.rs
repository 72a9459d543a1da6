//! Connects requests to the admission chain: passes it the caller, and submits the requests that write no object.

use isopod_auth::Identity;
use isopod_spec::status::Status;
use isopod_storage::admission::Requester;
use isopod_storage::objects::chain::{Attributes, Operation};
use isopod_storage::objects::{Commit, Objects};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::call::Call;
use super::query::Query;
use super::{Api, ObjectRef};

const STREAMS: [&str; 4] = ["stdin", "stdout", "stderr", "tty"];

impl Api {
    /// The handle through which a request creates or updates objects.
    pub(crate) fn writer(&self, call: &Call) -> Result<Objects, Status> {
        Ok(on_behalf_of(self.objects.managed_by(&call.field_manager()?), call))
    }

    /// Like `writer`, for a request without a field manager.
    pub(crate) fn objects_for(&self, call: &Call) -> Objects {
        on_behalf_of(self.objects.clone(), call)
    }
}

fn on_behalf_of(objects: Objects, call: &Call) -> Objects {
    let Identity { user, groups, uid, extra } = Identity::clone(&call.identity);
    objects.on_behalf_of(Requester { user, groups, uid, extra }, call.notes.clone())
}

/// Admits the body of a POST to a subresource, and returns it as mutated.
pub(crate) async fn post<T: Serialize + DeserializeOwned + Sync>(
    api: &Api,
    on: &ObjectRef<'_>,
    (subresource, commit): (&str, Commit),
    call: &Call,
    body: T,
) -> Result<T, Status> {
    let ObjectRef { kind, namespace, name } = *on;
    let attributes = Attributes { kind, subresource, operation: Operation::Create, namespace, name, commit };
    let objects = api.objects_for(call);
    let mutated = objects.admit_other(attributes, || json!(body)).await?;
    let Some(mutated) = mutated else { return Ok(body) };
    serde_json::from_value(mutated).map_err(|error| {
        Status::internal(format!(
            "a mutation made the body of {}/{subresource} invalid: {error}",
            kind.plural
        ))
    })
}

/// Admits a connection to a pod, a Service or a node. Mutations of the options of `exec` and `attach` replace the query.
pub(crate) async fn connect(
    api: &Api,
    on: &ObjectRef<'_>,
    subresource: &str,
    call: &mut Call,
) -> Result<(), Status> {
    let ObjectRef { kind, namespace, name } = *on;
    // Rules and policies identify a proxy's target by its name, without the scheme and the port.
    let name = name.rsplit(':').nth(1).unwrap_or(name);
    let attributes = Attributes {
        kind,
        subresource,
        operation: Operation::Connect,
        namespace,
        name,
        commit: Commit::Write,
    };
    let (objects, query, path) = (api.objects_for(call), &call.query, call.path.as_str());
    let mutated = objects.admit_other(attributes, || options(on, subresource, query, path)).await?;
    match mutated {
        None => {}
        Some(options) if matches!(subresource, "exec" | "attach") => call.query = stream_query(&options),
        Some(_) => {
            return Err(Status::internal(format!(
                "the options of {}/{subresource} cannot be mutated",
                kind.plural
            )));
        }
    }
    Ok(())
}

/// `PodExecOptions` or its equivalent for another subresource.
fn options(on: &ObjectRef<'_>, subresource: &str, query: &Query, path: &str) -> Value {
    let kind = on.kind.subresource(subresource).and_then(|declared| declared.body).map(|(_, _, kind)| kind);
    let mut options = json!({"apiVersion": "v1", "kind": kind});
    match subresource {
        "proxy" => {
            let slashes = if on.kind.namespaced() { 8 } else { 6 };
            let below = path.splitn(slashes + 1, '/').nth(slashes);
            options["path"] = format!("/{}", below.unwrap_or_default()).into();
        }
        "portforward" => {
            let ports = query.all("ports").flat_map(|ports| ports.split(','));
            options["ports"] = ports.filter_map(|port| port.parse::<u16>().ok()).collect();
        }
        _ => {
            for stream in STREAMS.into_iter().filter(|stream| query.is_set(stream)) {
                options[stream] = true.into();
            }
            if let Some(container) = query.text("container") {
                options["container"] = container.into();
            }
            if subresource == "exec" {
                options["command"] = query.all("command").collect();
            }
        }
    }
    options
}

fn stream_query(options: &Value) -> Query {
    let mut query = form_urlencoded::Serializer::new(String::new());
    for stream in STREAMS.into_iter().filter(|stream| options[*stream] == true) {
        query.append_pair(stream, "true");
    }
    query.extend_pairs(options["container"].as_str().map(|container| ("container", container)));
    let command = options["command"].as_array().into_iter().flatten().filter_map(Value::as_str);
    query.extend_pairs(command.map(|word| ("command", word)));
    Query::parse(Some(&query.finish()))
}
