//! Opens connections: over TCP, or to a pod through a port-forward session of its node (`v4.channel.k8s.io`).

use std::future::ready;
use std::io;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Sink, SinkExt as _, StreamExt as _};
use http::{HeaderMap, HeaderValue, StatusCode, Uri, header};
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use isopod_http::Io;
use isopod_kubelet_client::body::{BoxError, read_response};
use isopod_kubelet_client::node_api::NodeApi;
use isopod_raft_store::Store;
use isopod_spec::resource::Resource;
use isopod_spec::{helpers, registry};
use isopod_storage::stored::try_decode;
use k8s_openapi::api::core::v1::{Node, Pod};
use rustls_pki_types::ServerName;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::handshake::client::generate_key;
use tokio_tungstenite::tungstenite::protocol::Role;
use tokio_tungstenite::tungstenite::{self, Message};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

/// The scheme of `tcp://HOST:PORT`, which the member dials itself.
pub(crate) const DIRECT: &str = "tcp";
/// The scheme of `pod://UID.NAME:PORT`.
pub(crate) const POD: &str = "pod";

/// The first byte of a port-forward message with data; the other channel carries errors.
const DATA_CHANNEL: u8 = 0;
const MESSAGE_BYTES_MAX: usize = 32 << 10;

/// How a member finds and reaches pods.
#[derive(Clone)]
pub struct Network {
    /// The source of Services, pods and nodes.
    pub store: Store,
    /// The client for nodes.
    pub nodes: Arc<dyn NodeApi>,
}

#[derive(Clone)]
pub(crate) struct Connector {
    pub(crate) network: Network,
    /// The namespace of the pods.
    pub(crate) namespace: Arc<str>,
    /// The name that the server's certificate must have.
    pub(crate) server: ServerName<'static>,
    pub(crate) tls: TlsConnector,
    /// Whether a pod that is reached through its node gets plain HTTP.
    pub(crate) plain_to_pods: bool,
}

impl Connector {
    pub(crate) async fn connect(&self, origin: &Uri) -> Result<Box<dyn Io>, BoxError> {
        let (host, port) = (origin.host().unwrap_or_default(), origin.port_u16().unwrap_or(443));
        let Some((uid, name)) = host.split_once('.').filter(|_| origin.scheme_str() == Some(POD)) else {
            return self.dial(host.trim_matches(['[', ']']), port).await;
        };
        let pod: Pod = self.read(&self.namespace, name)?;
        let address = pod.status.as_ref().and_then(|status| status.pod_ip.as_deref()).unwrap_or_default();
        if pod.spec.as_ref().is_some_and(|spec| spec.host_network == Some(true)) {
            return self.dial(address, port).await;
        }
        let node: Node = self.read("", helpers::node_name(&pod).unwrap_or_default())?;
        let path = format!("/portForward/{}/{name}/{uid}/{address}?ports={port}", self.namespace);
        let stream = self.forward(&node, &path).await?;
        if self.plain_to_pods { Ok(stream) } else { self.secure(stream).await }
    }

    fn read<T: Resource>(&self, namespace: &str, name: &str) -> Result<T, BoxError> {
        let (kind, snapshot) = (registry::kind_of::<T>(), self.network.store.snapshot());
        let entry = snapshot.get(&kind.key(namespace, name));
        Ok(try_decode(entry.ok_or_else(|| format!("{} {name:?} not found", kind.singular))?)?)
    }

    async fn dial(&self, host: &str, port: u16) -> Result<Box<dyn Io>, BoxError> {
        let stream = TcpStream::connect((host, port))
            .await
            .map_err(|error| format!("dial tcp {host}:{port}: {error}"))?;
        stream.set_nodelay(true)?;
        self.secure(Box::new(stream)).await
    }

    async fn secure(&self, stream: Box<dyn Io>) -> Result<Box<dyn Io>, BoxError> {
        match Box::pin(self.tls.connect(self.server.clone(), stream)).await {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(format!("TLS handshake failed: {error}").into()),
        }
    }

    async fn forward(&self, node: &Node, path: &str) -> Result<Box<dyn Io>, BoxError> {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
        headers.insert(header::UPGRADE, HeaderValue::from_static("websocket"));
        headers.insert(header::SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
        headers.insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("v4.channel.k8s.io"));
        headers.insert(header::SEC_WEBSOCKET_KEY, HeaderValue::try_from(generate_key())?);
        let mut response = self.network.nodes.get(node, path, headers).await?;
        if response.status() != StatusCode::SWITCHING_PROTOCOLS {
            let why = read_response(response.into_body(), 4 << 10).await.unwrap_or_default();
            let node = helpers::name(&node.metadata);
            return Err(
                format!("node {node} refused to forward: {}", String::from_utf8_lossy(&why).trim()).into()
            );
        }
        let upgraded = TokioIo::new(hyper::upgrade::on(&mut response).await?);
        Ok(byte_stream(WebSocketStream::from_raw_socket(upgraded, Role::Client, None).await))
    }
}

/// The data channel of a session for one port. The first message of each channel only holds the port.
fn byte_stream(socket: WebSocketStream<TokioIo<Upgraded>>) -> Box<dyn Io> {
    let (sink, source) = socket.split();
    let messages = source.filter(|message| ready(!matches!(message, Ok(other) if !other.is_binary())));
    let data = messages.enumerate().filter_map(|(index, message)| {
        ready(match message.map(Message::into_data) {
            Ok(_) if index < 2 => None,
            Ok(data) if data.first() == Some(&DATA_CHANNEL) => Some(Ok(data.slice(1..))),
            Ok(error) => Some(Err(io::Error::other(
                String::from_utf8_lossy(error.get(1..).unwrap_or_default()).into_owned(),
            ))),
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let sink = sink.with_flat_map(|data: Bytes| {
        let message = |chunk: &[u8]| Message::binary([&[DATA_CHANNEL][..], chunk].concat());
        let messages: Vec<Message> = data.chunks(MESSAGE_BYTES_MAX).map(message).collect();
        stream::iter(messages).map(Ok::<_, tungstenite::Error>)
    });
    let data: BoxStream<'static, io::Result<Bytes>> = data.boxed();
    let sink: Pin<Box<dyn Sink<Bytes, Error = io::Error> + Send>> =
        Box::pin(sink.sink_map_err(io::Error::other));
    Box::new(tokio::io::join(StreamReader::new(data), SinkWriter::new(CopyToBytes::new(sink))))
}
