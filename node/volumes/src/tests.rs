//! Tests of volumes on a real file system.

use std::collections::BTreeMap;
use std::fs;

use isopod_node_pod::env::{Host, Objects, Reference};
use isopod_node_pod::state::spec;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::content::{FileContent, Files};

fn file(content: &str) -> FileContent {
    FileContent { content: content.as_bytes().to_vec(), mode: 0o644 }
}

fn files(pairs: &[(&str, &str)]) -> Files {
    pairs.iter().map(|(path, content)| ((*path).to_owned(), file(content))).collect()
}

#[test]
fn files_are_replaced_as_a_whole() {
    let directory = TempDir::new().unwrap();
    let volume = directory.path().join("v");
    let read = |name: &str| fs::read_to_string(volume.join(name)).ok();
    atomic_writer::replace(&volume, &files(&[("a", "1"), ("b", "2"), ("sub/c", "3")]), None).unwrap();
    assert_eq!(
        (read("a").as_deref(), read("b").as_deref(), read("sub/c").as_deref()),
        (Some("1"), Some("2"), Some("3"))
    );
    let before = fs::read_link(volume.join("..data")).unwrap();
    atomic_writer::replace(&volume, &files(&[("a", "1"), ("b", "2"), ("sub/c", "3")]), None).unwrap();
    assert_eq!(fs::read_link(volume.join("..data")).unwrap(), before, "nothing changed");
    atomic_writer::replace(&volume, &files(&[("a", "new"), ("d", "4")]), None).unwrap();
    assert_eq!((read("a").as_deref(), read("b"), read("d").as_deref()), (Some("new"), None, Some("4")));
    let mut names: Vec<_> =
        fs::read_dir(&volume).unwrap().map(|e| e.unwrap().file_name().into_string().unwrap()).collect();
    names.retain(|name| !name.starts_with(".."));
    names.sort();
    assert_eq!(names, ["a", "d"]);
    assert!(!volume.join(before).exists(), "the old files are gone");
}

#[test]
fn a_change_that_fails_leaves_nothing_and_the_next_one_makes_up_for_it() {
    let directory = TempDir::new().unwrap();
    atomic_writer::replace(directory.path(), &files(&[("a", "1"), ("a/b", "below a file")]), None)
        .unwrap_err();
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 0);
    // The second iteration simulates a previous attempt that had no space for the link.
    for _ in 0..2 {
        atomic_writer::replace(directory.path(), &files(&[("a", "1")]), None).unwrap();
        fs::remove_file(directory.path().join("a")).expect("it has its name");
    }
}

/// One thread keeps replacing the files; another must always see a consistent snapshot.
#[test]
fn readers_never_see_half_of_a_change() {
    let directory = TempDir::new().unwrap();
    let volume = directory.path().join("v");
    let contents = ["1", "2"].map(|text| text.repeat(1 << 16));
    let replace = |turn: usize| {
        let content = contents[turn % 2].as_str();
        atomic_writer::replace(&volume, &files(&[("a", content), ("b", content)]), None).unwrap();
    };
    replace(0);
    std::thread::scope(|threads| {
        let writer = threads.spawn(|| (1..=500).for_each(replace));
        let mut found = 0;
        while !writer.is_finished() {
            let now = volume.join(fs::read_link(volume.join("..data")).expect("it is always there"));
            // Files that were just replaced may be gone.
            let read = ["a", "b"].map(|name| fs::read_to_string(now.join(name)).ok());
            let read: Vec<_> = read.into_iter().flatten().collect();
            found += read.len();
            assert!(contents.iter().any(|content| read.iter().all(|text| text == content)));
        }
        assert!(found > 0, "most of the time nothing is being removed");
    });
}

struct Fixture {
    volumes: Volumes,
    _directory: TempDir,
}

impl Fixture {
    fn new() -> Self {
        // These tests never call the API.
        let client =
            kube::Client::try_from(kube::Config::new("http://127.0.0.1:1".parse().unwrap())).unwrap();
        Self::with(client)
    }

    fn with(client: kube::Client) -> Self {
        let directory = TempDir::new().unwrap();
        let host =
            Host { node_name: "n".into(), address: [127, 0, 0, 1].into(), allocatable: BTreeMap::new() };
        let claims = Claims::new(client.clone(), "n", directory.path());
        let images =
            Images::open(isopod_images::Config::new(directory.path().join("images")), client.clone())
                .unwrap();
        let volumes = Volumes::new(directory.path().to_owned(), Sources::new(client), claims, images, host);
        Self { volumes, _directory: directory }
    }

