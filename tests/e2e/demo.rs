//! `isopod demo`: one command that starts a cluster and gets responses from a WebAssembly service.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use isopod_tests::cluster::as_nobody;
use isopod_tests::command::{Running, is_root, isopod, run, tool};
use isopod_tests::{Cluster, Ranges, eventually};

fn command(verb: &str, ranges: &Ranges) -> Command {
    let mut command = Command::new(isopod());
    command.args([verb, "--listen", "127.0.0.1:0", "--ingress", "127.0.0.1:0"]).args(ranges.args());
    command
}

fn demo(data_dir: &Path, ranges: &Ranges) -> String {
    run(command("demo", ranges).arg("--exit").arg("--data-dir").arg(data_dir), "").ok()
}

#[test]
fn demo_answers_from_three_pods_and_ends_with_status_0() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ranges = Ranges::claim();
    let printed = demo(directory.path(), &ranges);
    assert_eq!(
        printed.lines().filter(|line| line.contains("hello-") && line.trim().starts_with("hello-")).count(),
        3,
        "{printed}"
    );
    assert!(printed.contains("export KUBECONFIG="), "{printed}");
    assert!(printed.contains(" returned:\n\n  Hello from hello-"), "{printed}");
    let steps: Vec<&str> = printed.lines().filter_map(|line| line.strip_prefix("ok ")).collect();
    let expected = [
        "start a cluster in this process",
        "push samples/hello (",
        "apply its Namespace, Deployment and Service",
        "wait for its 3 pods to be ready",
        "send a request through the Service",
    ];
    assert_eq!(steps.len(), expected.len(), "{printed}");
    for (line, expected) in steps.iter().zip(expected) {
        let (time, step) = line.split_once(" s  ").unwrap_or_else(|| panic!("no time in {line:?}"));
        assert!(time.trim().parse::<f64>().is_ok() && step.starts_with(expected), "{line:?}");
    }

    // A second run in the same directory works as well.
    let again = demo(directory.path(), &ranges);
    assert!(again.contains("30 more requests were served by:"), "{again}");
}

#[test]
fn a_deployment_serves_again_after_sigkill_without_being_applied_again() {
    let mut cluster = Cluster::start();
    super::kubectl::deploy_hello(&cluster);
    cluster.kill_and_restart();
    eventually("hello answers after the restart", || match cluster.curl("hello", "hello", "/") {
        (200, body) => Ok(body),
        (status, body) => Err(format!("{status} {body}")),
    });
    let pods = cluster.kubectl(&["get", "pods", "-n", "hello", "--no-headers"]).ok();
    assert_eq!(pods.lines().count(), 3, "{pods}");
}

/// Signals a process and waits for its exit status.
#[track_caller]
fn end(child: &mut Child, signal: &str) -> bool {
    run(Command::new("kill").args([signal, &child.id().to_string()]), "").ok();
    eventually(&format!("the process ends after {signal}"), || match child.try_wait() {
        Ok(Some(status)) => Ok(status.success()),
        other => Err(format!("{other:?}")),
    })
}

/// Starts a demo that keeps running, and returns it with its output so far.
#[track_caller]
fn start_demo(data_dir: &Path, ranges: &Ranges) -> (Running, Vec<String>) {
    let mut command = command("demo", ranges);
    command.arg("--data-dir").arg(data_dir).stdout(Stdio::piped());
    let mut running = Running(command.spawn().expect("the isopod binary starts"));
    let lines = BufReader::new(running.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let mut printed = Vec::new();
    for line in lines {
        let last = line.contains("Press Ctrl-C");
        printed.push(line);
        if last {
            break;
        }
    }
    (running, printed)
}

/// Runs kubectl as the demo's output instructs.
#[track_caller]
fn kubectl(printed: &[String], args: &[&str]) -> String {
    let kubeconfig = printed.iter().find_map(|line| line.trim().strip_prefix("export KUBECONFIG="));
    run(Command::new(tool("kubectl")).env("KUBECONFIG", kubeconfig.expect("a line")).args(args), "").ok()
}

#[test]
fn demo_stays_until_it_is_interrupted_and_ends_well() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ranges = Ranges::claim();
    let (mut running, printed) = start_demo(directory.path(), &ranges);
    // The suggested next step works: the second-to-last line is a curl command.
    let url = printed
        .iter()
        .find_map(|line| line.trim().strip_prefix("curl "))
        .expect("a line with curl")
        .to_owned();
    let response =
        run(Command::new("curl").args(["--silent", "--show-error", "--max-time", "30", &url]), "").ok();
    assert!(response.starts_with("Hello from hello-"), "{response}");
    let commands: Vec<&str> =
        printed.iter().filter_map(|line| line.trim().strip_prefix("kubectl ")).collect();
    assert_eq!(commands.len(), 3, "{printed:?}");
    for command in commands {
        kubectl(&printed, &command.split(' ').collect::<Vec<_>>());
    }
    assert!(running.0.try_wait().expect("a child can be asked").is_none(), "it stays");
    assert!(end(&mut running.0, "-INT"));
}

#[test]
fn a_demo_that_fails_shows_how_it_goes_on_and_says_why() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let ranges = Ranges::claim();
    let (mut running, printed) = start_demo(directory.path(), &ranges);
    // Make the only node unschedulable.
    kubectl(&printed, &["cordon", "isopod"]);
    kubectl(&printed, &["delete", "deployment", "hello", "-n", "hello", "--cascade=foreground"]);
    assert!(end(&mut running.0, "-INT"));

    let outcome = run(command("demo", &ranges).arg("--exit").arg("--data-dir").arg(directory.path()), "");
    for mark in ["...", "FAIL"] {
        let is_step =
            |line: &str| line.starts_with(mark) && line.ends_with("wait for its 3 pods to be ready");
        assert!(outcome.stdout.lines().any(is_step), "{mark}: {}", outcome.stdout);
    }
    let error = outcome.err();
    for part in ["the pods were not ready within 60 s", "has 0 of 3 pods ready", "unschedulable"] {
        assert!(error.contains(part), "{part:?} is missing in: {error}");
    }
}

