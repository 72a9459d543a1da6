//! Authorizes a routed request, resolves its kind and calls the verb's handler.

use std::pin::pin;
use std::sync::Arc;

use http::Method;
use isopod_auth::identity::MASTERS;
use isopod_auth::{Attributes, Decision, ResourceAttributes};
use isopod_spec::registry::Kinds;
use isopod_spec::resource::{Kind, Origin, Target};
use isopod_spec::status::{GroupResource, Status};

use super::call::Call;
use super::discovery::{self, Groups};
use super::negotiate::Form;
use super::proxy::aggregated;
use super::reply::{Content, Reply};
use super::route::{ResourcePath, Route};
use super::verb::Verb;
use super::{
    Api, ObjectRef, components, create, delete, fixed, list, openapi, patch, read, resource_metrics, review,
    socket, subresource, timeout, update, watch,
};
use crate::fairness::{LongRunning, Quota, RequestClass, too_many_requests};

/// Handles a request.
pub(crate) async fn dispatch(api: &Arc<Api>, route: &Route, call: &mut Call) -> Result<Reply, Status> {
    socket::take_token(&mut call.headers)?;
    call.identity = api.access.identify(&call.identity, &call.headers).await?;
    if let Route::Resource(path) = route {
        let verb = Verb::of(path, call).ok_or_else(|| not_allowed(path, &call.method))?;
        allow_resource(api, call, path, verb).await?;
        if let Some(backend) = aggregated::backend(api, route) {
            return Box::pin(aggregated::forward(api, &backend, call)).await;
        }
        let reply = run_queued(api, path, verb, call).await?;
        return api.sockets.upgrade_if_requested(call, reply);
    }
    allow_path(api, call).await?;
    if !matches!(call.method, Method::GET | Method::HEAD) {
        return Err(Status::method_not_allowed(GroupResource { group: "", resource: "" }, "this method"));
    }
    if let Some(backend) = aggregated::backend(api, route) {
        return Box::pin(aggregated::forward(api, &backend, call)).await;
    }
    if *route == Route::Other && fixed::is_exempt(&call.path) {
        return fixed::respond(api, call).await;
    }
    let (quota, allowed) = (api.fairness.quota(&call.identity), timeout::time_allowed(&call.query));
    let call = &*call;
    let reply = async {
        match route {
            Route::Other => fixed::respond(api, call).await,
            Route::Unknown => Err(Status::no_such_resource()),
            _ => serve_discovery(api, route, call).await,
        }
    };
    api.fairness.run(&quota, RequestClass::Read, allowed, reply).await
}

/// Handles a resource request once the fairness queues admit it.
async fn run_queued(api: &Api, path: &ResourcePath, verb: Verb, call: &mut Call) -> Result<Reply, Status> {
    let quota = api.fairness.quota(&call.identity);
    call.quota = Some(Arc::clone(&quota));
    if path.subresource.as_deref() == Some("proxy") {
        // The pod determines the duration, so the request holds no seat. The body is streamed to the pod.
        let long_running = begin_long_running(&quota)?;
        return Ok(resource(api, path, verb, call).await?.during(long_running));
    }
    let share = verb.share();
    if share == RequestClass::Write {
        // Read the body before taking a seat, so that a slow client delays nobody else.
        call.fetch_body().await?;
    }
    if path.group == "admissionregistration.k8s.io" && verb == Verb::Delete && call.identity.is_in(MASTERS) {
        // Requests that wait for a broken webhook may hold every seat, and must not delay its removal.
        return Box::pin(resource(api, path, verb, call)).await;
    }
    let long_running = match verb {
        Verb::Watch => Some(begin_long_running(&quota)?),
        _ => None,
    };
    let allowed = timeout::time_allowed(&call.query);
    let reply = api.fairness.run(&quota, share, allowed, pin!(resource(api, path, verb, call))).await?;
    match (long_running, &reply.content) {
        (None, Content::Live(_)) => Ok(reply.during(begin_long_running(&quota)?)),
        (Some(long_running), _) => Ok(reply.during(long_running)),
        (None, _) => Ok(reply),
    }
}

fn begin_long_running(quota: &Arc<Quota>) -> Result<LongRunning, Status> {
    quota.long_running().ok_or_else(|| too_many_requests("too many open watches and log streams"))
}

/// Serves discovery and OpenAPI from a state at least as new as any that the client has seen on another member.
async fn serve_discovery(api: &Api, route: &Route, call: &Call) -> Result<Reply, Status> {
    let kinds = api.objects.kinds_now().await;
    let remote = match route {
        Route::Groups | Route::Group(_) | Route::OpenApiIndex => aggregated::discover(api).await,
        _ => Vec::new(),
    };
    match route {
        Route::Root => Ok(discovery::root(&kinds)),
        Route::CoreVersions => discovery::groups(&kinds, Groups::Core { address: &api.address }, call),
        Route::Groups => discovery::groups(&kinds, Groups::Named(&remote), call),
        Route::Group(group) => discovery::group(&kinds, &remote, group),
        Route::GroupVersion(group, version) => discovery::resources(&kinds, group, version),
        Route::OpenApiV2 => openapi::version_2(&api.openapi.of(&kinds), call).await,
        Route::OpenApiIndex => openapi::index(&api.openapi.of(&kinds), &remote, call).await,
        Route::OpenApiDocument(path) => openapi::document(&api.openapi.of(&kinds), path, call).await,
        _ => Err(Status::no_such_resource()),
    }
}

