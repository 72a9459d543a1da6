//! Iterates over a snapshot in key order, in bounded steps.
//!
//! A cursor owns its snapshot, so a response can be built while it is sent. It yields regularly, so that a selector
//! that matches nothing in a large store does not block the runtime. Custom objects that need a conversion webhook are
//! converted in batches between the steps.

use std::collections::HashMap;
use std::ops::ControlFlow;
use std::sync::Arc;

use bytes::{BufMut as _, Bytes, BytesMut};
use isopod_raft_store::{Entry, KeyRange, Snapshot};
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use isopod_storage::objects::{Objects, decode_row};

use super::selection::Selection;

/// Objects scanned before yielding to other tasks: a few milliseconds at worst.
const SCAN_MAX: usize = 2000;

/// Maximum number and total size of objects per conversion webhook call. The last object may exceed the size.
const CONVERTED_MAX: usize = 250;
const CONVERTED_BYTES_MAX: usize = 2 << 20;

/// Iterates over the remaining selected objects of a key range.
pub(crate) struct Cursor {
    kind: Arc<Kind>,
    snapshot: Snapshot,
    range: KeyRange,
    selection: Selection,
    /// Set if the kind has a conversion webhook.
    converter: Option<Objects>,
    /// The next entries, in the version of `kind`.
    converted: HashMap<Bytes, Entry>,
}

/// Why [`Cursor::walk`] returned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WalkEnd {
    /// The range is exhausted.
    Finished,
    /// The visitor stopped at this key, which the next walk visits again.
    Stopped(Bytes),
    /// The walk continues after [`Cursor::resume`].
    Paused,
}

impl Cursor {
    /// A cursor over the selected objects of `range`.
    pub(crate) fn new(kind: Arc<Kind>, snapshot: Snapshot, range: KeyRange, selection: Selection) -> Cursor {
        Cursor { kind, snapshot, range, selection, converter: None, converted: HashMap::new() }
    }

    /// Makes the cursor call the kind's conversion webhook, if there is one.
    pub(crate) fn converting(self, objects: &Objects) -> Cursor {
        Cursor { converter: objects.converts(&self.kind).then(|| objects.clone()), ..self }
    }

    /// Yields to other tasks, and converts the next batch if the last one is exhausted.
    pub(crate) async fn resume(&mut self) -> Result<(), Status> {
        tokio::task::yield_now().await;
        let Some(objects) = &self.converter else { return Ok(()) };
        let (mut keys, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, entry) in entries(&self.snapshot, &self.selection, &self.range).take(CONVERTED_MAX) {
            if bytes >= CONVERTED_BYTES_MAX || self.converted.contains_key(key) {
                break;
            }
            bytes += entry.value.len();
            keys.push(key.clone());
            batch.push(entry.clone());
        }
        if !batch.is_empty() {
            Box::pin(objects.convert_entries(&self.kind, &mut batch)).await?;
            self.converted = keys.into_iter().zip(batch).collect();
        }
        Ok(())
    }

    /// Visits selected objects until `visit` breaks, which leaves the current object unconsumed.
    pub(crate) fn walk(
        &mut self,
        mut visit: impl FnMut(&Entry) -> Result<ControlFlow<()>, Status>,
    ) -> Result<WalkEnd, Status> {
        let mut last = None;
        for (scanned, (key, entry)) in entries(&self.snapshot, &self.selection, &self.range).enumerate() {
            if scanned == SCAN_MAX {
                self.range.start = after(last.expect("an entry was scanned"));
                return Ok(WalkEnd::Paused);
            }
            let entry = if self.converter.is_some() { self.converted.get(key) } else { Some(entry) };
            let Some(entry) = entry else {
                self.range.start = key.clone();
                return Ok(WalkEnd::Paused);
            };
            let decode = || decode_row(&self.kind, entry);
            if self.selection.matches(entry, decode)? && visit(entry)?.is_break() {
                let stopped = key.clone();
                self.range.start = stopped.clone();
                return Ok(WalkEnd::Stopped(stopped));
            }
            last = Some(key);
        }
        Ok(WalkEnd::Finished)
    }
}

/// The candidate entries of `range`: a superset of the selected ones.
fn entries<'a>(
    snapshot: &'a Snapshot,
    selection: &Selection,
    range: &KeyRange,
) -> Box<dyn Iterator<Item = (&'a Bytes, &'a Entry)> + 'a> {
    match selection.term() {
        Some(term) => Box::new(snapshot.range_of(term, range)),
        None => Box::new(snapshot.range(range)),
    }
}

/// The first key after `key`.
fn after(key: &Bytes) -> Bytes {
    let mut next = BytesMut::with_capacity(key.len() + 1);
    next.put_slice(key);
    next.put_u8(0);
    next.freeze()
}
