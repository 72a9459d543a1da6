//! Makes one attempt of a probe: HTTP, TCP, gRPC or exec.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::time::Duration;

use futures::future::BoxFuture;
use http::{HeaderName, HeaderValue, Method, Request, StatusCode, header};
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_node_net::body::{Body, empty_body};
use isopod_node_net::insecure_tls;
use isopod_node_net::local::{CallError, Caller, HttpHandler, LocalPods};
use isopod_node_pod::exec::Exec;
use tokio::net::TcpStream;

use super::declared::{Check, HttpCheck, Probe};
use super::grpc;

/// How to reach the container that is probed.
#[derive(Clone, Debug)]
pub struct Target {
    /// The table of in-process handlers.
    pub local: LocalPods,
    /// The pod's address.
    pub address: IpAddr,
    /// The node's address, used as the source.
    pub from: IpAddr,
    /// Runs programs in the container, if its runtime supports that.
    pub exec: Option<Exec>,
}

/// The result of one attempt.
#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Passed,
    /// The container responded with a failure. The messages use the kubelet's wording.
    Refused(String),
    Failed(String),
    /// The probe cannot run as declared.
    Invalid(String),
}

pub(super) fn attempt(probe: &Probe, target: Target) -> BoxFuture<'static, Outcome> {
    Box::pin(check(probe.check.clone(), probe.timeout, target))
}

/// Performs the check with a timeout.
pub(super) async fn check(check: Check, timeout: Duration, target: Target) -> Outcome {
    let (asked, result) = match check {
        Check::Impossible(why) => return Outcome::Invalid(why.to_owned()),
        Check::Exec(command) => return exec(&command, timeout, &target).await,
        Check::Grpc { port, service } => {
            let address = SocketAddr::new(target.address, port);
            let asked = format!("error: failed to connect service at \"{address}\"");
            (asked, tokio::time::timeout(timeout, health(address, &service, target)).await)
        }
        Check::Tcp { host, port } => {
            let asked = format!("dial tcp {}:{port}", name_of(host.as_deref(), &target));
            (asked, tokio::time::timeout(timeout, tcp(host, port, target)).await)
        }
        Check::Http(check) => {
            let host = name_of(check.host.as_deref(), &target);
            let scheme = if check.tls { "https" } else { "http" };
            let asked = format!("Get \"{scheme}://{host}:{}{}\"", check.port, check.path);
            (asked, tokio::time::timeout(timeout, http(check, target)).await)
        }
    };
    match result {
        Ok(Ok(())) => Outcome::Passed,
        Ok(Err(Failure::BadResponse(message))) => Outcome::Refused(message),
        Ok(Err(Failure::NoResponse(message))) => Outcome::Failed(format!("{asked}: {message}")),
        Err(_) => Outcome::Failed(format!("{asked}: context deadline exceeded")),
    }
}

async fn exec(command: &[String], timeout: Duration, target: &Target) -> Outcome {
    let Some(exec) = &target.exec else {
        let why = "exec probes are not available for WebAssembly containers, which have no other programs to run; \
                   use httpGet or tcpSocket";
        return Outcome::Failed(why.to_owned());
    };
    match exec.run(command, timeout).await {
        Ok(done) if done.code == 0 => Outcome::Passed,
        Ok(done) => Outcome::Failed(done.output),
        Err(why) => Outcome::Failed(why),
    }
}

enum Failure {
    BadResponse(String),
    NoResponse(String),
}

fn name_of(host: Option<&str>, target: &Target) -> String {
    host.map_or_else(|| target.address.to_string(), str::to_owned)
}

async fn tcp(host: Option<String>, port: u16, target: Target) -> Result<(), Failure> {
    if host.is_none() && target.local.lookup(SocketAddr::new(target.address, port)).is_some() {
        return Ok(());
    }
    connect(host.as_deref(), port, &target).await.map(|_| ())
}

async fn connect(host: Option<&str>, port: u16, target: &Target) -> Result<TcpStream, Failure> {
    let name = name_of(host, target);
    let network = if host.is_none() { target.local.network(target.address) } else { None };
    let connected = match network {
        Some(network) => network.connect(SocketAddr::new(target.address, port), None).await,
        // Otherwise a host process that listens on all addresses would respond in place of the pod.
        None if host.is_none() && !target.local.has_socket(SocketAddr::new(target.address, port)) => {
            Err(std::io::ErrorKind::ConnectionRefused.into())
        }
        None => TcpStream::connect((name.as_str(), port)).await,
    };
    connected.map_err(|error| {
        let refused = error.kind() == std::io::ErrorKind::ConnectionRefused;
        Failure::NoResponse(if refused {
            "connect: connection refused".to_owned()
        } else {
            error.to_string()
        })
    })
}

