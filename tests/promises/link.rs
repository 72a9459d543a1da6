//! The link between nodes.
