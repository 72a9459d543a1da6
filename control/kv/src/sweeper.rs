//! Deletes the data of namespaces that no longer exist. Runs on the group's leader.

use std::convert::Infallible;
use std::time::Duration;

use isopod_raft_store::{Snapshot, Store};

use crate::command::Action;
use crate::data::{self, Usage};
use crate::{changes, namespace};

/// Catches writes that were in flight when their namespace was deleted, and retries failures.
const PERIOD: Duration = Duration::from_secs(30);

pub(crate) async fn run(control: &Store, store: &Store) -> Infallible {
    let mut leadership = store.leadership();
    loop {
        let state = control.snapshot();
        let is_leader = leadership.borrow_and_update().is_leader;
        if is_leader && let Err(error) = sweep(control, store).await {
            tracing::warn!(error, "cannot delete the key-value data of deleted namespaces; retrying");
        }
        // Cancel-safe: everything is observed again.
        tokio::select! {
            () = changes::after(control, namespace::range(), &state), if is_leader => {}
            () = tokio::time::sleep(PERIOD), if is_leader => {}
            _ = leadership.changed() => {}
        }
    }
}

async fn sweep(control: &Store, store: &Store) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let namespaces: Vec<_> = Usage::all(&store.snapshot()).collect();
    for (uid, Usage { namespace: name, .. }) in namespaces {
        let exists = |state: &Snapshot| {
            namespace::find(state, &name).map(|metadata| metadata.is_some_and(|metadata| metadata.uid == uid))
        };
        // This member may lag behind the creation of the namespace.
        if exists(&control.snapshot())? || exists(&control.linearizable().await?)? {
            continue;
        }
        while store.snapshot().get(&data::usage_key(&uid)).is_some() {
            store.propose(Action::Purge(uid.clone()).into_txn()).await?;
        }
        tracing::info!(namespace = name, "deleted the key-value data of a deleted namespace");
    }
    Ok(())
}