    async fn mounts(&self, volumes: Value, mounts: Value) -> Result<Vec<Mount>, String> {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u", "labels": {"a": "b"}},
                         "spec": {"volumes": volumes, "containers": [{"name": "c", "volumeMounts": mounts}]}});
        let pod: Arc<Pod> = Arc::new(serde_json::from_value(pod).unwrap());
        let inputs = Inputs {
            pod: &pod,
            container: &spec(&pod).containers[0],
            address: "127.42.0.7".parse().unwrap(),
            host: &self.volumes.host,
            objects: &Objects::default(),
            links: BTreeMap::new(),
            image: &[],
        };
        let variables =
            BTreeMap::from([("POD".to_owned(), "p".to_owned()), ("EMPTY".to_owned(), String::new())]);
        self.volumes
            .mounts(&inputs, &variables, MountSupport::Folders)
            .await
            .map_err(|error| error.to_string())
    }
}

#[tokio::test]
#[ignore = "needs root"]
async fn the_kernel_refuses_writes_to_read_only_mounts() {
    let fixture = Fixture::new();
    let volumes = json!([{"name": "e", "emptyDir": {}}, {"name": "d", "downwardAPI": {}}]);
    let mounts = json!([{"name": "e", "mountPath": "/a"}, {"name": "e", "mountPath": "/b", "readOnly": true},
                        {"name": "d", "mountPath": "/c"}]);
    let mounts = fixture.mounts(volumes, mounts).await.unwrap();
    let write = |mount: &Mount| fs::write(mount.host_path.join("new"), "").err().map(|error| error.kind());
    let refused = Some(io::ErrorKind::ReadOnlyFilesystem);
    assert_eq!(mounts.iter().map(write).collect::<Vec<_>>(), [None, refused, refused]);
}

#[tokio::test]
async fn containers_see_what_they_mount() {
    let fixture = Fixture::new();
    let volumes = json!([{"name": "e", "emptyDir": {}}, {"name": "d", "downwardAPI": {"items": [
        {"path": "labels", "fieldRef": {"fieldPath": "metadata.labels"}},
        {"path": "in/ip", "fieldRef": {"fieldPath": "status.podIP"}}]}}]);
    let mounts = json!([{"name": "e", "mountPath": "/data/inner", "readOnly": true}, {"name": "e", "mountPath": "/data"},
                        {"name": "d", "mountPath": "/info"}]);
    let mounts = fixture.mounts(volumes, mounts).await.unwrap();
    let seen: Vec<_> = mounts.iter().map(|mount| (mount.guest_path.as_str(), mount.access)).collect();
    let want = [("/data", Access::ReadWrite), ("/data/inner", Access::ReadOnly), ("/info", Access::ReadOnly)];
    assert_eq!(seen, want);
    let info = &mounts[2].host_path;
    assert_eq!(fs::read_to_string(info.join("labels")).unwrap(), "a=\"b\"");
    assert_eq!(fs::read_to_string(info.join("in/ip")).unwrap(), "127.42.0.7");
    assert!(!fixture.volumes.unknown_pods(&["u".to_owned()].into()).unwrap().contains(&"u".to_owned()));
    let volumes = fixture.volumes.clone();
    tokio::task::spawn_blocking(move || volumes.remove_pod("u")).await.unwrap().unwrap();
    assert!(!info.exists());
}

