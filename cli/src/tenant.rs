//! `isopod tenant`: creates a confined namespace, and prints kubeconfigs for it.

mod hosts;
mod objects;

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::Request;
use http::header::CONTENT_TYPE;
use isopod_spec::meta;
use k8s_openapi::api::core::v1::{LimitRange, Namespace, ResourceQuota, ServiceAccount};
use k8s_openapi::api::networking::v1::NetworkPolicy;
use k8s_openapi::api::rbac::v1::ClusterRole;
use kube::{Client, Config};
use serde_json::{Value, json};

use self::objects::{Current, LABEL, Limits, OBJECT_NAME};
use crate::client::{self, Connection};
use crate::kinds::Kind;
use crate::manifest::Manifest;
use crate::{apply, duration, output};

/// Arguments of `tenant`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// Create a namespace with Pod Security, a quota, a network policy, a role and a registry prefix; print its kubeconfig
    Create {
        #[command(flatten)]
        access: Access,
        #[command(flatten)]
        limits: Box<Limits>,
        /// If the tenant exists, change the limits that are given and keep the others
        #[arg(long)]
        update: bool,
    },
    /// Print another kubeconfig for a tenant
    Kubeconfig(Access),
}

/// Flags that select the tenant and configure its kubeconfig.
#[derive(clap::Args)]
struct Access {
    /// Name of the tenant, its namespace and its registry prefix
    #[arg(value_parser = name)]
    name: String,
    /// How long the kubeconfig's token is valid, from 10m to 3650d
    #[arg(long, value_name = "DURATION", default_value = "365d", value_parser = duration::range("10m", "3650d").whole_seconds())]
    duration: Duration,
    /// URL of the API in the kubeconfig [default: the one that this command uses]
    #[arg(long, value_name = "URL")]
    server: Option<http::Uri>,
}

fn name(text: &str) -> Result<String, String> {
    meta::dns_1123_label_faults(text).into_iter().next().map_or_else(|| Ok(text.to_owned()), Err)
}

/// Only the kubeconfig goes to standard output.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let (config, client) = (args.connection.config().await?, args.connection.client().await?);
    let access = match &args.verb {
        Verb::Create { access, limits, update } => {
            Box::pin(create(&client, &access.name, limits, *update)).await?;
            access
        }
        Verb::Kubeconfig(access) => {
            let name = &access.name;
            ensure!(
                is_tenant(&client, name).await? == Some(true),
                "there is no tenant {name}: run `isopod tenant create {name}`"
            );
            access
        }
    };
    let token = token(&client, access).await.context("cannot create the tenant's token")?;
    output::line(serde_saphyr::to_string(&kubeconfig(&config, access, &token))?.trim_end())
}

/// `None` if there is no such namespace.
async fn is_tenant(client: &Client, name: &str) -> anyhow::Result<Option<bool>> {
    let namespace = client::find(client, &Kind::of::<Namespace>().object("", name)).await?;
    Ok(namespace.map(|namespace| namespace["metadata"]["labels"][LABEL] == name))
}

async fn create(client: &Client, name: &str, limits: &Limits, update: bool) -> anyhow::Result<()> {
    match is_tenant(client, name).await? {
        Some(false) => bail!("the namespace {name} exists and is not a tenant: choose another name"),
        Some(true) if !update => bail!(
            "the tenant {name} exists: pass --update to change its limits, or run `isopod tenant kubeconfig {name}`"
        ),
        _ => {}
    }
    let edit = client::get(client, &Kind::of::<ClusterRole>().object("", "edit")).await;
    let edit = edit.context("cannot read the ClusterRole edit")?;
    let rules = edit["rules"].as_array().filter(|rules| !rules.is_empty());
    let rules =
        rules.context("the ClusterRole edit has no rules yet: try again once the cluster has started")?;
    if let Some(wanted) = &limits.hosts {
        hosts::check_free(name, wanted, &client::list(client, "/api/v1/namespaces").await?)?;
    }
    let find = async |kind: Kind, namespace: &str, name: &str| {
        client::find(client, &kind.object(namespace, name)).await
    };
    let current = Current {
        namespace: find(Kind::of::<Namespace>(), "", name).await?,
        quota: find(Kind::of::<ResourceQuota>(), name, OBJECT_NAME).await?,
        has_limit_range: find(Kind::of::<LimitRange>(), name, OBJECT_NAME).await?.is_some(),
        has_network_policy: find(Kind::of::<NetworkPolicy>(), name, OBJECT_NAME).await?.is_some(),
    };
    for object in limits.objects(name, &current, rules) {
        let manifest = Manifest::new(format!("the {}", object["kind"].as_str().unwrap_or_default()), object)?;
        let applied = apply::one(client, name, false, &manifest).await;
        output::note(
            applied.with_context(|| {
                format!("the tenant {name} is incomplete; repeat the command with --update")
            })?,
        );
    }
    Ok(())
}

async fn token(client: &Client, access: &Access) -> anyhow::Result<String> {
    let path = format!("{}/token", Kind::of::<ServiceAccount>().object(&access.name, OBJECT_NAME));
    let body = json!({
        "apiVersion": "authentication.k8s.io/v1",
        "kind": "TokenRequest",
        "spec": { "expirationSeconds": access.duration.as_secs() },
    });
    let issued =
        client::write(client, Request::post(path).header(CONTENT_TYPE, "application/json"), &body).await?;
    Ok(issued["status"]["token"].as_str().context("the response has no token")?.to_owned())
}

fn kubeconfig(config: &Config, access: &Access, token: &str) -> Value {
    let server = access.server.as_ref().unwrap_or(&config.cluster_url).to_string();
    let mut cluster = json!({ "server": server.trim_end_matches('/') });
    if let Some(certificates) = &config.root_cert {
        let bundle: String = certificates.iter().map(|der| pem(der)).collect();
        cluster["certificate-authority-data"] = STANDARD.encode(bundle).into();
    }
    if let Some(name) = config.tls_server_name.as_deref().filter(|_| access.server.is_none()) {
        cluster["tls-server-name"] = name.into();
    }
    let name = format!("isopod-{}", access.name);
    json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": name, "cluster": cluster }],
        "users": [{ "name": name, "user": { "token": token } }],
        "contexts": [{ "name": name, "context": { "cluster": name, "user": name, "namespace": access.name } }],
        "current-context": name,
    })
}

fn pem(der: &[u8]) -> String {
    // 48 bytes make a line of 64 characters (RFC 7468 §2).
    let lines: Vec<String> = der.chunks(48).map(|line| STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
