//! `isopod inspect`: shows an artifact's entry point, exports and imports, and which imports nodes do not provide.

use std::path::Path;

use anyhow::{Context as _, ensure};
use isopod_spec::component::{Form, Import, Outline, World, missing_imports};
use serde_json::{Value, json};

use crate::artifact::entry_point;
use crate::client::Connection;
use crate::output::{self, Format};
use crate::registry::{self, Reference};
use crate::source::{self, Source};

/// Arguments of `inspect`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// A .wasm file, a project to build, or an image in the cluster's registry
    #[arg(value_name = "PATH|IMAGE")]
    target: String,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Format::Text)]
    output: Format,
    #[command(flatten)]
    connection: Connection,
}

/// Prints the report. Only an image needs a cluster.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let artifact = if source::is_path(&args.target) || Path::new(&args.target).exists() {
        Source::open(Path::new(&args.target))?.build().await?
    } else {
        let image = Reference::parse(&args.target)?;
        let pulled = registry::pull(&args.connection.client().await?, &image).await?;
        pulled
            .with_context(|| format!("{image} not found: `isopod get images` lists the cluster's images"))?
    };
    ensure!(!artifact.outlines.is_empty(), "{} has no WebAssembly layer", args.target);
    if args.output == Format::Json {
        let binaries: Vec<Value> = artifact.outlines.iter().map(to_json).collect();
        return output::line(
            json!({ "digest": artifact.digest(), "size": artifact.size(), "binaries": binaries }),
        );
    }
    output::line(format_args!(
        "Digest:       {}\nSize:         {} bytes",
        artifact.digest(),
        artifact.size()
    ))?;
    artifact.outlines.iter().try_for_each(print)
}

fn print(outline: &Outline) -> anyhow::Result<()> {
    let entry = match entry_point(outline) {
        Some(World::Http) => "HTTP handler",
        Some(World::Command) => "command",
        None => "none; it cannot run as a pod",
    };
    output::line(format_args!("\nType:         {}\nEntry point:  {entry}", form(outline)))?;
    let missing = missing_imports(outline).iter().map(ToString::to_string).collect();
    for (title, names) in
        [("Exports", outline.exports.clone()), ("Imports", imports(outline)), ("Missing imports", missing)]
    {
        output::line(format_args!("{title}:{}", if names.is_empty() { " none" } else { "" }))?;
        names.iter().try_for_each(|name| output::line(format_args!("  {name}")))?;
    }
    Ok(())
}

fn to_json(outline: &Outline) -> Value {
    json!({
        "type": form(outline),
        "entryPoint": entry_point(outline).map(|world| if world == World::Http { "http" } else { "command" }),
        "exports": outline.exports,
        "imports": imports(outline),
        "missing": missing_imports(outline).iter().map(|import| &import.name).collect::<Vec<_>>(),
    })
}

fn form(outline: &Outline) -> &'static str {
    if outline.form == Form::Component { "component" } else { "core module" }
}

fn imports(outline: &Outline) -> Vec<String> {
    let name = |import: &Import| match &import.name {
        Some(name) => format!("{}.{name}", import.module),
        None => import.module.clone(),
    };
    outline.imports.iter().map(name).collect()
}
