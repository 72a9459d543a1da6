//! The store of one member, through its HTTP API.

mod format;
mod lifecycle;
mod member;

use futures::future::join_all;
use isopod_raft_store::KeyRange;
use isopod_spec::key_value::{
    self, MAX_BATCH_KEYS, MAX_VALUE_BYTES, QUOTA_ANNOTATION, Read, ReadResult, RequestId,
    TOTAL_QUOTA_ANNOTATION, Write, WriteResult,
};
use k8s_openapi::ByteString;
use serde_json::json;

use self::member::{Member, eventually, increment, set};
use crate::command::MAX_SESSIONS;
use crate::data::SESSIONS;

fn swap(key: &str, expected: Option<&str>, value: &str) -> Write {
    let bytes = |text: &str| ByteString(text.into());
    Write::CompareAndSwap { key: key.into(), expected: expected.map(bytes), value: bytes(value) }
}

#[tokio::test]
async fn operations_apply_in_order_and_fail_alone() {
    use WriteResult::{Conflict, Counter, Done, NotACounter};
    let member = Member::found().await;
    let (writes, expected): (Vec<_>, Vec<_>) = [
        (increment("n", 5), Counter(5)),
        (increment("n", -7), Counter(-2)),
        (increment("n", i64::MIN), NotACounter),
        (set("text", "01"), Done),
        (increment("text", 1), NotACounter),
        (swap("text", None, "a"), Conflict),
        (swap("text", Some("01"), ""), Done),
        (swap("text", None, "a"), Conflict),
        (swap("new", Some(""), "a"), Conflict),
        (swap("new", None, "b"), Done),
        (Write::Delete(vec!["new".into(), "missing".into()]), Done),
    ]
    .into_iter()
    .unzip();
    assert_eq!(member.write("shop", writes).await, expected);
    for (key, value) in [("n", Some("-2")), ("text", Some("")), ("new", None)] {
        assert_eq!(member.get("shop", key).await.unwrap().as_deref(), value, "{key}");
    }
    let exists = member.read("shop", vec![Read::Exists("text".into()), Read::Exists("new".into())]).await;
    assert_eq!(exists.unwrap(), [ReadResult::Exists(true), ReadResult::Exists(false)]);
}

#[tokio::test]
async fn concurrent_increments_of_one_key_each_take_one_transaction() {
    let member = Member::found().await;
    let results = join_all((0..200).map(|_| member.write("shop", vec![increment("n", 1)]))).await.concat();
    assert!((1..=200).all(|sum| results.contains(&WriteResult::Counter(sum))), "{results:?}");
    assert_eq!(member.group().status().txns, 200);
}

#[tokio::test]
async fn a_repeated_request_applies_once_also_after_a_restart_or_an_eviction() {
    let member = Member::found().await;
    let id = |session, sequence, since| RequestId { session: [0, session], sequence, since };
    let sum = |sum| Some(vec![WriteResult::Counter(sum)]);
    assert_eq!(member.increment_as(id(0, 1, 0)).await.results, sum(1));
    let member = member.restart().await;
    assert_eq!(member.increment_as(id(0, 1, 0)).await.results, sum(1));
    let second = member.increment_as(id(0, 2, 0)).await;
    assert_eq!(second.results, sum(2));
    assert_eq!(member.increment_as(id(0, 1, 0)).await.results, None, "a late copy of an earlier request");

    let others: Vec<u64> = (1..=MAX_SESSIONS as u64).collect();
    for sessions in others.chunks(64) {
        join_all(sessions.iter().map(|session| member.increment_as(id(*session, 1, second.revision)))).await;
    }
    assert!(member.group().snapshot().count(&KeyRange::prefix(SESSIONS)) <= MAX_SESSIONS);
    let repeated = member.increment_as(id(0, 2, 0)).await;
    assert_eq!(repeated.results, None, "its session is evicted");
    let total = 3 + i64::try_from(MAX_SESSIONS).unwrap();
    assert_eq!(member.increment_as(id(0, 3, repeated.revision)).await.results, sum(total));
}

#[tokio::test]
async fn keys_and_stores_are_listed_in_pages() {
    let member = Member::found().await;
    let pairs = (0..MAX_BATCH_KEYS).map(|number| (format!("{number:04}"), ByteString(Vec::new())));
    member.write("shop", vec![Write::Set(pairs.collect())]).await;
    member.write("shop", vec![set("", "first")]).await;
    let other = json!({ "writes": [set("k", "v")] });
    member.post::<serde_json::Value>(&key_value::write_path("shop", "s.2"), &other).await.unwrap();
    let pages = [None, Some("0998".to_owned())].map(|after| Read::List { after });
    let pages = member.read("shop", pages.into()).await.unwrap();
    assert!(
        matches!(&pages[0], ReadResult::Page { keys, more: true } if keys[0].is_empty() && keys[999] == "0998")
    );
    assert_eq!(pages[1], ReadResult::Page { keys: vec!["0999".into()], more: false });

    let all = member.stores("shop", "").await;
    let summary: Vec<_> = all.stores.iter().map(|store| (store.name.as_str(), store.keys)).collect();
    assert_eq!(summary, [("s.2", 1), ("s", 1001)]);
    assert_eq!(all.used_bytes, all.stores.iter().map(|store| store.used_bytes).sum::<u64>());
    assert_eq!(member.stores("shop", "?after=s.2").await.stores, all.stores[1..]);
}

