//! Tests of the repair of damaged and missed blobs.

use std::io::Read as _;

use super::*;

/// A member whose copy of the layer is damaged, and another with an intact copy.
async fn damaged() -> (Fixture, Fixture, Digest) {
    let (mut own, near) = (fixture(Limits::default()).await, fixture(Limits::default()).await);
    own.registry = own.with_peers(vec![Some(near.registry.clone())]);
    own.push_app("v1").await;
    let digest = Digest::of(b"\0asm");
    std::fs::write(own.registry.blobs.path(&digest), "\0asn").expect("written");
    (own, near, digest)
}

/// Runs the member's repair until it has an intact copy of the layer.
async fn repairs(member: &Fixture, meanwhile: impl Future<Output = ()>) {
    let path = member.registry.blobs.path(&Digest::of(b"\0asm"));
    let (_members, unchanged) = tokio::sync::watch::channel(Default::default());
    let repaired = async {
        // The first round has begun by now, and finds nothing to do.
        member.store.linearizable().await.expect("it leads");
        tokio::time::sleep(Duration::from_millis(200)).await;
        meanwhile.await;
        while std::fs::read(&path).ok().as_deref() != Some(b"\0asm") {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    tokio::select! {
        () = member.registry.clone().keep_complete(unchanged, CancellationToken::new()) => unreachable!(),
        waited = tokio::time::timeout(Duration::from_secs(60), repaired) => waited.expect("it is repaired"),
    }
}

#[tokio::test]
async fn a_client_gets_another_copy_of_a_damaged_blob() {
    let (own, _near, digest) = damaged().await;
    assert_eq!(text(own.send("GET", &format!("/v2/app/blobs/{digest}"), &[], b"").await).await, "\0asm");
    assert_eq!(std::fs::read(own.registry.blobs.path(&digest)).expect("it is there"), b"\0asm");
}

#[tokio::test]
async fn a_backup_gets_another_copy_of_a_damaged_blob() {
    let (own, _near, digest) = damaged().await;
    let (mut file, _) = own.registry.open_blob(&digest).await.expect("opens").expect("a member has it");
    let mut content = Vec::new();
    file.read_to_end(&mut content).expect("reads");
    assert_eq!(content, b"\0asm");
}

#[tokio::test]
async fn the_only_copy_of_a_damaged_blob_is_not_served_and_can_be_pushed_again() {
    let (mut own, _near, digest) = damaged().await;
    own.registry = own.with_peers(Vec::new());
    let path = format!("/v2/app/blobs/{digest}");
    for method in ["GET", "HEAD"] {
        assert_eq!(own.send(method, &path, &[], b"").await.status(), StatusCode::NOT_FOUND);
    }
    own.push_blob(b"\0asm").await;
    assert_eq!(text(own.send("GET", &path, &[], b"").await).await, "\0asm");
}

#[tokio::test]
async fn damage_that_another_member_finds_is_repaired() {
    let (own, _near, digest) = damaged().await;
    let ask = async {
        let response = own.send("GET", &format!("/v2/app/blobs/{digest}?from=member"), &[], b"").await;
        assert_eq!(response.status(), StatusCode::NOT_FOUND);
    };
    repairs(&own, ask).await;
}

#[tokio::test]
async fn a_member_fetches_the_blobs_of_a_push_that_it_missed() {
    let (mut own, near) = (fixture(Limits::default()).await, fixture(Limits::default()).await);
    own.registry = own.with_peers(vec![Some(near.registry.clone())]);
    let replicate = async {
        near.push_app("v1").await;
        let pushed = near.store.snapshot();
        let range = isopod_raft_store::KeyRange::prefix(crate::keys::MANIFESTS);
        let ops =
            pushed.range(&range).map(|(key, entry)| Op::Put(key.clone(), entry.value.clone())).collect();
        own.store.propose(Txn::of(ops)).await.expect("it is written");
    };
    repairs(&own, replicate).await;
}
