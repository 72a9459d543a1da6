//! Small file systems for full-disk tests.

use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::command::run;

/// A tmpfs that is unmounted on drop. Mounting it needs root.
pub struct SmallDisk {
    directory: TempDir,
}

impl SmallDisk {
    /// Mounts one of this size, in the syntax of `mount`, such as `160m`.
    #[track_caller]
    pub fn mount(size: &str) -> SmallDisk {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "isopod-test"]).arg(directory.path());
        run(&mut mount, "").ok();
        SmallDisk { directory }
    }

    /// The mount point.
    pub fn path(&self) -> &Path {
        self.directory.path()
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // Unmount lazily: the server may still have files open when the test fails.
        let unmounted = Command::new("umount").arg("--lazy").arg(self.directory.path()).status();
        drop(unmounted);
    }
}
