//! Recovery of state: killed processes, ports in use, locked and damaged directories.

use std::io::{Seek as _, SeekFrom, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use isopod_tests::cluster::as_nobody;
use isopod_tests::command::{Outcome, is_root, isopod, run};
use isopod_tests::{Cluster, eventually};

/// An address whose port the kernel chooses.
const ANY: &str = "127.0.0.1:0";

fn dev(data_dir: &Path, listen: &str) -> Outcome {
    run(&mut dev_at(data_dir, listen, ANY), "")
}

fn dev_at(data_dir: &Path, listen: &str, ingress: &str) -> Command {
    let mut command = Command::new(isopod());
    command.args(["dev", "--listen", listen, "--ingress", ingress, "--data-dir"]).arg(data_dir);
    command.args(["--pod-cidr", "127.58.0.0/16", "--service-cidr", "127.59.0.0/16"]);
    command
}

#[test]
fn objects_survive_sigkill() {
    let mut cluster = Cluster::start();
    for index in 0..20 {
        cluster.kubectl(&["create", "configmap", &format!("c{index}")]).ok();
    }
    let uid = |cluster: &Cluster| {
        cluster
            .kubectl(&["get", "configmap", "c7", "-o", "jsonpath={.metadata.uid}{.metadata.resourceVersion}"])
            .ok()
    };
    let before = uid(&cluster);
    cluster.kill_and_restart();
    assert_eq!(uid(&cluster), before);
    let names = cluster.kubectl(&["get", "configmaps", "-o", "name"]).ok();
    assert_eq!(names.lines().filter(|line| line.starts_with("configmap/c")).count(), 20, "{names}");
}

#[test]
fn a_taken_port_is_named_and_changes_nothing() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = taken.local_addr().expect("bound").to_string();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let error = dev(directory.path(), &address).err();
    assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
    assert!(error.contains("try: use another address, such as --listen 127.0.0.1:0"), "{error}");
    assert!(!directory.path().join("store").exists());

    let error = run(&mut dev_at(directory.path(), ANY, &address), "").err();
    assert!(error.contains(&format!("cannot listen on {address}")), "{error}");
    assert!(error.contains("try: use another address, such as --ingress 127.0.0.1:0"), "{error}");
    let mut server = Command::new(isopod());
    server.args(["server", "--init", "--listen", ANY, "--peer-listen", &address, "--data-dir"]);
    let error = run(server.arg(directory.path().join("server")), "").err();
    assert!(error.contains("try: use another address, such as --peer-listen 127.0.0.1:0"), "{error}");
}

#[test]
fn a_privileged_port_is_named_with_the_remedy() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let data_dir = directory.path().join("data");
    for (option, address, [listen, ingress]) in [
        ("--listen", "127.0.0.1:443", ["127.0.0.1:443", ANY]),
        ("--ingress", "127.0.0.1:80", [ANY, "127.0.0.1:80"]),
    ] {
        let mut command = dev_at(&data_dir, listen, ingress);
        if is_root() {
            command = as_nobody(&command, &data_dir);
        }
        let error = run(&mut command, "").err();
        let way_out = format!("try: use a port above 1023, such as {option} 127.0.0.1:0");
        for part in ["Permission denied", &format!("cannot listen on {address}"), &way_out] {
            assert!(error.contains(part), "{part:?} is missing in: {error}");
        }
    }
}

#[test]
fn a_second_process_on_a_directory_is_refused() {
    let cluster = Cluster::start();
    let error = dev(cluster.data_dir(), "127.0.0.1:0").err();
    assert!(error.contains("locked") || error.contains("in use"), "{error}");
    assert!(error.contains(&cluster.data_dir().display().to_string()), "{error}");
    cluster.kubectl(&["get", "namespaces"]).ok();
}

/// The largest file below a directory.
pub(crate) fn largest(directory: &Path) -> PathBuf {
    let mut files = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("a readable directory") {
            let entry = entry.expect("a readable entry");
            let metadata = entry.metadata().expect("a readable file");
            if metadata.is_dir() {
                directories.push(entry.path())
            } else {
                files.push((metadata.len(), entry.path()))
            }
        }
    }
    files.into_iter().max().expect("a file").1
}

#[test]
fn a_damaged_log_names_file_and_offset_and_nothing_is_lost() {
    let mut cluster = Cluster::start();
    for index in 0..30 {
        cluster.kubectl(&["create", "configmap", &format!("c{index}")]).ok();
    }
    cluster.kill();
    let log = largest(&cluster.data_dir().join("store"));
    let whole = std::fs::read(&log).expect("the log can be read");
    // The last sector of an encrypted file holds its length, and is never zero.
    let written =
        whole[..whole.len() - 512].iter().rposition(|byte| *byte != 0).expect("the log is not empty");
    let mut file = std::fs::OpenOptions::new().write(true).open(&log).expect("the log can be opened");
    file.seek(SeekFrom::Start(written as u64 / 2)).expect("a place in the log");
    file.write_all(&[whole[written / 2] ^ 0xff]).expect("written");

    let error = dev(cluster.data_dir(), "127.0.0.1:0").err();
    let name = log.file_name().expect("a file name").to_string_lossy().into_owned();
    assert!(error.contains(&name), "{error}");
    assert!(error.contains("offset") || error.contains("byte"), "{error}");

    // Restoring the byte recovers everything: nothing was deleted or truncated.
    std::fs::write(&log, &whole).expect("written");
    cluster.kill_and_restart();
    eventually("all objects are back", || {
        let names = cluster.kubectl(&["get", "configmaps", "-o", "name"]).ok();
        let count = names.lines().filter(|line| line.starts_with("configmap/c")).count();
        if count == 30 { Ok(()) } else { Err(names) }
    });
}

#[test]
#[ignore = "needs root"]
fn the_apis_own_service_leads_to_it_after_a_restart_on_another_port() {
    let mut cluster = Cluster::start();
    let port = |cluster: &Cluster| cluster.banner_field("api").rsplit(':').next().expect("a port").to_owned();
    let target = "{.spec.ports[0].targetPort}";
    cluster.await_field("service/kubernetes", target, &port(&cluster));
    // The kernel chooses another port.
    cluster.kill_and_restart();
    cluster.await_field("service/kubernetes", target, &port(&cluster));
    cluster.await_field("endpoints/kubernetes", "{.subsets[0].ports[0].port}", &port(&cluster));
    // The API responds at its Service address; without a certificate it reveals only its version.
    let url = format!("https://{}/version", cluster.field("service/kubernetes", "{.spec.clusterIP}"));
    let response = eventually("the API answers at its Service address", || {
        let outcome = run(
            Command::new("curl").args(["--silent", "--show-error", "--insecure", "--max-time", "10", &url]),
            "",
        );
        if outcome.success { Ok(outcome.stdout) } else { Err(outcome.stderr) }
    });
    assert!(response.contains("v1.36.0"), "{response}");
}
