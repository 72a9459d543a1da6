//! `isopod ca`: shows and rotates the cluster's certificate authority.

use std::collections::BTreeSet;

use http::Method;
use isopod_control::certificates::{CA, CaStatus, FINISH, ROTATE};

use super::member::call;
use crate::client::Connection;
use crate::output::{self, Format};

/// Arguments of `ca`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Show the CA's expiry and the progress of a rotation
    Status {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Start to issue certificates from a new CA; the old one stays trusted until `finish`
    Rotate,
    /// Stop trusting the old CA; kubeconfigs that it has issued become invalid
    Finish {
        /// Do not wait for nodes; those without new certificates must join again
        #[arg(long)]
        force: bool,
    },
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    match args.command {
        Command::Status { output } => show(&call(&client, Method::GET, CA, Vec::new()).await?, output),
        Command::Rotate => {
            call::<CaStatus>(&client, Method::POST, ROTATE, Vec::new()).await?;
            output::line(
                "the CA is being rotated; certificates of the old one stay valid\nNext steps:\n  \
                 isopod ca status    # until no member or node is pending\n  \
                 isopod kubeconfig   # on a member, to replace copies and users' certificates\n  \
                 isopod ca finish",
            )
        }
        Command::Finish { force } => {
            let path = if force { format!("{FINISH}?force") } else { FINISH.to_owned() };
            call::<CaStatus>(&client, Method::POST, &path, Vec::new()).await?;
            output::line("the rotation is finished; the old CA is no longer trusted")
        }
    }
}

fn show(status: &CaStatus, format: Format) -> anyhow::Result<()> {
    if format == Format::Json {
        return output::line(serde_json::to_string(status)?);
    }
    output::line(format_args!(
        "fingerprint      {}\nexpires          {}",
        status.fingerprint, status.expires_at
    ))?;
    if !status.rotating {
        return output::line("rotation         none");
    }
    let list = |names: &BTreeSet<String>| match names.is_empty() {
        true => "none".to_owned(),
        false => Vec::from_iter(names.iter().map(String::as_str)).join(", "),
    };
    output::line(format_args!(
        "rotation         running\npending members  {}\npending nodes    {}",
        list(&status.pending_members),
        list(&status.pending_nodes)
    ))
}
