//! `isopod member`: lists, adds and removes control-plane members, and transfers leadership.

mod list;

use http::{Method, Request};
use isopod_control::membership::protocol::{Done, HandOver, LEADER, MEMBERS};
use isopod_control::membership::token::Role;
use kube::Client;
use serde::de::DeserializeOwned;

use super::token;
use crate::client::Connection;
use crate::kinds::escape;
use crate::output::{self, Format};

/// Arguments of `member`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the members
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Create a join token and print the command that starts a new member
    Add {
        /// Lifetime of the token, e.g. 30m, 1h or 7d
        #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = token::duration)]
        ttl: std::time::Duration,
    },
    /// Promote a caught-up learner to voter now; the leader also does this automatically
    Promote {
        /// Member name or ID
        member: String,
    },
    /// Remove a member; its process exits and its ID is never reused
    Remove {
        /// Member name or ID
        member: String,
    },
    /// Transfer leadership to another member
    TransferLeader {
        /// Member name or ID [default: the most up-to-date voter]
        member: Option<String>,
    },
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    match args.command {
        Command::List { output } => list::run(&client, output).await,
        Command::Add { ttl } => {
            let created = token::create(&args.connection, Role::Server, ttl).await?;
            output::line(format_args!("Run this on the new machine before the token expires:"))?;
            output::line(format_args!(
                "  isopod server --data-dir /var/lib/isopod --listen ADDRESS:6443 --peer-listen ADDRESS:6444 --join {} --token {}",
                created.server, created.token
            ))?;
            Ok(())
        }
        Command::Promote { member } => {
            let path = format!("{MEMBERS}/{}/promote", escape(&member));
            let done: Done = call(&client, Method::POST, &path, Vec::new()).await?;
            report(&done, "is now a voter")
        }
        Command::Remove { member } => {
            let path = format!("{MEMBERS}/{}", escape(&member));
            let done: Done = call(&client, Method::DELETE, &path, Vec::new()).await?;
            report(&done, "was removed")
        }
        Command::TransferLeader { member } => {
            let body = serde_json::to_vec(&HandOver { to: member })?;
            let done: Done = call(&client, Method::POST, LEADER, body).await?;
            report(&done, "is now the leader")
        }
    }
}

/// Calls the membership API.
pub(crate) async fn call<T: DeserializeOwned>(
    client: &Client,
    method: Method,
    path: &str,
    body: Vec<u8>,
) -> anyhow::Result<T> {
    let request =
        Request::builder().method(method).uri(path).header("Content-Type", "application/json").body(body)?;
    Ok(client.request(request).await?)
}

fn report(done: &Done, what: &str) -> anyhow::Result<()> {
    output::line(format_args!("member {} ({}) {what}", done.member, done.name))?;
    if let Some(warning) = &done.warning {
        output::note(format_args!("warning: {warning}"));
    }
    Ok(())
}
