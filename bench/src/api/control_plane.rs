//! The control planes under test: one Isopod member, or kube-apiserver with one etcd member.

use std::fs::File;
use std::net::{IpAddr, Ipv4Addr};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use isopod_control::security::ca::Subject;
use isopod_control::security::{CertificateAuthority, kubeconfig};
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::bench::Bench;
use crate::connection::{Connection, get};
use crate::endpoint::Endpoint;
use crate::process::{self, Cores, Server, command, directory, free_ports};

/// Timeout for the API server to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// Kubernetes to measure in the same run.
#[derive(Default, clap::Args)]
pub(crate) struct Kubernetes {
    /// The kube-apiserver binary to compare with [default: measure Isopod only]
    #[arg(long, value_name = "FILE", env = "ISOPOD_BENCH_KUBE_APISERVER", requires = "etcd")]
    kube_apiserver: Option<PathBuf>,
    /// The etcd binary for kube-apiserver
    #[arg(long, value_name = "FILE", env = "ISOPOD_BENCH_ETCD")]
    etcd: Option<PathBuf>,
}

/// A running API server. Dropping it kills its processes.
pub(super) struct ControlPlane {
    pub(super) endpoint: Endpoint,
    /// From exec to readiness.
    pub(super) startup: Duration,
    processes: Processes,
}

/// Dropping this kills the processes and removes their directory.
enum Processes {
    Member(Box<Server>),
    Kubernetes { apiserver: Box<Child>, etcd: Box<Child>, _directory: TempDir },
}

impl ControlPlane {
    /// A member without nodes.
    pub(super) async fn member(bench: &Bench) -> anyhow::Result<ControlPlane> {
        let server = Server::member(bench).await?;
        let endpoint = Endpoint::read(&server.banner.kubeconfig)?;
        let startup = ready(&endpoint, server.started).await?;
        Ok(ControlPlane { endpoint, startup, processes: Processes::Member(Box::new(server)) })
    }

