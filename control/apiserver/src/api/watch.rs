//! The watch verb: the initial state if requested, then every change in order.
//!
//! A watch is a cursor into the store's history and has no queue of its own. A client that falls behind the history is
//! disconnected, and resumes from the last revision it saw.

mod termination;

use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use futures::stream::{self, FuturesUnordered, StreamExt as _};
use http::StatusCode;
use isopod_kubelet_client::body::BoxError;
use isopod_raft_store::{Entry, Event, Revision, Watch, WatchEnd};
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use k8s_openapi::jiff::Timestamp;
use prometheus_client::metrics::counter::Counter;
use tokio::time::sleep;

use self::termination::Definition;
use super::Api;
use super::call::Call;
use super::cursor::{Cursor, WalkEnd};
use super::event_cache::{self, EventCache};
use super::metrics::{Open, Subject};
use super::options::{self, ReadAt, WatchFrom};
use super::reply::{Content, JSON, Reply};
use super::selection::Selection;
use super::view::{Bookmark, Columns, Item, View};
use crate::fairness::Quota;

/// The initial state is sent in chunks of about this size.
const CHUNK_BYTES: usize = 64 << 10;
/// How often a watch rechecks whether its caller is still far over the byte quota.
const QUOTA_POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Watch duration if the client specifies none: upstream's 30 to 60 minutes, spread so that clients do not all
/// reconnect at once.
const LIFETIME_SECONDS: std::ops::Range<u64> = 1800..3600;

/// Watches the objects of a namespace, or of all of them.
pub(crate) async fn watch(
    api: &Api,
    kind: &Arc<Kind>,
    namespace: Option<&str>,
    call: &Call,
) -> Result<Reply, Status> {
    let (form, include) = call.event_form()?;
    let options = options::watch(&call.query)?;
    let (kind, definition) = Definition::of(&api.objects, kind)?;
    let kind = &kind;
    let selection = Selection::parse(kind, &call.query)?;
    let range = selection.range(kind, namespace);
    let (initial, from) = match options.from {
        WatchFrom::State(at) => {
            let snapshot = api.state(at).await?;
            let from = snapshot.revision();
            let cursor = Cursor::new(Arc::clone(kind), snapshot, range.clone(), selection.clone());
            (Some(cursor.converting(&api.objects)), from)
        }
        WatchFrom::Now => (None, api.state(ReadAt::Latest).await?.revision()),
        WatchFrom::Revision(revision) => {
            api.state(ReadAt::NotOlderThan(revision)).await?;
            (None, revision)
        }
    };
    let store = api.objects.store();
    let events = match selection.term() {
        Some(term) => store.watch_of(term, range, from),
        None => store.watch(range, from),
    };
    let events = match events {
        Ok(events) => events,
        Err(end) => return error_reply(end),
    };
    let subject = Subject {
        verb: "WATCH",
        group: kind.group.clone(),
        version: kind.version.clone(),
        resource: kind.plural.clone(),
        scope: if namespace.is_some() { "namespace" } else { "cluster" },
        component: "apiserver",
        ..Subject::default()
    };
    let bookmark_every = options.bookmarks.then_some(api.times.bookmark);
    let bookmark = bookmark_every.map(bookmark_after);
    let lives = sleep(lifetime(options.timeout, rand::random()));
    let end = api.shutdown.clone().run_until_cancelled_owned(lives).map(|_| Wakeup::End).boxed();
    let partitioned = termination::partitioned(store.leadership()).map(|()| Wakeup::End).boxed();
    let outdated = definition.clone().map(|definition| definition.ended().map(|()| Wakeup::Outdated).boxed());
    let watching = ActiveWatch {
        definition,
        converter: api.objects.converts(kind).then(|| api.objects.clone()),
        quota: call.quota.clone(),
        view: View::new(Arc::clone(kind), form, include),
        selection,
        initial,
        initial_events_end: options.initial_events_end.then_some(from),
        events,
        bookmark_every,
        timers: bookmark.into_iter().chain([end, partitioned]).chain(outdated).collect(),
        columns: Columns::Shown,
        recent: Arc::clone(&api.recent),
        has_ended: false,
        sent: api.metrics.events_of(&kind.group, &kind.version, &kind.plural),
        _open: api.metrics.begin_longrunning(&subject),
    };
    let events = stream::unfold(Box::new(watching), |mut watching| async {
        let chunk = watching.next_chunk().await?;
        Some((chunk, watching))
    });
    Ok(Reply::of(StatusCode::OK, JSON, Content::Live(events.boxed())))
}

