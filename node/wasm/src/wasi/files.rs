//! Wraps the `wasi:filesystem` functions that open or list something, to charge a descriptor [`Slot`] until it is closed.
//!
//! Directory listing is replaced. Wasmtime reads all names at once for WASI 0.2, and blocks a thread per listing for 0.3, so a guest
//! could exhaust the node's memory or threads.

mod listing;
mod mounts;

use std::fs::File;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use futures::StreamExt as _;
use isopod_node_pod::mount::Mount;
use isopod_spec::component::{WASI_VERSION, WASI3_VERSION};
use rustix::fs::FileType;
use tokio::sync::oneshot;
use wasmtime::StoreContextMut;
use wasmtime::component::{
    Accessor, Destination, FutureReader, Linker, LinkerInstance, Resource, ResourceType, StreamProducer,
    StreamReader, StreamResult,
};
use wasmtime_wasi::filesystem::{Descriptor, WasiFilesystem, WasiFilesystemView as _};
use wasmtime_wasi::p2::bindings::filesystem::types as p2;
use wasmtime_wasi::p3::bindings::filesystem::types as p3;

pub(crate) use self::listing::Listing;
use self::mounts::Mounted;
pub(crate) use self::mounts::OpenMounts;
use crate::resources::descriptors::Slot;
use crate::wasi::guest::Guest;

/// The files and directories that an instance has opened. A stream may keep one open after its handle is dropped.
#[derive(Default)]
pub(crate) struct OpenFiles {
    opened: Vec<(Weak<File>, Slot)>,
    /// The mounts, held from the instance's first use of them until it ends.
    mounted: Option<Arc<[Mounted]>>,
}

impl OpenFiles {
    /// Releases the slots of closed files.
    pub(crate) fn sweep(&mut self) {
        self.opened.retain(|(file, _)| file.strong_count() > 0);
    }
}

/// Why a directory cannot be listed.
enum Unlisted {
    NotDirectory,
    NoSlot,
}

impl Guest {
    /// Takes a slot for one more file or directory.
    fn slot(&mut self) -> Option<Slot> {
        self.files.sweep();
        self.grants.descriptors.take()
    }

    /// Holds the slot for as long as the handle's file is open.
    fn keep_open(&mut self, handle: &Resource<Descriptor>, slot: Slot) -> wasmtime::Result<()> {
        let file = match self.table.get(handle)? {
            Descriptor::File(file) => &file.file,
            Descriptor::Dir(dir) => &dir.dir,
        };
        self.files.opened.push((Arc::downgrade(file), slot));
        Ok(())
    }

    /// New handles of the container's mounted directories, with their guest paths.
    pub(crate) fn mounted_directories(&mut self) -> wasmtime::Result<Vec<(Resource<Descriptor>, String)>> {
        let mounted = self.files.mounted.insert(self.grants.open_directories()?);
        let handle = |(mounted, mount): (&Mounted, &Mount)| {
            Ok((self.table.push(Descriptor::Dir(mounted.dir.clone()))?, mount.guest_path.clone()))
        };
        mounted.iter().zip(&self.grants.mounts).map(handle).collect()
    }

    fn list(&mut self, directory: &Resource<Descriptor>) -> wasmtime::Result<Result<Listing, Unlisted>> {
        let Descriptor::Dir(dir) = self.table.get(directory)? else { return Ok(Err(Unlisted::NotDirectory)) };
        let dir = dir.dir.clone();
        Ok(self.slot().map(|slot| Listing::new(dir, slot)).ok_or(Unlisted::NoSlot))
    }
}

fn add_closing(types: &mut LinkerInstance<'_, Guest>) -> wasmtime::Result<()> {
    types.resource("descriptor", ResourceType::host::<Descriptor>(), |mut store, rep| {
        let guest = store.data_mut();
        guest.table.delete(Resource::<Descriptor>::new_own(rep))?;
        guest.files.sweep();
        Ok(())
    })
}

/// Replaces wasmtime's functions, which must already be defined. The linker must allow shadowing.
pub(crate) fn add_preview_2(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut types = linker.instance(&format!("wasi:filesystem/types@{WASI_VERSION}"))?;
    add_closing(&mut types)?;
    types.func_wrap_async("[method]descriptor.open-at", |mut store, asked| {
        Box::new(async move { Ok((open_2(store.data_mut(), asked).await?,)) })
    })?;
    types.resource("directory-entry-stream", ResourceType::host::<Listing>(), |mut store, rep| {
        store.data_mut().table.delete(Resource::<Listing>::new_own(rep))?;
        Ok(())
    })?;
    types.func_wrap(
        "[method]descriptor.read-directory",
        |mut store, (directory,): (Resource<Descriptor>,)| {
            let guest = store.data_mut();
            Ok((match guest.list(&directory)? {
                Ok(listing) => Ok(guest.table.push(listing)?),
                Err(Unlisted::NotDirectory) => Err(p2::ErrorCode::NotDirectory),
                Err(Unlisted::NoSlot) => Err(p2::ErrorCode::Quota),
            },))
        },
    )?;
    let next = "[method]directory-entry-stream.read-directory-entry";
    types.func_wrap_async(next, |mut store, (listing,): (Resource<Listing>,)| {
        Box::new(async move {
            let entry = store.data_mut().table.get_mut(&listing)?.next().await.transpose();
            let convert = |(name, kind)| p2::DirectoryEntry { name, type_: type_2(kind) };
            Ok((entry.map(|entry| entry.map(convert)).map_err(p2::ErrorCode::from),))
        })
    })
}

