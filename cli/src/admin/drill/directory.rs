//! The directory that holds the state and logs of a drill's processes.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};

use crate::output;

/// Removed on drop if it is temporary.
pub(super) struct WorkDir {
    pub(super) path: PathBuf,
    temporary: bool,
}

impl WorkDir {
    pub(super) fn open(given: Option<&Path>) -> anyhow::Result<WorkDir> {
        let path = match given {
            Some(path) => std::path::absolute(path)?,
            None => std::env::temp_dir().join(format!("isopod-drill-{}", std::process::id())),
        };
        std::fs::create_dir_all(&path).with_context(|| format!("cannot create {}", path.display()))?;
        let mut entries =
            std::fs::read_dir(&path).with_context(|| format!("cannot read {}", path.display()))?;
        ensure!(entries.next().is_none(), "{} is not empty: a drill needs a new cluster", path.display());
        Ok(WorkDir { path, temporary: given.is_none() })
    }

    pub(super) fn failure_context(&self) -> String {
        if self.temporary {
            "the drill failed; use --data-dir to keep its logs".to_owned()
        } else {
            format!("the drill failed; its logs are in {}", self.path.display())
        }
    }
}

impl Drop for WorkDir {
    fn drop(&mut self) {
        if self.temporary
            && let Err(error) = std::fs::remove_dir_all(&self.path)
        {
            output::note(format_args!("note: cannot remove {}: {error}", self.path.display()));
        }
    }
}
