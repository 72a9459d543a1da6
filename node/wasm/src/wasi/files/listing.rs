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

/// Names that are read at a time, and then held until the guest takes them.
const BATCH: usize = 64;

/// A name and what it is. One that is no UTF-8 is an error, after which the others still come.
type Entry = io::Result<(String, FileType)>;

/// All but `.` and `..`, in the order of the file system. Reads nothing until it is asked.
pub(crate) struct Listing(BoxStream<'static, Entry>);

struct Reader {
    folder: Arc<File>,
    /// The folder once more, as each listing has a position of its own.
    names: Option<Dir>,
    has_ended: bool,
    _slot: Slot,
}

impl Listing {
    pub(crate) fn new(folder: Arc<File>, slot: Slot) -> Self {
        let reader = Reader { folder, names: None, has_ended: false, _slot: slot };
        let batches = stream::unfold(reader, |mut reader| async {
            if reader.has_ended {
                return None;
            }
            // It fails only when the runtime ends.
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
    /// Blocks on the disk.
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
                none.insert(Dir::new(rustix::fs::openat(&*self.folder, c".", how, Mode::empty())?)?)
            }
        };
        while batch.len() < BATCH {
            let Some(entry) = names.read().transpose()? else {
                self.has_ended = true;
                break;
            };
            match entry.file_name().to_str() {
                Ok("." | "..") => {}
                Ok(name) => batch.push(Ok((name.to_owned(), kind(&self.folder, &entry)))),
                Err(_) => batch.push(Err(Errno::ILSEQ.into())),
            }
        }
        Ok(())
    }
}

/// Some file systems do not say it with the name.
fn kind(folder: &File, entry: &DirEntry) -> FileType {
    match entry.file_type() {
        FileType::Unknown => rustix::fs::statat(folder, entry.file_name(), AtFlags::SYMLINK_NOFOLLOW)
            .map_or(FileType::Unknown, |stat| FileType::from_raw_mode(stat.st_mode)),
        known => known,
    }
}
