//! Records a connection's requests in the audit log.

use std::net::IpAddr;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use isopod_audit::{AuditLog, Recording};
use isopod_auth::Identity;
use isopod_auth::identity::MASTERS;
use isopod_cluster::membership;
use isopod_kubelet_client::body::ResponseBody;
use isopod_spec::status::Status;
use isopod_storage::admission::AuditAnnotations;

/// Runs `handle` for a request from `peer`, whose certificate has `identity`.
pub(super) fn record<B>(
    log: Option<&AuditLog>,
    (peer, identity): (IpAddr, &Identity),
    mut request: Request<B>,
    handle: impl FnOnce(Request<B>) -> BoxFuture<'static, Response<ResponseBody>>,
) -> BoxFuture<'static, Response<ResponseBody>> {
    let Some(log) = log else { return handle(request) };
    // The cluster keeps running, and an administrator can still repair it.
    let is_exempt = identity.is_in(MASTERS)
        || identity.node().is_some()
        || matches!(request.uri().path(), "/healthz" | "/livez" | "/readyz");
    if let Some(reason) = log.rejection().filter(|_| !is_exempt) {
        return std::future::ready(membership::serve::error(Status::unavailable(reason))).boxed();
    }
    let recording = Recording::begin(log, &mut request, peer);
    let handler = handle(request);
    async move {
        let mut response = recording.scope(handler).await;
        let annotations = response.extensions_mut().remove::<AuditAnnotations>();
        if !recording.responded(response.status(), annotations.map(|all| all.0).unwrap_or_default()) {
            return response;
        }
        // The body owns the recording, which ends with it.
        let keep = move |frame| {
            let _ = &recording;
            frame
        };
        response.map(|body| body.map_frame(keep).boxed_unsync())
    }
    .boxed()
}
