//! Explains an object's state from its owners, pods, events and nodes, for `isopod why` and the dashboard.
//!
//! [`facts`] reads them through a [`Source`]; [`sentences`] is the pure function that turns them into text.

mod explain;
mod gather;
mod policies;
mod ports;

pub use self::explain::sentences;
pub use self::gather::{Facts, Source, facts, items, kind_of, name_of, pod_selector};
