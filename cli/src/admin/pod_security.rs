//! The `--pod-security` flag of `dev` and `server`.

use isopod_pod_security::Modes;

/// The cluster's default Pod Security modes.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// Pod Security level of namespaces without labels, except kube-system: privileged, baseline, restricted, or
    /// enforce=LEVEL,warn=LEVEL,audit=LEVEL [default: the existing cluster's, or privileged]
    #[arg(long, env = "ISOPOD_POD_SECURITY", value_name = "LEVEL")]
    pub(crate) pod_security: Option<Modes>,
}
