//! Real Redis, PostgreSQL and SeaweedFS servers, in a network namespace with the cluster that uses them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use isopod_tests::command::Running;
use isopod_tests::hosts::Hosts;
use isopod_tests::{Cluster, eventually, run};
use serde_json::json;

/// The address of the servers. The Service `servers` also routes there.
const ADDRESS: &str = "192.0.2.1";
/// Another address of Redis. No Service routes there, so it needs an egress rule.
pub(super) const EXTERNAL: &str = "192.0.2.2";
pub(super) const PASSWORD: &str = "correct-horse";
pub(super) const WRONG_PASSWORD: &str = "battery-staple";

/// Starts servers, with their files in one directory.
pub(super) struct Backends<'a> {
    directory: &'a Path,
}

/// Runs `test` in a new network namespace.
pub(super) fn isolated(test: impl FnOnce(&Cluster, &Backends<'_>) + Send) {
    let hosts = Hosts::new([1]);
    hosts.sh(1, &format!("ip address add {EXTERNAL}/32 dev lo"));
    hosts.within(1, || {
        let (cluster, directory) = (Cluster::start(), tempfile::tempdir().unwrap());
        let ports = [6379, 6380, 5432, 8333].map(|port| json!({"name": format!("p{port}"), "port": port}));
        let items = json!([
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "servers"}, "spec": {"ports": ports}},
            {"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4", "ports": ports,
             "metadata": {"name": "servers", "labels": {"kubernetes.io/service-name": "servers"}},
             "endpoints": [{"addresses": [ADDRESS]}]},
        ]);
        cluster.apply(&json!({"apiVersion": "v1", "kind": "List", "items": items}).to_string());
        let backends = Backends { directory: directory.path() };
        backends.issue_certificate();
        test(&cluster, &backends);
    });
}

fn program(name: &str) -> PathBuf {
    let installed =
        std::env::var_os("ISOPOD_TEST_TOOLS").map(|tools| Path::new(&tools).join("servers/bin").join(name));
    installed.filter(|path| path.exists()).unwrap_or_else(|| name.into())
}

fn start(command: &mut Command) -> Running {
    Running(command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn().unwrap())
}

fn await_success(what: &str, command: &mut Command) {
    eventually(what, || {
        Some(run(command, "")).filter(|outcome| outcome.success).ok_or(format!("{command:?} fails"))
    });
}

impl Backends<'_> {
    fn command(&self, program: impl AsRef<std::ffi::OsStr>, arguments: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.directory).args(arguments.split_whitespace());
        command
    }

    fn request_certificate(&self, arguments: &str) {
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2";
        run(&mut self.command(program("openssl"), &format!("{request} {arguments}")), "").ok();
    }

    /// Replaces the servers' certificate by a self-signed one, which openssl marks as a CA. Returns it in PEM.
    pub(super) fn self_sign(&self) -> String {
        self.request_certificate(
            "-subj /CN=servers -keyout server.key -out server.crt -addext subjectAltName=DNS:servers",
        );
        fs::read_to_string(self.directory.join("server.crt")).unwrap()
    }

    fn issue_certificate(&self) {
        for arguments in [
            "-subj /CN=authority -keyout ca.key -out ca.crt",
            "-subj /CN=servers -keyout server.key -out server.crt -CA ca.crt -CAkey ca.key \
             -addext basicConstraints=CA:FALSE -addext subjectAltName=DNS:servers",
        ] {
            self.request_certificate(arguments);
        }
        fs::set_permissions(self.directory.join("server.key"), fs::Permissions::from_mode(0o600)).unwrap();
    }

    /// The CA of the servers' certificate, in PEM.
    pub(super) fn authority(&self) -> String {
        fs::read_to_string(self.directory.join("ca.crt")).unwrap()
    }

    /// Starts an empty Redis on port 6379, and with TLS on 6380.
    pub(super) fn redis(&self) -> Running {
        let arguments = format!(
            "--bind {ADDRESS} {EXTERNAL} --requirepass {PASSWORD} --tls-port 6380 --tls-cert-file server.crt --tls-key-file server.key \
             --tls-auth-clients no"
        );
        let server = start(self.command(program("redis-server"), &arguments).args(["--save", ""]));
        await_success("Redis starts", &mut self.redis_cli("PING"));
        server
    }

    pub(super) fn redis_cli(&self, command: &str) -> Command {
        self.command(program("redis-cli"), &format!("-h {ADDRESS} -a {PASSWORD} {command}"))
    }

    /// Starts PostgreSQL with TLS and the user `app`.
    pub(super) fn postgres(&self) -> Running {
        // It refuses to run as root. The namespaces ensure that its children and shared memory go away when it exits.
        let unprivileged = |name: &str, arguments: &str| {
            let mut command =
                self.command("unshare", "--map-user=65534 --map-group=65534 --ipc --pid --kill-child");
            command.arg(program(name)).args(arguments.split_whitespace());
            command
        };
        fs::write(self.directory.join("password"), PASSWORD).unwrap();
        let setup =
            "-D data -U app --pwfile password --auth scram-sha-256 --no-sync --no-locale --encoding UTF8";
        run(&mut unprivileged("initdb", setup), "").ok();
        fs::write(self.directory.join("data/pg_hba.conf"), "host all app all scram-sha-256").unwrap();
        let arguments = format!(
            "-D data -h {ADDRESS} -F -c unix_socket_directories= -c dynamic_shared_memory_type=mmap -c ssl=on \
             -c ssl_cert_file=../server.crt -c ssl_key_file=../server.key -c timezone=Asia/Tokyo"
        );
        let server = start(&mut unprivileged("postgres", &arguments));
        await_success(
            "PostgreSQL starts",
            &mut self.command(program("pg_isready"), &format!("-h {ADDRESS} -U app")),
        );
        server
    }

    /// Starts SeaweedFS with the bucket `archive` and the access key `app`.
    pub(super) fn s3(&self) -> Running {
        // It creates sockets in /tmp, so it gets its own. The program is opened first, since it may be under /tmp too.
        let script = format!(
            "exec 3<\"$0\" && mount -t tmpfs tmpfs /tmp && cd /tmp && exec /proc/self/fd/3 server -dir=/tmp -ip={ADDRESS} -s3 \
             -master.telemetry=false -master.volumeSizeLimitMB=64 -volume.max=20 -master.raftHashicorp -master.electionTimeout=1s"
        );
        let mut command = self.command("unshare", "--mount sh -c");
        command
            .arg(script)
            .arg(program("weed"))
            .env("AWS_ACCESS_KEY_ID", "app")
            .env("AWS_SECRET_ACCESS_KEY", PASSWORD);
        let server = start(&mut command);
        await_success("SeaweedFS creates a bucket", &mut self.s3_request("-X PUT", "archive"));
        await_success(
            "SeaweedFS stores an object",
            &mut self.s3_request("-X PUT -d other", "archive/foreign"),
        );
        server
    }

    pub(super) fn s3_request(&self, options: &str, path: &str) -> Command {
        let arguments = format!(
            "--silent --fail --max-time 20 --aws-sigv4 aws:amz:us-east-1:s3 --user app:{PASSWORD} \
             -H x-amz-content-sha256:UNSIGNED-PAYLOAD {options} http://{ADDRESS}:8333/{path}"
        );
        self.command("curl", &arguments)
    }
}