#[tokio::test]
async fn large_requests_and_responses_are_bounded() {
    let member = Member::found().await;
    let pair = |key: &str, bytes| (key.to_owned(), ByteString(vec![b'x'; bytes]));
    let largest = ["a", "b", "c", "d"].map(|key| pair(key, MAX_VALUE_BYTES - 1));
    assert_eq!(member.write("shop", vec![Write::Set(largest.into())]).await, [WriteResult::Done]);
    let too_large = json!({ "writes": [Write::Set(vec![pair("a", MAX_VALUE_BYTES + 1)])] });
    let refused = member.post::<()>(&key_value::write_path("shop", "s"), &too_large).await.unwrap_err();
    assert!(refused.starts_with("400 value has 1048577 bytes"), "{refused}");

    let get = |count| Read::Get(vec!["a".to_owned(); count]);
    let results = member.read("shop", vec![get(5), get(2), get(1)]).await.unwrap();
    assert!(matches!(&*results, [ReadResult::TooLarge(_), ReadResult::Values(_)]));
}

#[tokio::test]
async fn quotas_refuse_growth_and_allow_shrinking() {
    let member = Member::found().await;
    let is_full =
        |results: Vec<WriteResult>, text| matches!(&*results, [WriteResult::Full(why)] if why.contains(text));
    let value = "x".repeat(700);
    member.put_namespace("shop", "1", json!({ QUOTA_ANNOTATION: "1Ki" })).await;
    assert_eq!(member.write("shop", vec![set("a", &value)]).await, [WriteResult::Done]);
    let batch = Write::Set(vec![
        ("a".into(), ByteString(Vec::new())),
        ("b".into(), ByteString(value.clone().into())),
    ]);
    assert!(is_full(member.write("shop", vec![batch]).await, "quota of namespace shop, 1024 bytes"));
    assert_eq!(member.get("shop", "a").await.unwrap(), Some(value.clone()), "a batch is atomic");

    member.put_namespace("shop", "1", json!({ QUOTA_ANNOTATION: "lots" })).await;
    assert!(is_full(member.write("shop", vec![set("b", "")]).await, "is not a quantity"));
    assert_eq!(member.write("shop", vec![set("a", &value[1..])]).await, [WriteResult::Done]);

    member.put_namespace("other", "2", json!({})).await;
    member.put_namespace("kube-system", "3", json!({ TOTAL_QUOTA_ANNOTATION: "1Ki" })).await;
    assert!(is_full(member.write("other", vec![set("a", &value)]).await, "quota of the cluster"));
    member.write("shop", vec![Write::Delete(vec!["a".into()])]).await;
    assert_eq!(member.write("other", vec![set("a", &value)]).await, [WriteResult::Done]);
}

#[tokio::test]
async fn a_namespace_of_the_same_name_starts_empty_and_the_old_data_is_deleted() {
    let member = Member::found().await;
    member.put_namespace("other", "2", json!({})).await;
    member.write("other", vec![set("k", "stays")]).await;
    let keys_before = member.group().snapshot().count(&KeyRange::prefix("d/"));
    let pairs = (0..MAX_BATCH_KEYS).map(|number| (number.to_string(), ByteString(Vec::new())));
    member.write("shop", vec![Write::Set(pairs.collect())]).await;
    member.write("shop", vec![set("k", "old")]).await;
    member.put_namespace("shop", "3", json!({})).await;
    assert_eq!(member.get("shop", "k").await, Ok(None));
    eventually(async || member.group().snapshot().count(&KeyRange::prefix("d/")) == keys_before).await;
    let total = crate::data::Usage::read(&member.group().snapshot(), crate::data::TOTAL).bytes;
    assert_eq!(total, member.stores("other", "").await.used_bytes);
    assert!(member.get("gone", "k").await.unwrap_err().starts_with("404"));
}

#[tokio::test]
async fn without_disk_space_only_deletes_apply_and_a_retry_keeps_its_outcome() {
    let member = Member::found().await;
    let id = RequestId { session: [0, 1], sequence: 1, since: 0 };
    assert_eq!(member.increment_as(id).await.results, Some(vec![WriteResult::Counter(1)]));
    member.write("shop", vec![set("a", "old"), set("b", "old")]).await;
    member.fill_disk();
    let delete = Write::Delete(vec!["b".into()]);
    let writes = vec![set("a", "new"), delete, increment("n", 1), swap("a", Some("old"), "")];
    let results = member.write("shop", writes).await;
    let is_refused =
        |result: &WriteResult| matches!(result, WriteResult::Full(why) if why.contains("disk space"));
    assert_eq!(results.iter().map(is_refused).collect::<Vec<_>>(), [true, false, true, true], "{results:?}");
    assert_eq!(member.increment_as(id).await.results, Some(vec![WriteResult::Counter(1)]));
    for (key, value) in [("a", Some("old")), ("b", None), ("n", Some("1"))] {
        assert_eq!(member.get("shop", key).await.unwrap().as_deref(), value, "{key}");
    }
    assert_eq!(member.stores("shop", "").await.stores[0].keys, 2);
}
