//! `--first-start-file`: makes `--init` work only once, so that a service whose disk was lost creates no second cluster.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use isopod_control::membership::data_dir::DataDir;

#[derive(clap::Args)]
pub(super) struct FirstStart {
    /// Let --init create a cluster only while this file exists, and delete it after a successful start
    #[arg(long, env = "ISOPOD_FIRST_START_FILE", value_name = "FILE")]
    first_start_file: Option<PathBuf>,
}

impl FirstStart {
    /// Fails if the directory cannot be used, or if `init` would create a cluster without the file.
    pub(super) fn check(&self, data_dir: &Path, init: bool) -> anyhow::Result<()> {
        let is_empty = DataDir::read(data_dir).context("cannot use the data directory")?.is_none();
        let Some(file) = self.first_start_file.as_ref().filter(|_| init && is_empty) else { return Ok(()) };
        ensure!(
            file.exists(),
            "refusing to create a cluster in the empty directory {}: if this member lost its disk, remove --init and join it again or restore a backup; to create a new cluster, first create {}",
            data_dir.display(),
            file.display()
        );
        Ok(())
    }

    /// Deletes the file.
    pub(super) fn done(&self) -> anyhow::Result<()> {
        let Some(file) = &self.first_start_file else { return Ok(()) };
        match std::fs::remove_file(file) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot delete {}", file.display())),
        }
    }
}
