//! Cluster membership, node enrollment and the Raft transport between members.

pub mod membership;
pub mod peers;
pub mod unauthenticated;
