//! A control plane of several members: joining, leader loss, membership changes, and recovery from losses.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use isopod_tests::client::client;
use isopod_tests::command::{isopod, run, tool};
use isopod_tests::control_plane::{ControlPlane, Server, StartMode, read_until};
use isopod_tests::eventually;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{ListParams, Patch, PatchParams, PostParams};
use tokio::runtime::Runtime;

use super::history::History;

/// Creates ConfigMaps sequentially, rotating through the members, and records which were acknowledged.
pub(crate) struct Load {
    stop: Arc<AtomicBool>,
    writer: std::thread::JoinHandle<Vec<String>>,
}

impl Load {
    /// Each write goes to the next of these kubeconfigs that accepts it, as with a client that has several addresses.
    pub(crate) fn start(names: &'static str, kubeconfigs: Vec<PathBuf>) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let asked = stop.clone();
        let writer = std::thread::spawn(move || {
            let mut acknowledged = Vec::new();
            for number in 0.. {
                if asked.load(Ordering::Relaxed) {
                    break;
                }
                let name = format!("{names}-{number}");
                let kubeconfig = &kubeconfigs[number % kubeconfigs.len()];
                let mut kubectl = Command::new(tool("kubectl"));
                kubectl.env("KUBECONFIG", kubeconfig).args(["create", "configmap", &name]);
                kubectl.env("KUBECACHEDIR", kubeconfig.with_file_name("load-cache"));
                if run(&mut kubectl, "").success {
                    acknowledged.push(format!("configmap/{name}"));
                }
            }
            acknowledged
        });
        Load { stop, writer }
    }

    /// Stops the load and returns the acknowledged names.
    pub(crate) fn end(self) -> Vec<String> {
        self.stop.store(true, Ordering::Relaxed);
        self.writer.join().expect("the writer does not panic")
    }
}

fn config_maps(server: &Server) -> BTreeSet<String> {
    server.kubectl(&["get", "configmaps", "-o", "name"]).ok().lines().map(str::to_owned).collect()
}

#[track_caller]
pub(crate) fn assert_kept(server: &Server, acknowledged: &[String]) {
    assert!(!acknowledged.is_empty());
    let kept = config_maps(server);
    let lost: Vec<_> = acknowledged.iter().filter(|name| !kept.contains(*name)).collect();
    assert!(lost.is_empty(), "acknowledged and gone at {}: {lost:?}", server.name());
}

