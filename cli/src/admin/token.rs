//! `isopod token`: creates, lists and deletes join tokens.
//!
//! A token is a Secret, so everything here is done through the Kubernetes API.

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use isopod_control::membership::token::{
    self as tokens, AuthorityHash, Credential, JoinToken, NAME_PREFIX, NAMESPACE, Role, SECRET_TYPE,
    TokenInfo,
};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{DeleteParams, ListParams, PostParams};
use kube::{Api, Client};
use rustls_pki_types::CertificateDer;
use serde_json::json;

use crate::client::Connection;
use crate::duration;
use crate::output::{self, Format, Stdout};

/// Arguments of `token`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Create a token and print it; it is shown only once
    Create {
        /// What may join with it: one server, or any number of nodes
        #[arg(long, value_enum)]
        role: RoleArg,
        #[command(flatten)]
        lifetime: Lifetime,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// List tokens, without their secrets
    List {
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Revoke a token
    Delete {
        /// The token, or its ID (the part before the first dot)
        #[arg(value_name = "TOKEN")]
        token: String,
    },
}

/// The flag of the commands that create a token. Its maximum limits how long a forgotten token stays usable.
#[derive(clap::Args)]
pub(super) struct Lifetime {
    /// Lifetime of the token, at most 30d
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = duration::range("1s", "30d").whole_seconds())]
    pub(super) ttl: Duration,
}

/// Values of `--role`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum RoleArg {
    /// A member of the control plane
    Server,
    /// A node that runs pods
    Node,
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Create { role, lifetime, output } => {
            let role = match role {
                RoleArg::Server => Role::Server,
                RoleArg::Node => Role::Node,
            };
            let created = create(&args.connection, role, lifetime.ttl).await?;
            print_created(&created, role, output)
        }
        Command::List { output } => list(&args.connection.client().await?, output).await,
        Command::Delete { token } => {
            let id = token.split('.').next().unwrap_or_default();
            delete(&args.connection.client().await?, id).await
        }
    }
}

pub(crate) struct NewToken {
    /// The value for `--token`.
    pub(crate) token: JoinToken,
    /// The API address to join through.
    pub(crate) server: String,
    expires: Timestamp,
}

/// Stores a new token.
pub(crate) async fn create(connection: &Connection, role: Role, ttl: Duration) -> anyhow::Result<NewToken> {
    let config = connection.config().await?;
    let authority = config.root_cert.as_ref().and_then(|roots| roots.first()).context(
        "the kubeconfig has no certificate authority, whose hash is part of the token: use the admin.kubeconfig of a member",
    )?;
    let authority = AuthorityHash::of(&CertificateDer::from_slice(authority));
    let server = config.cluster_url.authority().map(ToString::to_string).unwrap_or_default();
    let expires = Timestamp::now().checked_add(ttl).context("the token's lifetime is too long")?;
    let credential = Credential::draw();
    let client = connection.connect(config)?;
    let secrets: Api<Secret> = Api::namespaced(client, NAMESPACE);
    secrets
        .create(&PostParams::default(), &tokens::secret(&credential, role, expires))
        .await
        .context("cannot store the token")?;
    Ok(NewToken { token: JoinToken { credential, authority }, server, expires })
}

fn print_created(created: &NewToken, role: Role, output: Format) -> anyhow::Result<()> {
    let mut out = Stdout;
    match output {
        Format::Text => writeln!(out, "{}", created.token)?,
        Format::Json => {
            let NewToken { token, server, expires } = created;
            let facts = json!({
                "token": token.to_string(), "role": role.as_str(), "expires": expires.to_string(), "server": server,
            });
            writeln!(out, "{facts}")?;
        }
    }
    Ok(())
}

async fn list(client: &Client, output: Format) -> anyhow::Result<()> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), NAMESPACE);
    let listed = secrets.list(&ListParams::default().fields(&format!("type={SECRET_TYPE}"))).await?;
    let found: Vec<TokenInfo> = listed.items.iter().filter_map(tokens::describe).collect();
    let roles =
        |token: &TokenInfo| token.roles.iter().map(|role| role.as_str()).collect::<Vec<_>>().join(",");
    let mut out = Stdout;
    match output {
        Format::Json => {
            let token = |token: &TokenInfo| json!({ "id": token.id, "roles": roles(token), "expires": token.expires.map(|at| at.to_string()) });
            writeln!(out, "{}", json!({ "tokens": found.iter().map(token).collect::<Vec<_>>() }))?;
        }
        Format::Text if found.is_empty() => {
            output::note(format_args!("No tokens found. Create one with `isopod token create`."))
        }
        Format::Text => {
            writeln!(out, "{:<8} {:<8} EXPIRES", "ID", "ROLE")?;
            for token in &found {
                writeln!(out, "{:<8} {:<8} {}", token.id, roles(token), expiry(token, Timestamp::now()))?;
            }
        }
    }
    Ok(())
}

fn expiry(token: &TokenInfo, now: Timestamp) -> String {
    match token.expires {
        Some(at) if at <= now => format!("{at} (expired)"),
        Some(at) => at.to_string(),
        None => "invalid (token is unusable)".to_owned(),
    }
}

async fn delete(client: &Client, id: &str) -> anyhow::Result<()> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), NAMESPACE);
    match secrets.delete(&format!("{NAME_PREFIX}{id}"), &DeleteParams::default()).await {
        Ok(_) => output::line(format_args!("token {id} deleted"))?,
        Err(kube::Error::Api(status)) if status.code == 404 => {
            bail!("token {id:?} not found: see `isopod token list`")
        }
        Err(error) => return Err(error).context("cannot delete the token"),
    }
    Ok(())
}

/// Parses `--token`, which may have come from a file with a byte order mark.
pub(crate) fn parse(text: &str) -> anyhow::Result<JoinToken> {
    text.trim_start_matches('\u{feff}').parse().context("invalid --token")
}
