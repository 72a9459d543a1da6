//! Docker pods on separate hosts.
