//! The link's wire protocol: limits, the envelope of a stream, and refusals.

use std::net::{IpAddr, SocketAddr};

use http::header::InvalidHeaderValue;
use http::{HeaderName, HeaderValue, Response, StatusCode};
use isopod_node_policy::{Denied, Direction, Protocol};

use crate::facts::PodId;

/// Negotiated in TLS. A future version of the protocol takes another name.
pub(super) const ALPN: &[u8] = b"isopod-link/1";

/// Holds the [`Envelope`] in a request and a [`Refusal`] in a response. Clients and pods cannot set it.
pub(super) const HEADER: HeaderName = HeaderName::from_static("isopod-link");

/// Maximum streams that a sender opens on one connection.
pub(super) const STREAMS: usize = 256;
/// Maximum streams that a receiver accepts on one connection. Higher, because streams that the sender has just dropped
/// still count there.
pub(super) const ACCEPTED_STREAMS: u32 = 2 * STREAMS as u32;
/// The flow-control window of one stream.
pub(super) const STREAM_WINDOW: u32 = 512 * 1024;
/// Covers the windows of all streams, so that slow readers cannot stall the others.
pub(super) const CONNECTION_WINDOW: u32 = ACCEPTED_STREAMS * STREAM_WINDOW;
/// The largest frame.
pub(super) const FRAME_BYTES: u32 = 64 * 1024;
/// The send buffer of one stream.
pub(super) const SEND_BUFFER: usize = 256 * 1024;
/// The largest header section.
pub(super) const HEADER_BYTES: u32 = 1024 * 1024;
/// How much of a request body is sent, and buffered for a retry, before the pod is known to have accepted the request.
pub(super) const REPLAY_BYTES: usize = 64 * 1024;

/// The type of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Http,
    Tcp,
    Udp,
}

impl Kind {
    pub(super) fn protocol(self) -> Protocol {
        if self == Kind::Udp { Protocol::Udp } else { Protocol::Tcp }
    }
}

/// The source and destination of a stream.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) source: IpAddr,
    pub(crate) destination: SocketAddr,
    /// None: whichever pod has the address.
    pub(crate) pod: Option<PodId>,
    /// The source is a client of the ingress. Nodes of release 0.1 neither send nor read this.
    pub(crate) is_ingress: bool,
}

impl Envelope {
    /// `identity` is that of the calling pod, or empty.
    pub(super) fn encode(self, kind: Kind, identity: &str) -> Result<HeaderValue, InvalidHeaderValue> {
        let kind = match kind {
            Kind::Http => "http",
            Kind::Tcp => "tcp",
            Kind::Udp => "udp",
        };
        let pod = self.pod.map_or(0, |pod| pod.0);
        let ingress = if self.is_ingress { " ingress" } else { "" };
        let text = format!("{kind} {} {} {pod:x}{ingress} pod={identity}", self.source, self.destination);
        HeaderValue::try_from(text)
    }

    /// The calling pod's identity. `None` from a node whose release does not enforce policies.
    pub(super) fn identity(value: &HeaderValue) -> Option<&str> {
        Some(value.to_str().ok()?.split_once(" pod=")?.1.split(' ').next().unwrap_or_default())
    }

    /// Further words are ignored, so that later releases can add some.
    pub(super) fn decode(value: &HeaderValue) -> Option<(Kind, Envelope)> {
        let mut words = value.to_str().ok()?.split(' ');
        let kind = match words.next()? {
            "http" => Kind::Http,
            "tcp" => Kind::Tcp,
            "udp" => Kind::Udp,
            _ => return None,
        };
        let source = words.next()?.parse::<IpAddr>().ok()?.to_canonical();
        let destination = words.next()?.parse().ok()?;
        let pod = u64::from_str_radix(words.next()?, 16).ok()?;
        let is_ingress = words.any(|word| word == "ingress");
        Some((kind, Envelope { source, destination, pod: (pod != 0).then_some(PodId(pod)), is_ingress }))
    }
}

/// Why a receiver delivered nothing of a stream. The sender may try another pod.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refusal {
    /// The pod is gone, starting, stopping or at its limit.
    Unavailable,
    /// The pod did not accept a connection at that port.
    Closed,
    /// The port is a `wasi:http` handler, which accepts requests instead of connections.
    HttpOnly,
    /// The envelope is malformed, or the sender is not entitled to its source or destination.
    Forbidden,
    /// A policy of the source or of the destination forbids it.
    Denied(Denied),
}

impl Refusal {
    fn word(self) -> &'static str {
        match self {
            Refusal::Unavailable => "unavailable",
            Refusal::Closed => "closed",
            Refusal::HttpOnly => "http-only",
            Refusal::Forbidden => "forbidden",
            Refusal::Denied(Denied::Policy(Direction::Ingress)) => "denied-ingress",
            Refusal::Denied(Denied::Policy(Direction::Egress)) => "denied-egress",
            Refusal::Denied(Denied::Node | Denied::Ceiling) => "denied-node",
        }
    }

    pub(super) fn response(self) -> Response<()> {
        let mut response = Response::new(());
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response.headers_mut().insert(HEADER, HeaderValue::from_static(self.word()));
        response
    }

    pub(super) fn of<B>(response: &Response<B>) -> Option<Refusal> {
        let word = response.headers().get(HEADER)?;
        let denied = [Denied::Policy(Direction::Ingress), Denied::Policy(Direction::Egress), Denied::Node];
        let known = [Refusal::Unavailable, Refusal::Closed, Refusal::HttpOnly].into_iter();
        Some(
            known
                .chain(denied.map(Refusal::Denied))
                .find(|known| word == known.word())
                .unwrap_or(Refusal::Forbidden),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_envelope_of_version_1_is_stable() {
        let text = HeaderValue::from_static("tcp 192.0.2.9 127.64.0.5:80 af63dc4c8601ec8c");
        let (kind, envelope) = Envelope::decode(&text).unwrap();
        assert_eq!((kind, envelope.pod), (Kind::Tcp, Some(PodId::of("a"))));
        assert_eq!(Envelope::identity(&text), None);
        let sent = envelope.encode(kind, "shop:web:app=web").unwrap();
        assert_eq!(sent, "tcp 192.0.2.9 127.64.0.5:80 af63dc4c8601ec8c pod=shop:web:app=web");
        assert_eq!(Envelope::decode(&sent), Some((kind, envelope)));
        assert_eq!(Envelope::identity(&sent), Some("shop:web:app=web"));
    }

    #[test]
    fn malformed_envelopes_are_refused() {
        for text in ["", "tcp", "sctp 192.0.2.9 127.64.0.5:80 0", "tcp 192.0.2.9 localhost:80 0"] {
            assert_eq!(Envelope::decode(&HeaderValue::from_static(text)), None, "{text}");
        }
    }
}
