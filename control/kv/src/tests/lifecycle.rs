//! Founding, losing and replacing the group.

use std::fs;

use isopod_cluster::membership::holds;
use isopod_raft_store::MemberId;
use isopod_spec::key_value::{RECOVER_PATH, RecoverRequest, RecoverResponse};

use super::member::{Member, set};

async fn recover(member: &Member, empty: bool) -> Result<RecoverResponse, String> {
    member.post(RECOVER_PATH, &RecoverRequest { empty }).await
}

#[tokio::test]
async fn the_first_write_founds_the_group_and_a_restart_keeps_it() {
    let member = Member::found().await;
    assert_eq!(member.get("shop", "k").await, Ok(None));
    assert!(recover(&member, true).await.unwrap_err().contains("never been used"));
    assert!(!member.data_path().exists(), "reads create nothing");
    member.write("shop", vec![set("k", "v")]).await;
    let group = member.group().cluster();
    let member = member.restart().await;
    member.await_get("k", Ok(Some("v"))).await;
    assert_eq!(member.group().cluster(), group);
    assert!(recover(&member, true).await.unwrap_err().contains("has a quorum"));
}

#[tokio::test]
async fn lost_data_is_not_replaced_by_an_empty_group_until_an_administrator_says_so() {
    let member = Member::found().await;
    member.write("shop", vec![set("k", "v")]).await;
    let (data, directory) = (member.data_path(), member.stop().await);
    fs::remove_dir_all(data).unwrap();
    let member = Member::start(directory, 1).await;
    member.await_get("k", Err("isopod kv recover --empty")).await;
    assert!(recover(&member, false).await.unwrap_err().contains("is missing"));
    assert_eq!(recover(&member, true).await, Ok(RecoverResponse { member: 1 }));
    member.await_get("k", Ok(None)).await;
}

#[tokio::test]
async fn a_restored_cluster_takes_over_a_copied_directory_or_starts_empty() {
    let old = Member::found().await;
    old.write("shop", vec![set("k", "v")]).await;
    let backup = tempfile::NamedTempFile::new().unwrap();
    old.control.save(backup.reopen().unwrap()).await.unwrap();
    let (data, _directory) = (old.data_path(), old.stop().await);
    for expected in [None, Some("v")] {
        let directory = tempfile::tempdir().unwrap();
        isopod_raft_store::restore(&directory.path().join("store"), backup.path(), MemberId(2)).unwrap();
        if expected.is_some() {
            isopod_fs::rename(&data, &directory.path().join(crate::DIRECTORY)).unwrap();
        }
        let restored = Member::start(directory, 2).await;
        restored.await_get("k", Ok(expected)).await;
        assert_eq!(holds::all(&restored.control.snapshot()), [MemberId(2)].into());
        restored.write("shop", vec![set("k", "new")]).await;
        restored.stop().await;
    }
}

#[tokio::test]
async fn a_newer_format_is_left_alone() {
    let member = Member::found().await;
    member.put(crate::descriptor::KEY, r#"{"version":2}"#.to_owned()).await;
    assert!(member.get("shop", "k").await.unwrap_err().contains("has format 2"));
    assert!(!member.data_path().exists());
}
