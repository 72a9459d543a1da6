//! Nodes survive outages of the control plane.
