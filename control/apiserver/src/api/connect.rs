//! `pods/portforward`, `exec` and `attach`: relays the upgraded connection to the pod's node without interpreting it.

use std::sync::Arc;

use http::header::{self, HeaderMap, HeaderName, HeaderValue};
use http::{Response, StatusCode};
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use isopod_auth::{Attributes, Decision, ResourceAttributes};
use isopod_kubelet_client::body::ResponseBody;
use isopod_spec::status::{GroupResource, Status};
use isopod_storage::stored::try_decode;
use k8s_openapi::api::core::v1::Pod;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::call::Call;
use super::options::ReadAt;
use super::query::{ARGUMENTS_MAX, Query};
use super::reply::{Content, Reply, TEXT};
use super::verb::Verb;
use super::{Api, ObjectRef, admission, log};

/// Maximum concurrent tunnels; each uses two connections and two buffers.
const TUNNELS_MAX: usize = 1024;
/// Buffer size per direction.
const BUFFER_BYTES: usize = 32 << 10;

/// Headers with which the client and the node negotiate the stream protocol.
const TO_NODE: [HeaderName; 7] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_KEY,
    header::SEC_WEBSOCKET_PROTOCOL,
    header::SEC_WEBSOCKET_VERSION,
    header::USER_AGENT,
    STREAM_PROTOCOL,
];
const TO_CLIENT: [HeaderName; 5] = [
    header::CONNECTION,
    header::UPGRADE,
    header::SEC_WEBSOCKET_ACCEPT,
    header::SEC_WEBSOCKET_PROTOCOL,
    STREAM_PROTOCOL,
];
const STREAM_PROTOCOL: HeaderName = HeaderName::from_static("x-stream-protocol-version");

/// The open tunnels.
pub(crate) struct Tunnels {
    room: Arc<Semaphore>,
    tasks: TaskTracker,
    shutdown: CancellationToken,
}

impl Tunnels {
    /// All tunnels close on `shutdown`.
    pub(crate) fn new(shutdown: CancellationToken) -> Tunnels {
        Tunnels { room: Arc::new(Semaphore::new(TUNNELS_MAX)), tasks: TaskTracker::new(), shutdown }
    }

    /// Acquires a permit for one more tunnel; 429 if none is available.
    pub(super) fn room(&self) -> Result<OwnedSemaphorePermit, Status> {
        let room = Arc::clone(&self.room).try_acquire_owned();
        room.map_err(|_| Status::too_many_requests("too many streaming connections on this member", 1))
    }

    /// Copies bytes in both directions until one side closes.
    pub(super) fn join(&self, client: OnUpgrade, node: OnUpgrade, room: OwnedSemaphorePermit) {
        let shutdown = self.shutdown.clone();
        self.tasks.spawn(async move {
            let joined = async {
                let (client, node) = futures::try_join!(client, node)?;
                let (mut client, mut node) = (TokioIo::new(client), TokioIo::new(node));
                let copied = tokio::io::copy_bidirectional_with_sizes(
                    &mut client,
                    &mut node,
                    BUFFER_BYTES,
                    BUFFER_BYTES,
                );
                // An I/O error on either side counts as a close.
                copied.await.ok();
                Ok::<_, hyper::Error>(())
            };
            if let Some(Err(error)) = shutdown.run_until_cancelled(joined).await {
                tracing::debug!(%error, "failed to relay a connection");
            }
            drop(room);
        });
    }
}

/// Query parameters of `exec` and `attach` that are forwarded to the node.
const PARAMETERS: [&str; 5] = ["command", "stdin", "stdout", "stderr", "tty"];

/// Relays the connection to the target of `subresource`.
pub(crate) async fn connect(
    api: &Api,
    on: &ObjectRef<'_>,
    subresource: &str,
    verb: Verb,
    call: &mut Call,
) -> Result<Reply, Status> {
    may_create(api, on, subresource, verb, call).await?;
    admission::connect(api, on, subresource, call).await?;
    let upgrade = call.headers.contains_key(header::UPGRADE).then(|| call.upgrade.take()).flatten();
    let client = upgrade.ok_or_else(|| Status::bad_request("Upgrade request required"))?;
    let room = api.tunnels.room()?;
    let snapshot = api.state(ReadAt::Latest).await?;
    let entry = snapshot.get(&on.kind.key(on.namespace, on.name));
    let pod: Pod = try_decode(entry.ok_or_else(|| Status::not_found(&**on.kind, on.name))?)?;
    let (node_name, path) = match subresource {
        "portforward" => to_ports(&pod, on, &call.query)?,
        subresource => to_container(&pod, on, subresource, &call.query)?,
    };
    let node = log::node(&snapshot, node_name)?;
    let answer = api.nodes.get(&node, &path, only(&call.headers, &TO_NODE).collect()).await;
    let answer = answer.map_err(|error| Status::internal(&error))?;
    relay(api, client, answer, room).await
}

