//! Eviction of pods from silent nodes.