#[tokio::test]
async fn what_cannot_be_mounted_is_named() {
    let fixture = Fixture::new();
    let mount = || json!([{"name": "v", "mountPath": "/v"}]);
    for (volumes, want) in [
        (json!([]), r#"volume "v" is mounted by a container, but not declared by the pod"#),
        (
            json!([{"name": "v", "nfs": {"server": "x", "path": "/"}}]),
            r#"MountVolume.SetUp failed for volume "v" : volumes of type nfs are not supported"#,
        ),
        (
            json!([{"name": "v", "hostPath": {"path": "/proc/version", "type": "File"}}]),
            r#"MountVolume.SetUp failed for volume "v" : hostPath type File cannot be mounted by a WebAssembly container, which supports only directories"#,
        ),
    ] {
        assert_eq!(fixture.mounts(volumes, mount()).await.unwrap_err(), want);
    }
    let mut registry = Registry::default();
    fixture.volumes.register(&mut registry);
    let text = isopod_node_pod::metrics::text(&[&registry]).unwrap();
    let labels = r#"operation_name="volume_mount",volume_plugin="kubernetes.io/host-path""#;
    assert!(text.contains(&format!("storage_operation_errors_total{{{labels}}} 1\n")), "{text}");
}

#[tokio::test]
async fn a_sub_path_of_a_variable_without_a_value_is_not_the_whole_volume() {
    let fixture = Fixture::new();
    for (expression, is_mounted) in
        [("$(POD)", true), ("$$(POD)", true), ("$(EMPTY)", false), ("a/$(NONE)", false)]
    {
        let mounts = json!([{"name": "v", "mountPath": "/v", "subPathExpr": expression}]);
        let mounted = fixture.mounts(json!([{"name": "v", "emptyDir": {}}]), mounts).await;
        assert_eq!(mounted.is_ok(), is_mounted, "{expression}");
    }
}

#[tokio::test]
async fn single_files_share_a_parent_directory_that_hides_no_other() {
    let fixture = Fixture::new();
    let volumes = json!([{"name": "e", "emptyDir": {}}, {"name": "d", "downwardAPI": {"items": [
        {"path": "name", "fieldRef": {"fieldPath": "metadata.name"}},
        {"path": "in/ip", "fieldRef": {"fieldPath": "status.podIP"}}]}}]);
    let part = |part: &str, at: &str| json!({"name": "d", "subPath": part, "mountPath": at});
    let wanted =
        json!([part("name", "/etc/a"), part("in", "/etc/in"), part("name", "/c"), part("in/ip", "/etc/b")]);
    // The second iteration simulates a container restart.
    for _ in 0..2 {
        let mounts = fixture.mounts(volumes.clone(), wanted.clone()).await.unwrap();
        let seen: Vec<_> = mounts.iter().map(|mount| mount.guest_path.as_str()).collect();
        assert_eq!(seen, ["/", "/etc", "/etc/in"]);
        assert!(mounts.iter().all(|mount| mount.access == Access::ReadOnly));
        let read = |index: usize, name: &str| fs::read_to_string(mounts[index].host_path.join(name)).unwrap();
        assert_eq!([read(0, "c"), read(1, "a"), read(1, "b")], ["p", "p", "127.42.0.7"]);
        assert_eq!(fs::read_dir(&mounts[1].host_path).unwrap().count(), 2);
    }
    for at in ["/data/a", "/data/deep/a", "/dev/a"] {
        let wanted = json!([part("name", at), {"name": "e", "mountPath": "/data/"}]);
        let refused = fixture.mounts(volumes.clone(), wanted).await.unwrap_err();
        assert!(refused.contains("cannot mount inside another mount"), "{refused}");
    }
}

#[tokio::test]
async fn a_mount_path_has_one_spelling() {
    let fixture = Fixture::new();
    for (path, want) in [
        ("/opt/", "/opt"),
        ("/a//b", "/a/b"),
        ("/a/./b", "/a/b"),
        ("data", "/data"),
        ("/../a/../b", "/b"),
        ("/", "/"),
    ] {
        let mounts = json!([{"name": "v", "mountPath": path}]);
        let mounts = fixture.mounts(json!([{"name": "v", "emptyDir": {}}]), mounts).await.unwrap();
        assert_eq!(mounts[0].guest_path, want);
    }
}

#[tokio::test]
async fn a_mount_is_listed_in_the_one_around_it_but_never_behind_a_link() {
    let (fixture, outside) = (Fixture::new(), TempDir::new().unwrap());
    let volumes = json!([{"name": "a", "emptyDir": {}}, {"name": "b", "emptyDir": {}}]);
    let wanted = |at: &str| json!([{"name": "b", "mountPath": at}, {"name": "a", "mountPath": "/e"}]);
    let mounts = fixture.mounts(volumes.clone(), wanted("/e/deep/conf")).await.unwrap();
    assert!(mounts[0].host_path.join("deep/conf").is_dir());
    std::os::unix::fs::symlink(outside.path(), mounts[0].host_path.join("out")).unwrap();
    fixture.mounts(volumes, wanted("/e/out/conf")).await.unwrap();
    assert_eq!(fs::read_dir(outside.path()).unwrap().count(), 0);
}

#[test]
fn the_place_of_another_mount_outlasts_a_change() {
    let directory = TempDir::new().unwrap();
    fs::create_dir(directory.path().join("place")).unwrap();
    atomic_writer::replace(directory.path(), &files(&[("a", "1")]), None).unwrap();
    assert!(directory.path().join("place").is_dir());
}

#[tokio::test]
async fn a_sub_path_that_names_no_key_is_an_empty_directory_until_there_is_one() {
    let fixture = Fixture::new();
    let volumes = |path: &str| json!([{"name": "d", "downwardAPI": {"items": [{"path": path, "fieldRef": {"fieldPath": "metadata.name"}}]}}]);
    let wanted = json!([{"name": "d", "mountPath": "/etc/key", "subPath": "key"}]);
    let mounts = fixture.mounts(volumes("other"), wanted.clone()).await.unwrap();
    assert_eq!(fs::read_dir(&mounts[0].host_path).unwrap().count(), 0);
    let mounts = fixture.mounts(volumes("key"), wanted).await.unwrap();
    assert_eq!(fs::read_to_string(mounts[0].host_path.join("key")).unwrap(), "p");
}

#[tokio::test]
async fn a_container_starts_again_with_the_last_files_of_an_object_that_cannot_be_had() {
    let fixture = Fixture::new();
    let item = json!({"path": "name", "fieldRef": {"fieldPath": "metadata.name"}});
    let wanted = json!([{"name": "v", "mountPath": "/all"}, {"name": "v", "mountPath": "/one/name", "subPath": "name"}]);
    // There is no API, so the first files come from elsewhere.
    let gone = json!([{"name": "v", "configMap": {"name": "gone"}}]);
    fixture.mounts(gone.clone(), wanted.clone()).await.unwrap_err();
    fixture.mounts(json!([{"name": "v", "downwardAPI": {"items": [item]}}]), wanted.clone()).await.unwrap();
    let mounts = fixture.mounts(gone, wanted).await.unwrap();
    let read: Vec<_> =
        mounts.iter().map(|mount| fs::read_to_string(mount.host_path.join("name")).unwrap()).collect();
    assert_eq!(read, ["p", "p"]);
    assert_eq!(due(&fixture.volumes.table).await, ["v"], "it is tried again");
}

#[test]
fn files_have_the_mode_that_was_asked_for() {
    use std::os::unix::fs::MetadataExt as _;
    let directory = TempDir::new().unwrap();
    let files = [("a".to_owned(), FileContent { mode: 0o777, ..file("") })].into_iter().collect();
    atomic_writer::replace(directory.path(), &files, None).unwrap();
    assert_eq!(fs::metadata(directory.path().join("a")).unwrap().mode() & 0o7777, 0o777);
}

/// The names of the volumes that are due now.
async fn due(table: &Table) -> Vec<String> {
    let mut due: Vec<_> = match tokio::time::timeout(std::time::Duration::ZERO, table.due()).await {
        Ok(due) => due.iter().map(|made| made.name().to_owned()).collect(),
        Err(_) => Vec::new(),
    };
    due.sort();
    due
}

#[tokio::test]
async fn what_changes_makes_its_volumes_due_until_the_pod_is_gone() {
    let fixture = Fixture::new();
    let table = fixture.volumes.table.clone();
    let volumes = json!([
        {"name": "one", "configMap": {"name": "a"}},
        {"name": "two", "projected": {"sources": [{"configMap": {"name": "a"}}, {"secret": {"name": "s"}}]}},
        {"name": "d", "downwardAPI": {"items": [{"path": "l", "fieldRef": {"fieldPath": "metadata.labels"}}]}},
    ]);
    for name in ["one", "two", "d"] {
        // Projected volumes fail without an API, but their objects are still tracked from now on.
        fixture.mounts(volumes.clone(), json!([{"name": name, "mountPath": "/v"}])).await.ok();
    }
    let object = |reference| ("ns".to_owned(), reference);
    let map = object(Reference::ConfigMap("a".into()));
    table.object_changed(&map);
    table.object_changed(&map);
    assert_eq!(due(&table).await, ["one", "two"]);
    table.object_changed(&object(Reference::Secret("s".into())));
    assert_eq!(due(&table).await, ["two"]);
    for other in [object(Reference::Secret("a".into())), ("other".into(), Reference::ConfigMap("a".into()))] {
        table.object_changed(&other);
    }
    assert_eq!(due(&table).await, Vec::<String>::new());

    let pod = |label: &str| {
        let pod = json!({"metadata": {"name": "p", "namespace": "ns", "uid": "u", "labels": {"a": label}},
                         "spec": {"containers": [{"name": "c"}], "volumes": volumes}});
        Arc::new(serde_json::from_value::<Pod>(pod).unwrap())
    };
    fixture.volumes.pod_changed(&pod("b"));
    assert_eq!(due(&table).await, Vec::<String>::new());
    fixture.volumes.pod_changed(&pod("new"));
    assert_eq!(due(&table).await, ["d", "one", "two"]);

    table.object_changed(&map);
    let volumes = fixture.volumes.clone();
    tokio::task::spawn_blocking(move || volumes.remove_pod("u")).await.unwrap().unwrap();
    table.object_changed(&map);
    assert_eq!(due(&table).await, Vec::<String>::new());
}

#[test]
fn a_token_is_replaced_when_most_of_its_life_is_over() {
    let volume = |sources: Value| -> Volume {
        serde_json::from_value(json!({"name": "v", "projected": {"sources": sources}})).unwrap()
    };
    let token = |seconds: i64| json!({"serviceAccountToken": {"path": "t", "expirationSeconds": seconds}});
    for (sources, expected) in [
        (json!([]), None),
        (json!([{"secret": {"name": "s"}}]), None),
        (json!([token(1000)]), Some(800)),
        (json!([token(7200), token(600)]), Some(480)),
        (json!([token(10_000_000)]), Some(24 * 3600)),
    ] {
        let after = content::renew_after(&volume(sources.clone())).map(|after| after.as_secs());
        assert_eq!(after, expected, "{sources}");
    }
}

/// An API with one claim, whose volume is in `directory`.
fn one_claim(directory: &Path) -> kube::Client {
    let claim = json!({"metadata": {"name": "data", "namespace": "ns", "uid": "c"}, "spec": {"volumeName": "pv"},
                       "status": {"phase": "Bound"}});
    let volume =
        json!({"metadata": {"name": "pv"}, "spec": {"claimRef": {"uid": "c"}, "local": {"path": directory}}});
    let service = tower::service_fn(move |request: http::Request<kube::client::Body>| {
        let is_claim = request.uri().path().contains("/persistentvolumeclaims/");
        let response = if is_claim { claim.to_string() } else { volume.to_string() };
        let body = http_body_util::Full::new(bytes::Bytes::from(response));
        async move { Ok::<_, std::convert::Infallible>(http::Response::new(body)) }
    });
    kube::Client::new(service, "default")
}

#[tokio::test]
async fn volumes_are_counted_as_long_as_their_pod_is_there() {
    let disk = TempDir::new().unwrap();
    let fixture = Fixture::with(one_claim(disk.path()));
    let volumes = json!([
        {"name": "c", "persistentVolumeClaim": {"claimName": "data"}},
        {"name": "d", "downwardAPI": {"items": []}},
        {"name": "e", "emptyDir": {}},
        {"name": "h", "hostPath": {"path": "/nowhere", "type": "Directory"}},
        {"name": "unused", "emptyDir": {}},
    ]);
    for name in ["c", "c", "d", "e", "h"] {
        fixture.mounts(volumes.clone(), json!([{"name": name, "mountPath": "/v"}])).await.ok();
    }
    let VolumeStats { totals, claims } = fixture.volumes.measured().await;
    let totals: Vec<_> =
        totals.iter().map(|(plugin, total)| (plugin.name(), total.wanted, total.ready)).collect();
    let want = [
        ("kubernetes.io/downward-api", 1, 1),
        ("kubernetes.io/empty-dir", 1, 1),
        ("kubernetes.io/host-path", 1, 0),
        ("kubernetes.io/local-volume", 1, 1),
    ];
    assert_eq!(totals, want);
    let [claim] = claims.as_slice() else { panic!("{claims:?}") };
    assert_eq!((claim.namespace.as_str(), claim.name.as_str()), ("ns", "data"));
    assert!(claim.storage.capacity_bytes > 0);
    let volumes = fixture.volumes.clone();
    tokio::task::spawn_blocking(move || volumes.remove_pod("u")).await.unwrap().unwrap();
    let VolumeStats { totals, claims } = fixture.volumes.measured().await;
    assert!(totals.is_empty() && claims.is_empty());
}

/// An API that issues a different token each time.
fn tokens() -> kube::Client {
    let given = Arc::new(std::sync::atomic::AtomicU32::new(0));
    let service = tower::service_fn(move |_: http::Request<kube::client::Body>| {
        let number = given.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let response = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "TokenRequest", "metadata": {}, "spec": {"audiences": []},
                            "status": {"token": format!("token {number}"), "expirationTimestamp": "2026-01-01T00:00:00Z"}});
        let body = http_body_util::Full::new(bytes::Bytes::from(response.to_string()));
        async move { Ok::<_, std::convert::Infallible>(http::Response::new(body)) }
    });
    kube::Client::new(service, "default")
}

