//! A watch resumes on another member at its `resourceVersion` after any member failure, and sees every change once and
//! in order. A watch that is too far behind gets 410 Gone.

use std::collections::BTreeMap;
use std::pin::pin;
use std::process::Command;

use futures::TryStreamExt as _;
use isopod_tests::client::client;
use isopod_tests::control_plane::{ControlPlane, Server};
use isopod_tests::observer::{Observer, revision_of};
use isopod_tests::run;
use k8s_openapi::api::core::v1::ConfigMap;
use kube::Api;
use kube::api::{ListParams, PostParams, WatchEvent, WatchParams};
use tokio::runtime::Runtime;

use super::history::History;

#[test]
fn watches_go_on_elsewhere_over_kills_and_restarts_and_see_every_change_once() {
    let mut plane = ControlPlane::start(3);
    let from = newest(&plane.servers[0]);
    let history = History::begin(&plane.servers);
    let mut kubeconfigs: Vec<_> = plane.servers.iter().map(Server::kubeconfig).collect();
    let mut others = Vec::new();
    for _ in 0..2 {
        kubeconfigs.rotate_left(1);
        // These observers stay on a member until its watch ends.
        others.push(Observer::start(history.runtime(), kubeconfigs.clone(), from, usize::MAX));
    }
    for round in 0..4 {
        let leader = plane.leader();
        // One member is killed and one is stopped gracefully; sometimes they are the same.
        let (killed, stopped) = (leader, (leader + round) % 3);
        plane.servers[killed].kill();
        history.await_writes();
        plane.servers[killed].restart(&[]);
        plane.servers[killed].await_voters(3);
        terminate(&mut plane.servers[stopped]);
        history.await_writes();
        plane.servers[stopped].restart(&[]);
        plane.servers[stopped].await_voters(3);
    }
    let seen = history.end();
    assert!(seen.moves > 3, "it was moved {} times", seen.moves);
    for other in others {
        let other = other.end_at(seen.revision);
        assert_eq!(other.compacted, 0);
        let changes: Vec<_> = other.changes.iter().filter(|change| change.revision > from).collect();
        assert_eq!(changes, seen.changes.iter().collect::<Vec<_>>(), "all watches see the same");
    }
}

/// A watch may be arbitrarily slow while its history is retained. The history is also bounded by size, so large objects
/// are compacted soon.
#[test]
fn a_watch_that_is_too_slow_gets_410_and_relists_on_another_member() {
    let plane = ControlPlane::start(3);
    let runtime = Runtime::new().expect("a runtime can be made");
    runtime.block_on(async {
        let mut members = Vec::new();
        for server in &plane.servers {
            members.push(Api::<ConfigMap>::namespaced(client(&server.kubeconfig()).await, "default"));
        }
        let mut from = 0;
        for object in 0..OBJECTS {
            let created = members[0].create(&PostParams::default(), &large(object, 1, 1)).await;
            from = revision_of(&created.expect("it is created"));
        }
        // This watch starts in time, and then reads nothing for a while.
        let slow = watch(&members[1], from).await.expect("its place is there");
        let written = write_until_gone(&members, from).await;
        let place = drain(slow, from, written).await;
        assert!(is_gone(&members[2], place).await, "what it has not seen is not there any more");

        // The client relists on another member, and resumes watching on a third.
        let list = members[2].list(&ListParams::default()).await.expect("a list is answered");
        let version = list.metadata.resource_version.expect("a list has a version");
        let numbers = list.items.iter().filter_map(number_of);
        assert_eq!(numbers.collect::<Vec<_>>(), [written; OBJECTS]);
        let place = version.parse().expect("a number");
        let mut again = pin!(watch(&members[0], place).await.expect("its place is there"));
        replace(&members[1], 0, written + 1).await;
        let event = again.try_next().await.expect("it goes on").expect("there is a change");
        let WatchEvent::Modified(object) = event else { panic!("{event:?} was not asked for") };
        assert_eq!(number_of(&object), Some(written + 1));
    });
}

/// The number of large objects, which are written concurrently.
const OBJECTS: usize = 8;

/// The size of each: close to the limit for a ConfigMap.
const LARGE_BYTES: usize = 1000 << 10;

/// Rounds of writes after the first has been compacted. They exceed what the kernel buffers for a client that does not
/// read, which may be about 40 MB.
const ROUNDS_MORE: u64 = 12;

