//! Tests of pruning, collection, sweeping and backups.

use super::*;
use crate::{catalog, keys, restore_blob};

const WEEK: i64 = 7 * 86_400;

impl Fixture {
    async fn has(&self, repository: &str, manifest: &Value) -> bool {
        let path = format!("/v2/{repository}/manifests/{}", digest_of(manifest));
        self.send("HEAD", &path, &[], b"").await.status() == StatusCode::OK
    }

    fn has_blob(&self, content: &[u8]) -> bool {
        self.registry.blobs.path(&Digest::of(content)).exists()
    }

    async fn prune(&self, query: &str) -> Value {
        body(self.send("POST", &format!("/v2/_isopod/prune?{query}"), &[], b"").await).await
    }

    /// Makes a manifest look as if an earlier release had stored it.
    async fn forget_push(&self, manifest: &Value) {
        self.write(format!("{}app@{}", keys::PUSHES, digest_of(manifest)), &Value::Null).await;
    }

    /// Every manifest has its blobs and its entries.
    fn assert_complete(&self) {
        let snapshot = self.store.snapshot();
        assert!(crate::blobs_in(&snapshot).iter().all(|digest| self.registry.blobs.path(digest).exists()));
        for name in catalog::repositories(&snapshot) {
            let mut children =
                catalog::manifests(&snapshot, &name).into_iter().flat_map(|it| it.parts().children);
            assert!(children.all(|child| catalog::stored(&snapshot, &name, &child.digest).is_some()));
        }
    }
}

#[tokio::test]
async fn displaced_images_are_collected_after_the_retention_time() {
    let fixture = fixture(Limits::default()).await;
    let legacy = fixture.push("app", "v1", b"legacy").await;
    fixture.forget_push(&legacy).await;
    fixture.push("app", "v1", b"legacy").await;
    let mut pushed = Vec::new();
    for (tag, layer) in [("v1", "displaced"), ("v1", "deployed"), ("", "child"), ("v1", "current")] {
        pushed.push(fixture.push("app", tag, layer.as_bytes()).await);
    }
    let [displaced, deployed, child, current] = &pushed[..] else { unreachable!() };
    let mut signature = image(b"current");
    signature["subject"] = entry(current);
    fixture.put(&format!("app/manifests/{}", digest_of(&signature)), &signature).await;
    fixture.put("app/manifests/multi", &index(&[entry(child)])).await;
    let newest = fixture.push("app", "", b"newest").await;
    let history = json!({ "image": format!("registry.local/app@{}", digest_of(deployed)) });
    fixture.write("/history", &history).await;
    let now = keys::now();
    for (time, remains) in [(now, true), (now + WEEK, true), (now + WEEK + 1, false)] {
        fixture.registry.collect(time).await.unwrap();
        assert_eq!(fixture.has("app", displaced).await, remains);
    }
    for kept in [&legacy, deployed, child, current, &signature, &newest] {
        assert!(fixture.has("app", kept).await, "{kept}");
    }
    assert_eq!(fixture.registry.sweep(Duration::from_secs(60)).await.unwrap(), 0);
    assert_eq!(fixture.registry.sweep(Duration::ZERO).await.unwrap(), 9);
    // The retention time restarts whenever the image is referenced again.
    for (week, history) in [(2, &Value::Null), (3, &history), (4, &Value::Null), (6, &Value::Null)] {
        assert!(fixture.has("app", deployed).await);
        fixture.write("/history", history).await;
        fixture.registry.collect(now + week * WEEK).await.unwrap();
    }
    assert!(!fixture.has("app", deployed).await);
    assert_eq!(
        fixture.prune("").await["images"],
        json!([{ "repository": "app", "digest": digest_of(&legacy).as_str() }])
    );
    assert!(!fixture.has_blob(b"legacy"));
    fixture.assert_complete();
}

