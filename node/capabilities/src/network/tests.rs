//! TLS handshakes of each backend with a self-signed server, and settings from files that were written on Windows.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use async_trait::async_trait;
use rcgen::{BasicConstraints, CertificateParams, IsCa, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_rustls::TlsAcceptor;

use crate::{Bindings, Capabilities, Io, Pod, SecretData, blobs, key_value, redis};

/// Answers the first request of PostgreSQL, Redis or S3, depending on the port.
struct Server(TlsAcceptor);

#[async_trait]
impl Pod for Server {
    async fn connect(&self, _: &str, port: u16) -> io::Result<Box<dyn Io>> {
        let (client, server) = tokio::io::duplex(1 << 16);
        tokio::spawn(serve(self.0.clone(), server, port));
        Ok(Box::new(client))
    }

    fn report(&self, _: &dyn Display) {}
}

async fn serve(acceptor: TlsAcceptor, mut stream: DuplexStream, port: u16) -> io::Result<u64> {
    let reply: &[u8] = match port {
        5432 => {
            // Accepts the SSLRequest. The reply is AuthenticationOk and ReadyForQuery.
            stream.read_u64().await?;
            stream.write_all(b"S").await?;
            b"R\0\0\0\x08\0\0\0\0Z\0\0\0\x05I"
        }
        6379 => b":1\r\n",
        _ => b"HTTP/1.1 204 No Content\r\n\r\n",
    };
    let mut stream = acceptor.accept(stream).await?;
    stream.read_u8().await?;
    stream.write_all(reply).await?;
    stream.flush().await?;
    tokio::io::copy(&mut stream, &mut tokio::io::sink()).await
}

/// A server and its certificate in PEM. As with `openssl req -x509`, the certificate is marked as a CA.
fn self_signed() -> (Arc<Server>, String) {
    let mut params = CertificateParams::new(["db.test".to_owned()]).unwrap();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let key = KeyPair::generate().unwrap();
    let certificate = params.self_signed(&key).unwrap();
    let key = isopod_tls::pem::private_key(key.serialize_pem()).unwrap();
    let config =
        isopod_tls::server().with_no_client_auth().with_single_cert(vec![certificate.der().clone()], key);
    (Arc::new(Server(Arc::new(config.unwrap()).into())), certificate.pem())
}

/// The errors of PostgreSQL, Redis and S3. Every setting passes through `encode`.
async fn errors(server: Arc<Server>, authority: &str, encode: fn(&str) -> String) -> [Option<String>; 3] {
    let settings = [
        ("url", "rediss://db.test"),
        ("endpoint", "https://db.test"),
        ("bucket", "archive"),
        ("access-key-id", "a"),
        ("secret-access-key", "b"),
        ("session-token", "c"),
        ("ca.crt", authority),
    ];
    let secret = SecretData::from(settings.map(|(key, value)| (key.to_owned(), encode(value).into_bytes())));
    let store = key_value::Binding::Redis(redis::Server::from_secret(&secret).unwrap());
    let bucket = blobs::Binding::S3(blobs::Bucket::from_secret(&secret).unwrap());
    let bindings = Bindings {
        key_value: [("redis".to_owned(), store)].into(),
        blobs: [("s3".to_owned(), bucket)].into(),
        ..Bindings::default()
    };
    let backends = Capabilities::new(bindings, server);
    let (address, authority) = (encode("postgres://app@db.test/shop?sslmode=verify-full"), encode(authority));
    [
        backends.postgres.open(&address, Some(&authority)).await.err().map(|error| error.to_string()),
        backends.key_value.open("redis").unwrap().exists("a").await.err().map(|error| error.to_string()),
        backends.blobs.open("s3").unwrap().delete("a").await.err(),
    ]
}

fn as_windows_file(text: &str) -> String {
    format!("\u{feff}{}\r\n", text.trim_end().replace('\n', "\r\n"))
}

#[tokio::test(start_paused = true)]
async fn a_self_signed_server_is_accepted_as_its_own_authority() {
    let (server, certificate) = self_signed();
    assert_eq!(errors(server, &certificate, str::to_owned).await, [None, None, None]);
}

#[tokio::test(start_paused = true)]
async fn settings_may_have_a_byte_order_mark_and_crlf() {
    let (server, certificate) = self_signed();
    assert_eq!(errors(server, &certificate, as_windows_file).await, [None, None, None]);
}

#[tokio::test(start_paused = true)]
async fn another_self_signed_server_is_refused() {
    let errors = errors(self_signed().0, &self_signed().1, str::to_owned).await.map(Option::unwrap);
    assert!(errors.iter().all(|error| error.contains("invalid peer certificate")), "{errors:?}");
    assert!(errors[0].contains("pass the server's certificate authority"), "{errors:?}");
}
