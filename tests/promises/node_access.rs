//! Every member reaches every node.