pub(crate) async fn open_2(
    guest: &mut Guest,
    (directory, follow, path, how, flags): (
        Resource<Descriptor>,
        p2::PathFlags,
        String,
        p2::OpenFlags,
        p2::DescriptorFlags,
    ),
) -> wasmtime::Result<Result<Resource<Descriptor>, p2::ErrorCode>> {
    let Some(slot) = guest.slot() else { return Ok(Err(p2::ErrorCode::Quota)) };
    match p2::HostDescriptor::open_at(&mut guest.filesystem(), directory, follow, path, how, flags).await {
        Ok(opened) => guest.keep_open(&opened, slot).map(|()| Ok(opened)),
        Err(error) => error.downcast().map(Err),
    }
}

fn type_2(kind: FileType) -> p2::DescriptorType {
    match kind {
        FileType::RegularFile => p2::DescriptorType::RegularFile,
        FileType::Directory => p2::DescriptorType::Directory,
        FileType::Symlink => p2::DescriptorType::SymbolicLink,
        FileType::Fifo => p2::DescriptorType::Fifo,
        FileType::Socket => p2::DescriptorType::Socket,
        FileType::CharacterDevice => p2::DescriptorType::CharacterDevice,
        FileType::BlockDevice => p2::DescriptorType::BlockDevice,
        FileType::Unknown => p2::DescriptorType::Unknown,
    }
}

/// The same for WASI 0.3.
pub(crate) fn add_preview_3(linker: &mut Linker<Guest>) -> wasmtime::Result<()> {
    let mut types = linker.instance(&format!("wasi:filesystem/types@{WASI3_VERSION}"))?;
    add_closing(&mut types)?;
    types.func_wrap_concurrent("[method]descriptor.open-at", |store, asked| {
        Box::pin(async move { Ok((open_3(store, asked).await?,)) })
    })?;
    types.func_wrap(
        "[method]descriptor.read-directory",
        |mut store, (directory,): (Resource<Descriptor>,)| {
            let (end, ended) = oneshot::channel();
            let listing = store.data_mut().list(&directory)?.map_err(|unlisted| match unlisted {
                Unlisted::NotDirectory => p3::ErrorCode::NotDirectory,
                Unlisted::NoSlot => p3::ErrorCode::Quota,
            });
            let entries = StreamReader::new(&mut store, Entries { listing, end: Some(end) })?;
            // A stream that the guest drops counts as successful.
            let ended =
                FutureReader::new(&mut store, async { wasmtime::error::Ok(ended.await.unwrap_or(Ok(()))) })?;
            Ok(((entries, ended),))
        },
    )
}

async fn open_3(
    store: &Accessor<Guest>,
    (directory, follow, path, how, flags): (
        Resource<Descriptor>,
        p3::PathFlags,
        String,
        p3::OpenFlags,
        p3::DescriptorFlags,
    ),
) -> wasmtime::Result<Result<Resource<Descriptor>, p3::ErrorCode>> {
    use p3::HostDescriptorWithStore;

    let Some(slot) = store.with(|mut guest| guest.get().slot()) else { return Ok(Err(p3::ErrorCode::Quota)) };
    let files = store.with_getter::<WasiFilesystem>(Guest::filesystem);
    match <WasiFilesystem as HostDescriptorWithStore<Guest>>::open_at(
        &files, directory, follow, path, how, flags,
    )
    .await
    {
        Ok(opened) => store.with(|mut guest| guest.get().keep_open(&opened, slot)).map(|()| Ok(opened)),
        Err(error) => error.downcast().map(Err),
    }
}

/// A listing as a stream of WASI 0.3.
struct Entries {
    listing: Result<Listing, p3::ErrorCode>,
    /// Receives the stream's final result.
    end: Option<oneshot::Sender<Result<(), p3::ErrorCode>>>,
}

impl StreamProducer<Guest> for Entries {
    type Item = p3::DirectoryEntry;
    type Buffer = Option<p3::DirectoryEntry>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        mut store: StoreContextMut<'a, Guest>,
        mut to: Destination<'a, Self::Item, Self::Buffer>,
        finish: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        if to.remaining(&mut store) == Some(0) {
            return Poll::Ready(Ok(StreamResult::Completed));
        }
        let end = match self.listing.as_mut().map(|listing| listing.poll_next_unpin(cx)) {
            Ok(Poll::Pending) if finish => return Poll::Ready(Ok(StreamResult::Cancelled)),
            Ok(Poll::Pending) => return Poll::Pending,
            Ok(Poll::Ready(Some(Ok((name, kind))))) => {
                to.set_buffer(Some(p3::DirectoryEntry { name, type_: type_3(kind) }));
                return Poll::Ready(Ok(StreamResult::Completed));
            }
            Ok(Poll::Ready(Some(Err(error)))) => Err(error.into()),
            Ok(Poll::Ready(None)) => Ok(()),
            Err(code) => Err(code.clone()),
        };
        if let Some(sender) = self.end.take() {
            // The guest may have dropped the future.
            let _ = sender.send(end);
        }
        Poll::Ready(Ok(StreamResult::Dropped))
    }
}

fn type_3(kind: FileType) -> p3::DescriptorType {
    match kind {
        FileType::RegularFile => p3::DescriptorType::RegularFile,
        FileType::Directory => p3::DescriptorType::Directory,
        FileType::Symlink => p3::DescriptorType::SymbolicLink,
        FileType::Fifo => p3::DescriptorType::Fifo,
        FileType::Socket => p3::DescriptorType::Socket,
        FileType::CharacterDevice => p3::DescriptorType::CharacterDevice,
        FileType::BlockDevice => p3::DescriptorType::BlockDevice,
        FileType::Unknown => p3::DescriptorType::Other(None),
    }
}
