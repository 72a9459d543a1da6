//! `isopod backup`: saves everything that the control plane needs to a file, verifies such a file, and restores from it.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::pin::Pin;

use anyhow::{Context as _, bail, ensure};
use futures::{AsyncRead, AsyncReadExt as _};
use http::Request;
use isopod_control::backup::{self, PacedFile, Passphrase, Summary};
use isopod_fs::Replacement;
use tokio::runtime::Handle;
use tokio::task::block_in_place;

use super::member_dir::{self, MemberDir};
use crate::client::Connection;
use crate::output::{self, Format};

const NO_VOLUMES: &str =
    "note: a backup does not include volumes; back up the `claims` directory of each node separately";

/// Arguments of `backup`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    /// File with the passphrase that encrypts the backup
    #[arg(long, value_name = "FILE", global = true)]
    passphrase_file: Option<PathBuf>,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Save the objects, keys, artifacts and built-in key-value data to a file; volumes are not included
    Save {
        /// Output file, readable only by its owner; an existing file is replaced
        file: PathBuf,
    },
    /// Check every byte of a backup and print a summary
    Verify {
        /// File written by `backup save` or by a schedule
        file: PathBuf,
        /// Output format
        #[arg(short, long, value_enum, default_value_t = Format::Text)]
        output: Format,
    },
    /// Create the data directory of a new single-member cluster from a backup
    Restore {
        /// File written by `backup save` or by a schedule
        file: PathBuf,
        #[command(flatten)]
        member: MemberDir,
    },
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let passphrase = args.passphrase_file.as_deref().map(Passphrase::read).transpose()?;
    let passphrase = passphrase.as_ref();
    let open = |file: &Path| File::open(file).with_context(|| format!("cannot read {}", file.display()));
    match args.command {
        Command::Save { file } => {
            let summary = save(&args.connection, &file, passphrase).await?;
            output::line(format_args!("saved {}: {}", file.display(), contents(&summary)))?;
            if passphrase.is_none() {
                output::note(
                    "note: the file holds the cluster's keys and every Secret; --passphrase-file encrypts it",
                );
            }
            output::note(NO_VOLUMES);
            check_blobs(&summary)
        }
        Command::Verify { file, output } => {
            let summary = backup::verify(open(&file)?, passphrase);
            let summary = summary.with_context(|| format!("cannot use the backup {}", file.display()))?;
            output::line(match output {
                Format::Json => serde_json::to_string(&summary)?,
                Format::Text => format!(
                    "{} is intact: cluster {} at {}, {}",
                    file.display(),
                    summary.cluster,
                    summary.created,
                    contents(&summary)
                ),
            })?;
            check_blobs(&summary)
        }
        Command::Restore { file, member } => {
            let data_dir = member.path()?;
            let summary = backup::restore(open(&file)?, passphrase, &data_dir);
            let summary = summary.with_context(|| format!("cannot restore {}", file.display()))?;
            output::line(format_args!("restored the state of {}: {}", summary.created, contents(&summary)))?;
            output::note(NO_VOLUMES);
            if let Err(error) = check_blobs(&summary) {
                output::note(format_args!("warning: {error}"));
            }
            output::line(format_args!(
                "Stop all former members, then start this one at the address of one of them:\n  {}",
                member_dir::start_command(&data_dir)
            ))
        }
    }
}

fn contents(summary: &Summary) -> String {
    let Summary { revision, keys, blobs, blob_bytes, key_value_bytes, .. } = summary;
    format!(
        "revision {revision}, {keys} keys, {blobs} blobs of {blob_bytes} bytes, {key_value_bytes} bytes of key-value data"
    )
}

fn check_blobs(summary: &Summary) -> anyhow::Result<()> {
    ensure!(
        summary.missing_blobs == 0,
        "the backup lacks {} blobs that no reachable member had; the member's log names them. Push those artifacts again",
        summary.missing_blobs
    );
    Ok(())
}

/// Replaces `file` only with a verified backup.
async fn save(
    connection: &Connection,
    file: &Path,
    passphrase: Option<&Passphrase>,
) -> anyhow::Result<Summary> {
    ensure!(file.is_file() || !file.exists(), "{} is not a regular file", file.display());
    let client = connection.client().await?;
    let body = match client.request_stream(Request::post(backup::PATH).body(Vec::new())?).await {
        Err(kube::Error::Api(status)) if status.code == 404 => {
            bail!(
                "the member runs release 0.1.0, which has no backups: upgrade it, or use `isopod snapshot save`"
            )
        }
        body => Download(Box::pin(body.context("cannot start the backup")?)),
    };
    let saved = block_in_place(|| -> io::Result<Summary> {
        let replacement = Replacement::create(file, 0o600)?;
        let summary = backup::copy(body, &mut PacedFile::new(replacement.file().try_clone()?), passphrase)?;
        replacement.commit().map(|()| summary)
    });
    saved.with_context(|| format!("cannot write {}", file.display()))
}

/// A response body for blocking code.
struct Download<B>(Pin<Box<B>>);

impl<B: AsyncRead> Read for Download<B> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        Handle::current().block_on(self.0.read(into)).map_err(|error| {
            io::Error::other(format!(
                "the download was interrupted ({error}); the member's log has the cause"
            ))
        })
    }
}
