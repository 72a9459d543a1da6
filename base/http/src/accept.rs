//! Accepts TCP connections, and retries after errors.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

use isopod_retry::TokenBucket;
use tokio::net::{TcpListener, TcpStream};

/// The delay after an error such as running out of file descriptors.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// All listeners of a process together log at most one error in this time.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

/// The next connection. Errors are logged and retried. Cancel-safe.
pub async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            // Boxed, because a node has one of these futures for each pod.
            Err(error) => Box::pin(pause(listener, error)).await,
        }
    }
}

/// As [`accept`], but fails if the socket has stopped listening.
pub async fn try_accept(listener: &TcpListener) -> io::Result<(TcpStream, SocketAddr)> {
    loop {
        match listener.accept().await {
            Err(error) if error.kind() != ErrorKind::InvalidInput => pause(listener, error).await,
            accepted => return accepted,
        }
    }
}

async fn pause(listener: &TcpListener, error: io::Error) {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    static LOGGED: TokenBucket = TokenBucket::new(LOG_INTERVAL);
    // The client has gone; the next one is not affected.
    if matches!(
        error.kind(),
        ErrorKind::ConnectionAborted | ErrorKind::ConnectionReset | ErrorKind::Interrupted
    ) {
        return;
    }
    if LOGGED.try_charge(START.elapsed(), LOG_INTERVAL) {
        let address = listener.local_addr().ok().map(tracing::field::display);
        tracing::warn!(address, %error, "failed to accept a connection; retrying");
    }
    tokio::time::sleep(RETRY_DELAY).await;
}
