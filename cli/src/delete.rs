//! `isopod delete`: deletes objects by name, selector or manifest, and waits until they are gone.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use isopod_retry::Backoff;
use kube::Client;
use serde_json::{Value, json};

use crate::client::{self, Connection};
use crate::kinds::{Kind, NotServed, escape};
use crate::target::{self, Scope, Target};
use crate::{duration, manifest, output};

/// Arguments of `delete`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// KIND NAME… or KIND/NAME…; with --selector, KIND[,KIND…]
    #[arg(required_unless_present = "filename", value_name = "OBJECT")]
    objects: Vec<String>,
    /// Delete the objects in a manifest file, a directory, or - for standard input; repeatable
    #[arg(short, long, value_name = "FILE", conflicts_with_all = ["objects", "selector"])]
    filename: Vec<PathBuf>,
    /// Label selector, e.g. app=web,tier!=cache
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    #[command(flatten)]
    scope: Scope,
    /// Succeed even if an object does not exist
    #[arg(long)]
    ignore_not_found: bool,
    /// Do not wait until the objects are gone
    #[arg(long)]
    no_wait: bool,
    /// Time that pods get to terminate; a number means seconds [default: each pod's terminationGracePeriodSeconds]
    #[arg(long, value_name = "DURATION", value_parser = duration::ANY.default_unit("s").whole_seconds())]
    grace_period: Option<Duration>,
    /// Time to wait until all objects are gone; a number means seconds
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration::ANY.default_unit("s"))]
    timeout: Duration,
    #[command(flatten)]
    connection: Connection,
}

/// An object to delete.
struct ObjectRef {
    kind: Kind,
    namespace: String,
    name: String,
}

impl ObjectRef {
    fn path(&self) -> String {
        self.kind.object(&self.namespace, &self.name)
    }
}

/// Deletes each object and prints one line for it, then waits for all. A missing object does not stop the rest.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    let mut objects = of_files(&args, &client).await?;
    if !args.objects.is_empty() {
        for target in target::parse(&client, &args.objects).await? {
            objects.extend(of_target(&args, &client, target).await?);
        }
    }
    if objects.is_empty() {
        output::note("No resources found");
    }
    let (mut deleted, mut missing) = (Vec::new(), Vec::new());
    for object in &objects {
        let shown = format!("{} \"{}\"", object.kind.singular, object.name);
        match delete(&client, object, args.grace_period).await {
            Ok(uid) => {
                output::line(format_args!("{shown} deleted"))?;
                deleted.push((object, uid));
            }
            Err(error) if client::is_not_found(&error) => missing.push(shown),
            Err(error) => return Err(error.context(format!("cannot delete {shown}"))),
        }
    }
    if !args.no_wait {
        wait_until_gone(&client, &deleted, args.timeout).await?;
    }
    // A selected object that disappeared in the meantime is not an error.
    if !missing.is_empty() && !args.ignore_not_found && args.selector.is_none() {
        bail!("{} not found", missing.join(", "));
    }
    Ok(())
}

/// The objects of the manifests, in reverse, so that objects are deleted before their namespace or definition.
async fn of_files(args: &Args, client: &Client) -> anyhow::Result<Vec<ObjectRef>> {
    let manifests = if args.filename.is_empty() { Vec::new() } else { manifest::read(&args.filename)? };
    manifest::check_namespace(&manifests, args.scope.namespace.as_deref())?;
    let mut objects = Vec::new();
    for manifest in manifests.into_iter().rev() {
        let kind = match Kind::named(client, &manifest.api_version, &manifest.kind).await {
            Err(error) if args.ignore_not_found && error.is::<NotServed>() => continue,
            kind => kind.with_context(|| format!("cannot delete {}", manifest.origin))?,
        };
        let namespace = manifest.namespace(args.scope.resolve(client)).to_owned();
        objects.push(ObjectRef { kind, namespace, name: manifest.name });
    }
    Ok(objects)
}

async fn of_target(args: &Args, client: &Client, target: Target) -> anyhow::Result<Vec<ObjectRef>> {
    let Target { kind, names } = target;
    let namespace = args.scope.resolve(client);
    // An empty selector, as a script might pass by mistake, would select everything.
    let names = match args.selector.as_deref().filter(|selector| !selector.trim().is_empty()) {
        None if names.is_empty() => {
            bail!(
                "name the {} to delete, or select them with -l; nothing is deleted by kind alone",
                kind.plural
            )
        }
        None => names,
        Some(_) if !names.is_empty() => bail!("pass either names or a selector, not both"),
        Some(selector) => {
            let path = format!("{}?labelSelector={}", kind.collection(Some(namespace)), escape(selector));
            let selected = client::list(client, &path).await?;
            selected.iter().filter_map(|object| object["metadata"]["name"].as_str()).map(Into::into).collect()
        }
    };
    let objects = |name| ObjectRef { kind: kind.clone(), namespace: namespace.to_owned(), name };
    Ok(names.into_iter().map(objects).collect())
}

/// Requests the deletion and returns the object's UID.
async fn delete(client: &Client, object: &ObjectRef, grace: Option<Duration>) -> anyhow::Result<Value> {
    let mut options =
        json!({ "kind": "DeleteOptions", "apiVersion": "v1", "propagationPolicy": "Background" });
    if let Some(grace) = grace {
        options["gracePeriodSeconds"] = grace.as_secs().into();
    }
    let request = Request::delete(object.path()).header(CONTENT_TYPE, "application/json");
    let response = client::write(client, request, &options).await?;
    Ok(response[if response["kind"] == "Status" { "details" } else { "metadata" }]["uid"].clone())
}

async fn wait_until_gone(
    client: &Client,
    deleted: &[(&ObjectRef, Value)],
    timeout: Duration,
) -> anyhow::Result<()> {
    let began = tokio::time::Instant::now();
    for (object, uid) in deleted {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));
        while client::find(client, &object.path()).await?.is_some_and(|now| now["metadata"]["uid"] == *uid) {
            if began.elapsed() >= timeout {
                let ObjectRef { kind, namespace, name } = object;
                bail!(
                    "{name} still exists after {} s; see `isopod why {}/{name} -n {namespace}`",
                    timeout.as_secs_f64(),
                    kind.singular
                );
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }
    Ok(())
}
