//! Stored format 1: logged commands keep their effect, and the descriptor and the key layout keep their meaning.
//!
//! `format-1.txt` must never be edited. The files around these
//! bytes are `raft-store`'s, which has its own fixtures.

use std::sync::Arc;

use isopod_raft_store::transport::Alone;
use isopod_raft_store::{ClusterId, Config, KeyRange, Op, Store, Timing, Txn};
use isopod_spec::key_value::{Read, ReadResult};
use k8s_openapi::ByteString;
use tokio_util::sync::CancellationToken;

use crate::descriptor::{self, Descriptor};
use crate::{command, data};

/// The hexadecimal fields of the lines that start with `kind`.
fn fixture(kind: &str) -> Vec<(Vec<u8>, Vec<u8>)> {
    let text =
        std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/format-1.txt")).unwrap();
    let bytes = |hex: &str| {
        (0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()).collect()
    };
    let lines = text.lines().filter_map(|line| line.strip_prefix(kind)?.trim().split_once('='));
    lines.map(|(key, value)| (bytes(key), bytes(value))).collect()
}

#[tokio::test]
async fn the_commands_of_format_1_produce_the_recorded_state() {
    let directory = tempfile::tempdir().unwrap();
    let config = Config { txn_bytes_max: 1 << 16, segment_bytes: 0, ..Config::new(directory.path()) };
    let opened = Store::open_with_procedure(config, Timing::default(), command::apply, Arc::new(Alone)).await;
    let (store, driver) = opened.unwrap();
    let stop = CancellationToken::new();
    let running = tokio::spawn(driver.run(stop.clone()));
    for (key, value) in fixture("command") {
        store.propose(Txn::of(vec![Op::Put(key.into(), value.into())])).await.unwrap();
    }
    let state = store.snapshot();
    let entries: Vec<_> =
        state.range(&KeyRange::all()).map(|(key, entry)| (key.to_vec(), entry.value.to_vec())).collect();
    assert_eq!(entries, fixture("entry"));
    let read =
        data::read(Some(&state), &data::store_prefix("uid-1", "carts"), &[Read::Get(vec!["n".into()])]);
    assert_eq!(read, [ReadResult::Values(vec![Some(ByteString("-3".into()))])]);
    stop.cancel();
    running.await.unwrap().unwrap();
}

#[test]
fn the_descriptor_of_format_1_is_unchanged() {
    let stored = r#"{"version":1,"group":18446744073709551615,"cluster":7}"#;
    assert_eq!(descriptor::KEY, b"/isopod/key-value");
    assert_eq!(
        Descriptor::put(ClusterId(u64::MAX), ClusterId(7)),
        Op::Put(descriptor::KEY.into(), stored.into())
    );
}