/// The kind that a path names. An unknown kind may have just been defined on another member, and a write with a stale
/// schema would prune new fields, so both cases refresh the kinds.
async fn kind(api: &Api, path: &ResourcePath, verb: Verb) -> Result<Arc<Kind>, Status> {
    let find = |kinds: &Kinds| kinds.by_plural(&path.group, &path.version, &path.resource).cloned();
    let kinds = match find(&api.objects.kinds()) {
        Some(kind) => match &kind.defined_by {
            Some(name) if verb.share() == RequestClass::Write => api.objects.kinds_defined_now(name).await?,
            _ => return Ok(kind),
        },
        None => api.objects.kinds_now().await,
    };
    find(&kinds).ok_or_else(Status::no_such_resource)
}

fn not_allowed(path: &ResourcePath, method: &Method) -> Status {
    Status::method_not_allowed(group_resource(path), &method.as_str().to_ascii_lowercase())
}

fn group_resource(path: &ResourcePath) -> GroupResource<'_> {
    GroupResource { group: &path.group, resource: &path.resource }
}

async fn allow_resource(api: &Api, call: &Call, path: &ResourcePath, verb: Verb) -> Result<(), Status> {
    let lists = matches!(verb, Verb::List | Verb::Watch);
    let selected = |field| call.query.selected(field).filter(|_| lists).unwrap_or_default();
    let name = path.name.as_deref().unwrap_or_else(|| selected("metadata.name"));
    // A Namespace counts as inside itself, so that namespaced permissions can cover it. This is derived from the path:
    // no kind is looked up before the caller is authorized.
    let own = if path.resource == "namespaces" && path.group.is_empty() { name } else { "" };
    let attributes = Attributes::Resource(ResourceAttributes {
        verb: verb.as_str(),
        group: &path.group,
        resource: &path.resource,
        subresource: path.subresource.as_deref().unwrap_or_default(),
        namespace: path.namespace.as_deref().unwrap_or(own),
        name,
        of_node: selected("spec.nodeName"),
        metadata_only: matches!(call.form(), Ok((Form::Names(_), _))),
    });
    match api.access.try_authorize(&call.identity, &attributes).await? {
        Decision::Allow => Ok(()),
        Decision::Deny(why) => Err(Status::forbidden(group_resource(path), name, &why)),
    }
}

async fn allow_path(api: &Api, call: &Call) -> Result<(), Status> {
    let verb = call.method.as_str().to_ascii_lowercase();
    let attributes = Attributes::Path { verb: &verb, path: &call.path };
    match api.access.try_authorize(&call.identity, &attributes).await? {
        Decision::Allow => Ok(()),
        Decision::Deny(why) => Err(Status::forbidden(GroupResource { group: "", resource: "" }, "", &why)),
    }
}

/// Requests for objects, collections and subresources.
async fn resource(api: &Api, path: &ResourcePath, verb: Verb, call: &mut Call) -> Result<Reply, Status> {
    let kind = &kind(api, path, verb).await?;
    let namespace = path.namespace.as_deref();
    let is_placed = kind.namespaced() == namespace.is_some();
    if path.name.is_some() && !is_placed || namespace.is_some() && !kind.namespaced() {
        return Err(Status::no_such_resource());
    }
    api.metrics.requested(kind, path.subresource.as_deref());
    let reply = match &path.name {
        None => collection(api, kind, namespace, verb, call).await?,
        Some(name) => {
            let on = ObjectRef { kind, namespace: namespace.unwrap_or_default(), name };
            match &path.subresource {
                None => object(api, &on, verb, call).await?,
                // Only `proxy` accepts further path segments.
                Some(subresource) if path.rest.is_empty() || subresource == "proxy" => {
                    subresource::answer(api, &on, subresource, verb, call).await?
                }
                Some(_) => return Err(Status::no_such_resource()),
            }
        }
    };
    Ok(reply.warn(std::mem::take(&mut call.warnings)).warn(kind.deprecation.iter().cloned().collect()))
}

async fn collection(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    verb: Verb,
    call: &mut Call,
) -> Result<Reply, Status> {
    if !kind.verbs.contains(&verb.as_str()) {
        return Err(Status::method_not_allowed(&**kind, verb.as_str()));
    }
    // Only reads span namespaces: a script with an empty namespace must not wipe the cluster.
    let is_placed = kind.namespaced() == namespace.is_some();
    match verb {
        Verb::List if kind.origin == Origin::Measured => {
            resource_metrics::list(api, kind, namespace, call).await
        }
        Verb::List if kind.origin == Origin::Checked => components::list(api, kind, call).await,
        Verb::List => list::list(api, kind, namespace, call).await,
        Verb::Watch => watch::watch(api, kind, namespace, call).await,
        Verb::DeleteCollection if is_placed => delete::delete_collection(api, kind, namespace, call).await,
        Verb::Create if is_placed => {
            let namespace = namespace.unwrap_or_default();
            match kind.origin {
                Origin::Asked(question) => review::answer(api, kind, question, namespace, call).await,
                _ => create::create(api, kind, namespace, call).await,
            }
        }
        _ => Err(Status::method_not_allowed(&**kind, verb.as_str())),
    }
}

async fn object(api: &Api, on: &ObjectRef<'_>, verb: Verb, call: &mut Call) -> Result<Reply, Status> {
    if !on.kind.verbs.contains(&verb.as_str()) {
        return Err(Status::method_not_allowed(&**on.kind, verb.as_str()));
    }
    match verb {
        Verb::Get if on.kind.origin == Origin::Measured => resource_metrics::get(api, on, call).await,
        Verb::Get if on.kind.origin == Origin::Checked => components::get(api, on, call).await,
        Verb::Get => read::get(api, on, call).await,
        Verb::Update => update::update(api, on, Target::Main, call).await,
        Verb::Patch => patch::patch(api, on, Target::Main, call).await,
        Verb::Delete => delete::delete(api, on, call).await,
        _ => Err(Status::method_not_allowed(&**on.kind, verb.as_str())),
    }
}
