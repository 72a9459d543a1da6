//! The lower bound for watch latency: a TLS server that only syncs a posted object to disk and forwards it to watchers.

use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use anyhow::Context as _;
use bytes::{BufMut as _, Bytes, BytesMut};
use futures::{StreamExt as _, stream};
use http::{Method, Request, Response};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use isopod_control::security::ca::Subject;
use isopod_control::security::{CertificateAuthority, kubeconfig};
use tempfile::TempDir;
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::process::Child;
use tokio::sync::{Mutex, broadcast};
use tokio::task::JoinSet;
use tokio_rustls::TlsAcceptor;

use crate::bench::Bench;
use crate::disk::Log;
use crate::endpoint::Endpoint;
use crate::process::{Cores, command, directory, first_line};

/// How many events a watcher may lag behind.
const WAITING: usize = 1_024;

/// Arguments of `baseline-server`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Directory for its log and its kubeconfig
    directory: PathBuf,
}

type Body = UnsyncBoxBody<Bytes, std::convert::Infallible>;

/// A running baseline server and its endpoint.
pub(crate) struct BaselineServer {
    pub(crate) endpoint: Endpoint,
    _process: Child,
    _directory: TempDir,
}

impl BaselineServer {
    /// The server exits when its standard input closes, so also when this process is killed.
    pub(crate) async fn start(bench: &Bench) -> anyhow::Result<BaselineServer> {
        let own = std::env::current_exe().context("cannot find this program")?;
        let directory = directory(&bench.dir)?;
        let mut command = command(&own, Cores::All);
        command.arg("baseline-server").arg(directory.path()).stdin(Stdio::piped());
        let mut process = command.spawn().context("cannot start the baseline server")?;
        let kubeconfig = first_line(&mut process).await.context("the baseline server did not start")?;
        let endpoint = Endpoint::read(Path::new(kubeconfig.trim()))?;
        Ok(BaselineServer { endpoint, _process: process, _directory: directory })
    }
}

/// Serves until standard input ends. Prints the path of its kubeconfig first.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let authority = CertificateAuthority::generate()?;
    let identity = authority.issue_server("plain", &[IpAddr::V4(Ipv4Addr::LOCALHOST)], &["localhost"])?;
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let tls = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![identity.certificate_der()], identity.key_der())?;
    let client = authority.issue_client(&Subject::admin())?;
    let server = format!("https://{}", listener.local_addr()?);
    let path = args.directory.join("plain.kubeconfig");
    std::fs::write(&path, kubeconfig::render(&server, authority.certificate_pem(), &client))?;
    let log = Mutex::new(Log::create(&args.directory)?);
    let service = Arc::new(Service { log, events: broadcast::Sender::new(WAITING) });
    crate::print(&path.display().to_string())?;
    let serving = tokio::spawn(service.serve(listener, Arc::new(tls).into()));
    tokio::io::stdin().read_to_end(&mut Vec::new()).await?;
    serving.abort();
    Ok(())
}

struct Service {
    log: Mutex<Log>,
    events: broadcast::Sender<Bytes>,
}

impl Service {
    async fn serve(self: Arc<Self>, listener: TcpListener, tls: TlsAcceptor) -> std::io::Result<()> {
        let mut connections = JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await?;
            stream.set_nodelay(true)?;
            // Client disconnects are expected in a benchmark.
            connections.spawn(self.clone().connection(stream, tls.clone()));
        }
    }

    async fn connection(self: Arc<Self>, stream: TcpStream, tls: TlsAcceptor) -> anyhow::Result<()> {
        let stream = tls.accept(stream).await?;
        let handle = |request| self.handle(request);
        Ok(http1::Builder::new().serve_connection(TokioIo::new(stream), service_fn(handle)).await?)
    }

    /// Implements only the part of the API that the watch benchmark needs.
    async fn handle(&self, request: Request<Incoming>) -> anyhow::Result<Response<Body>> {
        let whole = |bytes: Bytes| Full::new(bytes).boxed_unsync();
        let is_watch = request.uri().query().is_some_and(|query| query.contains("watch=true"));
        let body = match *request.method() {
            Method::GET if is_watch => {
                let events = stream::unfold(self.events.subscribe(), async |mut events| {
                    let event = events.recv().await.ok()?;
                    Some((Ok(Frame::data(event)), events))
                });
                StreamBody::new(events.boxed()).boxed_unsync()
            }
            Method::POST => {
                let object = request.into_body().collect().await?.to_bytes();
                let mut log = self.log.lock().await;
                tokio::task::block_in_place(|| log.append(&object))?;
                drop(log);
                let mut event = BytesMut::new();
                event.put_slice(br#"{"type":"ADDED","object":"#);
                event.put_slice(&object);
                event.put_slice(b"}\n");
                // There may be no watchers yet.
                let _ = self.events.send(event.freeze());
                whole(object)
            }
            _ => whole(Bytes::from_static(br#"{"metadata":{"resourceVersion":"1"}}"#)),
        };
        Ok(Response::new(body))
    }
}
