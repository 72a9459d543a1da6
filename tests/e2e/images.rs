//! Pulling Docker images from a registry, and the pod's status when a pull fails.

use isopod_tests::dockerd::Dockerd;
use isopod_tests::image_registry::{Behavior, ImageRegistry};
use isopod_tests::{Cluster, Options, eventually};

fn cluster(docker: &Dockerd) -> Cluster {
    let args = vec!["--docker".to_owned(), docker.socket().display().to_string()];
    Cluster::with(Options { args, ..Options::default() })
}

fn run_image(cluster: &Cluster, name: &str, image: &str, more: &str) {
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: {name}}}\nspec: {{terminationGracePeriodSeconds: 0, containers: [{{name: c, image: '{image}'}}]{more}}}"
    ));
}

/// Waits until the pod is waiting with `reason` and its message contains `words`.
#[track_caller]
fn await_waiting(cluster: &Cluster, name: &str, reason: &str, words: &str) {
    eventually(&format!("{name} waits with {reason}"), || {
        let waiting = cluster.field(&format!("pod/{name}"), "{.status.containerStatuses[0].state.waiting}");
        if waiting.contains(&format!("\"reason\":\"{reason}\"")) && waiting.contains(words) {
            return Ok(());
        }
        Err(waiting)
    });
}

#[test]
#[ignore = "needs root"]
fn an_image_comes_from_its_registry_with_the_pods_password() {
    let docker = Dockerd::start();
    let (cluster, registry) = (cluster(&docker), ImageRegistry::start());
    registry.add("v1", "amd64", &docker.busybox());
    registry.add("foreign", "s390x", &docker.busybox());
    // "user:secret"
    registry.set_behavior(Behavior::RequiresAuth("Basic dXNlcjpzZWNyZXQ=".to_owned()));
    let image = registry.image("v1");
    run_image(&cluster, "stranger", &image, "");
    await_waiting(&cluster, "stranger", "ErrImagePull", "access denied");
    await_waiting(
        &cluster,
        "stranger",
        "ImagePullBackOff",
        &format!("Back-off pulling image \\\"{image}\\\""),
    );
    let host = image.split('/').next().expect("a host");
    let login = ["--docker-username=user", "--docker-password=secret"];
    let secret = ["create", "secret", "docker-registry", "login", &format!("--docker-server={host}")];
    cluster.kubectl(&[&secret[..], &login].concat()).ok();
    let expired = ["create", "secret", "docker-registry", "expired", secret[4]];
    cluster.kubectl(&[&expired[..], &[login[0], "--docker-password=former"]].concat()).ok();
    run_image(&cluster, "friend", &image, ", imagePullSecrets: [{name: expired}, {name: login}]");
    cluster.await_ready("friend");
    cluster.await_event("friend", &format!("Pulled: Successfully pulled image \"{image}\" in "));
    let requests = registry.requests().len();
    run_image(&cluster, "again", &image, "");
    cluster.await_ready("again");
    cluster.await_event("again", "already present on machine");
    assert_eq!(registry.requests().len(), requests, "it is there, and its policy is IfNotPresent");
    let foreign = registry.image("foreign");
    run_image(&cluster, "foreign", &foreign, ", imagePullSecrets: [{name: login}]");
    cluster.await_event("foreign", &format!("WrongPlatform: Image \"{foreign}\" is for linux/s390x"));
}

#[test]
#[ignore = "needs root"]
fn an_image_that_only_the_daemon_can_reach_comes() {
    let docker = Dockerd::start();
    let (cluster, registry) = (cluster(&docker), ImageRegistry::start());
    registry.add("v1", "amd64", &docker.busybox());
    // The node requires TLS for this name. The daemon resolves it, and allows plain HTTP for a local address.
    run_image(&cluster, "plain", &registry.image("v1").replace("127.0.0.1", "LOCALHOST"), "");
    cluster.await_ready("plain");
}

#[test]
#[ignore = "needs root"]
fn a_long_pull_tells_how_far_it_is() {
    let docker = Dockerd::start();
    let (cluster, registry) = (cluster(&docker), ImageRegistry::start());
    registry.add("v1", "amd64", &docker.busybox());
    registry.set_behavior(Behavior::Slow);
    run_image(&cluster, "slow", &registry.image("v1"), "");
    cluster.await_event("slow", " MiB so far");
    cluster.await_ready("slow");
}

