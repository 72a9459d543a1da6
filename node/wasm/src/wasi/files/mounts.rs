//! Opens a container's mounted directories once for all its instances, and closes them after the last.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use isopod_node_pod::mount::{Access, Mount};
use rustix::fs::{Mode, OFlags};
use wasmtime::error::Context as _;
use wasmtime_wasi::filesystem::{Dir, OpenMode};

use crate::resources::descriptors::Slot;
use crate::wasi::guest::{Grants, permissions};

/// The open mounts of one container, while an instance holds them.
#[derive(Default)]
pub(crate) struct OpenMounts(Mutex<Option<Weak<[Mounted]>>>);

/// An open mount.
pub(super) struct Mounted {
    pub(super) dir: Dir,
    _slot: Slot,
}

impl Grants {
    /// Fails if a mount cannot be opened.
    pub(crate) fn check_mounts(&self) -> wasmtime::Result<()> {
        self.mounts.iter().try_for_each(|mount| open(mount).map(drop))
    }

    /// Opens the mounts, in order. Fails if one cannot be opened.
    pub(super) fn open_directories(&self) -> wasmtime::Result<Arc<[Mounted]>> {
        let mut shared = self.open_mounts.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(mounted) = shared.as_ref().and_then(Weak::upgrade) {
            return Ok(mounted);
        }
        let counted = |mount| {
            let slot = self.descriptors.take().context("failed to open the mounts: too many open files")?;
            Ok(Mounted { dir: open(mount)?, _slot: slot })
        };
        let mounted = self.mounts.iter().map(counted).collect::<wasmtime::Result<Arc<[_]>>>()?;
        *shared = Some(Arc::downgrade(&mounted));
        Ok(mounted)
    }
}

fn open(mount: &Mount) -> wasmtime::Result<Dir> {
    let how = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
    let directory = rustix::fs::open(&mount.host_path, how, Mode::empty())
        .with_context(|| format!("cannot open {}", mount.host_path.display()))?;
    let mode = match mount.access {
        Access::ReadOnly => OpenMode::READ,
        Access::ReadWrite => OpenMode::READ | OpenMode::WRITE,
    };
    // Operations on it must not block the calling thread.
    Ok(Dir::new(directory.into(), permissions(mount.access), mode, false))
}
