//! Isopod's replicated, revisioned key-value store.
//!
//! Keys and values are bytes; this crate is independent of Kubernetes. Every committed transaction that changes
//! something gets the next [`Revision`]. State lives in memory in a persistent ordered map, so a [`Snapshot`]
//! is a cheap clone; durability is a Raft log on disk with one `fdatasync` per batch.
//!
//! Callers hold a [`Store`]; the [`Driver`] it was opened with must be running for writes to commit.
//!
//! ```
//! use isopod_raft_store::{Compare, Config, KeyRange, Op, Revision, Store, Txn};
//! use tokio_util::sync::CancellationToken;
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let directory = tempfile::tempdir()?;
//! let (store, driver) = Store::open(Config::new(directory.path())).await?;
//! let shutdown = CancellationToken::new();
//! let running = tokio::spawn(driver.run(shutdown.clone()));
//!
//! let create = Txn {
//!     compares: vec![Compare::Absent("/a/key".into())],
//!     ops: vec![Op::Put("/a/key".into(), "value".into())],
//! };
//! let answer = store.propose(create).await?;
//! assert!(answer.held());
//! assert_eq!(store.snapshot().get(b"/a/key").map(|entry| entry.modified), Some(answer.revision));
//!
//! let mut watch = store.watch(KeyRange::prefix("/a/"), Revision::FIRST)?;
//! assert_eq!(watch.next().await?[0].revision, answer.revision);
//!
//! shutdown.cancel();
//! running.await??;
//! # Ok(())
//! # }
//! ```
//!
//! The write path: [`Store::propose`] puts the transaction into the inbox. The driver's thread batches all queued
//! transactions into one Raft entry, writes it to the log and syncs. Once a quorum has it, the state machine applies it,
//! the new state becomes visible, the responses are sent and the watchers of those keys are woken. A follower forwards the
//! transaction to the leader, and responds once it has applied it locally.
//!
//! | module | purpose |
//! |---|---|
//! | `store`, `watch`, `command`, `state` | the public API |
//! | `machine` | `apply`: pure, deterministic |
//! | `index` | secondary index from terms to keys |
//! | `history` | the shared recent changes behind watches and past states |
//! | `member` | Raft without threads or clock: inputs → data to sync, apply and send |
//! | `driver`, `worker`, `inbox` | the threads around it |
//! | `log`, `snapshot_file`, `open` | files: format, recovery |
//! | `backup` | saving, restoring, and recovery after the quorum is lost |
//! | `disk` | the file operations, behind a trait |
//! | `transport` | messages between members: the transport trait and the wire format |
//! | `membership` | voters, learners and membership changes |
//! | `state_hash` | the hash by which members compare their states |

mod backup;
pub mod command;
mod config;
pub mod disk;
mod driver;
mod error;
mod event;
#[doc(hidden)]
pub mod fuzz;
mod history;
mod inbox;
mod index;
mod keyspace;
mod log;
mod machine;
mod member;
mod membership;
mod mutant;
mod open;
mod position;
mod raft_logger;
mod shared;
#[cfg(test)]
mod simulation;
mod snapshot_file;
pub mod state;
mod state_hash;
pub mod store;
mod timing;
pub mod transport;
pub mod watch;
mod wire;
mod worker;

pub use backup::{Saved, create_from, inspect, recover, recover_disk, restore};
pub use command::{Compare, Op, Procedure, Txn, TxnResponse};
pub use config::Config;
pub use driver::Driver;
pub use error::{
    BackupError, DriverError, MembershipError, OpenError, ProposeError, ReadError, TransferError,
};
pub use index::IndexFn;
#[doc(hidden)]
pub use index::IndexFn as Terms;
pub use membership::{
    ClusterId, Contact, Founding, Leadership, MemberId, Members, MembershipChange, Progress,
};
pub use state::{Entry, KeyRange, Revision, Snapshot};
pub use store::{Status, Store};
pub use timing::{Timing, TimingError};
pub use watch::{Event, EventKind, Watch, WatchEnd};