/// The duration of a watch: the requested one, or else one derived from `seed`.
fn lifetime(asked: Option<Duration>, seed: u64) -> Duration {
    let spread = LIFETIME_SECONDS.end - LIFETIME_SECONDS.start;
    asked.unwrap_or(Duration::from_secs(LIFETIME_SECONDS.start + seed % spread))
}

/// The response for a watch that cannot start: a single ERROR event, as for a running watch, which every client
/// handles.
fn error_reply(end: WatchEnd) -> Result<Reply, Status> {
    match error_frame(end) {
        Some(frame) => {
            let only = stream::once(async { Ok(Bytes::from(frame)) });
            Ok(Reply::of(StatusCode::OK, JSON, Content::Live(only.boxed())))
        }
        None => Err(Status::unavailable("the store is closed")),
    }
}

/// The last frame of a watch that lost its position; `None` if the client should simply reconnect.
fn error_frame(end: WatchEnd) -> Option<Vec<u8>> {
    let WatchEnd::Compacted { from, oldest } = end else { return None };
    let status = Status::too_old_resource_version(from.0, oldest.0);
    let mut frame = b"{\"type\":\"ERROR\",\"object\":".to_vec();
    frame.extend(status.to_json());
    frame.extend_from_slice(b"}\n");
    Some(frame)
}

/// A watch in progress.
struct ActiveWatch {
    definition: Option<Definition>,
    /// Set if the kind has a conversion webhook.
    converter: Option<Objects>,
    quota: Option<Arc<Quota>>,
    view: View,
    selection: Selection,
    initial: Option<Cursor>,
    /// Revision of the bookmark that closes the initial state.
    initial_events_end: Option<Revision>,
    events: Watch,
    /// The bookmark interval, if the client accepts bookmarks.
    bookmark_every: Option<Duration>,
    /// Timers for the end of the watch and the next bookmark. In this set they are polled only when woken, not for each
    /// event.
    timers: FuturesUnordered<BoxFuture<'static, Wakeup>>,
    columns: Columns,
    recent: Arc<EventCache>,
    has_ended: bool,
    sent: Counter,
    _open: Open,
}

/// One unit of output. A single frame is passed on without copying, shared by all watchers.
#[derive(Default)]
struct Chunk {
    frame: Bytes,
    rest: Vec<u8>,
}

impl Chunk {
    fn is_empty(&self) -> bool {
        self.frame.is_empty() && self.rest.is_empty()
    }

    fn push(&mut self, frame: Bytes) {
        if self.is_empty() {
            self.frame = frame;
        } else {
            self.buffer().extend_from_slice(&frame);
        }
    }

    /// The content so far, as a writable buffer.
    fn buffer(&mut self) -> &mut Vec<u8> {
        self.rest.extend_from_slice(&std::mem::take(&mut self.frame));
        &mut self.rest
    }
}

impl From<Chunk> for Bytes {
    fn from(chunk: Chunk) -> Bytes {
        if chunk.rest.is_empty() { chunk.frame } else { chunk.rest.into() }
    }
}

/// The reason that a watcher woke up.
enum Wakeup {
    Events(Result<Vec<Arc<Event>>, WatchEnd>),
    Bookmark,
    /// The kind's CRD was replaced or deleted.
    Outdated,
    End,
}

fn bookmark_after(time: Duration) -> BoxFuture<'static, Wakeup> {
    sleep(time).map(|()| Wakeup::Bookmark).boxed()
}