/// Reads a watch to its end. It must have no gap and must end before the last change. Returns the revision that it
/// reached.
async fn drain(
    slow: impl futures::Stream<Item = kube::Result<WatchEvent<ConfigMap>>>,
    from: u64,
    written: u64,
) -> u64 {
    let (mut slow, mut place, mut seen) = (pin!(slow), from, BTreeMap::new());
    loop {
        match slow.try_next().await {
            Ok(Some(WatchEvent::Modified(object))) => {
                let next = seen.entry(object.metadata.name.clone()).or_insert(1);
                *next += 1;
                assert_eq!(number_of(&object), Some(*next), "there is no gap");
                place = revision_of(&object);
            }
            Ok(Some(WatchEvent::Bookmark(_))) => {}
            Ok(Some(WatchEvent::Error(status))) => {
                assert_eq!(status.code, 410, "{status:?}");
                break;
            }
            Ok(Some(other)) => panic!("{other:?} was not asked for"),
            // The client is expected to reconnect, and gets the 410 then.
            Ok(None) | Err(_) => break,
        }
    }
    assert!(
        seen.values().any(|seen| *seen < written),
        "it saw {seen:?} of {written}, also what was forgotten"
    );
    place
}

async fn watch(
    api: &Api<ConfigMap>,
    from: u64,
) -> Result<impl futures::Stream<Item = kube::Result<WatchEvent<ConfigMap>>> + use<>, kube::Error> {
    api.watch(&WatchParams::default().labels("large=yes").timeout(60), &from.to_string()).await
}

/// Writes until no member has the history after `from`, and some more; returns the number of the last round.
async fn write_until_gone(members: &[Api<ConfigMap>], from: u64) -> u64 {
    let mut last = u64::MAX;
    for round in 2..40 {
        let writes = (0..OBJECTS).map(|object| replace(&members[object % members.len()], object, round));
        futures::future::join_all(writes).await;
        let mut gone = 0;
        for api in members {
            gone += usize::from(last == u64::MAX && is_gone(api, from).await);
        }
        if gone == members.len() {
            last = round + ROUNDS_MORE;
        }
        if round == last {
            return round;
        }
    }
    panic!("so many large writes are still remembered");
}

async fn is_gone(api: &Api<ConfigMap>, from: u64) -> bool {
    let events = match watch(api, from).await {
        Ok(events) => events,
        Err(kube::Error::Api(status)) => return status.code == 410,
        Err(error) => panic!("{error}"),
    };
    let mut events = pin!(events);
    matches!(events.try_next().await, Ok(Some(WatchEvent::Error(status))) if status.code == 410)
}

async fn replace(api: &Api<ConfigMap>, object: usize, number: u64) {
    let wanted = large(object, number, LARGE_BYTES);
    let name = wanted.metadata.name.clone().unwrap_or_default();
    api.replace(&name, &PostParams::default(), &wanted).await.expect("it is written");
}

fn large(object: usize, number: u64, bytes: usize) -> ConfigMap {
    let mut large = ConfigMap::default();
    large.metadata.name = Some(format!("large-{object}"));
    large.metadata.labels = Some(BTreeMap::from([("large".to_owned(), "yes".to_owned())]));
    let data = [("number".to_owned(), number.to_string()), ("ballast".to_owned(), "x".repeat(bytes))];
    large.data = Some(BTreeMap::from(data));
    large
}

fn number_of(object: &ConfigMap) -> Option<u64> {
    object.data.as_ref()?.get("number")?.parse().ok()
}

/// The newest `resourceVersion` on a member.
fn newest(server: &Server) -> u64 {
    let list = server.kubectl(&["get", "--raw", "/api/v1/namespaces/default/configmaps"]).ok();
    let list: serde_json::Value = serde_json::from_str(&list).expect("a list is JSON");
    let version = list["metadata"]["resourceVersion"].as_str().and_then(|version| version.parse().ok());
    version.expect("a list has a version")
}

/// Sends SIGTERM and waits for the exit.
fn terminate(server: &mut Server) {
    run(Command::new("kill").args(["-TERM", &server.pid().to_string()]), "").ok();
    assert!(server.await_exit(), "it was asked to stop: {}", server.log());
}
