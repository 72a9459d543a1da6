//! Custom resources: the kinds that users declare with a CustomResourceDefinition.
//!
//! [`definition`] has the rules of the CRD itself, [`names`] detects name conflicts, [`structural`] compiles its
//! schemas, and [`kinds`] turns it into registered kinds, which generic code serves like built-in ones.

mod cel;
mod columns;
mod custom;
mod definition;
mod kinds;
#[cfg(test)]
mod laws;
mod merge;
pub mod names;
mod path;
mod pattern;
mod publish;
pub(crate) mod structural;
#[cfg(test)]
mod tests;

pub use self::cel::admission as expressions;
pub use definition::CLEANUP_FINALIZER;
pub use kinds::{kinds, only_version, preference, stored_kind};
pub(crate) use publish::schema_name;

pub use crate::duration::duration_nanos;
