//! WebAssembly artifacts: their form, their imports, and the interfaces that nodes of this version provide.
//!
//! The node checks an artifact before compiling it, and the API server before accepting a pod that could never start.

mod inspect;
mod offer;
mod world;

pub use self::inspect::{Form, Import, InspectError, Outline, inspect};
pub use self::offer::{CANDIDATE_2023_10_18, CANDIDATE_2023_11_10, CANDIDATE_2023_12_05, release_alias};
pub use self::offer::{OFFERED, OFFERS, Offer, WASI_VERSION, WASI3_VERSION, is_among, is_offered, offered};
pub use self::world::{
    MissingImport, Preview, SPIN_1_ADVICE, World, is_spin_1, listed, missing_imports, of_exports,
};

/// The kubelet version that nodes of this release report.
pub const NODE_VERSION: &str = concat!("v1.36.0+isopod-", env!("CARGO_PKG_VERSION"));
