//! A cluster of several machines.
