//! `isopod member`: lists, adds, removes and resets control-plane members, and transfers leadership.

mod list;

use anyhow::Context as _;
use http::{Method, Request};
use isopod_control::membership::protocol::{Done, HandOver, LEADER, MEMBERS};
use isopod_control::membership::reset;
use isopod_control::membership::token::Role;
use kube::Client;
use serde::de::DeserializeOwned;

use super::member_dir::MemberDir;
use super::token::{self, NewToken};
use crate::client::Connection;
use crate::kinds::escape;
use crate::output::{self, Format};
use crate::paths::SERVICE_DATA_DIR;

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
    Add(token::Lifetime),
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
    /// Set aside the state of the stopped member on this machine, and keep its node's; nothing is deleted
    Reset(MemberDir),
    /// Transfer leadership to another member
    TransferLeader {
        /// Member name or ID [default: the most up-to-date voter]
        member: Option<String>,
    },
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = || args.connection.client();
    match args.command {
        Command::List { output } => list::run(&client().await?, output).await,
        Command::Add(token::Lifetime { ttl }) => {
            let NewToken { server, token, .. } = token::create(&args.connection, Role::Server, ttl).await?;
            output::line(format_args!(
                "On the new machine, set its addresses in /etc/isopod/server.toml. Then run, before the token expires:
  printf '%s\\n' 'FIRST_START=\"--join {server}\"' ISOPOD_TOKEN={token} | sudo install -m 600 /dev/stdin /run/isopod-first-start.env
  sudo systemctl enable --now isopod-server
Without the packaged unit:
  isopod server --data-dir {SERVICE_DATA_DIR} --listen ADDRESS:6443 --peer-listen ADDRESS:6444 --join {server} --token {token}"
            ))
        }
        Command::Reset(member) => {
            let data_dir = member.path()?;
            let aside =
                reset::reset(&data_dir).with_context(|| format!("cannot reset {}", data_dir.display()))?;
            output::line(format_args!(
                "moved the member's state to {}; a node's state and volumes stay in place
Next, join a cluster with the commands of `isopod member add`, or run `isopod backup restore`",
                aside.display()
            ))
        }
        Command::Promote { member } => {
            let path = format!("{MEMBERS}/{}/promote", escape(&member));
            let done: Done = call(&client().await?, Method::POST, &path, Vec::new()).await?;
            report(&done, "is now a voter")
        }
        Command::Remove { member } => {
            let path = format!("{MEMBERS}/{}", escape(&member));
            let done: Done = call(&client().await?, Method::DELETE, &path, Vec::new()).await?;
            report(&done, "was removed")
        }
        Command::TransferLeader { member } => {
            let body = serde_json::to_vec(&HandOver { to: member })?;
            let done: Done = call(&client().await?, Method::POST, LEADER, body).await?;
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
