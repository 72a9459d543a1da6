//! Dispatches requests for subresources.

use http::StatusCode;
use isopod_spec::registry;
use isopod_spec::resource::Handler;
use isopod_spec::status::{self, GroupResource, Status};
use isopod_storage::objects::Commit;
use k8s_openapi::api::core::v1::{Binding, Pod};
use k8s_openapi::api::policy::v1::Eviction;

use super::call::Call;
use super::reply::Reply;
use super::verb::Verb;
use super::{
    Api, ObjectRef, admission, body, connect, delete, log, patch, proxy, read, scale, token, update,
};

/// Handles a request for a declared subresource; others are unknown paths.
pub(crate) async fn answer(
    api: &Api,
    on: &ObjectRef<'_>,
    name: &str,
    verb: Verb,
    call: &mut Call,
) -> Result<Reply, Status> {
    let declared = on.kind.subresource(name).ok_or_else(Status::no_such_resource)?;
    let resource = format!("{}/{name}", on.kind.plural);
    let not_allowed = || {
        let what = GroupResource { group: &on.kind.group, resource: &resource };
        Status::method_not_allowed(what, verb.as_str())
    };
    if !declared.verbs.contains(&verb.as_str()) {
        return Err(not_allowed());
    }
    if matches!(declared.handler, Handler::NodeProxy | Handler::PodProxy) {
        admission::connect(api, on, name, call).await?;
    }
    match (declared.handler, verb) {
        (Handler::Part(_), Verb::Get) => read::get(api, on, call).await,
        (Handler::Part(target), Verb::Update) => update::update(api, on, target, call).await,
        (Handler::Part(target), Verb::Patch) => patch::patch(api, on, target, call).await,
        (Handler::Scale, Verb::Get) => scale::get(api, on, call).await,
        (Handler::Scale, Verb::Update) => scale::update(api, on, call).await,
        (Handler::Scale, Verb::Patch) => scale::patch(api, on, call).await,
        (Handler::Binding, _) => bind(api, on.namespace, Some(on.name), call).await,
        (Handler::Eviction, _) => evict(api, on, call).await,
        (Handler::Token, _) => token::create(api, on, call).await,
        (Handler::Log, _) => log::get(api, on, call).await,
        (Handler::NodeProxy, _) => proxy::node(api, on, call).await,
        (Handler::PodProxy, _) => proxy::pod(api, on, call).await,
        (Handler::Connect, _) => connect::connect(api, on, name, verb, call).await,
        (Handler::Part(_) | Handler::Scale, _) => Err(not_allowed()),
    }
}

/// Deletes a pod if its disruption budget allows.
async fn evict(api: &Api, on: &ObjectRef<'_>, call: &mut Call) -> Result<Reply, Status> {
    let eviction: Option<serde_json::Value> = body::other_as::<Eviction, _>(call).await?;
    let mut eviction = eviction.ok_or_else(|| Status::bad_request("the body must be an Eviction"))?;
    // Older drain tools send the same body as `policy/v1beta1`, which upstream accepts.
    if eviction["apiVersion"] == "policy/v1beta1" {
        eviction["apiVersion"] = "policy/v1".into();
    }
    let eviction: Eviction =
        serde_json::from_value(eviction).map_err(|error| body::unrecognized("Eviction", &error))?;
    let given = eviction.metadata.name.as_deref().unwrap_or_default();
    if !given.is_empty() && given != on.name {
        return Err(Status::bad_request("name in URL does not match name in Eviction object"));
    }
    let (_, commit) = delete::resolve(eviction.delete_options.clone().unwrap_or_default(), call)?;
    let eviction = admission::post(api, on, ("eviction", commit), call, eviction).await?;
    let (options, _) = delete::resolve(eviction.delete_options.unwrap_or_default(), call)?;
    let pod = api.objects_for(call).evict(on.namespace, on.name, &options, commit).await?;
    let uid = pod.metadata.uid.as_deref().unwrap_or_default();
    Ok(Reply::json(StatusCode::CREATED, status::success(&**on.kind, on.name, uid)))
}

/// Binds a pod to a node. The pod is named by the path or by the body.
pub(crate) async fn bind(
    api: &Api,
    namespace: &str,
    name: Option<&str>,
    call: &mut Call,
) -> Result<Reply, Status> {
    let commit = call.commit()?;
    let binding: Option<Binding> = body::other(call).await?;
    let mut binding = binding.ok_or_else(|| Status::bad_request("the body must be a Binding"))?;
    let given = binding.metadata.name.get_or_insert_default();
    match name {
        Some(name) if given.is_empty() => name.clone_into(given),
        Some(name) if given != name => {
            return Err(Status::bad_request("name in URL does not match name in Binding object"));
        }
        None if given.is_empty() => {
            return Err(Status::bad_request("metadata.name of the Binding must name the pod"));
        }
        _ => {}
    }
    let pod = given.clone();
    let written = api.objects_for(call).bind_object(namespace, &binding, commit).await?;
    let uid = written.object.meta().uid.as_deref().unwrap_or_default();
    debug_assert!(commit == Commit::DryRun || written.revision.is_some(), "a written pod has a revision");
    Ok(Reply::json(StatusCode::CREATED, status::success(&**registry::kind_of::<Pod>(), &pod, uid)))
}
