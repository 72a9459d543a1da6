//! The errors of preparing an artifact.

use std::time::Duration;

use isopod_spec::component::{self, InspectError, MissingImport};

/// Why an artifact cannot be run here.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PrepareError {
    /// The name is no SHA-256 digest.
    #[error("{0:?} is not a digest of the form sha256:<64 hexadecimal digits>")]
    BadDigest(String),
    /// The bytes are not those that the digest names.
    #[error("the content has digest {actual}, not {expected}")]
    DigestMismatch {
        /// As asked for.
        expected: String,
        /// Of the bytes given.
        actual: String,
    },
    /// Larger than this node compiles.
    #[error("the artifact is {bytes} bytes; the limit is {limit}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The most this node takes.
        limit: usize,
    },
    /// Neither a component nor a core module.
    #[error("not a WebAssembly binary")]
    NotWasm,
    /// Broken, or beyond a limit of the format or of compilation.
    #[error("invalid WebAssembly: {0}")]
    Invalid(String),
    /// Not returned any more: an import that is not offered traps when it is called.
    #[error("the component has imports that this node does not support: {}; rebuild it against supported interfaces", component::listed(.0.iter()))]
    MissingImports(Vec<MissingImport>),
    /// It has no entry point that is known here.
    #[error(
        "the component has no entry point (wasi:http/incoming-handler@0.2, wasi:http/handler@0.3, wasi:cli/run@0.2 or @0.3, \
         or _start in a core module); it exports {}",
        if .exports.is_empty() { "nothing".to_owned() } else { component::listed(.exports.iter()) }
    )]
    NoEntryPoint {
        /// What it exports instead.
        exports: Vec<String>,
    },
    /// The compiler did not come to an end of its own, most likely for want of memory.
    #[error("compilation failed (memory limit {mebibytes} MiB): {why}")]
    CompilerFailed {
        /// What it may take.
        mebibytes: u64,
        /// How it ended.
        why: String,
    },
    /// Compiling takes too long.
    #[error("compilation exceeded its CPU time limit of {0:?}; raise the node's --compile-cpu-seconds")]
    TimedOut(Duration),
}

impl From<InspectError> for PrepareError {
    fn from(error: InspectError) -> Self {
        match error {
            InspectError::NotWasm => Self::NotWasm,
            other => Self::Invalid(other.to_string()),
        }
    }
}
