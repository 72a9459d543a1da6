//! `exec` and `attach` over a WebSocket.

use futures::sink::SinkExt as _;
use futures::stream::{self, StreamExt as _};
use isopod_node_pod::console::{Program, StreamOptions};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Message, Role, WebSocketConfig};

use super::session::{self, Error, ServerMessage};
use super::wire::Protocol;

/// Maximum message size, as upstream: libraries send whole files in one message.
const MESSAGE_BYTES_MAX: usize = 32 << 20;

/// Serves until the program exits or the client disconnects.
pub(super) async fn serve<T>(
    connection: T,
    protocol: Protocol,
    options: &StreamOptions,
    program: impl Future<Output = Result<Program, String>>,
) -> Result<(), Error>
where
    T: AsyncRead + AsyncWrite + Unpin,
{
    let config = WebSocketConfig::default()
        .max_message_size(Some(MESSAGE_BYTES_MAX))
        .max_frame_size(Some(MESSAGE_BYTES_MAX));
    let socket = WebSocketStream::from_raw_socket(connection, Role::Server, Some(config)).await;
    let (outgoing, incoming) = socket.split();
    let incoming = incoming.map(|message| Ok(protocol.read(message?)?));
    let messages = |server_message: ServerMessage| {
        // Clients treat any other close code as a failure.
        let close_frame = || Message::Close(Some(CloseFrame { code: CloseCode::Normal, reason: "".into() }));
        let last = matches!(server_message, ServerMessage::Outcome(_)).then(close_frame);
        stream::iter(protocol.message(&server_message).into_iter().chain(last).map(Ok))
    };
    session::run(options, program, incoming, outgoing.sink_map_err(Error::from).with_flat_map(messages)).await
}
