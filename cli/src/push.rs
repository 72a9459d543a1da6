//! `isopod push`: builds an artifact from a path and stores it in the cluster's registry.

use std::path::PathBuf;

use anyhow::{Context as _, ensure};

use crate::client::Connection;
use crate::output;
use crate::registry::{self, Reference};
use crate::source::Source;
use crate::target::Scope;

/// Arguments of `push`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A .wasm file, or a project to build
    path: PathBuf,
    /// Image to create, as [registry.local/]NAME[:TAG] [default: the name of PATH, with the tag latest]. In a namespace with a
    /// private registry, a name without a slash becomes NAMESPACE/NAME
    #[arg(value_name = "IMAGE")]
    reference: Option<String>,
    #[command(flatten)]
    scope: Scope,
    #[command(flatten)]
    connection: Connection,
}

/// Pushes the artifact and prints its reference and digest.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let reference = args.reference.as_deref().map(Reference::parse).transpose()?;
    let source = Source::open(&args.path)?;
    let mut reference = reference.map_or_else(|| Reference::parse(&source.name()), Ok)?;
    ensure!(reference.digest.is_none(), "cannot push to a digest: expected registry.local/<name>:<tag>");
    let artifact = source.build().await?;
    let client = args.connection.client().await?;
    if args.reference.as_ref().is_none_or(|text| !text.contains('/')) {
        reference.repository.insert_str(0, &registry::prefix(&client, args.scope.resolve(&client)).await?);
    }
    // Only for the note below; a user may have permission to push but not to pull.
    let previous = registry::manifest(&client, &reference).await.ok().flatten();
    let pushed = registry::push(&client, &artifact, &reference).await;
    pushed.with_context(|| format!("cannot push {}", args.path.display()))?;
    output::line(format_args!("pushed {reference} ({} bytes)\n{}", artifact.size(), artifact.digest()))?;
    for warning in artifact.warnings() {
        output::note(format_args!("warning: {warning}"));
    }
    if previous.is_some_and(|previous| previous.digest != artifact.digest()) {
        output::note(format_args!(
            "note: this tag named another image before, which nodes may have cached. Deploy the new one with `isopod run {reference}`, or set the image to {reference}@{}",
            artifact.digest()
        ));
    }
    Ok(())
}
