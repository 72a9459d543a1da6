//! `isopod snapshot`: saves the cluster state to a file, checks such a file, and restores a cluster from it.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use futures::AsyncReadExt as _;
use http::Request;
use isopod_control::backup::PacedFile;
use isopod_control::membership::data_dir;
use isopod_control::membership::protocol::SNAPSHOT;
use isopod_control::run::{Saved, inspect};
use isopod_fs::Replacement;
use kube::Client;
use serde_json::json;

use super::member_dir::{self, MemberDir};
use crate::client::Connection;
use crate::output::{self, Format, Stdout};

/// Bytes read at a time.
const CHUNK_BYTES: usize = 256 << 10;

/// Arguments of `snapshot`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Save the cluster state to a file
    Save {
        /// Output file, readable only by its owner; an existing file is replaced
        file: PathBuf,
    },
    /// Create the data directory of a new single-member cluster from a snapshot; an existing pki subdirectory is kept
    Restore {
        /// File written by `snapshot save`
        file: PathBuf,
        #[command(flatten)]
        member: MemberDir,
    },
    /// Verify a snapshot and print a summary
    Status {
        /// File written by `snapshot save`
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        Command::Save { file } => {
            let saved = save(&args.connection.client().await?, &file).await?;
            output::line(format_args!(
                "saved revision {}: {} keys, {} bytes",
                saved.revision, saved.keys, saved.data_bytes
            ))?;
            output::note(
                "note: a snapshot lacks the cluster's keys, artifacts and key-value data; `isopod backup save` includes them",
            );
            Ok(())
        }
        Command::Restore { file, member } => {
            let data_dir = member.path()?;
            let restored = tokio::task::spawn_blocking({
                let data_dir = data_dir.clone();
                move || data_dir::restore(&data_dir, &file)
            });
            let restored = restored.await?.context("cannot restore the snapshot")?;
            let dir = data_dir.display();
            output::line(format_args!(
                "restored {} keys as cluster {} in {dir}",
                restored.keys, restored.cluster
            ))?;
            note_missing(&data_dir)?;
            output::line(format_args!("Next steps:\n  {}", member_dir::start_command(&data_dir)))?;
            Ok(())
        }
        Command::Status { file, output } => {
            let saved = tokio::task::spawn_blocking(move || inspect(&file));
            show(&saved.await?.context("the file is not a valid snapshot")?, output)
        }
    }
}

/// Reports data that a snapshot does not contain and that the restored directory lacks.
fn note_missing(data_dir: &Path) -> anyhow::Result<()> {
    for (name, content, otherwise) in [
        (
            "pki",
            "the cluster's keys",
            "all kubeconfigs and tokens become invalid and every node must join again",
        ),
        ("registry", "pushed artifacts", "they must be pushed again"),
        ("kv", "key-value data", "all key-value stores start empty"),
    ] {
        let path = data_dir.join(name);
        if !path.exists() {
            output::line(format_args!(
                "note: a snapshot does not contain {content}. Copy the {name} directory of a former member to {} before the first start, or {otherwise}",
                path.display()
            ))?;
        }
    }
    Ok(())
}

/// Replaces `file` only with a verified snapshot.
async fn save(client: &Client, file: &Path) -> anyhow::Result<Saved> {
    let writing = || format!("cannot write {}", file.display());
    let replacement = Replacement::create(file, 0o600).with_context(writing)?;
    let mut into = PacedFile::new(replacement.file().try_clone().with_context(writing)?);
    let request = Request::get(SNAPSHOT).body(Vec::new())?;
    let mut body = Box::pin(client.request_stream(request).await?);
    let mut chunk = vec![0; CHUNK_BYTES];
    loop {
        let read = body.as_mut().read(&mut chunk).await.context("the download was interrupted")?;
        if read == 0 {
            break;
        }
        into.write_all(&chunk[..read]).with_context(writing)?;
    }
    let saved = inspect(replacement.temporary()).context("the member sent an invalid snapshot")?;
    replacement.commit().with_context(writing)?;
    Ok(saved)
}

fn show(saved: &Saved, output: Format) -> anyhow::Result<()> {
    let (cluster, hash) = (saved.cluster.to_string(), format!("{:016x}", saved.sum));
    let mut out = Stdout;
    match output {
        Format::Text => {
            writeln!(out, "cluster   {cluster}\nrevision  {}\nkeys      {}", saved.revision, saved.keys)?;
            writeln!(out, "bytes     {}\nhash      {hash}", saved.data_bytes)?;
        }
        Format::Json => {
            let facts = json!({
                "cluster": cluster, "revision": saved.revision.0, "keys": saved.keys, "bytes": saved.data_bytes, "hash": hash,
            });
            writeln!(out, "{facts}")?;
        }
    }
    Ok(())
}
