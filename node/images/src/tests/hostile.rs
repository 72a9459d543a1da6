//! Tests that a malicious registry causes a clear error, in bounded time and space.

use std::sync::atomic::AtomicBool;

use futures::{StreamExt, stream};
use http::header;
use http_body_util::{BodyExt, StreamBody, combinators::BoxBody};
use hyper::body::Frame;

use super::*;

type Reply = Response<BoxBody<Bytes, io::Error>>;

/// Produces a response from a request's path and `Authorization` header.
type Rule = Arc<dyn Fn(&str, &str) -> Reply + Send + Sync>;

pub(super) fn plain(status: u16, name: &'static str, value: &str, body: impl Into<Bytes>) -> Reply {
    let body = Full::new(body.into()).map_err(|never| match never {}).boxed();
    Response::builder().status(status).header(name, value).body(body).unwrap()
}

pub(super) fn ok(body: impl Into<Bytes>) -> Reply {
    plain(200, "x", "", body)
}

/// An endless body of `size`-byte chunks, each after a pause.
fn endless(size: usize, pause: Duration) -> Reply {
    let pieces = stream::repeat(()).then(move |()| async move {
        tokio::time::sleep(pause).await;
        Ok(Frame::data(Bytes::from(vec![b'x'; size])))
    });
    Response::new(BodyExt::boxed(StreamBody::new(pieces)))
}

pub(super) async fn registry(rule: Rule) -> SocketAddr {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let rule = rule.clone();
            let service = service_fn(move |request: Request<Incoming>| {
                let authorization = request.headers().get(header::AUTHORIZATION);
                let authorization =
                    authorization.and_then(|authorization| authorization.to_str().ok()).unwrap_or_default();
                let response = rule(&request.uri().to_string(), authorization);
                async move { Ok::<_, Infallible>(response) }
            });
            let server = hyper::server::conn::http1::Builder::new();
            tokio::spawn(async move { server.serve_connection(TokioIo::new(stream), service).await.ok() });
        }
    });
    address
}

/// Pulls from such a registry with short timeouts and no credentials.
async fn pull(rule: Rule) -> Result<Arc<Image>, String> {
    pull_with(rule, &[]).await
}

/// As [`pull`], for a pod with these users and passwords.
async fn pull_with(rule: Rule, logins: &[(&str, &str)]) -> Result<Arc<Image>, String> {
    pull_from(registry(rule).await, logins).await
}

async fn pull_from(address: SocketAddr, logins: &[(&str, &str)]) -> Result<Arc<Image>, String> {
    let mut credentials = Credentials::default();
    for (username, password) in logins {
        let login = json!({"auths": {address.to_string(): {"username": username, "password": password}}});
        credentials.add_docker_config("login", login.to_string().as_bytes()).unwrap();
    }
    let directory = tempfile::tempdir().unwrap();
    let client = kube::Client::try_from(kube::Config::new("http://127.0.0.1:1".parse().unwrap())).unwrap();
    let moment = Duration::from_millis(100);
    let patience =
        Timeouts { silence: moment * 20, window: moment, least_bytes: 1000, all: Duration::from_secs(20) };
    let config = Config { folder: directory.path().to_owned(), max_bytes: 1 << 20, patience };
    let images = Images::open(config, client).unwrap();
    let pulled = images.ensure(&format!("{address}/app:v1"), PullPolicy::Always, credentials).await;
    let partial = std::fs::read_dir(directory.path().join("partial")).unwrap().count();
    assert_eq!(partial, 0, "nothing unfinished is left");
    pulled.map(|ready| ready.image).map_err(|error| error.to_string())
}

/// A manifest with one layer of the declared `size`.
pub(super) fn manifest(digest: &str, size: u64) -> String {
    let part =
        |kind: &str, digest: &str, size: u64| json!({"mediaType": kind, "digest": digest, "size": size});
    json!({"schemaVersion": 2, "config": part(WASM_CONFIG, &digest_of(b"{}"), 2),
           "layers": [part("application/wasm", digest, size)]})
    .to_string()
}

#[tokio::test]
async fn transfers_without_end_are_given_up() {
    let layer = digest_of(WASM);
    let with_blob = |size, blob: fn() -> Reply| -> Rule {
        let manifest = manifest(&layer, size);
        Arc::new(move |path, _| if path.contains("/blobs/") { blob() } else { ok(manifest.clone()) })
    };
    for (rule, why) in [
        (
            with_blob(8, || endless(1000, Duration::ZERO)),
            "is longer than the 8 bytes that the manifest declares",
        ),
        (with_blob(1 << 30, || ok("")), "is larger than the limit of 1048576 bytes"),
        (
            with_blob(1 << 20, || endless(1, Duration::from_millis(20))),
            "the registry is sending less than 1000 bytes per second",
        ),
        (
            Arc::new(|_: &str, _: &str| endless(1 << 20, Duration::ZERO)) as Rule,
            "the manifest is larger than 4194304 bytes",
        ),
        (with_blob(8, || plain(200, "content-length", "9", "")), "digest mismatch for blob"),
    ] {
        let error = pull(rule).await.unwrap_err();
        assert!(error.contains(why), "{error}");
    }
}

