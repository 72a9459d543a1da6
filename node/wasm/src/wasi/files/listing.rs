//! Reads a directory's entries in batches.

use std::fs::File;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::stream::{self, BoxStream, Stream, StreamExt as _};
use rustix::fs::{AtFlags, Dir, DirEntry, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::resources::descriptors::Slot;

/// The number of names that are read at once and buffered for the guest.
const BATCH: usize = 64;

/// A name and its file type. A name that is not UTF-8 is an error, after which the listing continues.
type Entry = io::Result<(String, FileType)>;

/// All entries except `.` and `..`, in file system order. Reads nothing until it is polled.
pub(crate) struct Listing(BoxStream<'static, Entry>);

struct Reader {
    directory: Arc<File>,
    /// The directory, reopened because each listing needs its own position.
    names: Option<Dir>,
    has_ended: bool,
    _slot: Slot,
}

impl Listing {
    pub(crate) fn new(directory: Arc<File>, slot: Slot) -> Self {
        let reader = Reader { directory, names: None, has_ended: false, _slot: slot };
        let batches = stream::unfold(reader, |mut reader| async {
            if reader.has_ended {
                return None;
            }
            // This fails only when the runtime shuts down.
            tokio::task::spawn_blocking(move || (stream::iter(reader.batch()), reader)).await.ok()
        });
        Self(batches.flatten().fuse().boxed())
    }
}

impl Stream for Listing {
    type Item = Entry;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Entry>> {
        self.0.poll_next_unpin(cx)
    }
}

impl Reader {
    /// Does blocking disk I/O.
    fn batch(&mut self) -> Vec<Entry> {
        let mut batch = Vec::new();
        if let Err(error) = self.read(&mut batch) {
            batch.push(Err(error.into()));
            self.has_ended = true;
        }
        batch
    }

    fn read(&mut self, batch: &mut Vec<Entry>) -> Result<(), Errno> {
        let names = match &mut self.names {
            Some(names) => names,
            none => {
                let how = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
                none.insert(Dir::new(rustix::fs::openat(&*self.directory, c".", how, Mode::empty())?)?)
            }
        };
        while batch.len() < BATCH {
            let Some(entry) = names.read().transpose()? else {
                self.has_ended = true;
                break;
            };
            match entry.file_name().to_str() {
                Ok("." | "..") => {}
                Ok(name) => batch.push(Ok((name.to_owned(), kind(&self.directory, &entry)))),
                Err(_) => batch.push(Err(Errno::ILSEQ.into())),
            }
        }
        Ok(())
    }
}

/// The entry's type. Some file systems omit it from directory entries.
fn kind(directory: &File, entry: &DirEntry) -> FileType {
    match entry.file_type() {
        FileType::Unknown => rustix::fs::statat(directory, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
            .map_or(FileType::Unknown, |stat| FileType::from_raw_mode(stat.st_mode)),
        known => known,
    }
}
