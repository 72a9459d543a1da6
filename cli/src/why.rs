//! `isopod why OBJECT`: explains an object's state from its owners, pods, events and nodes.
//!
//! The logic is in [`isopod_explain`], which the dashboard also uses.

mod url;

use kube::Client;
use serde_json::Value;

use crate::client::{self, Connection};
use crate::kinds::Kind;
use crate::output;
use crate::target::{self, Scope};

/// Arguments of `why`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// KIND/NAME, e.g. pod/web-1 or deployment/web; or a URL, to follow a request to its pod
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
    let sentences = match args.object.contains("://") {
        true => Box::pin(url::sentences(&client, &namespace, &args.object)).await?,
        false => sentences(&client, &namespace, &args.object).await?,
    };
    for sentence in sentences {
        output::line(sentence)?;
    }
    Ok(())
}

/// Explains the state of `object`, which is `KIND/NAME`.
pub(crate) async fn sentences(client: &Client, namespace: &str, object: &str) -> anyhow::Result<Vec<String>> {
    let (kind, name) = target::one(client, object).await?;
    let object = client::get(client, &kind.object(namespace, &name)).await?;
    let facts = isopod_explain::facts(&ApiSource(client), namespace, object).await?;
    Ok(isopod_explain::sentences(&facts, jiff::Timestamp::now()))
}

struct ApiSource<'a>(&'a Client);

impl isopod_explain::Source for ApiSource<'_> {
    type Error = anyhow::Error;

    async fn list(&self, path: &str) -> anyhow::Result<Vec<Value>> {
        client::list(self.0, path).await
    }

    async fn owner(&self, namespace: &str, reference: &Value) -> Option<Value> {
        let text = |field: &str| reference[field].as_str().unwrap_or_default();
        let kind = Kind::named(self.0, text("apiVersion"), text("kind")).await.ok()?;
        client::get(self.0, &kind.object(namespace, text("name"))).await.ok()
    }
}
