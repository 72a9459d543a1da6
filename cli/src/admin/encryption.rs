//! `isopod encryption`: shows and rotates the key of the member in a local data directory.

use std::path::PathBuf;
use std::time::Duration;

use isopod_control::encryption::{self, KeyFiles};

use super::member_dir::MemberDir;
use crate::{duration, output};

/// Arguments of `encryption`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
    #[command(flatten)]
    member: MemberDir,
}

#[derive(clap::Subcommand)]
enum Command {
    /// List the store's files and the IDs of their keys
    Status,
    /// Re-encrypt the store with a new key and discard the old one; the member may be running
    Rotate {
        /// The member's key file [default: that of its configuration file, or encryption.key in the data directory]
        #[arg(long, env = "ISOPOD_ENCRYPTION_KEY_FILE", value_name = "FILE")]
        encryption_key_file: Option<PathBuf>,
        /// How long to wait for a running member
        #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = duration::POSITIVE)]
        timeout: Duration,
    },
}

/// Runs the subcommand. Blocks.
pub(crate) fn run(args: Args) -> anyhow::Result<()> {
    let member = args.member.or_dev();
    let data_dir = member.path()?;
    let store = data_dir.join("store");
    anyhow::ensure!(
        store.is_dir(),
        "{} is not the data directory of a member: set --data-dir",
        data_dir.display()
    );
    match args.command {
        Command::Status => {
            let mut rows = vec![vec!["FILE".to_owned(), "KEY".to_owned()]];
            for file in encryption::status(&store)? {
                rows.push(vec![
                    file.name,
                    file.key.map_or_else(|| "plaintext".to_owned(), |key| key.to_string()),
                ]);
            }
            output::align(&rows, &mut Vec::new()).iter().try_for_each(output::line)
        }
        Command::Rotate { encryption_key_file, timeout } => {
            let key_files =
                KeyFiles::new(&data_dir, encryption_key_file.or(member.setting("encryption-key-file")?));
            let key = encryption::rotate(&store, &key_files, timeout)?;
            output::line(format_args!(
                "the store is encrypted with the new key {key} in {}",
                key_files.current().display()
            ))
        }
    }
}
