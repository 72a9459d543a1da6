//! `isopod delete`: objects by name, by selector or by manifest, and waits until they are gone.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use kube::Client;
use serde_json::{Value, json};

use crate::client::{self, Connection};
use crate::kinds::{Kind, NotServed, escape};
use crate::manifest;
use crate::target::{self, Scope, Target};

/// Arguments of `delete`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// KIND NAME… or KIND/NAME…; with --selector, KIND[,KIND…]
    #[arg(required_unless_present = "filename", value_name = "OBJECT")]
    objects: Vec<String>,
    /// The objects of a manifest file, of a folder of them, or of - for standard input; repeatable
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["objects", "selector"])]
    filename: Vec<PathBuf>,
    /// All objects of the kind with these labels, as app=web,tier!=cache
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// An object that is not there is no error
    #[arg(long)]
    ignore_not_found: bool,
    /// Do not wait until the objects are gone
    #[arg(long)]
    no_wait: bool,
    /// Seconds that pods get to end [default: what each pod says]
    #[arg(long, value_name = "S")]
    grace_period: Option<u32>,
    /// How long to wait for all of them, in seconds
    #[arg(long, value_name = "S", default_value_t = 120)]
    timeout: u64,
    #[command(flatten)]
    connection: Connection,
}

/// An object to delete.
struct Doomed {
    kind: Kind,
    namespace: String,
    name: String,
}

impl Doomed {
    fn path(&self) -> String {
        self.kind.object(&self.namespace, &self.name)
    }
}

/// Deletes each object and prints one line for it, then waits for all. One that is missing does not save the others.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    let mut doomed = of_files(&args, &client).await?;
    if !args.objects.is_empty() {
        for target in target::parse(&client, &args.objects).await? {
            doomed.extend(of_target(&args, &client, target).await?);
        }
    }
    if doomed.is_empty() {
        eprintln!("No resources found");
    }
    let (mut going, mut missing) = (Vec::new(), Vec::new());
    for object in &doomed {
        let shown = format!("{} \"{}\"", object.kind.singular, object.name);
        match delete(&client, object, args.grace_period).await {
            Ok(uid) => {
                println!("{shown} deleted");
                going.push((object, uid));
            }
            Err(error) if client::is_not_found(&error) => missing.push(shown),
            Err(error) => return Err(error.context(format!("{shown} cannot be deleted"))),
        }
    }
    if !args.no_wait {
        all_gone(&client, &going, Duration::from_secs(args.timeout)).await?;
    }
    // What was selected and went by itself meanwhile was not asked for by name.
    if !missing.is_empty() && !args.ignore_not_found && args.selector.is_none() {
        bail!("{} not found", missing.join(", "));
    }
    Ok(())
}

/// The objects of the manifests, last first: what is in a namespace, or of a custom kind, goes before that does.
async fn of_files(args: &Args, client: &Client) -> anyhow::Result<Vec<Doomed>> {
    let manifests = if args.filename.is_empty() { Vec::new() } else { manifest::read(&args.filename)? };
    manifest::keep_to(&manifests, args.scope.namespace.as_deref())?;
    let mut doomed = Vec::new();
    for manifest in manifests.into_iter().rev() {
        let kind = match Kind::named(client, &manifest.api_version, &manifest.kind).await {
            Err(error) if args.ignore_not_found && error.is::<NotServed>() => continue,
            kind => kind.with_context(|| format!("{} cannot be deleted", manifest.origin))?,
        };
        let namespace = manifest.namespace(args.scope.resolve(client)).to_owned();
        doomed.push(Doomed { kind, namespace, name: manifest.name });
    }
    Ok(doomed)
}

async fn of_target(args: &Args, client: &Client, target: Target) -> anyhow::Result<Vec<Doomed>> {
    let Target { kind, names } = target;
    let namespace = args.scope.resolve(client);
    // A selector that a script left empty would select all.
    let names = match args.selector.as_deref().filter(|selector| !selector.trim().is_empty()) {
        None if names.is_empty() => {
            bail!(
                "name the {} to delete, or select them with -l; nothing is deleted by kind alone",
                kind.plural
            )
        }
        None => names,
        Some(_) if !names.is_empty() => bail!("give either names or a selector, not both"),
        Some(selector) => {
            let path = format!("{}?labelSelector={}", kind.collection(Some(namespace)), escape(selector));
            let selected = client::list(client, &path).await?;
            selected.iter().filter_map(|object| object["metadata"]["name"].as_str()).map(Into::into).collect()
        }
    };
    let doomed = |name| Doomed { kind: kind.clone(), namespace: namespace.to_owned(), name };
    Ok(names.into_iter().map(doomed).collect())
}

/// Asks for the deletion; returns the uid of what is being deleted.
async fn delete(client: &Client, object: &Doomed, grace: Option<u32>) -> anyhow::Result<Value> {
    let mut options =
        json!({ "kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background" });
    if let Some(grace) = grace {
        options["gracePeriodSeconds"] = grace.into();
    }
    let request = Request::delete(object.path()).header(CONTENT_TYPE, "application/json");
    let answer = client::write(client, request, &options).await?;
    Ok(answer[if answer["kind"] == "Status" { "details" } else { "metadata" }]["uid"].clone())
}

async fn all_gone(client: &Client, going: &[(&Doomed, Value)], timeout: Duration) -> anyhow::Result<()> {
    let began = tokio::time::Instant::now();
    for (object, uid) in going {
        let mut pause = Duration::from_millis(20);
        while client::find(client, &object.path()).await?.is_some_and(|now| now["metadata"]["uid"] == *uid) {
            if began.elapsed() >= timeout {
                let Doomed { kind, namespace, name } = object;
                bail!(
                    "{name} still exists after {} s; `isopod why {}/{name} -n {namespace}` says what it waits for",
                    timeout.as_secs(),
                    kind.singular
                );
            }
            tokio::time::sleep(pause).await;
            pause = (pause * 2).min(Duration::from_secs(1));
        }
    }
    Ok(())
}
