//! `isopod image`: lists, deletes and prunes the images of the cluster's registry.

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use kube::Client;
use serde_json::json;

use crate::client::Connection;
use crate::output::{self, Format, align};
use crate::registry::{self, HOST, Image, Reference};

/// Arguments of `image`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the images that you may pull, also those without a tag
    #[command(alias = "ls")]
    List {
        /// Only this repository
        repository: Option<String>,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Delete images. A tag is only removed if its image has other tags
    #[command(alias = "rm")]
    Delete {
        /// [registry.local/]NAME[:TAG] or NAME@DIGEST
        #[arg(value_name = "IMAGE", required = true)]
        images: Vec<String>,
        /// Delete also an image that a workload or a rollout history names
        #[arg(long)]
        force: bool,
    },
    /// Delete the images that have no tag and that no workload or rollout history names
    Prune {
        /// Only this repository
        repository: Option<String>,
        /// Print what would be deleted
        #[arg(long)]
        dry_run: bool,
        /// Delete also what was pushed by digest in the last 10 minutes, and may be about to be deployed
        #[arg(long)]
        include_recent: bool,
    },
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = &args.connection.client().await?;
    match args.command {
        Command::List { repository, output } => list(client, repository.as_deref(), output).await,
        Command::Delete { images, force } => {
            for image in images {
                delete(client, &image, force).await.with_context(|| format!("cannot delete {image}"))?;
            }
            Ok(())
        }
        Command::Prune { repository, dry_run, include_recent } => {
            let query =
                format!("dryRun={dry_run}&includeRecent={include_recent}{}", filter(repository.as_deref())?);
            prune(client, &query, dry_run).await.context("cannot prune the registry")
        }
    }
}

/// The query parameter that selects a repository.
fn filter(repository: Option<&str>) -> anyhow::Result<String> {
    let Some(text) = repository else { return Ok(String::new()) };
    ensure!(!text.contains([':', '@']), "{text:?} is not a repository: omit the tag or digest");
    Ok(format!("&repository={}", Reference::parse(text)?.repository))
}

async fn list(client: &Client, repository: Option<&str>, format: Format) -> anyhow::Result<()> {
    let images = registry::images(client, &filter(repository)?).await.context("cannot list the images")?;
    if format == Format::Json {
        return output::line(format_args!("{:#}", json!({ "images": images })));
    }
    if images.is_empty() {
        output::note("No images found");
        return Ok(());
    }
    let header =
        ["REPOSITORY", "TAGS", "DIGEST", "SIZE", "PUSHED", "OWNER", "IN USE"].map(str::to_owned).to_vec();
    let row = |image: &Image| {
        let pushed = image.pushed.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
        vec![
            format!("{HOST}/{}", image.repository),
            if image.tags.is_empty() { "<none>".to_owned() } else { image.tags.join(",") },
            image.digest.clone(),
            size(image.size),
            pushed
                .map_or_else(|| "<unknown>".to_owned(), |time| time.strftime("%Y-%m-%d %H:%MZ").to_string()),
            image.namespace.clone().unwrap_or_else(|| "<none>".to_owned()),
            if image.in_use { "yes" } else { "no" }.to_owned(),
        ]
    };
    let rows: Vec<_> = std::iter::once(header).chain(images.iter().map(row)).collect();
    align(&rows, &mut Vec::new()).iter().try_for_each(output::line)
}

async fn delete(client: &Client, text: &str, force: bool) -> anyhow::Result<()> {
    let reference = Reference::parse(text)?;
    let images = registry::images(client, &filter(Some(&reference.repository))?).await?;
    let image = images.iter().find(|image| match &reference.digest {
        Some(digest) => image.digest == *digest,
        None => image.tags.iter().any(|tag| Some(tag) == reference.tag.as_ref()),
    });
    let image = image.context("it does not exist: `isopod image list` shows the images")?;
    ensure!(
        force || !image.in_use,
        "a workload or a rollout history names it: pass --force to delete it anyway"
    );
    if reference.digest.is_none() && image.tags.len() > 1 {
        registry::delete(client, &reference).await?;
        return output::line(format_args!("untagged {reference}"));
    }
    let reference = Reference { digest: Some(image.digest.clone()), ..reference };
    registry::delete(client, &reference).await?;
    output::line(format_args!("deleted {reference}"))
}

async fn prune(client: &Client, query: &str, dry_run: bool) -> anyhow::Result<()> {
    let pruned = registry::prune(client, query).await?;
    let verb = if dry_run { "would delete" } else { "deleted" };
    for image in &pruned.images {
        output::line(format_args!("{verb} {HOST}/{}@{}", image.repository, image.digest))?;
    }
    for name in &pruned.changed_repositories {
        output::note(format_args!(
            "warning: {HOST}/{name} changed during the prune and may still have unused images"
        ));
    }
    let freed = if dry_run { String::new() } else { format!(", freed {}", size(pruned.freed_bytes)) };
    let plural = if pruned.images.len() == 1 { "" } else { "s" };
    output::line(format_args!("{verb} {} image{plural}{freed}", pruned.images.len()))
}

fn size(bytes: u64) -> String {
    let units = [("GiB", 30), ("MiB", 20), ("KiB", 10)];
    match units.into_iter().find(|(_, shift)| bytes >> shift > 0) {
        Some((unit, shift)) => format!("{:.1} {unit}", bytes as f64 / f64::from(1_u32 << shift)),
        None => format!("{bytes} B"),
    }
}
