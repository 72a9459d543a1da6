//! The metrics, the access log and the spans of one request that crosses an Ingress, two guests and the link.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use isopod_tests::command::isopod;
use isopod_tests::{Cluster, Options, eventually, run};
use serde_json::{Value, json};

const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const PARENT: &str = "b7ad6b7169203331";

/// The length-delimited fields with this number in a protobuf message.
fn fields(mut message: &[u8], number: u64) -> Vec<&[u8]> {
    fn varint(input: &mut &[u8]) -> u64 {
        let (bytes, rest) =
            input.split_at(input.iter().position(|byte| *byte < 0x80).expect("a varint ends") + 1);
        *input = rest;
        bytes.iter().rev().fold(0, |value, byte| value << 7 | u64::from(byte & 0x7f))
    }
    let mut found = Vec::new();
    while !message.is_empty() {
        let key = varint(&mut message);
        let length = match key & 7 {
            0 => {
                varint(&mut message);
                0
            }
            1 => 8,
            2 => varint(&mut message),
            _ => 4,
        };
        let (value, rest) = message.split_at(length as usize);
        found.extend((key == number << 3 | 2).then_some(value));
        message = rest;
    }
    found
}

#[derive(Debug)]
struct Span {
    trace: String,
    id: String,
    parent: String,
    name: String,
}

/// Responds to one OTLP export, and returns its spans.
fn collect(mut stream: &TcpStream) -> Vec<Span> {
    let mut reader = BufReader::new(stream);
    let head: Vec<_> =
        (&mut reader).lines().map(Result::unwrap).take_while(|line| !line.is_empty()).collect();
    assert_eq!(head[0], "POST /v1/traces HTTP/1.1");
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")).expect("a length");
    let mut body = vec![0; length.parse().expect("a number")];
    reader.read_exact(&mut body).expect("the body comes");
    stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n").expect("it waits");
    let scopes = fields(&body, 1).into_iter().flat_map(|resource| fields(resource, 2));
    let span = |span| {
        let hex = |number| {
            fields(span, number).concat().iter().fold(String::new(), |hex, byte| format!("{hex}{byte:02x}"))
        };
        let name = String::from_utf8_lossy(&fields(span, 5).concat()).into_owned();
        Span { trace: hex(1), id: hex(2), parent: hex(4), name }
    };
    scopes.flat_map(|scope| fields(scope, 2)).map(span).collect()
}

/// `front` on the first node calls `back` on the second. Returns the first node's name.
fn deploy(cluster: &Cluster) -> String {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/../samples/greeter/greeter.wasm");
    cluster.isopod(&["push", file, "registry.local/greeter:v1"]).ok();
    let nodes = cluster.field("nodes", "{.items[*].metadata.name}");
    let (first, second) = nodes.split_once(' ').expect("two nodes");
    for (name, node, env) in
        [("front", first, json!([{"name": "BACKEND", "value": "back"}])), ("back", second, json!([]))]
    {
        let container = json!({"name": "main", "image": "registry.local/greeter:v1", "env": env});
        let template = json!({"metadata": {"labels": {"app": name}}, "spec": {"nodeName": node, "containers": [container]}});
        let spec = json!({"selector": {"matchLabels": {"app": name}}, "template": template});
        cluster.apply(
            &json!({"apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": name}, "spec": spec})
                .to_string(),
        );
        cluster.kubectl(&["expose", "deployment", name, "--port", "80"]).ok();
    }
    cluster.kubectl(&["create", "ingress", "shop", "--rule", "shop.example/*=front:80"]).ok();
    first.to_owned()
}

