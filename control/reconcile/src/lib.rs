//! Shared by the controllers and the scheduler: the object cache, the event recorder and the reconcile loop.

pub mod cache;
pub mod events;
pub mod runner;
pub mod volumes;
