//! Copies bytes between two connections in both directions.

use std::io;

use tokio::io::copy_bidirectional_with_sizes;

use crate::traffic::Stream;

/// The buffer size per direction: enough for a fast link, and small compared with the kernel's buffers.
const BUFFER_BYTES: usize = 16 * 1024;
/// The buffer size for the link between nodes, where each read becomes a frame.
const TUNNEL_BUFFER_BYTES: usize = 64 * 1024;

/// Relays bytes in both directions until both ends are done. If one fails the other is reset, so that a truncated
/// stream does not look complete.
pub async fn pass(mut client: Stream, mut server: Stream) -> io::Result<()> {
    let size =
        if client.socket().and(server.socket()).is_some() { BUFFER_BYTES } else { TUNNEL_BUFFER_BYTES };
    let copied = copy_bidirectional_with_sizes(&mut client, &mut server, size, size).await;
    if copied.is_err() {
        client.reset();
        server.reset();
    }
    copied.map(|_| ())
}
