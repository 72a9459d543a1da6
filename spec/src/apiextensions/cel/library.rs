//! The functions that rules may use: CEL's own, its string, list and math extensions, and Kubernetes' libraries
//! (`k8s.io/apiserver/pkg/cel/library`), one file each. Their types are in `signatures.txt`.

mod format;
mod lists;
mod net;
mod quantity;
mod semver;
mod url;
pub(super) mod value;

use std::sync::{Arc, LazyLock};

use cel::common::types::CelOptional;
use cel::common::value::{CowVal, Val};
use cel::{Env, ExecutionError};

/// The result of a CEL function.
pub(super) type Outcome<'b, 'v> = Result<CowVal<'b, 'v>, ExecutionError>;

static ENV: LazyLock<Arc<Env>> = LazyLock::new(|| {
    let mut env = Env::stdlib();
    for add in [
        cel::extensions::strings,
        cel::extensions::math,
        format::add,
        lists::add,
        net::add,
        quantity::add,
        semver::add,
        url::add,
    ] {
        env.add_extension(add).expect("the names are not taken");
    }
    Arc::new(env)
});

/// The environment of all expressions.
pub(super) fn env() -> Arc<Env> {
    Arc::clone(&ENV)
}

/// Whether `name` is a type name. Types are also values in CEL.
pub(super) fn is_type(name: &str) -> bool {
    ENV.types().find_type(name).is_some()
}

/// Converts an `Option` to a CEL optional.
pub(super) fn optional(value: Option<Box<dyn Val>>) -> Box<dyn Val> {
    Box::new(CelOptional::from(value))
}
