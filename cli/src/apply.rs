//! `isopod apply -f FILE`: creates or updates objects from manifests.
//!
//! An existing object gets a three-way patch against the annotation that `kubectl apply` also uses, so the two can be mixed.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use isopod_spec::apply::LAST_APPLIED;
use isopod_spec::{patch, registry};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::runtime::wait::{await_condition, conditions};
use kube::{Api, Client};
use serde_json::{Value, json};

use crate::client::{self, Connection};
use crate::kinds::Kind;
use crate::manifest::{self, Manifest};
use crate::output;
use crate::target::Scope;

/// The field manager of this command.
const MANAGER: &str = "isopod-apply";
/// How long a CustomResourceDefinition may take until its kind is served.
const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `apply`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Manifest file, directory of .yaml, .yml and .json files, or - for standard input; repeatable
    #[arg(short, long, required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    #[command(flatten)]
    scope: Scope,
    /// Validate on the server without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Applies the files in the order given and prints one line for each object.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let manifests = manifest::read(&args.filename)?;
    manifest::check_namespace(&manifests, args.scope.namespace.as_deref())?;
    let client = args.connection.client().await?;
    for manifest in &manifests {
        let applied = one(&client, args.scope.resolve(&client), args.dry_run, manifest).await?;
        output::line(format_args!("{applied}{}", if args.dry_run { " (server dry run)" } else { "" }))?;
    }
    Ok(())
}

/// Applies all documents of a YAML text.
#[cfg(all(feature = "server", target_os = "linux"))]
pub(crate) async fn manifests(client: &Client, text: &str) -> anyhow::Result<()> {
    for manifest in manifest::parse("the sample", text)? {
        one(client, client.default_namespace(), false, &manifest).await?;
    }
    Ok(())
}

/// Creates or patches one object, in `namespace` unless it names its own; returns
/// `kind/name created|configured|unchanged`.
pub(crate) async fn one(
    client: &Client,
    namespace: &str,
    dry_run: bool,
    manifest: &Manifest,
) -> anyhow::Result<String> {
    let applied = async {
        let kind = Kind::named(client, &manifest.api_version, &manifest.kind).await?;
        let outcome = write(client, &kind, manifest.namespace(namespace), dry_run, manifest).await?;
        if kind.kind == "CustomResourceDefinition" && !dry_run {
            established(client, &manifest.name).await?;
        }
        anyhow::Ok(format!("{}/{} {outcome}", kind.singular, manifest.name))
    };
    Box::pin(applied).await.with_context(|| format!("cannot apply {}", manifest.origin))
}

async fn write(
    client: &Client,
    kind: &Kind,
    namespace: &str,
    dry_run: bool,
    manifest: &Manifest,
) -> anyhow::Result<&'static str> {
    let wanted = with_last_applied(manifest.object.clone(), kind.namespaced.then_some(namespace))?;
    let dry_run = if dry_run { "&dryRun=All" } else { "" };
    let query = format!("fieldManager={MANAGER}&fieldValidation=Strict{dry_run}");
    let path = kind.object(namespace, &manifest.name);
    let Some(current) = client::find(client, &path).await? else {
        let create = Request::post(format!("{}?{query}", kind.collection(Some(namespace))));
        client::write(client, create.header(CONTENT_TYPE, "application/json"), &wanted).await?;
        return Ok("created");
    };
    let previous = current["metadata"]["annotations"][LAST_APPLIED].as_str();
    let previous = previous.and_then(|text| serde_json::from_str(text).ok()).unwrap_or(Value::Null);
    let schema = registry::builtin().by_kind(&kind.api_version, &kind.kind).and_then(|kind| kind.strategic());
    let media_type = match schema {
        Some(_) => "application/strategic-merge-patch+json",
        None => "application/merge-patch+json",
    };
    let request = Request::patch(format!("{path}?{query}")).header(CONTENT_TYPE, media_type);
    let patched = client::write(client, request, &patch::since(schema, &previous, wanted.clone())).await?;
    // Not by resourceVersion: a controller may have written between the two requests, and a dry run keeps it.
    Ok(if agree_on(&wanted, &current, &patched) { "unchanged" } else { "configured" })
}

/// Sets the object's namespace and its last-applied annotation.
fn with_last_applied(mut object: Value, namespace: Option<&str>) -> anyhow::Result<Value> {
    let metadata = &mut object["metadata"];
    if let Some(namespace) = namespace {
        metadata["namespace"] = namespace.into();
    }
    match &mut metadata["annotations"] {
        Value::Object(annotations) => drop(annotations.remove(LAST_APPLIED)),
        none @ Value::Null => *none = json!({}),
        other => bail!("metadata.annotations must be a map, not {other}"),
    }
    // kubectl appends a newline too; without it each tool would see a change.
    object["metadata"]["annotations"][LAST_APPLIED] = format!("{object}\n").into();
    Ok(object)
}

/// Whether two objects are the same in every field that `named` has, the status aside, which is not applied.
fn agree_on(named: &Value, one: &Value, other: &Value) -> bool {
    fn agree(named: &Value, one: &Value, other: &Value) -> bool {
        let Value::Object(named) = named else { return one == other };
        named.iter().all(|(field, named)| agree(named, &one[field], &other[field]))
    }
    let mut fields = named.as_object().into_iter().flatten().filter(|(field, _)| *field != "status");
    fields.all(|(field, named)| agree(named, &one[field], &other[field]))
}

/// Returns when the kind that a definition defines is served, so that its objects may follow.
async fn established(client: &Client, name: &str) -> anyhow::Result<()> {
    let definitions: Api<CustomResourceDefinition> = Api::all(client.clone());
    let served = await_condition(definitions, name, conditions::is_crd_established());
    let Ok(served) = tokio::time::timeout(ESTABLISHED_TIMEOUT, served).await else {
        bail!("the definition was stored but is not established; see `isopod get crd/{name} -o yaml`");
    };
    served.map(drop).context("the definition was stored, but cannot be watched")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_controller_wrote_meanwhile_is_no_change() {
        let manifest = json!({ "metadata": { "name": "a" }, "spec": { "replicas": 3 }, "status": null });
        let wanted = with_last_applied(manifest, None).unwrap();
        let mut patched = wanted.clone();
        patched["metadata"]["resourceVersion"] = "8".into();
        patched["metadata"]["annotations"]["deployment.kubernetes.io/revision"] = "1".into();
        patched["status"] = json!({ "replicas": 3 });
        assert!(agree_on(&wanted, &wanted, &patched));
        patched["spec"]["replicas"] = 4.into();
        assert!(!agree_on(&wanted, &wanted, &patched));
    }

    #[test]
    fn an_object_that_was_read_back_does_not_grow_with_each_apply() {
        let once = with_last_applied(json!({ "metadata": { "name": "a" } }), Some("n")).unwrap();
        assert_eq!(with_last_applied(once.clone(), Some("n")).unwrap(), once);
    }
}