/// Performs a gRPC health check.
async fn health(address: SocketAddr, service: &str, target: Target) -> Result<(), Failure> {
    let request = grpc::request(address, service).map_err(|error| Failure::NoResponse(error.to_string()))?;
    if let Some(handler) = target.local.lookup(address) {
        let response = handler.call(Caller { addr: target.from }, request).await;
        let response = response.map_err(|error| Failure::NoResponse(error.to_string()))?;
        return grpc::judge(response).await.map_err(Failure::BadResponse);
    }
    let stream = connect(None, address.port(), &target).await?;
    let broken = |error: hyper::Error| Failure::NoResponse(error.to_string());
    let handshake = hyper::client::conn::http2::handshake(TokioExecutor::new(), TokioIo::new(stream));
    let (mut sender, connection) = handshake.await.map_err(broken)?;
    let answer = async {
        let response = sender.send_request(request).await.map_err(broken)?;
        grpc::judge(response).await.map_err(Failure::BadResponse)
    };
    while_open(connection, answer).await
}

/// Awaits `exchange` while driving `connection`.
async fn while_open<T>(
    connection: impl Future<Output = hyper::Result<()>>,
    exchange: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let mut exchange = pin!(exchange);
    tokio::select! {
        biased;
        outcome = &mut exchange => outcome,
        // The server may close right after responding; the response is still readable.
        ended = connection => match ended {
            Err(error) => Err(Failure::NoResponse(error.to_string())),
            Ok(()) => exchange.await,
        },
    }
}

async fn http(check: HttpCheck, target: Target) -> Result<(), Failure> {
    let here = check.host.is_none().then(|| SocketAddr::new(target.address, check.port));
    let handler = here.and_then(|address| target.local.lookup(address));
    let status = match handler {
        Some(_) if check.tls => {
            let why = "a WebAssembly container serves plain HTTP: use scheme HTTP";
            return Err(Failure::NoResponse(why.to_owned()));
        }
        Some(handler) => in_process(handler, &check, &target).await?,
        None => over_tcp(&check, &target).await?,
    };
    if (200..400).contains(&status.as_u16()) {
        return Ok(());
    }
    Err(Failure::BadResponse(format!("HTTP probe failed with statuscode: {}", status.as_u16())))
}

async fn in_process(
    handler: std::sync::Arc<dyn HttpHandler>,
    check: &HttpCheck,
    target: &Target,
) -> Result<StatusCode, Failure> {
    let authority = name_of(None, target);
    let uri = format!("http://{authority}:{}{}", check.port, check.path);
    let request = request(check, &uri, target, empty_body())?;
    match handler.call(Caller { addr: target.from }, request).await {
        Ok(response) => Ok(response.status()),
        // The statuses that the proxy would return.
        Err(CallError::Trap(_)) => Ok(StatusCode::INTERNAL_SERVER_ERROR),
        Err(CallError::NoResponse) => Ok(StatusCode::BAD_GATEWAY),
        Err(error) => Err(Failure::NoResponse(error.to_string())),
    }
}

async fn over_tcp(check: &HttpCheck, target: &Target) -> Result<StatusCode, Failure> {
    let stream = connect(check.host.as_deref(), check.port, target).await?;
    if !check.tls {
        return over(Box::new(stream), check, target).await;
    }
    let secured = insecure_tls::connect(&name_of(check.host.as_deref(), target), stream).await;
    over(Box::new(secured.map_err(|error| Failure::NoResponse(error.to_string()))?), check, target).await
}

async fn over(
    stream: Box<dyn isopod_http::Io>,
    check: &HttpCheck,
    target: &Target,
) -> Result<StatusCode, Failure> {
    let response = isopod_http::exchange(stream, request(check, &check.path, target, empty_body())?).await;
    Ok(response.map_err(|error| Failure::NoResponse(error.to_string()))?.status())
}

fn request(check: &HttpCheck, uri: &str, target: &Target, body: Body) -> Result<Request<Body>, Failure> {
    let host = format!("{}:{}", name_of(check.host.as_deref(), target), check.port);
    let built = Request::builder()
        .method(Method::GET)
        .uri(uri)
        .header(header::HOST, host)
        .header(header::USER_AGENT, "kube-probe/1.36")
        .header(header::ACCEPT, "*/*")
        .header(header::CONNECTION, "close")
        .body(body);
    let mut request = built.map_err(|error| Failure::NoResponse(error.to_string()))?;
    for (name, value) in &check.headers {
        let name = HeaderName::try_from(name).map_err(|error| Failure::NoResponse(error.to_string()))?;
        let value = HeaderValue::try_from(value).map_err(|error| Failure::NoResponse(error.to_string()))?;
        request.headers_mut().insert(name, value);
    }
    Ok(request)
}
