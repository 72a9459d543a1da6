//! HTTP clients and the accept loop. They use one stream type and one body type, so hyper is compiled once for all callers.
//!
//! [`external`] is for servers outside the cluster, and follows the proxy variables. [`Pool`] and [`exchange`] are for
//! members, nodes and pods, which are never reached through a proxy.
#![doc(hidden)]
#![expect(clippy::disallowed_methods, reason = "the one implementation")]

mod accept;
mod direct;

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, Limited};
use isopod_http_proxy::Proxies;
use reqwest::{ClientBuilder, Proxy, Url};
use rustls::ClientConfig;

pub use self::accept::{accept, try_accept};
pub use self::direct::{Io, Pool, exchange, handshake};

/// Any error.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The body of a request or a response.
pub type Body = UnsyncBoxBody<Bytes, BoxError>;

/// Erases the type of a body.
pub fn boxed(body: impl hyper::body::Body<Data = Bytes, Error: Into<BoxError>> + Send + 'static) -> Body {
    body.map_err(Into::into).boxed_unsync()
}

/// A body with this content.
pub fn full(content: impl Into<Bytes>) -> Body {
    boxed(Full::new(content.into()))
}

/// Reads a whole body, or fails if it has more than `bytes_max`.
pub fn read(body: Body, bytes_max: usize) -> futures::future::BoxFuture<'static, Result<Bytes, BoxError>> {
    let collected = Limited::new(body, bytes_max).collect();
    Box::pin(futures::TryFutureExt::map_ok(collected, http_body_util::Collected::to_bytes))
}

/// The proxies of this process's environment.
pub fn proxies() -> Proxies {
    Proxies::new(|name| std::env::var(name).ok())
}

/// A client of servers outside the cluster, with the proxies of the environment. The caller sets its timeouts.
pub fn external(tls: ClientConfig) -> ClientBuilder {
    external_through(proxies(), tls)
}

/// As [`external`], with these proxies.
pub fn external_through(proxies: Proxies, tls: ClientConfig) -> ClientBuilder {
    let proxy = move |url: &Url| proxies.select(url.scheme(), url.host_str()?, url.port()).map(str::to_owned);
    reqwest::Client::builder()
        .user_agent(concat!("isopod/", env!("CARGO_PKG_VERSION")))
        .proxy(Proxy::custom(proxy))
        .tls_backend_preconfigured(tls)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn loopback_is_reached_directly_and_other_hosts_through_the_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let proxies = Proxies::new(|name| name.starts_with("HTTP").then(|| address.to_string()));
        let client = external_through(proxies, isopod_tls::Trust::system().config()).build().unwrap();
        for (url, expected) in [
            (format!("http://{address}/a"), "GET /a HTTP/1.1"),
            ("http://server.invalid/a".to_owned(), "GET http://server.invalid/a HTTP/1.1"),
            ("https://server.invalid/a".to_owned(), "CONNECT server.invalid:443 HTTP/1.1"),
        ] {
            let serve = async {
                let (mut stream, mut line) = (BufReader::new(accept(&listener).await.0), String::new());
                stream.read_line(&mut line).await.unwrap();
                stream.write_all(b"HTTP/1.1 403 Forbidden\r\nconnection: close\r\n\r\n").await.unwrap();
                line
            };
            assert_eq!(tokio::join!(serve, client.get(url).send()).0.trim_end(), expected);
        }
    }
}
