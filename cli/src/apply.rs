//! `isopod apply -f FILE`: creates or updates objects from manifests.
//!
//! An existing object gets a three-way patch against the annotation that `kubectl apply` also uses, so the two can be mixed.
//! With `--server-side` the API server merges instead.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, bail};
use http::Request;
use http::header::CONTENT_TYPE;
use isopod_spec::apply::LAST_APPLIED;
use isopod_spec::{patch, registry};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Client;
use serde_json::{Value, json};

use crate::client::{self, Connection};
use crate::kinds::{Kind, escape};
use crate::manifest::{self, Manifest};
use crate::target::Scope;
use crate::{error, output};

/// The field manager of this command.
const MANAGER: &str = "isopod-apply";
/// Timeout for a CustomResourceDefinition's kind to be served.
const ESTABLISHED_TIMEOUT: Duration = Duration::from_secs(30);

/// Arguments of `apply`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Manifest file, directory of .yaml, .yml and .json files, or - for standard input; repeatable
    #[arg(short, long, required = true, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Also read the subdirectories of directories
    #[arg(short = 'R', long)]
    recursive: bool,
    /// Let the server merge and track field ownership; needed for objects above 256 KiB
    #[arg(long)]
    server_side: bool,
    /// Take over fields that another manager owns
    #[arg(long, requires = "server_side")]
    force_conflicts: bool,
    /// The name under which field ownership is recorded
    #[arg(long, value_name = "NAME", default_value = MANAGER)]
    field_manager: String,
    #[command(flatten)]
    scope: Scope,
    /// Validate on the server without changing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    connection: Connection,
}

/// How objects are written.
#[derive(Clone, Copy)]
struct Mode<'a> {
    dry_run: bool,
    server_side: bool,
    force: bool,
    manager: &'a str,
}

/// Applies the files in the order given and prints one line for each object. An object that is rejected does not stop
/// the others; a connection error does.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let manifests = manifest::read_each(&args.filename, args.recursive)?;
    manifest::check_namespace(manifests.iter().flatten(), args.scope.namespace.as_deref())?;
    let client = args.connection.client().await?;
    let Args { dry_run, server_side, force_conflicts: force, .. } = args;
    let mode = Mode { dry_run, server_side, force, manager: &args.field_manager };
    let (total, mut failed) = (manifests.len(), 0);
    for manifest in manifests {
        let applied = match manifest {
            Ok(manifest) => apply(&client, args.scope.resolve(&client), mode, &manifest).await,
            Err(error) => Err(error),
        };
        match applied {
            Ok(applied) => {
                output::line(format_args!("{applied}{}", if dry_run { " (server dry run)" } else { "" }))?;
            }
            Err(error) if total == 1 || affects_all(&error) => return Err(error),
            Err(error) => {
                error::print(&error);
                failed += 1;
            }
        }
    }
    if failed > 0 {
        bail!("{failed} of {total} objects were not applied");
    }
    Ok(())
}

/// Whether the server is unreachable or rejects the credentials.
fn affects_all(error: &anyhow::Error) -> bool {
    match error.chain().find_map(|cause| cause.downcast_ref::<kube::Error>()) {
        Some(kube::Error::Api(status)) => status.code == 401,
        Some(_) => true,
        None => false,
    }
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
    apply(client, namespace, Mode { dry_run, server_side: false, force: false, manager: MANAGER }, manifest)
        .await
}

async fn apply(
    client: &Client,
    namespace: &str,
    mode: Mode<'_>,
    manifest: &Manifest,
) -> anyhow::Result<String> {
    let applied = async {
        let kind = Kind::named(client, &manifest.api_version, &manifest.kind).await?;
        let outcome = write(client, &kind, manifest.namespace(namespace), mode, manifest).await?;
        if kind.kind == "CustomResourceDefinition" && !mode.dry_run {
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
    mode: Mode<'_>,
    manifest: &Manifest,
) -> anyhow::Result<&'static str> {
    let dry_run = if mode.dry_run { "&dryRun=All" } else { "" };
    let query = format!("fieldManager={}&fieldValidation=Strict{dry_run}", escape(mode.manager));
    let path = kind.object(namespace, &manifest.name);
    if mode.server_side {
        let request = Request::patch(format!("{path}?{query}&force={}", mode.force));
        let request = request.header(CONTENT_TYPE, "application/apply-patch+yaml");
        client::write(client, request, &manifest.object).await?;
        return Ok("serverside-applied");
    }
    let mut wanted = with_last_applied(manifest.object.clone(), kind.namespaced.then_some(namespace))?;
    let Some(current) = client::find(client, &path).await? else {
        // An exported object has a resourceVersion, which a create request must not have.
        wanted["metadata"]["resourceVersion"] = Value::Null;
        remove_nulls(&mut wanted);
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
    // Comparing resourceVersions would not work: a controller may have written between the two requests, and a dry run
    // does not change it.
    Ok(if agree_on(&wanted, &current, &patched) { "unchanged" } else { "configured" })
}

/// A null means "absent" in a patch, so a create must not store it as an empty value.
fn remove_nulls(value: &mut Value) {
    match value {
        Value::Object(fields) => {
            fields.retain(|_, field| !field.is_null());
            fields.values_mut().for_each(remove_nulls);
        }
        Value::Array(items) => items.iter_mut().for_each(remove_nulls),
        _ => {}
    }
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

/// Whether two objects are equal in every field that `named` has, except for the status, which is not applied.
fn agree_on(named: &Value, one: &Value, other: &Value) -> bool {
    fn agree(named: &Value, one: &Value, other: &Value) -> bool {
        let Value::Object(named) = named else { return one == other };
        named.iter().all(|(field, named)| agree(named, &one[field], &other[field]))
    }
    let mut fields = named.as_object().into_iter().flatten().filter(|(field, _)| *field != "status");
    fields.all(|(field, named)| agree(named, &one[field], &other[field]))
}

/// Waits until a CustomResourceDefinition's kind is served, so that its objects can be created.
async fn established(client: &Client, name: &str) -> anyhow::Result<()> {
    let is_established = |definition: &Value| {
        let mut conditions = definition["status"]["conditions"].as_array().into_iter().flatten();
        conditions.any(|condition| condition["type"] == "Established" && condition["status"] == "True")
    };
    let definitions = Kind::of::<CustomResourceDefinition>().collection(None);
    let served = client::wait(client, &definitions, name, is_established);
    let Ok(served) = tokio::time::timeout(ESTABLISHED_TIMEOUT, served).await else {
        bail!("the definition was stored but is not established; see `isopod get crd/{name} -o yaml`");
    };
    served.context("the definition was stored, but cannot be watched")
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