async fn relay(
    api: &Api,
    client: OnUpgrade,
    mut answer: Response<ResponseBody>,
    room: OwnedSemaphorePermit,
) -> Result<Reply, Status> {
    if answer.status() != StatusCode::SWITCHING_PROTOCOLS {
        let (parts, body) = answer.into_parts();
        return Err(log::refused(parts.status, body).await);
    }
    api.tunnels.join(client, hyper::upgrade::on(&mut answer), room);
    let nothing = Content::Whole(Vec::new().into());
    let mut reply = Reply::of(StatusCode::SWITCHING_PROTOCOLS, TEXT, nothing);
    for (name, value) in only(answer.headers(), &TO_CLIENT) {
        reply = reply.with(name, value);
    }
    Ok(reply)
}

/// All values of these headers: SPDY clients send each supported protocol in a separate header.
fn only(headers: &HeaderMap, names: &[HeaderName]) -> impl Iterator<Item = (HeaderName, HeaderValue)> {
    names
        .iter()
        .flat_map(move |name| headers.get_all(name).iter().map(move |value| (name.clone(), value.clone())))
}

/// Requires the `create` permission: WebSockets start with a GET, but read access must not allow connecting to pods.
async fn may_create(
    api: &Api,
    on: &ObjectRef<'_>,
    subresource: &str,
    verb: Verb,
    call: &Call,
) -> Result<(), Status> {
    if verb == Verb::Create {
        return Ok(());
    }
    let attributes = Attributes::Resource(ResourceAttributes {
        verb: Verb::Create.as_str(),
        group: &on.kind.group,
        resource: &on.kind.plural,
        subresource,
        namespace: on.namespace,
        name: on.name,
        of_node: "",
        metadata_only: false,
    });
    match api.access.try_authorize(&call.identity, &attributes).await? {
        Decision::Allow => Ok(()),
        Decision::Deny(why) => {
            let resource = format!("{}/{subresource}", on.kind.plural);
            let resource = GroupResource { group: &on.kind.group, resource: &resource };
            Err(Status::forbidden(resource, on.name, &why))
        }
    }
}

/// The pod's node and the request path for port forwarding, valid as long as the pod has its address.
fn to_ports<'a>(pod: &'a Pod, on: &ObjectRef<'_>, query: &Query) -> Result<(&'a str, String), Status> {
    let node = node_name(pod);
    let status = pod.status.as_ref();
    let phase = status.and_then(|status| status.phase.as_deref()).unwrap_or("Pending");
    let address = status.and_then(|status| status.pod_ip.as_deref()).unwrap_or_default();
    if phase != "Running" || node.is_empty() || address.is_empty() {
        let message = format!(
            "unable to forward port because pod is not running. Current status={phase} (pod {})",
            on.name
        );
        return Err(Status::bad_request(message));
    }
    let (uid, ports) = (pod.metadata.uid.as_deref().unwrap_or_default(), forwarded_query(query, &["ports"]));
    Ok((node, format!("/portForward/{}/{}/{uid}/{address}{ports}", on.namespace, on.name)))
}

/// The pod's node and the request path for a container's streams.
fn to_container<'a>(
    pod: &'a Pod,
    on: &ObjectRef<'_>,
    subresource: &str,
    query: &Query,
) -> Result<(&'a str, String), Status> {
    let container = log::container(pod, query.text("container"))?;
    let node = node_name(pod);
    if node.is_empty() {
        return Err(Status::bad_request(format!("pod {} does not have a host assigned", on.name)));
    }
    if query.all("command").count() > ARGUMENTS_MAX {
        return Err(Status::bad_request(format!("a command may have at most {ARGUMENTS_MAX} arguments")));
    }
    let rest = forwarded_query(query, &PARAMETERS);
    Ok((node, format!("/{subresource}/{}/{}/{container}{rest}", on.namespace, on.name)))
}

fn node_name(pod: &Pod) -> &str {
    pod.spec.as_ref().and_then(|spec| spec.node_name.as_deref()).unwrap_or_default()
}

/// Builds a query from these parameters, preserving repeats and order.
pub(super) fn forwarded_query(query: &Query, names: &[&str]) -> String {
    let pairs = names.iter().flat_map(|name| query.all(name).map(move |value| (name, value)));
    let mut text = String::new();
    for (name, value) in pairs {
        let separator = if text.is_empty() { '?' } else { '&' };
        text.push_str(&format!("{separator}{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC)));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_goes_on_with_all_of_its_values() {
        let sent = ["v5.channel.k8s.io", "v4.channel.k8s.io"].map(|value| (STREAM_PROTOCOL, value));
        let mut headers: HeaderMap =
            sent.iter().map(|(name, value)| (name.clone(), HeaderValue::from_static(value))).collect();
        headers.insert(header::AUTHORIZATION, HeaderValue::from_static("Bearer x"));
        let passed: HeaderMap = only(&headers, &TO_NODE).collect();
        let values: Vec<&HeaderValue> = passed.get_all(STREAM_PROTOCOL).iter().collect();
        assert_eq!(values, ["v5.channel.k8s.io", "v4.channel.k8s.io"]);
        assert_eq!(passed.len(), 2, "nothing else");
    }

    #[test]
    fn a_command_goes_on_word_by_word() {
        let query = Query::parse(Some("command=sh&container=c&command=-c&command=a%26b%20c&stdin=true&x=y"));
        assert_eq!(
            forwarded_query(&query, &PARAMETERS),
            "?command=sh&command=%2Dc&command=a%26b%20c&stdin=true"
        );
        assert_eq!(forwarded_query(&query, &["ports"]), "");
    }
}