#[test]
#[ignore = "needs root"]
fn a_registry_that_lies_to_docker_is_found_out() {
    let docker = Dockerd::start();
    let (cluster, registry) = (cluster(&docker), ImageRegistry::start());
    registry.add("v1", "amd64", &docker.busybox());
    let before = docker.disk_bytes();
    for (name, behavior, words) in [
        // First, because a cached manifest is not fetched again.
        ("truncated", Behavior::Truncated, registry.image("v1").as_str()),
        ("forged", Behavior::Corrupt, "verification failed for digest sha256:"),
        ("endless", Behavior::Endless, "is too large: the registry sent more than"),
    ] {
        registry.set_behavior(behavior);
        run_image(&cluster, name, &registry.image("v1"), "");
        await_waiting(&cluster, name, "ErrImagePull", words);
        cluster.kubectl(&["delete", "pod", name, "--timeout=60s"]).ok();
    }
    eventually("nothing of it is kept", || {
        let more = docker.disk_bytes().saturating_sub(before);
        if more < 10 << 20 { Ok(()) } else { Err(format!("{more} bytes more than before")) }
    });
    registry.set_behavior(Behavior::Normal);
    run_image(&cluster, "honest", &registry.image("v1"), "");
    cluster.await_ready("honest");
}

#[test]
#[ignore = "needs root"]
fn each_reason_for_a_missing_image_is_reported() {
    let docker = Dockerd::start();
    let (cluster, registry) = (cluster(&docker), ImageRegistry::start());
    registry.add_index("foreign", "s390x", &docker.busybox());
    // Nothing listens on port 1.
    for (name, image, more, reason, words) in [
        ("absent", registry.image("none"), "", "ErrImagePull", "not found"),
        ("foreign", registry.image("foreign"), "", "ErrImagePull", "no matching manifest for linux/"),
        (
            "gone",
            "127.0.0.1:1/app:v1".to_owned(),
            "",
            "RegistryUnavailable",
            "because the registry is unavailable",
        ),
        (
            "gone-docker",
            "127.0.0.1:1/app:v1".to_owned(),
            ", runtimeClassName: docker",
            "RegistryUnavailable",
            "refused",
        ),
        (
            "wrong",
            "UPPER/case".to_owned(),
            ", runtimeClassName: docker",
            "InvalidImageName",
            "must be lowercase",
        ),
    ] {
        run_image(&cluster, name, &image, more);
        await_waiting(&cluster, name, reason, words);
    }
    let never = "apiVersion: v1\nkind: Pod\nmetadata: {name: never}\nspec: {containers: [{name: c, image: 'never.example/a:v1', imagePullPolicy: Never}]}";
    cluster.apply(never);
    await_waiting(&cluster, "never", "ErrImageNeverPull", "is not present with pull policy of Never");
}

#[test]
#[ignore = "needs root"]
fn a_daemon_with_userns_remap_runs_an_image_from_the_nodes_mirror() {
    let (docker, mirror, directory) =
        (Dockerd::start_with(true), ImageRegistry::start(), tempfile::tempdir().unwrap());
    mirror.add("v1", "amd64", &docker.busybox());
    let (file, host) = (directory.path().join("registries.toml"), mirror.image("v1").replace("/app:v1", ""));
    std::fs::write(&file, format!("[registry.'127.0.0.1:1']\nmirrors = ['{host}']")).unwrap();
    let args = ["--docker", docker.socket().to_str().unwrap(), "--registries", file.to_str().unwrap()]
        .map(str::to_owned);
    let cluster = Cluster::with(Options { args: args.to_vec(), ..Options::default() });
    for (name, more, first_user) in [("remapped", "", "200000"), ("on-host", ", hostNetwork: true", "0")] {
        run_image(&cluster, name, "127.0.0.1:1/app:v1", more);
        cluster.await_ready(name);
        let map = cluster.kubectl(&["exec", name, "--", "cat", "/proc/self/uid_map"]).ok();
        assert_eq!(map.split_whitespace().nth(1), Some(first_user));
        cluster
            .kubectl(&[
                "exec",
                name,
                "--",
                "cat",
                "/etc/hosts",
                "/var/run/secrets/kubernetes.io/serviceaccount/token",
            ])
            .ok();
    }
    // An image of the cluster's registry is not available under its id.
    docker.docker(&["tag", "127.0.0.1:1/app:v1", "registry.local/a/app:v1"]).ok();
    docker.docker(&["rmi", "--force", "127.0.0.1:1/app:v1"]).ok();
    let id = docker.docker(&["images", "--quiet", "registry.local/a/app:v1"]).ok();
    let container = format!("{{name: c, image: '{}', imagePullPolicy: Never}}", id.trim());
    cluster.apply(&format!(
        "apiVersion: v1\nkind: Pod\nmetadata: {{name: by-id}}\nspec: {{containers: [{container}]}}"
    ));
    await_waiting(&cluster, "by-id", "ErrImageNeverPull", "is not present");
}
