//! `fd_readdir` with a cursor.
//!
//! Wasmtime's reads and stats the whole directory on every call, which takes quadratic time and unbounded host memory.
//! This returns the same entries and continues where the last call stopped.

use std::fs::File;
use std::io;
use std::sync::Arc;

use futures::stream::{self, BoxStream, StreamExt as _, TryStreamExt as _};
use wasmtime_wasi::p1::WasiP1Ctx;
use wasmtime_wasi::p1::types::{Errno, Error, Fd, Lookupflags};
use wasmtime_wasi::p1::wasi_snapshot_preview1::WasiSnapshotPreview1 as _;
use wasmtime_wasi::p2::bindings::filesystem::types::ErrorCode;
use wiggle::{GuestMemory, GuestPtr};

use crate::resources::descriptors::Quota;
use crate::wasi::files::Listing;

/// An open directory.
pub(super) struct Directory {
    file: Arc<File>,
    cursor: Option<Cursor>,
}

struct Cursor {
    names: BoxStream<'static, io::Result<String>>,
    /// The cookie of the next entry: its index.
    position: u64,
    /// That entry's name, if it did not fit into the last buffer.
    pending: Option<String>,
}

impl Cursor {
    fn new(listing: Listing) -> Self {
        let dots = stream::iter([".", ".."].map(|name| Ok(name.to_owned())));
        Self { names: dots.chain(listing.map_ok(|(name, _)| name)).boxed(), position: 0, pending: None }
    }

    async fn next(&mut self) -> Result<Option<String>, ErrorCode> {
        match self.pending.take() {
            Some(name) => Ok(Some(name)),
            None => Ok(self.names.try_next().await?),
        }
    }
}

impl Directory {
    pub(super) fn new(file: Arc<File>) -> Self {
        Self { file, cursor: None }
    }

    /// Fills `buffer` with the entries from `cookie` on, truncating the last. Returns how many bytes it used.
    pub(super) async fn read(
        &mut self,
        wasi: &mut WasiP1Ctx,
        fd: Fd,
        quota: &Quota,
        cookie: u64,
        buffer: &mut [u8],
    ) -> Result<usize, Error> {
        let mut cursor = match self.cursor.take().filter(|cursor| cursor.position <= cookie) {
            Some(cursor) => cursor,
            None => Cursor::new(Listing::new(self.file.clone(), quota.take().ok_or(Errno::Dquot)?)),
        };
        let mut used = 0;
        while let Some(name) = cursor.next().await? {
            if cursor.position >= cookie {
                let Some(entry) = dirent(wasi, fd, &name, cursor.position + 1).await? else { continue };
                let fits = entry.len().min(buffer.len() - used);
                buffer[used..used + fits].copy_from_slice(&entry[..fits]);
                used += fits;
                if fits < entry.len() {
                    cursor.pending = Some(name);
                    break;
                }
            }
            cursor.position += 1;
        }
        self.cursor = Some(cursor);
        Ok(used)
    }
}

/// A `dirent` followed by its name; `None` if the file has been removed meanwhile.
async fn dirent(wasi: &mut WasiP1Ctx, fd: Fd, name: &str, next: u64) -> Result<Option<Vec<u8>>, Error> {
    // The parent may lie outside the mount; wasmtime reports the directory itself.
    let mut path = if name == ".." { "." } else { name }.as_bytes().to_vec();
    let pointer = GuestPtr::new((0, u32::try_from(path.len())?));
    wasi.set_hostcall_fuel(path.len());
    let memory = &mut GuestMemory::Unshared(&mut path);
    let stat = match wasi.path_filestat_get(memory, fd, Lookupflags::empty(), pointer).await {
        Err(error) if error.downcast_ref() == Some(&Errno::Noent) => return Ok(None),
        stat => stat?,
    };
    let (len, kind) = (u32::try_from(name.len())?.to_le_bytes(), [stat.filetype as u8, 0, 0, 0]);
    Ok(Some([&next.to_le_bytes()[..], &stat.ino.to_le_bytes(), &len, &kind, name.as_bytes()].concat()))
}