    /// Starts kube-apiserver with one etcd member, if the binaries were given.
    pub(super) async fn kubernetes(
        bench: &Bench,
        programs: &Kubernetes,
    ) -> anyhow::Result<Option<ControlPlane>> {
        let (Some(apiserver), Some(etcd)) = (&programs.kube_apiserver, &programs.etcd) else {
            return Ok(None);
        };
        let directory = directory(&bench.dir)?;
        let files = Files::write(directory.path())?;
        let ports = free_ports(3)?;
        let (client, peer) = (format!("http://{}", ports[0]), format!("http://{}", ports[1]));
        let mut etcd = command(etcd, Cores::All);
        etcd.args([
            "--log-level",
            "error",
            "--listen-client-urls",
            &client,
            "--advertise-client-urls",
            &client,
        ]);
        etcd.args(["--listen-peer-urls", &peer, "--initial-advertise-peer-urls", &peer]);
        etcd.args(["--initial-cluster", &format!("default={peer}"), "--data-dir"]);
        etcd.arg(directory.path().join("etcd"));
        let etcd = spawn(etcd, directory.path().join("etcd.log"))?;
        let started = Instant::now();
        while TcpStream::connect(ports[0]).await.is_err() {
            ensure!(started.elapsed() < READY_TIMEOUT, "etcd did not start listening");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut api = command(apiserver, Cores::All);
        api.arg(format!("--etcd-servers={client}")).arg(format!("--secure-port={}", ports[2].port()));
        api.args(["--bind-address=127.0.0.1", "--advertise-address=127.0.0.1"]);
        api.args(["--service-cluster-ip-range=10.0.0.0/24", "--authorization-mode=RBAC"]);
        api.arg("--service-account-issuer=https://kubernetes.default.svc");
        files.add_flags(&mut api);
        let started = Instant::now();
        let apiserver = spawn(api, directory.path().join("kube-apiserver.log"))?;
        std::fs::write(&files.kubeconfig, files.kubeconfig_for(&format!("https://{}", ports[2])))?;
        let endpoint = Endpoint::read(&files.kubeconfig)?;
        let startup = ready(&endpoint, started).await.with_context(|| {
            let log =
                std::fs::read_to_string(directory.path().join("kube-apiserver.log")).unwrap_or_default();
            format!("kube-apiserver's last log line: {}", log.lines().last().unwrap_or_default())
        })?;
        let processes =
            Processes::Kubernetes { apiserver: apiserver.into(), etcd: etcd.into(), _directory: directory };
        Ok(Some(ControlPlane { endpoint, startup, processes }))
    }

    /// Total CPU time of its processes.
    pub(super) fn cpu_time(&self) -> anyhow::Result<Duration> {
        self.ids()?.into_iter().map(process::cpu_time).sum()
    }

    /// Resident memory of all its processes, in MiB.
    pub(super) fn resident_mib(&self) -> anyhow::Result<f64> {
        self.ids()?.into_iter().map(process::resident_mib).sum()
    }

    fn ids(&self) -> anyhow::Result<Vec<u32>> {
        match &self.processes {
            Processes::Member(server) => Ok(vec![server.id()?]),
            Processes::Kubernetes { apiserver, etcd, .. } => {
                let id = |child: &Child| child.id().context("kube-apiserver or etcd has exited");
                Ok(vec![id(apiserver)?, id(etcd)?])
            }
        }
    }
}

/// Waits until the API server is ready, and returns the time since `started`.
async fn ready(endpoint: &Endpoint, started: Instant) -> anyhow::Result<Duration> {
    loop {
        let probe = async { Connection::open(endpoint).await?.expect(get("/readyz")).await };
        match probe.await {
            Ok(_) => return Ok(started.elapsed()),
            Err(error) => {
                ensure!(started.elapsed() < READY_TIMEOUT, "the API did not become ready: {error:#}")
            }
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

fn spawn(mut command: Command, log: PathBuf) -> anyhow::Result<Child> {
    let program = command.as_std().get_program().to_owned();
    let spawned = command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(File::create(log)?).spawn();
    spawned.with_context(|| format!("cannot start {}", program.display()))
}

/// Credential files of kube-apiserver and its client.
struct Files {
    authority: CertificateAuthority,
    authority_file: PathBuf,
    certificate: PathBuf,
    key: PathBuf,
    kubeconfig: PathBuf,
}

impl Files {
    fn write(directory: &Path) -> anyhow::Result<Files> {
        let authority = CertificateAuthority::generate()?;
        let server =
            authority.issue_server("apiserver", &[IpAddr::V4(Ipv4Addr::LOCALHOST)], &["localhost"])?;
        let files = Files {
            authority,
            authority_file: directory.join("ca.crt"),
            certificate: directory.join("apiserver.crt"),
            key: directory.join("apiserver.key"),
            kubeconfig: directory.join("admin.kubeconfig"),
        };
        std::fs::write(&files.authority_file, files.authority.certificate_pem())?;
        std::fs::write(&files.certificate, server.certificate_pem)?;
        std::fs::write(&files.key, server.key_pem)?;
        Ok(files)
    }

    fn kubeconfig_for(&self, server: &str) -> String {
        let client = self.authority.issue_client(&Subject::admin()).expect("a fixed subject");
        kubeconfig::render(server, self.authority.certificate_pem(), &client)
    }

    /// One certificate is used for both TLS and service account tokens, which the benchmarks never request.
    fn add_flags(&self, apiserver: &mut Command) {
        let files = [
            ("client-ca-file", &self.authority_file),
            ("tls-cert-file", &self.certificate),
            ("tls-private-key-file", &self.key),
            ("service-account-key-file", &self.certificate),
            ("service-account-signing-key-file", &self.key),
        ];
        for (option, file) in files {
            apiserver.arg(format!("--{option}={}", file.display()));
        }
    }
}