impl ActiveWatch {
    async fn next_chunk(&mut self) -> Option<Result<Bytes, BoxError>> {
        if self.has_ended {
            return None;
        }
        let mut chunk = Chunk::default();
        let filled = self.fill(&mut chunk).await;
        match filled {
            Ok(()) if chunk.is_empty() => None,
            Ok(()) => Some(Ok(chunk.into())),
            Err(status) => {
                self.has_ended = true;
                Some(Err(status.into()))
            }
        }
    }

    /// Writes the next frames; leaves the chunk empty only at the end.
    async fn fill(&mut self, chunk: &mut Chunk) -> Result<(), Status> {
        while self.initial.is_some() && chunk.is_empty() {
            self.await_room().await;
            self.fill_initial(chunk.buffer())?;
            if let Some(cursor) = &mut self.initial {
                cursor.resume().await?;
            }
        }
        if self.initial.is_none()
            && let Some(revision) = self.initial_events_end.take()
        {
            self.write_bookmark(chunk.buffer(), revision, Bookmark::InitialEventsEnd);
        }
        while chunk.is_empty() && !self.has_ended {
            match self.wake().await {
                Wakeup::Events(Ok(_)) if self.is_outdated() => self.has_ended = true,
                Wakeup::Outdated => self.take_last(chunk).await?,
                Wakeup::Events(Ok(events)) => {
                    self.await_room().await;
                    self.push_events(chunk, &events).await?;
                }
                Wakeup::Events(Err(end)) => {
                    tracing::debug!(kind = %self.view.kind().kind, %end, "watch ended");
                    chunk.buffer().extend(error_frame(end).unwrap_or_default());
                    self.has_ended = true;
                }
                Wakeup::Bookmark => {
                    self.timers.extend(self.bookmark_every.map(bookmark_after));
                    self.write_bookmark(chunk.buffer(), self.events.progress(), Bookmark::Progress);
                }
                Wakeup::End => {
                    if self.bookmark_every.is_some() {
                        self.write_bookmark(chunk.buffer(), self.events.progress(), Bookmark::Progress);
                    }
                    self.has_ended = true;
                }
            }
        }
        Ok(())
    }

    fn is_outdated(&mut self) -> bool {
        self.definition.as_mut().is_some_and(Definition::is_replaced)
    }

    /// Sends the pending events, then ends: a deleted kind's objects were deleted before it.
    async fn take_last(&mut self, chunk: &mut Chunk) -> Result<(), Status> {
        let waiting = tokio::task::unconstrained(self.events.next()).now_or_never();
        match waiting {
            Some(Ok(events)) if !self.is_outdated() => {
                self.timers.push(std::future::ready(Wakeup::Outdated).boxed());
                self.push_events(chunk, &events).await
            }
            _ => {
                self.has_ended = true;
                Ok(())
            }
        }
    }

    /// Waits while the caller is far over its byte quota.
    async fn await_room(&mut self) {
        while self.quota.as_ref().is_some_and(|quota| quota.is_overdrawn()) {
            sleep(QUOTA_POLL_INTERVAL).await;
        }
    }

    /// Waits for the next thing to do.
    async fn wake(&mut self) -> Wakeup {
        // Cancel-safe: the store's watch consumes nothing before it returns, and the set retains pending timers.
        tokio::select! {
            events = self.events.next() => Wakeup::Events(events),
            Some(alarm) = self.timers.next() => alarm,
        }
    }

    /// Writes a chunk of the initial state as ADDED events.
    fn fill_initial(&mut self, chunk: &mut Vec<u8>) -> Result<(), Status> {
        let Some(mut cursor) = self.initial.take() else { return Ok(()) };
        let now = Timestamp::now();
        let walked = cursor.walk(|entry| {
            if chunk.len() >= CHUNK_BYTES {
                return Ok(ControlFlow::Break(()));
            }
            let item = Item { value: &entry.value, revision: Some(entry.modified), object: None };
            write_frame(&self.view, &mut self.columns, chunk, "ADDED", item, now)?;
            self.sent.inc();
            Ok(ControlFlow::Continue(()))
        })?;
        self.initial = (walked != WalkEnd::Finished).then_some(cursor);
        Ok(())
    }

