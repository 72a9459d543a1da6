//! Authenticates and authorizes requests to the built-in key-value store.

use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt as _, Full};
use isopod_apiserver::api::Authenticated;
use isopod_auth::attributes::GROUP;
use isopod_auth::identity::ANONYMOUS;
use isopod_auth::{Access, Attributes, Decision, Identity, ResourceAttributes};
use isopod_kubelet_client::body::{BoxError, ResponseBody, discard};
use isopod_kv::{KeyValue, Route, error_response};
use isopod_spec::key_value::RESOURCE;
use isopod_spec::status::{GroupResource, Status};

pub(super) async fn handle<B>(
    access: Access,
    api: KeyValue,
    peer: Arc<Identity>,
    route: Route,
    request: Request<B>,
) -> Response<ResponseBody>
where
    B: http_body::Body<Data = Bytes> + Send + Sync + 'static,
    B::Error: Into<BoxError>,
{
    let (is_authenticated, verdict) = authorize(&access, &peer, &route, request.headers()).await;
    let mut response = match verdict {
        Ok(()) => api.handle(&route, request).await,
        Err(status) => {
            if is_authenticated {
                discard(&mut request.into_body().map_err(Into::into).boxed()).await;
            }
            error_response(&status)
        }
    };
    if is_authenticated {
        response.extensions_mut().insert(Authenticated);
    }
    response.map(|body| Full::new(body).map_err(|never| match never {}).boxed_unsync())
}

/// Returns whether the caller is authenticated, and whether it may proceed.
async fn authorize(
    access: &Access,
    peer: &Arc<Identity>,
    route: &Route,
    headers: &HeaderMap,
) -> (bool, Result<(), Status>) {
    let caller = match access.identify(peer, headers).await {
        Ok(caller) => caller,
        Err(status) => return (false, Err(status)),
    };
    let attributes = Attributes::Resource(ResourceAttributes {
        verb: route.verb(),
        group: GROUP,
        resource: RESOURCE,
        subresource: route.subresource(),
        namespace: &route.namespace,
        name: &route.store,
        ..ResourceAttributes::default()
    });
    let verdict = match access.try_authorize(&caller, &attributes).await {
        Err(status) => Err(status),
        Ok(Decision::Allow) => Ok(()),
        Ok(Decision::Deny(reason)) => {
            Err(Status::forbidden(GroupResource { group: GROUP, resource: RESOURCE }, &route.store, &reason))
        }
    };
    (caller.user != ANONYMOUS, verdict)
}