/// Files and directories below a directory, excluding those below `except`.
fn files(directory: &Path, except: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in std::fs::read_dir(directory).expect("a readable directory") {
            let path = entry.expect("a readable entry").path();
            if path.is_dir() && path != except {
                directories.push(path);
            } else if path != except {
                found.push(path);
            }
        }
    }
    found
}

#[test]
fn all_state_is_in_one_directory_and_deleting_it_uninstalls() {
    let machine = tempfile::tempdir().expect("a temporary directory");
    let home = machine.path().join("home");
    std::fs::create_dir(&home).expect("a directory can be made");
    let kept = home.join(".local/share/isopod");
    let ranges = Ranges::claim();
    // Run as an unprivileged user, with no other programs available.
    let answers = || {
        let mut command = command("demo", &ranges);
        command.arg("--exit");
        if is_root() {
            command = as_nobody(&command, &home);
        }
        run(command.env_clear().env("HOME", &home).env("TMPDIR", &home).current_dir(&home), "").ok()
    };
    assert!(answers().contains("30 more requests were served by:"));
    assert!(kept.join("admin.kubeconfig").exists());
    assert_eq!(files(&home, &kept), Vec::<PathBuf>::new());
    std::fs::remove_dir_all(&kept).expect("the directory can be deleted");
    assert!(answers().contains("30 more requests were served by:"), "as on the first day");
}

#[test]
fn dev_serves_what_is_pushed_created_and_exposed() {
    // The README's commands, one by one; only the ports differ.
    let home = tempfile::tempdir().expect("a temporary directory");
    let ranges = Ranges::claim();
    let mut command = command("dev", &ranges);
    command.env("HOME", home.path()).env_remove("XDG_DATA_HOME").stdout(Stdio::piped());
    let mut running = Running(command.spawn().expect("the isopod binary starts"));
    let lines = BufReader::new(running.0.stdout.take().expect("piped")).lines().map_while(Result::ok);
    let mut port = String::new();
    for line in lines {
        if let Some(of_ingress) = line.split(".localhost:").nth(1) {
            port = of_ingress.trim().to_owned();
        }
        if line.contains("kubectl get nodes,pods -A") {
            break;
        }
    }
    let kubeconfig = home.path().join(".local/share/isopod/admin.kubeconfig");
    let with = |program: &mut Command, args: &[&str]| {
        run(program.env("KUBECONFIG", &kubeconfig).args(args), "").ok()
    };
    let kubectl = || Command::new(tool("kubectl"));
    let component = format!("{}/hello.wasm", super::kubectl::HELLO);
    with(&mut Command::new(isopod()), &["push", &component, "registry.local/app:v1"]);
    with(
        &mut kubectl(),
        &["create", "deployment", "app", "--image", "registry.local/app:v1", "--replicas", "3"],
    );
    with(&mut kubectl(), &["expose", "deployment", "app", "--port", "80"]);
    let url = format!("http://app.default.localhost:{port}/");
    eventually(&format!("{url} answers"), || {
        let curl = ["--silent", "--show-error", "--fail", "--max-time", "30", &url];
        let outcome = run(Command::new("curl").args(curl), "");
        if outcome.success { Ok(outcome.stdout) } else { Err(outcome.stderr) }
    });
    assert!(end(&mut running.0, "-TERM"));
}

#[test]
fn server_is_a_member_without_a_node() {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let mut command = Command::new(isopod());
    let any = "127.0.0.1:0";
    command.args(["server", "--init", "-o", "json", "--listen", any, "--peer-listen", any, "--data-dir"]);
    command.arg(directory.path());
    let mut running =
        Running(command.stdout(Stdio::piped()).stderr(Stdio::null()).spawn().expect("it starts"));
    let mut banner = String::new();
    let mut stdout = BufReader::new(running.0.stdout.take().expect("piped"));
    stdout.read_line(&mut banner).expect("standard output can be read");
    let banner: serde_json::Value = serde_json::from_str(&banner).expect("JSON");
    let kubeconfig = banner["kubeconfig"].as_str().expect("a path").to_owned();
    let kubectl = |args: &[&str]| {
        let mut kubectl = Command::new(tool("kubectl"));
        run(kubectl.env("KUBECONFIG", &kubeconfig).args(args), "").ok()
    };
    eventually("the member is ready", || {
        let mut kubectl = Command::new(tool("kubectl"));
        let outcome = run(kubectl.env("KUBECONFIG", &kubeconfig).args(["get", "--raw", "/readyz"]), "");
        if outcome.success { Ok(()) } else { Err(outcome.stderr) }
    });
    assert_eq!(kubectl(&["get", "nodes", "-o", "name"]), "");
    kubectl(&["create", "configmap", "a"]);
    assert!(end(&mut running.0, "-TERM"));
}

#[test]
fn a_data_directory_keeps_its_number_of_nodes() {
    let mut cluster = Cluster::start();
    cluster.kill();
    let mut more = command("dev", &Ranges::claim());
    let error = run(more.args(["--nodes", "2", "--data-dir"]).arg(cluster.data_dir()), "").err();
    assert!(error.contains("was created with --nodes 1"), "{error}");
}