#[test]
fn a_request_is_counted_logged_and_traced_across_guests_and_nodes() {
    let (directory, collector) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    collector.set_nonblocking(true).unwrap();
    let log = directory.path().join("access.log");
    let flags = format!(
        "--nodes 2 --http-listen 127.0.0.1:0 --trace-sample-ratio 0 --otlp-endpoint http://{} --access-log {}",
        collector.local_addr().unwrap(),
        log.display()
    );
    let (args, env) = (
        flags.split(' ').map(str::to_owned).collect(),
        vec![("OTEL_BSP_SCHEDULE_DELAY".into(), "100".into())],
    );
    let cluster = Cluster::with(Options { args, env, ..Options::default() });
    let node = deploy(&cluster);
    let get = |path: &str, header: &str| {
        let url = format!("{}{path}", cluster.banner_field("httpListen"));
        let args =
            ["-sS", "-m", "30", "-H", "Host: shop.example", "-A", "a \"quoted\" agent", "-H", header, &url];
        run(Command::new("curl").args(args), "").stdout
    };
    eventually("the application answers", || {
        Some(get("/", "traceparent: invalid")).filter(|body| body.contains("says")).ok_or_else(String::new)
    });
    assert!(get("/traced?token=secret", &format!("traceparent: 00-{TRACE}-{PARENT}-01")).contains("says"));

    let mut spans = Vec::new();
    let expected = ["ingress", "service", "guest", "service", "link", "guest"];
    eventually("all spans arrive", || {
        spans.extend(collector.accept().iter().flat_map(|(stream, _)| collect(stream)));
        let child = |parent: &str| spans.iter().find(|span| span.parent == parent);
        let chain: Vec<_> = std::iter::successors(child(PARENT), |span| child(&span.id))
            .map(|span| span.name.as_str())
            .collect();
        if chain == expected { Ok(()) } else { Err(format!("{chain:?} of {spans:?}")) }
    });
    assert!(spans.iter().all(|span| span.trace == TRACE), "only the caller's trace is sampled: {spans:?}");

    let lines = eventually("both requests are logged", || {
        let text = std::fs::read_to_string(&log).unwrap();
        let lines: Vec<Value> =
            text.lines().filter(|line| line.contains(TRACE)).flat_map(serde_json::from_str).collect();
        if lines.len() == 2 { Ok(lines) } else { Err(text) }
    });
    let outer = lines.iter().find(|line| line["service"] == "front").unwrap();
    let wanted = json!({"route": "Ingress/default/shop", "host": "shop.example", "path": "/traced", "status": 200,
        "user_agent": "a \"quoted\" agent", "client": "127.0.0.1", "namespace": "default"});
    assert!(wanted.as_object().unwrap().iter().all(|(key, value)| outer[key] == *value), "{outer}");
    assert!(outer["bytes"].as_u64() > Some(0) && outer["endpoint"].is_string(), "{outer}");

    let raw =
        |path: &str| cluster.kubectl(&["get", "--raw", &format!("/api/v1/nodes/{node}/proxy/{path}")]).ok();
    let metrics = raw("metrics");
    for series in [
        r#"isopod_proxy_route_requests_total{kind="Ingress",namespace="default",route="shop",code="200"}"#,
        r#"isopod_proxy_request_duration_seconds_count{namespace="default",service="back"}"#,
    ] {
        assert!(metrics.contains(series), "{series} is missing");
    }
    let traffic = raw("traffic");
    assert!(
        traffic.contains(r#"{"type":"workload","namespace":"default","kind":"Deployment","name":"front"}"#),
        "{traffic}"
    );
}

#[test]
fn unusable_telemetry_flags_stop_the_start() {
    let directory = tempfile::tempdir().unwrap();
    for (flags, expected) in [
        ("--access-log missing/access.log", "failed to open the access log missing/access.log"),
        ("--otlp-endpoint 127.0.0.1:4318", "is not an http or https URL"),
        ("--otlp-endpoint http://127.0.0.1:4318 --trace-sample-ratio 2", "is not between 0 and 1"),
    ] {
        let mut command = Command::new(isopod());
        command.args(["dev", "--listen", "127.0.0.1:0", "--ingress", "127.0.0.1:0", "--data-dir", "data"]);
        let error = run(command.args(flags.split(' ')).current_dir(directory.path()), "").err();
        assert!(error.contains(expected), "{flags}: {error}");
    }
}
