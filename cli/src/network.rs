//! Options of the network that nodes give to their pods.

use isopod_spec::core::pod::egress::Egress;

/// What pods may reach.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// Hosts outside the cluster that all pods may reach, as api.example.com:443,*.example.org,192.0.2.7; '*' for all
    /// hosts. Others are allowed to single pods by their annotation isopod.dev/egress [default: none]
    #[arg(long, env = "ISOPOD_EGRESS", value_name = "HOSTS")]
    egress: Option<Egress>,
}

impl Args {
    pub(crate) fn egress(&self) -> Egress {
        self.egress.clone().unwrap_or_default()
    }
}
