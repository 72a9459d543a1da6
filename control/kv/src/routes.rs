//! The HTTP layer: routes, the permissions that they require, and request and response bodies.

use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderValue, Method, Request, Response, StatusCode, header};
use http_body::Body;
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use isopod_spec::key_value::{self, RECOVER_PATH, RESOURCE, ReadRequest, VERSION_HEADER, WriteRequest};
use isopod_spec::status::Status;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::budget::Budget;
use crate::data::RESPONSE_BYTES;
use crate::metrics::Requests;
use crate::service::Service;

/// The largest batch in base64, with room for the JSON around it.
const MAX_BODY_BYTES: usize = 8 << 20;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A request's RBAC attributes. The resource is `keyvaluestores` of the group `isopod.dev`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Route {
    action: Action,
    /// Empty for the whole cluster.
    pub namespace: String,
    /// Empty for all stores.
    pub store: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    List,
    Read,
    Write,
    Recover,
}

impl Route {
    /// `None` if the request is not for this API. Names are not unescaped: valid ones have no escapes.
    pub fn parse(method: &Method, path: &str) -> Option<Route> {
        let route = |action, namespace: &str, store: &str| Route {
            action,
            namespace: namespace.to_owned(),
            store: store.to_owned(),
        };
        if method == Method::POST && path == RECOVER_PATH {
            return Some(route(Action::Recover, "", ""));
        }
        let segments: Vec<&str> = path.strip_prefix("/isopod/v1/namespaces/")?.splitn(5, '/').collect();
        match (method, &*segments) {
            (_, ["", ..]) => None,
            (&Method::GET, [namespace, RESOURCE]) => Some(route(Action::List, namespace, "")),
            (&Method::POST, [namespace, RESOURCE, store, "read"]) => {
                Some(route(Action::Read, namespace, store))
            }
            (&Method::POST, [namespace, RESOURCE, store, "write"]) => {
                Some(route(Action::Write, namespace, store))
            }
            _ => None,
        }
    }

    /// The verb that the caller needs.
    pub fn verb(&self) -> &'static str {
        match self.action {
            Action::List => "list",
            Action::Read => "get",
            Action::Write => "update",
            Action::Recover => "create",
        }
    }

    /// The subresource, or empty.
    pub fn subresource(&self) -> &'static str {
        if self.action == Action::Recover { "recover" } else { "" }
    }
}

pub(crate) struct Handler {
    pub(crate) service: Service,
    pub(crate) budget: Budget,
    pub(crate) requests: Requests,
}

impl Handler {
    pub(crate) async fn handle<B>(&self, route: &Route, request: Request<B>) -> Response<Bytes>
    where
        B: Body<Data = Bytes> + Send,
        B::Error: Into<BoxError>,
    {
        let started = Instant::now();
        let response = match self.dispatch(route, request).await {
            Ok(body) => response(StatusCode::OK, body),
            Err(status) => error_response(&status),
        };
        self.requests.record(route.verb(), response.status(), started.elapsed());
        response
    }

    async fn dispatch<B>(&self, route: &Route, request: Request<B>) -> Result<Vec<u8>, Status>
    where
        B: Body<Data = Bytes> + Send,
        B::Error: Into<BoxError>,
    {
        let (Route { action, namespace, store }, (parts, body)) = (route, request.into_parts());
        if matches!(action, Action::Read | Action::Write) {
            key_value::check_name(store).map_err(|invalid| Status::bad_request(invalid.to_string()))?;
        }
        let length = body.size_hint().exact().and_then(|length| usize::try_from(length).ok());
        let weight =
            length.unwrap_or(MAX_BODY_BYTES) + if *action == Action::Write { 0 } else { RESPONSE_BYTES };
        let _permits = self.budget.acquire(namespace, weight).await?;
        match action {
            Action::List => {
                let after = parts
                    .uri
                    .query()
                    .and_then(|query| query.split('&').find_map(|pair| pair.strip_prefix("after=")));
                Ok(encode(&self.service.list(namespace, after.map(str::to_owned)).await?))
            }
            Action::Read => {
                let request: ReadRequest = decode(body).await?;
                let response = self.service.read(namespace, store, request).await?;
                self.requests.count_operations(route.verb(), response.results.len());
                Ok(encode(&response))
            }
            Action::Write => {
                let request: WriteRequest = decode(body).await?;
                let response = self.service.write(namespace, store, request).await?;
                self.requests.count_writes(route.verb(), response.results.as_deref().unwrap_or_default());
                Ok(encode(&response))
            }
            Action::Recover => Ok(encode(&self.service.recover(decode(body).await?).await?)),
        }
    }
}

async fn decode<T: DeserializeOwned, B>(body: B) -> Result<T, Status>
where
    B: Body<Data = Bytes> + Send,
    B::Error: Into<BoxError>,
{
    let collected = tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, MAX_BODY_BYTES).collect()).await;
    let collected = collected.map_err(|_| Status::timeout("the request body did not arrive", 1))?;
    let body = collected.map_err(|error| match error.is::<LengthLimitError>() {
        true => Status::too_large(MAX_BODY_BYTES),
        false => Status::bad_request(format!("cannot read the request body: {error}")),
    })?;
    serde_json::from_slice(&body.to_bytes())
        .map_err(|error| Status::bad_request(format!("cannot decode the request body: {error}")))
}

fn encode(body: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(body).expect("the wire types have only strings and numbers")
}

/// The response of this API for an error.
pub fn error_response(status: &Status) -> Response<Bytes> {
    response(StatusCode::from_u16(status.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR), status.to_json())
}

fn response(code: StatusCode, body: Vec<u8>) -> Response<Bytes> {
    let mut response = Response::new(Bytes::from(body));
    *response.status_mut() = code;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    response.headers_mut().insert(VERSION_HEADER, HeaderValue::from_static("1"));
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_map_to_the_rights_they_need() {
        let rights = |method, path: &str| {
            Route::parse(&method, path)
                .map(|on| format!("{} {}/{} {}", on.verb(), on.namespace, on.store, on.subresource()))
        };
        assert_eq!(rights(Method::GET, &key_value::stores_path("a")).unwrap(), "list a/ ");
        assert_eq!(rights(Method::POST, &key_value::read_path("a", "s")).unwrap(), "get a/s ");
        assert_eq!(rights(Method::POST, &key_value::write_path("a", "s")).unwrap(), "update a/s ");
        assert_eq!(rights(Method::POST, RECOVER_PATH).unwrap(), "create / recover");
        for path in
            [key_value::write_path("", "s"), key_value::write_path("a", "s/read"), "/isopod/v1/join".into()]
        {
            assert_eq!(rights(Method::POST, &path), None, "{path}");
        }
    }
}