/// Mounts a volume with a token of this lifetime.
async fn token_mount(fixture: &Fixture, name: &str, seconds: u32) -> Mount {
    let token = json!({"serviceAccountToken": {"path": "token", "expirationSeconds": seconds}});
    let volumes = json!([{"name": name, "projected": {"sources": [token]}}]);
    fixture.mounts(volumes, json!([{"name": name, "mountPath": "/v"}])).await.unwrap().remove(0)
}

#[tokio::test]
async fn a_token_that_cannot_be_written_names_its_volume_and_is_written_at_the_next_look() {
    let fixture = Fixture::with(tokens());
    let mount = token_mount(&fixture, "kube-api-access-x", 600).await;
    let (filling, pod) = (mount.filling.as_ref().unwrap(), fixture.volumes.folder("u"));
    fs::create_dir_all(&pod).unwrap();
    let in_the_way = pod.join("kube-api-access-x");
    fs::write(&in_the_way, "").unwrap();
    let error = filling.fill().await.unwrap_err();
    assert!(error.starts_with(r#"MountVolume.SetUp failed for volume "kube-api-access-x" : "#), "{error}");
    assert!(error.contains("os error"), "{error}");
    fs::remove_file(in_the_way).unwrap();
    filling.fill().await.unwrap();
    assert_eq!(fs::read_to_string(mount.host_path.join("token")).unwrap(), "token 1");
}

#[tokio::test]
async fn the_refresher_replaces_a_token_that_is_old_though_nothing_has_changed() {
    let fixture = Fixture::with(tokens());
    let mount = token_mount(&fixture, "v", 0).await;
    let refresher = fixture.volumes.refresher(tokens(), Events::new(tokens(), "n").0);
    let replaced = async {
        while !fs::read_to_string(mount.host_path.join("token")).is_ok_and(|token| token == "token 1") {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = refresher.run(tokio_util::sync::CancellationToken::new()) => panic!("nobody ends it"),
        done = tokio::time::timeout(std::time::Duration::from_secs(120), replaced) => done.unwrap(),
    }
    let volumes = fixture.volumes.clone();
    tokio::task::spawn_blocking(move || volumes.remove_pod("u")).await.unwrap().unwrap();
}

#[tokio::test]
async fn a_container_finds_a_new_token_before_the_old_one_ends() {
    let fixture = Fixture::with(tokens());
    let mount = token_mount(&fixture, "v", 600).await;
    let read = || fs::read_to_string(mount.host_path.join("token")).unwrap();
    assert_eq!(read(), "token 0");
    let (table, now) = (&fixture.volumes.table, tokio::time::Instant::now());
    let (wall, seconds) = (jiff::Timestamp::now(), std::time::Duration::from_secs);
    table.renew(now + seconds(470), wall);
    assert_eq!(due(table).await, Vec::<String>::new());
    table.renew(now + seconds(481), wall);
    for made in table.due().await {
        made.make(&fixture.volumes.sources, &fixture.volumes.host).await.unwrap();
    }
    assert_eq!(read(), "token 1");
    // The machine was suspended, or its clock was changed.
    table.renew(now, wall + seconds(3600));
    assert_eq!(due(table).await, ["v"]);
}
