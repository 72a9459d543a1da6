//! A TLS client that does not verify certificates, for probes and pod proxying. Like the kubelet, it trusts whatever
//! listens at the pod's address.

use std::io;
use std::sync::{Arc, LazyLock};

use rustls::ClientConfig;
use rustls_pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

static CONFIG: LazyLock<Arc<ClientConfig>> = LazyLock::new(|| isopod_tls::Trust::insecure().config().into());

/// Starts a TLS session with `host` as the server name.
pub async fn connect<T: AsyncRead + AsyncWrite + Unpin>(host: &str, stream: T) -> io::Result<TlsStream<T>> {
    let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
    TlsConnector::from(CONFIG.clone()).connect(name, stream).await
}
