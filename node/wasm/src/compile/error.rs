//! The errors of preparing an artifact.

use std::time::Duration;

use isopod_spec::component::{self, InspectError, MissingImport};

/// Why an artifact cannot be run here.
#[derive(Clone, Debug, thiserror::Error)]
pub enum PrepareError {
    /// The string is not a SHA-256 digest.
    #[error("{0:?} is not a digest of the form sha256:<64 hexadecimal digits>")]
    BadDigest(String),
    /// The content does not match the digest.
    #[error("the content has digest {actual}, not {expected}")]
    DigestMismatch {
        /// The requested digest.
        expected: String,
        /// The content's digest.
        actual: String,
    },
    /// The artifact exceeds the node's size limit.
    #[error("the artifact is {bytes} bytes; the limit is {limit}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The node's limit.
        limit: usize,
    },
    /// Neither a component nor a core module.
    #[error("not a WebAssembly binary")]
    NotWasm,
    /// Malformed, or exceeds a limit of the format or the compiler.
    #[error("invalid WebAssembly: {0}")]
    Invalid(String),
    /// Never returned: an unsupported import traps when it is called.
    #[error("the component has imports that this node does not support: {}; rebuild it against supported interfaces", component::listed(.0.iter()))]
    MissingImports(Vec<MissingImport>),
    /// The artifact has no supported entry point.
    #[error(
        "the component has no entry point (wasi:http/incoming-handler@0.2, wasi:http/handler@0.3, wasi:cli/run@0.2 or @0.3, \
         or _start in a core module); it exports {}",
        if .exports.is_empty() { "nothing".to_owned() } else { component::listed(.exports.iter()) }
    )]
    NoEntryPoint {
        /// The names that it exports.
        exports: Vec<String>,
    },
    /// The compiler terminated abnormally, most likely because it ran out of memory.
    #[error("compilation failed (memory limit {mebibytes} MiB): {why}")]
    CompilerFailed {
        /// The compiler's memory limit.
        mebibytes: u64,
        /// How it ended.
        why: String,
    },
    /// Compilation exceeded its time limit.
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
