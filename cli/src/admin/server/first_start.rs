//! Makes `--init`, `--force-new-cluster` and `--reseed` act once, even if they stay in a service's flags.
//!
//! A repeated `--init` would create a second cluster after the loss of a disk, so it needs `--first-start-file` to
//! exist. A recovery flag is recorded in the data directory, and acts again only after a start without it, or if that
//! file names it.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use isopod_control::membership::data_dir::DataDir;
use isopod_control::membership::reset::USED_FLAG;
use isopod_control::run::StartMode;
use isopod_control::security::ca;

use crate::admin::member_dir;
use crate::output;

#[derive(clap::Args)]
pub(super) struct FirstStart {
    /// Let --init create a cluster only while this file exists, and delete it after a successful start
    #[arg(long, env = "ISOPOD_FIRST_START_FILE", value_name = "FILE")]
    first_start_file: Option<PathBuf>,
}

fn recovery_flag(mode: &StartMode) -> Option<&'static str> {
    match mode {
        StartMode::ForceNewCluster => Some("--force-new-cluster"),
        StartMode::Reseed => Some("--reseed"),
        _ => None,
    }
}

impl FirstStart {
    /// Returns the start mode. Fails if the directory cannot be used, or if `--init` would create a cluster without the
    /// file.
    pub(super) fn check(&self, data_dir: &Path, requested: &StartMode) -> anyhow::Result<StartMode> {
        member_dir::check_is_no_parent(data_dir)?;
        let is_empty = DataDir::read(data_dir).context("cannot use the data directory")?.is_none();
        if let Some(file) =
            self.first_start_file.as_ref().filter(|_| *requested == StartMode::Found && is_empty)
        {
            ensure!(
                file.exists(),
                "refusing to create a cluster in the empty directory {}: if this member lost its disk, remove --init and join it again or restore a backup; to create a new cluster, first create {}",
                data_dir.display(),
                file.display()
            );
        }
        let Some(flag) = recovery_flag(requested) else { return Ok(requested.clone()) };
        let in_file = self.first_start_file.as_deref().map(ca::read_private).transpose()?.flatten();
        if in_file.is_some_and(|text| text.contains(flag))
            || ca::read_private(&data_dir.join(USED_FLAG))?.is_none_or(|used| used != flag)
        {
            return Ok(requested.clone());
        }
        output::note(format_args!(
            "warning: {flag} was used at an earlier start and is not repeated: remove it. To use it again, first start the member once without it"
        ));
        Ok(StartMode::Continue)
    }

    /// Records that a start has used its flags, and deletes the file.
    pub(super) fn done(&self, data_dir: &Path, requested: &StartMode) -> anyhow::Result<()> {
        match recovery_flag(requested) {
            Some(flag) => ca::write_private(&data_dir.join(USED_FLAG), flag.as_bytes())?,
            // A reload leaves the flag out, although the service may still have it.
            None if isopod_node::handover::is_resuming() => {}
            None => remove(&data_dir.join(USED_FLAG))?,
        }
        self.first_start_file.as_deref().map_or(Ok(()), remove)
    }

    /// Marks a service's rejected recovery flag as used. Otherwise automatic restarts would retry it, and it would take
    /// effect once the other members are unreachable.
    pub(super) fn refused(&self, data_dir: &Path, requested: &StartMode) -> anyhow::Result<()> {
        if self.first_start_file.is_some() && *requested == StartMode::ForceNewCluster {
            self.done(data_dir, requested)?;
        }
        Ok(())
    }
}

fn remove(file: &Path) -> anyhow::Result<()> {
    match std::fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot delete {}", file.display())),
    }
}