#[test]
fn every_member_serves_reads_writes_and_watches() {
    let plane = ControlPlane::start(3);
    let [one, two, three] = &plane.servers[..] else { panic!("three were started") };
    let mut watch = three
        .kubectl_command()
        .args(["get", "configmaps", "--watch", "-o", "name", "--request-timeout=120s"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("kubectl starts");
    let mut stdout = watch.stdout.take().expect("standard output is piped");
    // The watch continues from the list that has printed this, so it must see every later write.
    read_until(&mut stdout, |text| text == "configmap/kube-root-ca.crt\n");
    for (index, server) in plane.servers.iter().enumerate() {
        server.kubectl(&["create", "configmap", &format!("from-{index}")]).ok();
        // A write that a member has acknowledged can be read from it immediately.
        server.kubectl(&["get", "configmap", &format!("from-{index}")]).ok();
    }
    one.kubectl(&["create", "configmap", "last"]).ok();
    let seen = read_until(&mut stdout, |text| text.ends_with("configmap/last\n"));
    assert_eq!(seen, "configmap/from-0\nconfigmap/from-1\nconfigmap/from-2\nconfigmap/last\n");
    watch.kill().and_then(|()| watch.wait()).expect("kubectl can be ended");
    eventually("all members have all", || {
        let missing = plane.servers.iter().find(|server| config_maps(server).len() != 5);
        missing.map_or(Ok(()), |server| Err(format!("{} has {:?}", server.name(), config_maps(server))))
    });
    // Controllers act regardless of which member receives the request.
    two.kubectl(&["create", "deployment", "d", "--image=registry.local/none:v1"]).ok();
    eventually("the deployment has a pod", || {
        let pods = three.kubectl(&["get", "pods", "-o", "name"]).ok();
        if pods.lines().count() == 1 { Ok(()) } else { Err(pods) }
    });
    let list = two.isopod(&["member", "list"]).ok();
    assert_eq!(list.matches("voter").count(), 3, "{list}");
    assert_eq!(list.matches("yes").count(), 1, "{list}");
    let metrics = one.kubectl(&["get", "--raw", "/metrics"]).ok();
    assert!(metrics.contains("isopod_peer_connected{member=\"2\"} 1"), "{metrics}");
    let all = [one, two, three].map(|server| server.kubectl(&["get", "--raw", "/metrics"]).ok()).concat();
    assert!(all.contains("workqueue_adds_total{name="), "the leader tells of its controllers: {all}");
    assert!(one.members().iter().any(|member| member["link"]["connected"] == true));
}

#[test]
fn a_write_is_not_lost_because_its_member_has_not_yet_seen_the_one_before() {
    let plane = ControlPlane::start(3);
    let leader = plane.leader();
    plane.servers[leader].kubectl(&["create", "configmap", "a"]).ok();
    Runtime::new().expect("a runtime").block_on(async {
        let maps = async |at: usize| {
            Api::<ConfigMap>::default_namespaced(client(&plane.servers[at % 3].kubeconfig()).await)
        };
        let (ahead, behind) = (maps(leader).await, [maps(leader + 1).await, maps(leader + 2).await]);
        for (round, behind) in behind.iter().cycle().take(200).enumerate() {
            // To a lagging member, the second patch looks like a no-op.
            for (maps, value) in [(&ahead, "changed"), (behind, "as before")] {
                let patch = Patch::Merge(serde_json::json!({"data": {"k": value}}));
                maps.patch("a", &PatchParams::default(), &patch).await.expect("it is written");
            }
            let data = ahead.get("a").await.expect("it is there").data.unwrap_or_default();
            assert_eq!(data["k"], "as before", "round {round}");
        }
    });
}

#[test]
fn a_cluster_grows_under_load_and_loses_nothing_when_its_leader_is_killed() {
    let mut plane = ControlPlane::start(1);
    let load = Load::start("growing", vec![plane.servers[0].kubeconfig()]);
    plane.grow();
    plane.grow();
    let acknowledged = load.end();
    for server in &plane.servers {
        server.kubectl(&["create", "configmap", &format!("all-{}", server.name())]).ok();
        assert_kept(server, &acknowledged);
    }

    let leader = plane.leader();
    let others: Vec<_> = plane
        .servers
        .iter()
        .enumerate()
        .filter(|(at, _)| *at != leader)
        .map(|(_, s)| s.kubeconfig())
        .collect();
    let load = Load::start("failing", others);
    plane.servers[leader].kill();
    let next = eventually("another member leads", || match plane.leader() {
        next if next != leader => Ok(next),
        _ => Err("those that are left do not know of the loss yet".to_owned()),
    });
    plane.servers[next].kubectl(&["create", "configmap", "after-the-kill"]).ok();
    plane.servers[leader].restart(&[]);
    plane.servers[next].await_voters(3);
    let acknowledged = load.end();
    plane.servers[leader].kubectl(&["create", "configmap", "back"]).ok();
    for server in &plane.servers {
        assert_kept(server, &acknowledged);
    }
}

#[test]
fn leadership_is_handed_over_and_members_are_removed() {
    let mut plane = ControlPlane::start(3);
    let leader = plane.leader();
    let other = plane.servers[(leader + 1) % 3].name();
    let said = plane.servers[leader].isopod(&["member", "transfer-leader", &other]).ok();
    assert!(said.contains(&format!("({other}) is now the leader")), "{said}");
    let leader = plane.leader();
    assert_eq!(plane.servers[leader].name(), other);

    // Remove the leader: it transfers leadership, is removed, and exits with an error that says so.
    let asked = &plane.servers[(leader + 1) % 3];
    let outcome = asked.isopod(&["member", "remove", &other]);
    assert!(outcome.stderr.contains("2 voting members tolerate the loss of 0"), "{}", outcome.stderr);
    outcome.ok();
    assert!(!plane.servers[leader].await_exit());
    let log = plane.servers[leader].log();
    assert!(log.contains("was removed from the cluster"), "{log}");
    let removed = plane.servers.remove(leader);
    plane.servers[0].await_voters(2);

    // It cannot rejoin with its old data directory.
    let error = Server::start(removed.data_dir(), &StartMode::Resume(Vec::new()));
    if let Ok(mut server) = error {
        assert!(!server.await_exit());
    }
    // A new member replaces it, and does not reuse its ID.
    plane.grow();
    let ids: Vec<_> = plane.servers[0].members().iter().map(|member| member["id"].as_u64()).collect();
    assert!(ids.contains(&Some(4)), "{ids:?}");
    let error = plane.servers[0].isopod(&["member", "remove", "nobody"]).err();
    assert!(error.contains("no member has the name or ID \"nobody\""), "{error}");
}

#[test]
fn the_last_member_and_a_quorum_cannot_be_removed() {
    let mut plane = ControlPlane::start(1);
    let error = plane.servers[0].isopod(&["member", "remove", "1"]).err();
    assert!(error.contains("member 1 is the last voter"), "{error}");
    plane.grow();
    plane.grow();
    plane.servers[2].kill();
    let name = plane.servers[2].name();
    eventually("the loss is noticed", || {
        let silent = plane.servers[0].members().into_iter().find(|member| member["state"] == "silent");
        silent.map(drop).ok_or_else(|| "not yet".to_owned())
    });
    let error = plane.servers[0].isopod(&["member", "remove", "2"]).err();
    assert!(error.contains(&format!("would be unreachable ({name})")), "{error}");
    plane.servers[0].isopod(&["member", "remove", &name]).ok();
    plane.servers[0].await_voters(2);
}

#[test]
fn a_rejected_join_reports_the_reason_and_harms_nothing() {
    let plane = ControlPlane::start(1);
    let founder = &plane.servers[0];
    let (api, dir) = (founder.api(), plane.new_dir());
    let refused = |begin: StartMode| {
        let error = Server::start(&dir, &begin).map(|server| server.name()).expect_err("it is refused");
        assert!(!dir.exists(), "a start that failed leaves nothing behind");
        error
    };
    let join = |server: &str, token: &str| StartMode::Join(server.to_owned(), token.to_owned());

    let error = refused(StartMode::Resume(Vec::new()));
    assert!(error.contains("--init") && error.contains("--join"), "{error}");
    let error = refused(join(&api, "nonsense"));
    assert!(error.contains("isopod token create"), "{error}");
    let token = founder.token();
    let (id, rest) = token.split_once('.').expect("a token has dots");
    let hash = rest.split_once('.').expect("a token has two dots").1;
    let error = refused(join(&api, &format!("{id}.aaaaaaaaaaaaaaaa.{hash}")));
    assert!(error.contains("unknown token"), "{error}");
    let node = founder.isopod(&["token", "create", "--role", "node"]).ok();
    let error = refused(join(&api, node.trim()));
    assert!(error.contains("not for a server"), "{error}");
    let short = founder.isopod(&["token", "create", "--role", "server", "--ttl", "1s"]).ok();
    eventually("the token expires", || {
        let list = founder.isopod(&["token", "list"]).ok();
        if list.contains("(expired)") { Ok(()) } else { Err(list) }
    });
    let error = refused(join(&api, short.trim()));
    assert!(error.contains("expired at"), "{error}");
    let error = refused(join("no-such-host.invalid:6443", &token));
    assert!(error.contains("cannot resolve no-such-host.invalid:6443"), "{error}");
    let error = refused(join("127.0.0.1:1", &token));
    assert!(error.contains("cannot connect to 127.0.0.1:1"), "{error}");

    let foreign = ControlPlane::start(1);
    let error = refused(join(&api, &foreign.servers[0].token()));
    assert!(error.contains("does not match the hash in the token"), "{error}");

    // The failed attempts have not consumed the token, which works once.
    let joined = Server::start(&dir, &join(&api, &token)).expect("it joins");
    founder.await_voters(2);
    let error = Server::start(&plane.new_dir(), &join(&api, &token)).map(|server| server.name());
    assert!(error.as_ref().is_err_and(|error| error.contains("already used")), "{error:?}");
    assert_eq!(founder.members().len(), 2);
    drop(joined);
}

#[test]
fn a_member_that_lost_its_store_is_sent_everything_again() {
    let mut plane = ControlPlane::start(3);
    plane.servers[0].kubectl(&["create", "configmap", "kept"]).ok();
    let history = History::begin(&plane.servers);
    let lost = (plane.leader() + 1) % 3;
    let asked = (lost + 1) % 3;
    plane.servers[lost].kill();
    fs::remove_dir_all(plane.servers[lost].data_dir().join("store")).expect("the store is there");
    plane.servers[lost].restart(&[]);
    plane.servers[asked].await_voters(3);
    plane.servers[lost].kubectl(&["get", "configmap", "kept"]).ok();

    // The same for the first member, which must not create another cluster.
    plane.servers[0].kill();
    fs::remove_dir_all(plane.servers[0].data_dir().join("store")).expect("the store is there");
    plane.servers[0].restart(&["--init"]);
    plane.servers[1].await_voters(3);
    plane.servers[0].kubectl(&["get", "configmap", "kept"]).ok();
    history.end();
}

#[test]
fn the_only_member_does_not_begin_anew_without_its_store_or_with_other_addresses() {
    let mut plane = ControlPlane::start(1);
    plane.servers[0].kubectl(&["get", "service", "kubernetes"]).ok();
    plane.servers[0].kill();
    let dir = plane.servers[0].data_dir().to_owned();
    let refusal = |flags: &[&str]| {
        let flags = flags.iter().map(|flag| (*flag).to_owned()).collect();
        Server::start(&dir, &StartMode::Resume(flags)).err().expect("it does not start")
    };
    let error = refusal(&["--service-cidr", "127.1.0.0/16"]);
    assert!(error.contains("cannot be changed to 127.1.0.0/16"), "{error}");
    fs::remove_dir_all(dir.join("store")).expect("the store is there");
    let error = refusal(&[]);
    assert!(error.contains("has lost its store"), "{error}");
}

#[test]
fn a_member_whose_directory_is_gone_rejoins() {
    let mut plane = ControlPlane::start(3);
    let history = History::begin(&plane.servers);
    // Lose the leader. At its old address, it needs only a token to rejoin.
    let lost = plane.leader();
    let asked = (lost + 1) % 3;
    let (api, token) = (plane.servers[asked].api(), plane.servers[asked].token());
    plane.servers[lost].kill();
    fs::remove_dir_all(plane.servers[lost].data_dir()).expect("the directory is there");
    plane.servers[lost].restart(&["--join", &api, "--token", &token]);
    plane.servers[asked].await_voters(3);
    let ids: Vec<_> = plane.servers[lost].members().iter().map(|member| member["id"].as_u64()).collect();
    assert!(ids.contains(&Some(4)), "it is another member: {ids:?}");
    history.end();

    // At another address it joins as an additional member, and the lost one has to be removed.
    let lost = (plane.leader() + 1) % 3;
    let asked = (lost + 1) % 3;
    let (name, dir) = (plane.servers[lost].name(), plane.servers[lost].data_dir().to_owned());
    plane.servers[lost].kill();
    fs::remove_dir_all(&dir).expect("the directory is there");
    eventually("the loss is noticed", || {
        let members = plane.servers[asked].members();
        if members.iter().any(|m| m["state"] == "silent") { Ok(()) } else { Err(format!("{members:?}")) }
    });
    plane.servers[asked].isopod(&["member", "remove", &name]).ok();
    let begin = StartMode::Join(plane.servers[asked].api(), plane.servers[asked].token());
    plane.servers[lost] = Server::start(&dir, &begin).expect("it joins");
    plane.servers[asked].await_voters(3);
}

#[test]
fn a_member_without_a_quorum_shows_what_it_has_and_refuses_writes() {
    let mut plane = ControlPlane::start(3);
    plane.servers[0].kubectl(&["create", "configmap", "kept"]).ok();
    plane.servers[2].kubectl(&["get", "configmap", "kept"]).ok();
    plane.servers[..2].iter_mut().for_each(Server::kill);
    let runtime = Runtime::new().expect("a runtime can be made");
    runtime.block_on(async {
        let client = client(&plane.servers[2].kubeconfig()).await;
        let maps = Api::<ConfigMap>::namespaced(client, "default");
        let mut map = ConfigMap::default();
        map.metadata.name = Some("new".to_owned());
        // Consistent reads and writes get a retryable error.
        for refused in [
            maps.create(&PostParams::default(), &map).await.map(drop),
            maps.list(&ListParams::default()).await.map(drop),
        ] {
            let Err(kube::Error::Api(status)) = refused else { panic!("{refused:?} without a leader") };
            assert_eq!((status.code, &*status.reason), (503, "ServiceUnavailable"), "{status:?}");
        }
        // Reads that accept stale data are served.
        let list = maps.list(&ListParams::default().match_any()).await.expect("what is here is shown");
        assert!(list.iter().any(|map| map.metadata.name.as_deref() == Some("kept")), "{list:?}");
    });
    plane.servers[2].await_failing_checks(&["raft-quorum", "raft-applied"]);
}

#[test]
fn a_lost_quorum_is_recovered_from_one_member() {
    let mut plane = ControlPlane::start(3);
    plane.servers[1].kubectl(&["create", "configmap", "kept"]).ok();
    plane.servers[0].kubectl(&["get", "configmap", "kept"]).ok();
    plane.servers.iter_mut().for_each(Server::kill);
    plane.servers.truncate(1);
    plane.servers[0].restart(&["--force-new-cluster"]);
    plane.servers[0].await_voters(1);
    plane.servers[0].kubectl(&["get", "configmap", "kept"]).ok();
    plane.servers[0].kubectl(&["create", "configmap", "after"]).ok();
    plane.grow();
    plane.grow();
    plane.servers[2].kubectl(&["get", "configmap", "after"]).ok();
}

#[test]
fn a_snapshot_makes_a_cluster_of_another_size_with_the_same_objects() {
    let mut plane = ControlPlane::start(1);
    let server = &plane.servers[0];
    server.kubectl(&["create", "configmap", "kept", "--from-literal=a=b"]).ok();
    let file = server.data_dir().with_file_name("file.snapshot");
    let path = file.display().to_string();
    let saved = server.isopod(&["snapshot", "save", &path]).ok();
    assert!(saved.contains("saved revision"), "{saved}");
    let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(&file).expect("it is there"));
    assert_eq!(mode & 0o777, 0o600, "it holds every Secret");
    let hash = |file: &str| {
        let status = server.isopod(&["snapshot", "status", file, "-o", "json"]).ok();
        let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
        status["hash"].as_str().expect("a hash").to_owned()
    };

    let dir = plane.new_dir();
    let text = dir.display().to_string();
    // The leftovers of an interrupted restore.
    fs::create_dir_all(dir.join("restore.tmp")).expect("it can be created");
    fs::write(dir.join("restore.tmp/partial.snap"), "").expect("it can be written");
    server.isopod(&["snapshot", "restore", &path, "--data-dir", &text]).ok();
    assert!(!dir.join("restore.tmp").exists() && !dir.join("store/partial.snap").exists());
    let store = fs::read_dir(dir.join("store")).expect("a store was made");
    let mut files = store.map(|file| file.expect("it can be read").path().display().to_string());
    let begins_with = files.find(|file| file.ends_with(".snap")).expect("a store begins with a snapshot");
    assert_eq!(hash(&begins_with), hash(&path));
    let restored = Server::start(&dir, &StartMode::Resume(Vec::new())).expect("it starts");
    restored.await_voters(1);
    let value = restored.kubectl(&["get", "configmap", "kept", "-o", "jsonpath={.data.a}"]).ok();
    assert_eq!(value, "b");
    let error = server.isopod(&["snapshot", "restore", &path, "--data-dir", &text]).err();
    assert!(error.contains("already belongs to a member"), "{error}");

    let bytes = fs::read(&file).expect("it was written");
    fs::write(&file, &bytes[..bytes.len() / 2]).expect("it can be written");
    let other = dir.with_file_name("other");
    for args in [vec!["status", &path], vec!["restore", &path, "--data-dir", other.to_str().expect("text")]] {
        let error = server.isopod(&[&["snapshot"], &args[..]].concat()).err();
        assert!(error.contains(&path), "{error}");
        assert!(!other.exists());
    }

    plane.servers = vec![restored];
    plane.grow();
    plane.grow();
    for server in &plane.servers {
        let value = server.kubectl(&["get", "configmap", "kept", "-o", "jsonpath={.data.a}"]).ok();
        assert_eq!(value, "b", "at {}", server.name());
    }
}

#[test]
fn the_printed_command_adds_a_member_and_an_even_number_is_warned_of() {
    let plane = ControlPlane::start(1);
    let founder = &plane.servers[0];
    let printed = founder.isopod(&["member", "add"]).ok();
    let command: Vec<&str> = printed.split_whitespace().collect();
    let said = |option: &str| {
        let at = command.iter().position(|word| *word == option);
        at.and_then(|at| command.get(at + 1)).unwrap_or_else(|| panic!("{option}: {printed}")).to_string()
    };
    let joined = Server::start(&plane.new_dir(), &StartMode::Join(said("--join"), said("--token")));
    let joined = joined.expect("it joins");
    founder.await_voters(2);
    let warning = "2 voting members tolerate the loss of 0";
    assert!(joined.log().contains(warning), "{}", joined.log());
    // Promoting a member that is already a voter changes nothing.
    let promoted = founder.isopod(&["member", "promote", &joined.name()]);
    assert!(promoted.stderr.contains(warning), "{}", promoted.stderr);
    assert!(promoted.ok().contains(&format!("({}) is now a voter", joined.name())));
    let error = founder.isopod(&["member", "promote", "nobody"]).err();
    assert!(error.contains("no member has the name or ID \"nobody\""), "{error}");
}

#[test]
fn a_learner_that_lacks_something_is_not_made_a_voter_even_on_request() {
    let plane = ControlPlane::start(3);
    let (leader, dir) = (&plane.servers[plane.leader()], plane.new_dir());
    // The member is admitted, and exits as soon as it needs more space than its first few files.
    let mut limited = Command::new("prlimit");
    limited.arg("--fsize=100000").arg(isopod()).args(["server", "--join", &leader.api()]);
    limited.args(["--token", &leader.token(), "--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"]);
    let refused = run(limited.arg("--data-dir").arg(&dir), "");
    assert!(!refused.success, "{}", refused.stdout);
    let learner = eventually("the member is a learner", || {
        let members = leader.members();
        let learner = members.iter().find(|member| member["role"] == "learner").cloned();
        learner.ok_or_else(|| format!("{members:?} {}", refused.stderr))
    });
    let name = learner["name"].as_str().expect("a member has a name");
    let error = leader.isopod(&["member", "promote", name]).err();
    assert!(error.contains("wait until it has caught up"), "{error}");

    // The others continue without it, and it participates as soon as it can.
    leader.kubectl(&["create", "configmap", "meanwhile"]).ok();
    let begun = Server::start(&dir, &StartMode::Resume(Vec::new())).expect("it starts");
    leader.await_voters(4);
    begun.kubectl(&["get", "configmap", "meanwhile"]).ok();
}
