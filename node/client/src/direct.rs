//! Requests to a member of the caller's choice, for the key-value store.
//!
//! They have connections of their own and do not count in the [`ServerList`], so neither application data nor a failure of
//! key-value affects the node's use of the API.

use std::net::IpAddr;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response, Uri};
use http_body_util::{BodyExt as _, Full};
use isopod_http::Pool;
use isopod_retry::chain;
use tower::BoxError;

use crate::servers::at;
use crate::{ApiClient, InProcessApi, ResponseBody, ServerList, TlsError, http_client};

/// Connects to a member when it is first used.
pub struct DirectClient {
    servers: ServerList,
    http: Pool,
    in_process: Option<InProcessApi>,
    /// The host whose member gets index 0, if a member runs there.
    preferred: Option<String>,
    /// Otherwise index 0 is a random member, which spreads the nodes' requests.
    offset: usize,
}

impl DirectClient {
    /// A client with the members and the certificate of `api`.
    pub fn new(
        api: &ApiClient,
        in_process: Option<InProcessApi>,
        authority_pem: &str,
    ) -> Result<Self, TlsError> {
        let http = http_client(authority_pem, api.shown.clone())?;
        let offset = rand::random::<u16>().into();
        Ok(DirectClient { servers: api.servers.clone(), http, in_process, preferred: None, offset })
    }

    /// Gives index 0 to the member at this address, if there is one. A node saves a round trip with a member on its machine.
    #[doc(hidden)]
    #[must_use]
    pub fn preferring(self, address: IpAddr) -> Self {
        DirectClient { preferred: Some(address.to_string()), ..self }
    }

    /// Sends a request to the member at this index, modulo the member count, and reads the whole response.
    pub fn send(
        &self,
        member: usize,
        request: Request<Bytes>,
    ) -> BoxFuture<'static, Result<Response<Bytes>, String>> {
        let mut request = request.map(Full::new);
        if let Some(in_process) = &self.in_process {
            let response = in_process(request);
            return async { collect(response.await).await.map_err(|error| chain(&*error)) }.boxed();
        }
        let is_preferred = |server: &Uri| {
            server.host().map(|host| host.trim_matches(['[', ']'])) == self.preferred.as_deref()
        };
        let first = self.servers.subscribe().borrow().all.iter().position(is_preferred);
        let server = self.servers.nth(first.unwrap_or(self.offset).wrapping_add(member));
        *request.uri_mut() = at(&server, request.uri());
        let response = self.http.send(request.map(isopod_http::boxed));
        let response = async { collect(response.await?.map(isopod_http::boxed)).await };
        response
            .map(move |response| response.map_err(|error| format!("{server}: {}", chain(&*error))))
            .boxed()
    }
}

async fn collect(response: Response<ResponseBody>) -> Result<Response<Bytes>, BoxError> {
    let (parts, body) = response.into_parts();
    Ok(Response::from_parts(parts, body.collect().await?.to_bytes()))
}
