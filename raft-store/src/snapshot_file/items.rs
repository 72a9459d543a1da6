//! Reads the deletions and entries of a snapshot file one by one, with one block in memory.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use super::blocks::BlockReader;
use super::{Head, begin, head};
use crate::disk::DiskFile;
use crate::error::OpenError;
use crate::state::{Entry, Revision};
use crate::wire::Reader;

const INVALID: &str = "a block has invalid content";
const TRUNCATED: &str = "it is truncated";

/// One item after the first block.
pub(crate) enum Item {
    Delete(Revision, Bytes),
    Entry(Bytes, Entry),
}

/// An open snapshot file.
pub(crate) struct Items {
    pub(crate) head: Head,
    path: PathBuf,
    blocks: BlockReader,
    /// The rest of the current block.
    pending: std::vec::IntoIter<Item>,
    deletes: u64,
    keys: u64,
    last_key: Option<Bytes>,
}

impl Items {
    /// Reads the first block.
    pub(crate) fn open(file: Arc<dyn DiskFile>, path: PathBuf) -> Result<Self, OpenError> {
        let mut blocks = begin(file, &path)?;
        match blocks.next()?.and_then(|block| head(&block.ok_or(TRUNCATED)?).ok_or(INVALID)) {
            Ok(head) => {
                let pending = Vec::new().into_iter();
                Ok(Self { head, path, blocks, pending, deletes: 0, keys: 0, last_key: None })
            }
            Err(reason) => Err(OpenError::Damaged { path, offset: blocks.begin, reason }),
        }
    }

    /// The next item; `None` once the whole file has proved intact.
    pub(crate) fn next(&mut self) -> Result<Option<Item>, OpenError> {
        if self.pending.len() == 0 {
            let items = self.blocks.next()?.and_then(|block| match block {
                Some(block) => self.parse(&block).ok_or(INVALID),
                None if (self.deletes, self.keys) == (self.head.deletes, self.head.keys) => Ok(Vec::new()),
                None => Err(TRUNCATED),
            });
            let damaged =
                |reason| OpenError::Damaged { path: self.path.clone(), offset: self.blocks.begin, reason };
            self.pending = items.map_err(damaged)?.into_iter();
        }
        Ok(self.pending.next())
    }

    fn parse(&mut self, block: &[u8]) -> Option<Vec<Item>> {
        let (mut reader, mut items) = (Reader::new(block), Vec::new());
        while !reader.is_empty() {
            if self.deletes < self.head.deletes {
                self.deletes += 1;
                items.push(Item::Delete(Revision(reader.u64()?), Bytes::copy_from_slice(reader.bytes()?)));
                continue;
            }
            let key = Bytes::copy_from_slice(reader.bytes()?);
            let value = Bytes::copy_from_slice(reader.bytes()?);
            let (created, modified) = (Revision(reader.u64()?), Revision(reader.u64()?));
            // Ascending keys are distinct, so that counting them is enough. A copy, because sharing would grow every key.
            if self.last_key.replace(Bytes::copy_from_slice(&key)).is_some_and(|last| last >= key) {
                return None;
            }
            self.keys += 1;
            items.push(Item::Entry(key, Entry { value, created, modified }));
        }
        Some(items)
    }
}
