//! Encodes and decodes `v5.channel.k8s.io` and its predecessors, which multiplex streams on a WebSocket.
//!
//! A message's first byte is its stream number. In the base64 variants, for text-only clients, it is a digit and the
//! rest is base64.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::{Bytes, BytesMut};
use isopod_node_pod::console::Outcome;
use isopod_node_pod::logs::Stream;
use isopod_spec::status::Status;
use serde_json::json;
use tokio_tungstenite::tungstenite::protocol::Message;

use super::session::{ClientMessage, ServerMessage};

const INPUT: u8 = 0;
const STDOUT: u8 = 1;
const STDERR: u8 = 2;
const OUTCOME: u8 = 3;
const SIZE: u8 = 4;
/// Not a stream: signals the end of the stream whose number follows.
const ENDED: u8 = 255;

/// The protocol version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    /// The client can signal the end of its input.
    V5,
    /// The outcome is a Status.
    V4,
    /// Version 4 in base64.
    V4Base64,
    /// The outcome is plain text, and is sent only on failure.
    V1,
    /// Version 1 in base64.
    V1Base64,
}

/// A message that violates the protocol.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Malformed {
    /// Invalid base64.
    #[error("a message is not valid base64")]
    Base64,
    /// An invalid terminal size.
    #[error("a terminal size is not of the form {{\"Width\":80,\"Height\":24}}")]
    Size,
    /// Too many messages before all streams were opened.
    #[error("input arrived before all streams were open")]
    Early,
}

impl Protocol {
    const ALL: [Self; 5] = [Self::V5, Self::V4, Self::V4Base64, Self::V1, Self::V1Base64];

    /// The subprotocol name.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::V5 => "v5.channel.k8s.io",
            Self::V4 => "v4.channel.k8s.io",
            Self::V4Base64 => "v4.base64.channel.k8s.io",
            Self::V1 => "channel.k8s.io",
            Self::V1Base64 => "base64.channel.k8s.io",
        }
    }

    /// Selects the first supported protocol that the client offers. As in Kubernetes, offering none selects the oldest.
    pub(super) fn agreed(offered: &[&str]) -> Result<Self, String> {
        if offered.is_empty() {
            return Ok(Self::V1);
        }
        let known = |name: &&str| Self::ALL.into_iter().find(|own| own.name() == *name);
        offered.iter().find_map(known).ok_or_else(|| {
            let spoken = Self::ALL.map(Self::name).join(", ");
            format!("the client offers no supported WebSocket protocol; supported are {spoken}")
        })
    }

    fn is_text(self) -> bool {
        matches!(self, Self::V4Base64 | Self::V1Base64)
    }

    /// Decodes a message from the client.
    pub(super) fn read(self, message: Message) -> Result<ClientMessage, Malformed> {
        let mut content = match message {
            // Clients may send text messages even in a binary protocol.
            Message::Text(_) | Message::Binary(_) => message.into_data(),
            _ => return Ok(ClientMessage::Nothing),
        };
        if content.is_empty() {
            return Ok(ClientMessage::Nothing);
        }
        let mut channel = content.split_to(1)[0];
        if self.is_text() {
            channel = channel.wrapping_sub(b'0');
            content = STANDARD.decode(&content).map_err(|_| Malformed::Base64)?.into();
        }
        Ok(match channel {
            INPUT if !content.is_empty() => ClientMessage::Input(content),
            SIZE => ClientMessage::Size(serde_json::from_slice(&content).map_err(|_| Malformed::Size)?),
            ENDED if self == Self::V5 && *content == [INPUT] => ClientMessage::InputEnded,
            _ => ClientMessage::Nothing,
        })
    }

    /// Encodes a message to the client; `None` if this protocol sends nothing for it.
    pub(super) fn message(self, message: &ServerMessage) -> Option<Message> {
        let with_status = !matches!(self, Self::V1 | Self::V1Base64);
        Some(match message {
            ServerMessage::Output(Stream::Stdout, bytes) => self.on(STDOUT, bytes),
            ServerMessage::Output(Stream::Stderr, bytes) => self.on(STDERR, bytes),
            // RFC 6455, 5.5.3.
            ServerMessage::Heartbeat => Message::Pong(Bytes::new()),
            ServerMessage::Outcome(outcome) if with_status => self.on(OUTCOME, status(outcome).as_bytes()),
            ServerMessage::Outcome(Outcome::Done) => return None,
            ServerMessage::Outcome(Outcome::Exited(code)) => self.on(OUTCOME, exited(*code).as_bytes()),
            ServerMessage::Outcome(Outcome::Failed(why)) => self.on(OUTCOME, why.as_bytes()),
        })
    }

    fn on(self, channel: u8, bytes: &[u8]) -> Message {
        if self.is_text() {
            return Message::text(format!("{channel}{}", STANDARD.encode(bytes)));
        }
        let mut message = BytesMut::with_capacity(1 + bytes.len());
        message.extend_from_slice(&[channel]);
        message.extend_from_slice(bytes);
        Message::Binary(message.freeze())
    }
}

fn exited(code: i64) -> String {
    format!("command terminated with exit code {code}")
}

/// Encodes a program's outcome as a Status.
pub(super) fn status(outcome: &Outcome) -> String {
    let status = match outcome {
        Outcome::Done => json!({"metadata": {}, "status": "Success"}),
        Outcome::Exited(code) => json!({
            "metadata": {},
            "status": "Failure",
            "message": format!("command terminated with non-zero exit code: {}", exited(*code)),
            "reason": "NonZeroExitCode",
            "details": {"causes": [{"reason": "ExitCode", "message": code.to_string()}]},
        }),
        Outcome::Failed(why) => json!(Status::internal(why)),
    };
    status.to_string()
}