#[tokio::test]
async fn a_stalled_registry_is_unavailable() {
    const UNAVAILABLE: &str = "because the registry is unavailable: ";
    // The registry accepts the request and never responds, or stalls in the middle of a manifest or a blob.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = pull_from(mute.local_addr().unwrap(), &[]).await.unwrap_err();
    assert!(error.contains(UNAVAILABLE) && error.ends_with("operation timed out"), "{error}");
    let silence = || endless(0, Duration::from_secs(60));
    let in_blob = manifest(&digest_of(WASM), 8);
    let falls_silent: [Rule; 2] = [
        Arc::new(move |_, _| silence()),
        Arc::new(move |path, _| if path.contains("/blobs/") { silence() } else { ok(in_blob.clone()) }),
    ];
    for rule in falls_silent {
        let error = pull(rule).await.unwrap_err();
        assert!(error.contains(UNAVAILABLE) && error.ends_with("operation timed out"), "{error}");
    }
    let broken: Rule = Arc::new(|_, _| plain(503, "x", "", r#"{"errors": [{"message": "back\nsoon"}]}"#));
    let error = pull(broken).await.unwrap_err();
    assert!(error.contains(UNAVAILABLE), "{error}");
    assert!(error.ends_with("503 Service Unavailable: backsoon"), "{error}");
}

#[tokio::test]
async fn redirects_to_forbidden_addresses_are_refused() {
    // 0.0.0.0 reaches this machine, so this server detects a request that the node should not have sent.
    let reached = Arc::new(AtomicBool::new(false));
    let was_reached = reached.clone();
    let trap = registry(Arc::new(move |_, _| {
        was_reached.store(true, Ordering::SeqCst);
        ok("secret")
    }))
    .await;
    let elsewhere = format!("http://0.0.0.0:{}/latest", trap.port());
    let (to, realm) = (elsewhere.clone(), format!("Bearer realm=\"{elsewhere}\""));
    let redirects: Rule = Arc::new(move |_, _| plain(307, "location", &to, ""));
    let challenges: Rule = Arc::new(move |_, _| plain(401, "www-authenticate", &realm, ""));
    for rule in [redirects, challenges] {
        let error = pull(rule).await.unwrap_err();
        assert!(error.contains("the registry refers to 0.0.0.0"), "{error}");
    }
    let circle: Rule = Arc::new(|path, _| plain(307, "location", path, ""));
    let error = pull(circle).await.unwrap_err();
    assert!(error.contains("redirects more than 5 times"), "{error}");
    assert!(!reached.load(Ordering::SeqCst));
}

#[tokio::test]
async fn tokens_and_passwords_are_sent_only_to_their_recipients() {
    let login = [("u", "p")];
    let basic = "Basic dTpw";
    let layer = digest_of(WASM);
    let content = move |path: &str| if path.contains("/blobs/") { ok(WASM) } else { ok(manifest(&layer, 8)) };
    let service = registry(Arc::new(move |path, authorization| match authorization {
        _ if !path.contains("scope=repository%3Aapp%3Apull") || !path.contains("service=s") => ok("{}"),
        "Basic dTpw" => ok(r#"{"token": "t"}"#),
        _ => plain(401, "x", "", ""),
    }))
    .await;
    let realm = format!("Bearer realm=\"http://{service}/token\",service=\"s\"");
    let by_token: Rule = {
        let content = content.clone();
        Arc::new(move |path, authorization| match authorization {
            "Bearer t" => content(path),
            _ => plain(401, "www-authenticate", &realm, ""),
        })
    };
    let by_password: Rule = Arc::new(move |path, authorization| match authorization {
        _ if authorization == basic => content(path),
        _ => plain(401, "www-authenticate", "Basic realm=\"r\"", ""),
    });
    for rule in [by_token, by_password] {
        assert!(pull_with(rule.clone(), &login).await.is_ok());
        let error = pull(rule).await.unwrap_err();
        assert!(error.ends_with("access denied, it may need imagePullSecrets"), "{error}");
    }
    let never: Rule = Arc::new(|_, _| plain(401, "www-authenticate", "Basic realm=\"r\"", ""));
    assert!(pull_with(never, &login).await.unwrap_err().contains("access denied"));
}

#[tokio::test]
async fn a_registry_on_this_machine_that_wants_tls_is_left_to_the_daemon() {
    let fixture = Fixture::new(Content::default()).await;
    for (body, is_unreached) in [("Client sent an HTTP request to an HTTPS server.\n", true), ("no", false)] {
        let address = registry(Arc::new(move |_, _| plain(400, "x", "", body))).await;
        let name = format!("{address}/app:v1");
        let pulled = fixture.images.ensure(&name, PullPolicy::Always, Credentials::default()).await;
        assert_eq!(pulled.unwrap_err().is_unreached(), is_unreached, "{body}");
    }
}
