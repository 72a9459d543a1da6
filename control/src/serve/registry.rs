//! Authenticates callers of the registry, and checks their permissions for it.

use std::sync::Arc;

use base64::Engine as _;
use bytes::Bytes;
use http::header::{AUTHORIZATION, WWW_AUTHENTICATE};
use http::{HeaderValue, Request, Response, StatusCode};
use isopod_apiserver::api;
use isopod_auth::attributes::{GROUP, ResourceAttributes};
use isopod_auth::identity::ANONYMOUS;
use isopod_auth::{Access, Attributes, Identity};
use isopod_cluster::membership::serve::error;
use isopod_registry::{Body, BoxError, Caller, RESOURCE, Registry, Right};

/// A user, and the authorizer that checks their permissions.
pub(crate) struct User<'a> {
    pub(crate) access: &'a Access,
    pub(crate) identity: &'a Identity,
}

impl Caller for User<'_> {
    fn user(&self) -> Option<&str> {
        Some(self.identity.user.as_str()).filter(|user| *user != ANONYMOUS)
    }

    fn may_request(&self, method: &str, path: &str) -> bool {
        self.access.allows(self.identity, &Attributes::Path { verb: method, path })
    }

    fn may(&self, &Right { verb, namespace, name }: &Right<'_>) -> bool {
        let on = ResourceAttributes {
            verb,
            group: GROUP,
            resource: RESOURCE,
            namespace,
            name,
            ..Default::default()
        };
        self.access.allows(self.identity, &Attributes::Resource(on))
    }
}

pub(super) async fn handle<B>(
    access: Access,
    registry: Registry,
    connection: Arc<Identity>,
    mut request: Request<B>,
) -> Response<Body>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Into<BoxError>,
{
    let header = request.headers().get(AUTHORIZATION);
    let has_bearer = header.is_some_and(|value| value.as_bytes().starts_with(b"Bearer "));
    if let Some(bearer) = header.and_then(password_as_bearer) {
        request.headers_mut().insert(AUTHORIZATION, bearer);
    }
    let identity = match access.identify(&connection, request.headers()).await {
        Ok(identity) => identity,
        Err(status) if status.code == StatusCode::SERVICE_UNAVAILABLE.as_u16() => return error(status),
        Err(status) if status.code != StatusCode::UNAUTHORIZED.as_u16() => {
            return isopod_registry::denied(&status.message);
        }
        Err(_) => {
            let mut response = isopod_registry::unauthorized();
            if has_bearer {
                // A Basic challenge would make a browser prompt for a password.
                response
                    .headers_mut()
                    .insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer error=\"invalid_token\""));
            }
            return response;
        }
    };
    let user = User { access: &access, identity: &identity };
    let mut confirmed = Ok(());
    if !user.may_request(&request.method().as_str().to_ascii_lowercase(), request.uri().path()) {
        // Permissions granted before this request must take effect.
        match user.user() {
            Some(_) => confirmed = access.confirm().await,
            None => _ = access.caught_up().await,
        }
    }
    let mut response = registry.handle_as(&user, request).await;
    if let (StatusCode::FORBIDDEN | StatusCode::NOT_FOUND, Err(status)) = (response.status(), confirmed) {
        response = error(status);
    }
    if user.user().is_some() {
        response.extensions_mut().insert(api::Authenticated);
    }
    response
}

/// Registry clients send a token as the password of Basic authentication, with any user name.
fn password_as_bearer(header: &HeaderValue) -> Option<HeaderValue> {
    let (_, encoded) =
        header.to_str().ok()?.split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded =
        String::from_utf8(base64::engine::general_purpose::STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let mut bearer = HeaderValue::try_from(format!("Bearer {}", decoded.split_once(':')?.1.trim())).ok()?;
    bearer.set_sensitive(true);
    Some(bearer)
}
