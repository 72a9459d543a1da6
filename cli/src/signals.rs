//! Waits for a shutdown signal.

/// Resolves at Ctrl-C or, on Unix, SIGTERM.
pub(crate) async fn interrupted() {
    // Cancel-safe: whichever signal comes first ends the wait.
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        () = terminated() => {}
    }
}

#[cfg(unix)]
async fn terminated() {
    use tokio::signal::unix::{SignalKind, signal};
    signal(SignalKind::terminate()).expect("SIGTERM can be handled on every Unix").recv().await;
}

#[cfg(not(unix))]
async fn terminated() {
    std::future::pending().await
}
