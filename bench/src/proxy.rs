//! The public listeners as an HTTP proxy, compared with nginx and HAProxy in front of the same backend; and HTTPS to a Wasm
//! pod, compared with nginx in front of plain wasmtime.

mod peers;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use isopod_control::security::CertificateAuthority;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::CertificateDer;
use rustls_pki_types::pem::PemObject as _;
use serde_json::json;

use self::peers::Peer;
use crate::bench::Bench;
use crate::connection::{Connection, post};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit, median};
use crate::http_load::{self, Target};
use crate::process::{Cores, Server, directory, free_ports, run_time};
use crate::workload::{App, HELLO, NAMESPACE, PORT, deploy, ingress, ingresses, namespace, push, services};
use crate::{baseline_host, smoke};

const CONNECTIONS: usize = 64;
/// Rounds per server, alternating; the median is reported.
const ROUNDS: usize = 9;
const ROUND: Duration = Duration::from_millis(400);
/// Host names of the backend over HTTP and HTTPS, and of the two Wasm applications.
const HOSTS: [&str; 4] = ["plain.bench.test", "tls.bench.test", "hello.bench.test", "kept.bench.test"];
const REUSED: App = App { name: "kept", reused: true, ..HELLO };

/// A load target, and the processes whose CPU time is measured.
struct Contender {
    target: Target,
    processes: Vec<u32>,
}

pub(crate) async fn run(bench: &Bench) -> anyhow::Result<Vec<Figure>> {
    let authority = CertificateAuthority::generate()?;
    let identity = authority.issue_server("bench", &[], &HOSTS)?;
    let files = directory(&bench.dir)?;
    let pem = files.path().join("server.pem");
    std::fs::write(&pem, format!("{}{}", identity.certificate_pem, identity.key_pem))?;
    let tls = client_config(authority.certificate_pem())?;
    let contender = |address, host: &str, processes| {
        let tls = (host != HOSTS[0]).then(|| Arc::clone(&tls));
        Contender { target: Target { address, host: host.to_owned(), tls }, processes }
    };

    let backend = Peer::backend(bench).await?;
    let ports = free_ports(2)?;
    let flags = ["--http-listen", &ports[0].to_string(), "--https-listen", &ports[1].to_string()];
    let server = Server::dev_with(bench, Cores::First, &flags).await?;
    publish(bench, &server, backend.http, [&identity.certificate_pem, &identity.key_pem]).await?;
    let nginx = Peer::nginx(bench, backend.http, &pem).await?;
    let haproxy = Peer::haproxy(bench, backend.http, &pem).await?;

    let mut figures = Vec::new();
    for (what, host, addresses) in [
        ("HTTP", HOSTS[0], [ports[0], nginx.http, haproxy.http]),
        ("HTTPS", HOSTS[1], [ports[1], nginx.https, haproxy.https]),
    ] {
        let processes = [server.id()?, nginx.id()?, haproxy.id()?];
        let [ours, nginx, haproxy] =
            alternate([0, 1, 2].map(|index| contender(addresses[index], host, vec![processes[index]])))
                .await?;
        let figure = Figure::new(format!("{what} to a backend, per core"), ours, Unit::PerSecond);
        figures.push(figure.clone().baseline("nginx", nginx));
        figures.push(figure.baseline("HAProxy", haproxy));
    }
    for (what, host, flag) in [("fresh", HOSTS[2], None), ("reused", HOSTS[3], Some("--reuse"))] {
        let (wasmtime, address) = baseline_host::start(flag, Cores::First).await?;
        let front = Peer::nginx(bench, address, &pem).await?;
        let both = vec![front.id()?, wasmtime.id().context("the baseline host has exited")?];
        let [ours, theirs] =
            alternate([contender(ports[1], host, vec![server.id()?]), contender(front.https, host, both)])
                .await?;
        let figure =
            Figure::new(format!("HTTPS to a Wasm pod, {what} instances, per core"), ours, Unit::PerSecond);
        figures.push(figure.baseline("nginx and wasmtime", theirs));
    }
    server.stop().await?;
    Ok(figures)
}

fn client_config(authority_pem: &str) -> anyhow::Result<Arc<ClientConfig>> {
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_slice(authority_pem.as_bytes())?)?;
    let mut provider = rustls::crypto::ring::default_provider();
    // Servers prefer different suites.
    provider.cipher_suites = vec![rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256];
    let builder = ClientConfig::builder_with_provider(Arc::new(provider));
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13])?;
    Ok(Arc::new(builder.with_root_certificates(roots).with_no_client_auth()))
}

/// Creates an Ingress and its backend for each of [`HOSTS`].
async fn publish(bench: &Bench, server: &Server, backend: SocketAddr, pem: [&str; 2]) -> anyhow::Result<()> {
    push(bench, &server.banner.kubeconfig).await?;
    let mut api = Connection::open(&Endpoint::read(&server.banner.kubeconfig)?).await?;
    namespace(&mut api).await?;
    let secret = json!({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": "tls"}, "type": "kubernetes.io/tls",
        "stringData": {"tls.crt": pem[0], "tls.key": pem[1]}});
    let service = json!({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "backend"},
        "spec": {"ports": [{"port": PORT}]}});
    let slice = json!({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": "backend", "labels": {"kubernetes.io/service-name": "backend"}},
        "ports": [{"name": "", "port": backend.port()}], "endpoints": [{"addresses": [backend.ip()]}]});
    for (path, object) in [
        (format!("/api/v1/namespaces/{NAMESPACE}/secrets"), secret),
        (services(), service),
        (format!("/apis/discovery.k8s.io/v1/namespaces/{NAMESPACE}/endpointslices"), slice),
    ] {
        api.expect(post(&path, object.to_string())).await?;
    }
    for app in [HELLO, REUSED] {
        deploy(&mut api, &app, 1).await?;
    }
    for (host, service) in HOSTS.into_iter().zip(["backend", "backend", HELLO.name, REUSED.name]) {
        let mut object = ingress(host, service);
        if host != HOSTS[0] {
            object["spec"]["tls"] = json!([{"hosts": [host], "secretName": "tls"}]);
        }
        api.expect(post(&ingresses(), object.to_string())).await?;
    }
    Ok(())
}

/// Loads the contenders alternately, and returns each one's requests per second of CPU time.
async fn alternate<const N: usize>(contenders: [Contender; N]) -> anyhow::Result<[f64; N]> {
    let mut rates = [const { Vec::new() }; N];
    for Contender { target, .. } in &contenders {
        http_load::await_success(target).await?;
    }
    for _ in 0..smoke::count(ROUNDS) {
        for (Contender { target, processes }, rates) in contenders.iter().zip(&mut rates) {
            let cpu = || processes.iter().map(|process| run_time(*process)).sum::<anyhow::Result<Duration>>();
            let (requests, used) =
                http_load::metered(target, smoke::count(CONNECTIONS), smoke::time(ROUND), cpu)
                    .with_context(|| format!("load on {} ({})", target.host, target.address))?;
            rates.push(requests as f64 / used.as_secs_f64());
        }
    }
    Ok(rates.map(median))
}
