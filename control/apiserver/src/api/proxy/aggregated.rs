//! Forwards the requests of an aggregated API to its extension server, after they were authorized here.

use std::sync::Arc;

use futures::StreamExt as _;
use http::{Request, StatusCode, Uri, header};
use isopod_aggregation::{Backend, Discovered};
use isopod_spec::registry;
use isopod_spec::status::Status;

use super::super::Api;
use super::super::call::Call;
use super::super::reply::{Content, Reply};
use super::super::route::Route;
use super::super::timeout::time_allowed;
use super::{headers, streamed_reply, switched};
use crate::fairness::too_many_requests;

/// The extension server that a route belongs to, if any.
pub(crate) fn backend(api: &Api, route: &Route) -> Option<Arc<Backend>> {
    let (group, version) = match route {
        Route::Resource(path)
            if registry::builtin().by_plural(&path.group, &path.version, &path.resource).is_none() =>
        {
            (path.group.as_str(), path.version.as_str())
        }
        Route::GroupVersion(group, version) => (group.as_str(), version.as_str()),
        Route::OpenApiDocument(path) => path.strip_prefix("apis/")?.split_once('/')?,
        _ => return None,
    };
    api.aggregator.as_ref()?.find(group, version)
}

/// The resources of all extension servers.
pub(crate) async fn discover(api: &Api) -> Vec<Arc<Discovered>> {
    match &api.aggregator {
        Some(aggregator) => Box::pin(aggregator.discover()).await,
        None => Vec::new(),
    }
}

/// Streams the server's response back. The request counts as long-running, so a slow server holds no seats.
pub(crate) async fn forward(api: &Api, backend: &Backend, call: &mut Call) -> Result<Reply, Status> {
    let quota = api.fairness.quota(&call.identity);
    let long_running =
        quota.long_running().ok_or_else(|| too_many_requests("too many open requests to aggregated APIs"))?;
    call.quota = Some(quota);
    let client = call.headers.contains_key(header::UPGRADE).then(|| call.upgrade.take()).flatten();
    let room = client.is_some().then(|| api.tunnels.room()).transpose()?;
    let mut request = Request::new(call.read_body().await?);
    *request.method_mut() = call.method.clone();
    *request.uri_mut() = call.uri.path_and_query().cloned().map(Uri::from).unwrap_or_default();
    *request.headers_mut() = headers::for_pod(&call.headers, client.is_some());
    let response =
        tokio::time::timeout(time_allowed(&call.query), backend.forward(&call.identity, request)).await;
    let response = response.map_err(|_| Status::timeout("the aggregated API did not respond in time", 0))?;
    // No Retry-After: clients would retry for many seconds before they report the cause.
    let mut response =
        response.map_err(|why| Status::outcome_unknown(format!("error trying to reach service: {why}")))?;
    match (response.status(), client.zip(room)) {
        (StatusCode::SWITCHING_PROTOCOLS, Some((client, room))) => {
            api.tunnels.join(client, hyper::upgrade::on(&mut response), room);
            Ok(switched(&response))
        }
        (StatusCode::SWITCHING_PROTOCOLS, None) => {
            Err(Status::internal("the aggregated API switched protocols without an upgrade request"))
        }
        _ => {
            let mut reply = streamed_reply(response);
            if let Content::Live(body) = reply.content {
                reply.content =
                    Content::Live(body.take_until(api.shutdown.clone().cancelled_owned()).boxed());
            }
            Ok(reply.during(long_running))
        }
    }
}
