//! The file descriptors of a preview-1 module, counted against its container's quota.
//!
//! Wasmtime's descriptor table is private, so this mirrors it by wrapping the three functions that change it.

use std::collections::HashMap;
use std::fs::File;
use std::sync::Arc;

use wasmtime::Linker;
use wasmtime::error::Context as _;
use wasmtime_wasi::WasiView as _;
use wasmtime_wasi::filesystem::Descriptor;
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p1::types::{Errno, Error};
use wasmtime_wasi::p1::wasi_snapshot_preview1::{self as abi, WasiSnapshotPreview1 as _};
use wiggle::{GuestMemory, GuestPtr};

use super::readdir::Directory;
use super::{ModuleGuest, enter};
use crate::resources::descriptors::{Quota, Slot};
use crate::wasi::guest::CALL_BYTES;

const SUCCESS: i32 = Errno::Success as i32;
/// Mounts follow the standard streams.
const FIRST_MOUNT: i32 = 3;

/// The open descriptors of one instance.
pub(super) struct Files {
    quota: Arc<Quota>,
    open: HashMap<i32, Open>,
    /// Wasmtime keeps a mount open even if the guest closes its descriptor.
    _mounts: Vec<Slot>,
}

#[derive(Default)]
struct Open {
    directory: Option<Directory>,
    _slot: Option<Slot>,
}

impl Files {
    /// The standard streams and mounts of a new context.
    pub(super) fn new(wasi: &mut WasiP1Ctx, quota: Arc<Quota>) -> wasmtime::Result<Self> {
        // The first call that names a descriptor fills wasmtime's table, whatever it returns.
        let _ = wasi.fd_prestat_get(&mut GuestMemory::Unshared(&mut []), FIRST_MOUNT.into());
        let mut open: HashMap<_, _> = (0..FIRST_MOUNT).map(|fd| (fd, Open::default())).collect();
        let mut mounts = Vec::new();
        for (fd, file) in (FIRST_MOUNT..).zip(directories(wasi)) {
            mounts.push(quota.take().context("failed to open the mounts: too many open files")?);
            open.insert(fd, Open { directory: Some(Directory::new(file.clone())), _slot: None });
        }
        Ok(Self { quota, open, _mounts: mounts })
    }

    pub(super) fn is_open(&self, fd: i32) -> bool {
        self.open.contains_key(&fd)
    }

    fn opened(&mut self, wasi: &mut WasiP1Ctx, fd: i32, slot: Slot) {
        // Every directory that was open before has a second reference in `self.open`.
        let file = directories(wasi).find(|file| Arc::strong_count(file) == 1);
        self.open.insert(fd, Open { directory: file.cloned().map(Directory::new), _slot: Some(slot) });
    }
}

fn directories(wasi: &mut WasiP1Ctx) -> impl Iterator<Item = &Arc<File>> {
    wasi.ctx().table.iter_mut().filter_map(|entry| match entry.downcast_mut()? {
        Descriptor::Dir(dir) => Some(&dir.dir),
        Descriptor::File(_) => None,
    })
}

pub(super) fn add_to_linker(linker: &mut Linker<ModuleGuest>, module: &str) -> wasmtime::Result<()> {
    type PathOpen = (i32, i32, i32, i32, i32, i64, i64, i32, i32);
    linker.func_wrap_async(module, "path_open", |mut caller, args: PathOpen| {
        Box::new(async move {
            let (dir, lookup, path, len, how, rights, inherit, flags, out) = args;
            let (ref mut memory, ModuleGuest { wasi, files, .. }) = enter(&mut caller, CALL_BYTES)?;
            let Some(slot) = files.quota.take() else { return Ok(Errno::Dquot as i32) };
            let errno =
                abi::path_open(wasi, memory, dir, lookup, path, len, how, rights, inherit, flags, out)
                    .await?;
            if errno == SUCCESS {
                files.opened(wasi, memory.read(GuestPtr::<i32>::new(out.cast_unsigned()))?, slot);
            }
            wasmtime::error::Ok(errno)
        })
    })?;
    linker.func_wrap_async(module, "fd_close", |mut caller, (fd,): (i32,)| {
        Box::new(async move {
            let (mut memory, guest) = enter(&mut caller, CALL_BYTES)?;
            let errno = abi::fd_close(&mut guest.wasi, &mut memory, fd).await;
            guest.files.open.remove(&fd);
            errno
        })
    })?;
    linker.func_wrap_async(module, "fd_renumber", |mut caller, (from, to): (i32, i32)| {
        Box::new(async move {
            let (mut memory, guest) = enter(&mut caller, CALL_BYTES)?;
            let errno = abi::fd_renumber(&mut guest.wasi, &mut memory, from, to).await?;
            if errno == SUCCESS
                && let Some(moved) = guest.files.open.remove(&from)
            {
                guest.files.open.insert(to, moved);
            }
            wasmtime::error::Ok(errno)
        })
    })?;
    type Readdir = (i32, u32, u32, u64, u32);
    linker.func_wrap_async(module, "fd_readdir", |mut caller, (fd, buffer, len, cookie, out): Readdir| {
        Box::new(async move {
            let (mut memory, ModuleGuest { wasi, files, .. }) = enter(&mut caller, CALL_BYTES)?;
            let directory = files.open.get_mut(&fd).and_then(|open| open.directory.as_mut());
            let Some(directory) = directory else { return Ok(Errno::Badf as i32) };
            let buffer =
                memory.as_slice_mut(GuestPtr::new((buffer, len)))?.context("the memory is shared")?;
            match directory.read(wasi, fd.into(), &files.quota, cookie, buffer).await.map_err(Error::downcast)
            {
                Ok(used) => memory.write(GuestPtr::<u32>::new(out), u32::try_from(used)?)?,
                Err(errno) => return Ok(errno? as i32),
            }
            wasmtime::error::Ok(SUCCESS)
        })
    })?;
    Ok(())
}
