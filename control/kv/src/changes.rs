//! Waiting for a change in the control plane's store.

use isopod_raft_store::{KeyRange, Snapshot, Store, WatchEnd};

/// Returns when the range may have changed since `state`, and never once the store is closed.
pub(crate) async fn after(store: &Store, range: KeyRange, state: &Snapshot) {
    let end = match store.watch(range, state.revision()) {
        Ok(mut watch) => watch.next().await.err(),
        Err(end) => Some(end),
    };
    if matches!(end, Some(WatchEnd::Closed)) {
        std::future::pending().await
    }
}