    async fn push_events(&mut self, chunk: &mut Chunk, events: &[Arc<Event>]) -> Result<(), Status> {
        for event in events {
            let Some(objects) = &self.converter else {
                self.push_event(chunk, event)?;
                continue;
            };
            let mut event = Event::clone(event);
            // The previous state matters only if it is sent, or decides what is selected.
            let needs_previous = event.entry.is_none() || !self.selection.is_everything();
            if let Some(entry) = &mut event.entry {
                *entry = Arc::new(objects.convert_entry(self.view.kind(), entry).await?);
            }
            if let Some(previous) = event.previous.as_mut().filter(|_| needs_previous) {
                *previous = Arc::new(objects.convert_entry(self.view.kind(), previous).await?);
            }
            self.push_event(chunk, &event)?;
        }
        Ok(())
    }

    /// Adds one change as this watcher sees it: an object that enters the selection is ADDED, one that leaves it
    /// DELETED.
    fn push_event(&mut self, chunk: &mut Chunk, event: &Event) -> Result<(), Status> {
        let Self { view, selection, recent, columns, .. } = self;
        let decode = |entry: &Entry| recent.object(view.kind(), &event.key, entry);
        let selected = |entry: &Option<Arc<Entry>>| match entry {
            Some(entry) => selection.matches(entry, || decode(entry)),
            None => Ok(false),
        };
        let (was, is) = (selected(&event.previous)?, selected(&event.entry)?);
        let (name, entry) = match (was, is) {
            (false, true) => ("ADDED", &event.entry),
            (true, true) => ("MODIFIED", &event.entry),
            (true, false) => ("DELETED", &event.previous),
            (false, false) => return Ok(()),
        };
        let Some(entry) = entry else { return Ok(()) };
        let item = Item { value: &entry.value, revision: Some(event.revision), object: None };
        self.sent.inc();
        if view.needs_object() {
            // Table frames are not cached: columns are sent only once, and ages change.
            let object = decode(entry)?;
            let item = Item { object: Some(&*object), ..item };
            return write_frame(view, columns, chunk.buffer(), name, item, Timestamp::now());
        }
        let id = (event_cache::id(view.kind(), &event.key, entry), view.form(), name, event.revision);
        chunk.push(recent.frame(id, || {
            let mut frame = Vec::with_capacity(entry.value.len() + 256);
            write_frame(view, columns, &mut frame, name, item, Timestamp::now()).map(|()| frame)
        })?);
        Ok(())
    }

    fn write_bookmark(&self, chunk: &mut Vec<u8>, revision: Revision, mark: Bookmark) {
        begin(chunk, "BOOKMARK");
        self.view.write_bookmark(chunk, revision, mark);
        chunk.extend_from_slice(b"}\n");
    }
}

/// Writes one event. A Table's columns are included in the first.
fn write_frame(
    view: &View,
    columns: &mut Columns,
    chunk: &mut Vec<u8>,
    name: &str,
    item: Item<'_>,
    now: Timestamp,
) -> Result<(), Status> {
    begin(chunk, name);
    view.write_single(chunk, item, now, std::mem::replace(columns, Columns::Known))?;
    chunk.extend_from_slice(b"}\n");
    Ok(())
}

fn begin(chunk: &mut Vec<u8>, name: &str) {
    chunk.extend_from_slice(b"{\"type\":\"");
    chunk.extend_from_slice(name.as_bytes());
    chunk.extend_from_slice(b"\",\"object\":");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_watch_lives_from_half_an_hour_to_an_hour_unless_the_client_says() {
        for (asked, seed, seconds) in [
            (None, 0, 1800),
            (None, 900, 2700),
            (None, 1799, 3599),
            (None, 1800, 1800),
            (Some(5), 900, 5),
            (Some(86_400), 900, 86_400),
        ] {
            let lives = lifetime(asked.map(Duration::from_secs), seed);
            assert_eq!(lives, Duration::from_secs(seconds), "{asked:?} {seed}");
        }
    }
}
