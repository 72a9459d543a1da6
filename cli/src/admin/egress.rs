//! The `--egress` flag of `dev`, `node` and `server --with-node`.

use isopod_spec::core::pod::egress::Egress;

use crate::output;

/// The node-wide egress rules.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(crate) struct Args {
    /// External hosts that all pods may reach, e.g. api.example.com:443,*.example.org,192.0.2.7, or '*'. The annotation
    /// isopod.dev/egress allows more for one pod [default: none]
    #[arg(long, env = "ISOPOD_EGRESS", value_name = "HOSTS")]
    egress: Option<Egress>,
}

impl Args {
    pub(crate) fn egress(&self) -> Egress {
        self.egress.clone().unwrap_or_default()
    }

    /// Prints a warning for each rule that has no effect.
    pub(crate) fn warn(&self) {
        self.egress().warnings().iter().for_each(|warning| output::note(format_args!("warning: {warning}")));
    }
}
