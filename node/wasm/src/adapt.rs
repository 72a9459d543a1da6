//! Rewrites guest code so that it can always be interrupted (`docs/decisions/0010-bulk-instructions-in-pieces.md`).
//!
//! A guest must not be able to observe the rewriting. `differential` checks that against unmodified wasmtime.

mod checks;
#[cfg(test)]
mod differential;
mod pieces;
mod sections;

pub(super) use self::pieces::in_pieces;

/// Part of the code cache's key. Increment it when the rewriting or the format of [`super::code`] changes.
pub(super) const REVISION: u32 = 5;