#[tokio::test]
async fn a_prune_frees_space_at_once_and_keeps_recent_pushes_by_digest() {
    let fixture = fixture(Limits::default()).await;
    let old = fixture.push("app", "v1", b"old").await;
    fixture.push("app", "v1", b"new").await;
    let recent = fixture.push("app", "", b"recent").await;
    assert_eq!(fixture.prune("dryRun=true").await["images"][0]["digest"], digest_of(&old).as_str());
    assert!(fixture.has("app", &old).await);
    assert_eq!(fixture.prune("").await["freedBytes"], 3);
    assert!(fixture.has("app", &recent).await && fixture.has_blob(b"{}") && !fixture.has_blob(b"old"));
    let hold = fixture.registry.hold_blobs();
    assert_eq!(fixture.prune("includeRecent=true").await["freedBytes"], 0);
    let (file, length) = fixture.registry.open_blob(&Digest::of(b"recent")).await.unwrap().unwrap();
    let target = tempfile::tempdir().unwrap();
    assert_eq!(restore_blob(target.path(), Digest::of(b"recent").as_str(), file).unwrap(), length);
    assert!(restore_blob(target.path(), Digest::of(b"recent").as_str(), &b"other"[..]).is_err());
    drop(hold);
    // A manifest that references a released blob withdraws the release.
    assert_eq!(fixture.put("app/manifests/again", &recent).await.status(), StatusCode::CREATED);
    assert!(!catalog::is_released(&fixture.store.snapshot(), &Digest::of(b"recent")));
    assert_eq!(fixture.registry.sweep_released().await.unwrap(), 0);
    fixture.assert_complete();
}

#[tokio::test]
async fn other_members_remove_the_blobs_of_a_deleted_manifest() {
    let mut fixture = fixture(Limits::default()).await;
    let directory = tempfile::tempdir().unwrap();
    let other = Registry::open(directory.path(), fixture.store.clone(), Arc::new(NoPeers), Limits::default())
        .unwrap();
    fixture.registry = fixture.with_peers(vec![Some(other.clone())]);
    let (digest, copy) = (fixture.push_app("v1").await, other.blobs.path(&Digest::of(b"\0asm")));
    fixture.send("DELETE", &format!("/v2/app/manifests/{digest}"), &[], b"").await;
    assert!(copy.exists() && !fixture.has_blob(b"\0asm"));
    let stop = CancellationToken::new();
    let removed = async {
        while copy.exists() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        stop.cancel();
    };
    let both = futures::future::join(other.keep_clean(stop.clone()), removed);
    tokio::time::timeout(Duration::from_secs(60), both).await.unwrap();
}

#[tokio::test]
async fn the_images_of_a_deleted_namespace_and_abandoned_uploads_go() {
    let fixture = fixture(Limits::default()).await;
    fixture.namespace("a", Some(private("1"))).await;
    let image = fixture.push("a/app", "v1", b"layer").await;
    fixture.push_blob(b"abandoned").await;
    assert_eq!(fixture.registry.sweep(Duration::ZERO).await.unwrap(), 0);
    fixture.namespace("a", None).await;
    for week in [0, 2, 4] {
        fixture.registry.collect(keys::now() + week * WEEK).await.unwrap();
    }
    assert!(!fixture.has("a/app", &image).await);
    assert_eq!(fixture.registry.sweep(Duration::ZERO).await.unwrap(), 2 + 5 + 9);
    assert_eq!(fixture.store.snapshot().count(&isopod_raft_store::KeyRange::prefix(keys::ROOT)), 0);
}

#[tokio::test]
async fn a_prune_that_stops_after_any_step_leaves_complete_images() {
    let fixture = fixture(Limits::default()).await;
    for number in 0..40 {
        let child = fixture.push("app", "", &[number]).await;
        fixture.put("app/manifests/v1", &index(&[entry(&child)])).await;
    }
    let mut interruptions = 0;
    while fixture.prune("includeRecent=true&dryRun=true").await["images"] != json!([]) {
        let before = fixture.store.snapshot().revision();
        let mut prune = Box::pin(fixture.prune("includeRecent=true"));
        // Drops the prune as soon as one of its transactions is applied.
        while fixture.store.snapshot().revision() == before && (&mut prune).now_or_never().is_none() {
            tokio::task::yield_now().await;
        }
        drop(prune);
        fixture.registry.sweep_released().await.unwrap();
        fixture.assert_complete();
        interruptions += 1;
    }
    assert!(interruptions > 1);
    assert_eq!(crate::blobs_in(&fixture.store.snapshot()).len(), 2);
}

#[tokio::test]
async fn pushes_and_prunes_at_the_same_time_lose_no_blob() {
    let fixture = fixture(Limits::default()).await;
    for round in 0..30_u8 {
        let displaced = fixture.push("app", "v1", &[round]).await;
        fixture.push("app", "v1", b"current").await;
        let path = format!("copy/manifests/{round}");
        let copy = async {
            tokio::time::sleep(Duration::from_micros(u64::from(round) * 200)).await;
            fixture.put(&path, &displaced).await
        };
        tokio::join!(fixture.prune("repository=app"), copy);
        fixture.assert_complete();
    }
}
