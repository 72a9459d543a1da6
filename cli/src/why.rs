//! `isopod why OBJECT`: explains an object's state from its owners, pods, events and nodes.
//!
//! [`gather`] reads them from the API; [`explain`] is the pure function that turns them into sentences.

mod explain;
mod gather;
mod ports;

use kube::Client;

use crate::client::Connection;
use crate::output;
use crate::target::{self, Scope};

/// Arguments of `why`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// KIND/NAME, e.g. pod/web-1 or deployment/web
    #[arg(value_name = "OBJECT")]
    object: String,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    connection: Connection,
}

/// Prints the explanation.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    let namespace = args.scope.resolve(&client).to_owned();
    for sentence in sentences(&client, &namespace, &args.object).await? {
        output::line(sentence)?;
    }
    Ok(())
}

/// Explains the state of `object`, which is `KIND/NAME`.
pub(crate) async fn sentences(client: &Client, namespace: &str, object: &str) -> anyhow::Result<Vec<String>> {
    let (kind, name) = target::one(client, object).await?;
    let facts = gather::facts(client, namespace, &kind, &name).await?;
    Ok(explain::sentences(&facts, jiff::Timestamp::now()))
}
