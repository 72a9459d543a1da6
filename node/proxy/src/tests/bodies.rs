//! Tests that bodies, lengths and trailers survive forwarding over a connection.

use std::convert::Infallible;

use futures::stream::{iter, pending};
use http::HeaderMap;
use http_body::Frame;
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto;
use isopod_node_net::body::{BoxError, empty_body};
use tokio_util::task::AbortOnDropHandle;

use super::*;

/// A body of unknown length, like a guest's.
fn streamed<E: 'static>(frames: Vec<Frame<Bytes>>) -> UnsyncBoxBody<Bytes, E> {
    StreamBody::new(iter(frames).map(Ok::<_, E>)).boxed_unsync()
}

type Recorded = UnsyncBoxBody<Bytes, Infallible>;

/// Responds with the body, whether it was chunked and whether it had a `host`; then with a trailer.
async fn tell(request: Request<Incoming>) -> Result<Response<Recorded>, Infallible> {
    let [chunked, host] = ["transfer-encoding", "host"].map(|name| request.headers().contains_key(name));
    let body = request.into_body().collect().await.unwrap().to_bytes();
    let mut trailers = HeaderMap::new();
    trailers.insert("x-sum", "7".parse().unwrap());
    let text = format!("{} chunked={chunked} host={host}", String::from_utf8_lossy(&body));
    let body = streamed(vec![Frame::data(text.into()), Frame::trailers(trailers)]);
    Ok(Response::builder().header("trailer", "x-sum").body(body).unwrap())
}

/// Starts such a server behind Service `web` on port 80, and as an external host behind `partner` on the returned port.
async fn cluster(protocol: &str) -> (Cluster, u16, AbortOnDropHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap();
    let server = AbortOnDropHandle::new(tokio::spawn(async move {
        let mut serving = tokio::task::JoinSet::new();
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            serving.spawn(async move {
                let server = auto::Builder::new(TokioExecutor::new());
                server.serve_connection(TokioIo::new(stream), service_fn(tell)).await.ok();
            });
        }
    }));
    let egress = Egress::new(vec![addr.to_string().parse().unwrap()]);
    let cluster = Cluster::start_with(|config| config.egress = egress).await;
    let alias = json!({"type": "ExternalName", "externalName": "127.0.0.1", "ports": []});
    cluster.apply(service_of_spec("partner", alias));
    remote::publish(&cluster, SocketAddr::new(cluster.service_addr(1).ip(), 80), Some(protocol), &[addr]);
    cluster.routes_to(1).await;
    (cluster, addr.port(), server)
}

/// The text and the trailers of the response to a GET.
async fn ask(cluster: &Cluster, host: &str, body: Body) -> (Bytes, Option<HeaderMap>) {
    let request = Request::get(format!("http://{host}/")).header("host", host).body(body).unwrap();
    let sent = cluster.handle.outbound().send(&cluster.identity(9), request);
    let response = tokio::time::timeout(TIMEOUT, sent).await.expect("an answer comes").unwrap();
    let all = response.into_body().collect().await.unwrap();
    let trailers = all.trailers().cloned();
    (all.to_bytes(), trailers)
}

#[tokio::test]
async fn a_get_goes_in_chunks_only_if_it_has_a_body() {
    let (cluster, port, _server) = cluster("http").await;
    for host in ["web".to_owned(), format!("partner:{port}")] {
        let query = streamed(["", "que", "ry"].map(|text| Frame::data(Bytes::from(text))).into());
        assert_eq!(ask(&cluster, &host, query).await.0, "query chunked=true host=true");
        let left_open = StreamBody::new(pending::<Result<Frame<Bytes>, BoxError>>()).boxed_unsync();
        let blank = streamed(vec![Frame::data(Bytes::new()), Frame::trailers(HeaderMap::new())]);
        for none in [streamed(Vec::new()), blank, left_open] {
            assert_eq!(ask(&cluster, &host, none).await.0, " chunked=false host=true");
        }
    }
}

#[tokio::test]
async fn trailers_come_back_over_both_versions_and_http_2_has_no_host() {
    for (protocol, host) in [("http", true), ("kubernetes.io/h2c", false)] {
        let (cluster, _, _server) = cluster(protocol).await;
        let (text, trailers) = ask(&cluster, "web", empty_body()).await;
        assert_eq!(text, format!(" chunked=false host={host}"));
        assert_eq!(trailers.expect(protocol)["x-sum"], "7");
    }
}
