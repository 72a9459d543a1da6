//! Container logs: written without blocking the guest, rotated, and read back.
//!
//! Output passes through a [`Writer`] (one per stream and instance, so that concurrent lines never mix) into the
//! container's bounded queue. The node's [`Flusher`] appends it to
//! `<root>/<namespace>_<pod>_<uid>/<container>/<restart>.log` in the CRI format, which common log collectors read. A
//! silent container has neither a file nor a buffer. A full file replaces `<restart>.log.1`.

mod flush;
mod line;
mod options;
mod read;
mod tap;

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use tokio::sync::Notify;

pub use flush::Flusher;
pub use line::Stream;
pub use options::{OptionsError, ReadOptions, Selection};
pub use read::{LogStream, ReadError};
pub use tap::Tap;

/// Maximum bytes queued for the disk per container; a guest that writes faster has to wait.
const QUEUE_BYTES: usize = 256 * 1024;
/// A longer line is split into parts of this size, all but the last marked partial, as container runtimes do.
const LINE_BYTES: usize = 16 * 1024;
/// A file is rotated when it reaches this size.
const FILE_BYTES: u64 = 10 * 1024 * 1024;

/// Identifies the pod that a log belongs to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct PodRef {
    /// The pod's namespace.
    pub namespace: String,
    /// The pod's name.
    pub name: String,
    /// The pod's uid: a pod created again under the same name has logs of its own.
    pub uid: String,
}

impl PodRef {
    fn directory(&self) -> String {
        // A file name has at most 255 bytes, of which a namespace may take 63 and a uid 36.
        format!("{}_{:.154}_{}", self.namespace, self.name, self.uid)
    }
}

/// All logs of this node. A cheap handle.
#[derive(Clone)]
pub struct Logs {
    inner: Arc<Inner>,
}

struct Inner {
    root: PathBuf,
    file_bytes: u64,
    live: Mutex<HashMap<(String, String), LivePod>>,
    backlog: Arc<Backlog>,
}

/// The open logs of a pod that this node currently runs.
struct LivePod {
    pod: PodRef,
    containers: HashMap<String, Arc<ContainerLog>>,
}

/// The logs with something to write, each at most once.
#[derive(Default)]
struct Backlog {
    waiting: Mutex<Vec<Arc<ContainerLog>>>,
    wake: Notify,
}

/// The log of one run of one container: its queue, its file and its followers.
struct ContainerLog {
    path: PathBuf,
    restart: u32,
    file_bytes: u64,
    queue: Mutex<Queue>,
    /// Set once everything that will ever be written is in the file.
    ended: AtomicBool,
    /// Incremented after every write to the file and at the end, so that a reader can detect changes.
    version: AtomicU64,
    changed: Notify,
    backlog: Arc<Backlog>,
}

#[derive(Default)]
struct Queue {
    /// Whole lines in file format.
    lines: Vec<u8>,
    /// Already on the backlog.
    queued: bool,
    /// No more output will come.
    closed: bool,
    /// Attached clients, which also receive the output.
    listeners: Vec<Arc<tap::TapQueue>>,
}

impl Queue {
    /// Bytes that may be written now without overfilling the queue of the disk or of a listener.
    fn room(&self) -> usize {
        let for_disk = QUEUE_BYTES.saturating_sub(self.lines.len());
        self.listeners.iter().map(|listener| listener.room()).fold(for_disk, usize::min)
    }

    fn broadcast(&self, stream: Stream, bytes: &[u8]) {
        if !self.listeners.is_empty() && !bytes.is_empty() {
            let bytes = Bytes::copy_from_slice(bytes);
            self.listeners.iter().for_each(|listener| listener.enqueue(stream, &bytes));
        }
    }
}

impl Logs {
    /// Logs below `root`, which is created when first written to.
    pub fn new(root: PathBuf) -> Self {
        Self::with_file_limit(root, FILE_BYTES)
    }

    fn with_file_limit(root: PathBuf, file_bytes: u64) -> Self {
        let inner = Inner { root, file_bytes, live: Mutex::default(), backlog: Arc::default() };
        Self { inner: Arc::new(inner) }
    }

    /// The task that writes to the disk. Run it only once.
    pub fn flusher(&self) -> Flusher {
        Flusher::new(self.inner.backlog.clone())
    }

    /// Registers `pod` for readers, even before any of its containers has run in this process.
    pub fn add_pod(&self, pod: PodRef) {
        let mut live = lock(&self.inner.live);
        let key = (pod.namespace.clone(), pod.name.clone());
        if live.get(&key).is_none_or(|known| known.pod != pod) {
            live.insert(key, LivePod { pod, containers: HashMap::new() });
        }
    }

    /// Opens the log of the run number `restart` (0 is the first) of a container. The run before it stays readable
    /// as the previous one; older ones are removed.
    pub fn open(&self, pod: &PodRef, container: &str, restart: u32) -> LogSink {
        self.add_pod(pod.clone());
        let path = self.path(pod, container, restart);
        let log = Arc::new(ContainerLog {
            path,
            restart,
            file_bytes: self.inner.file_bytes,
            queue: Mutex::default(),
            ended: AtomicBool::new(false),
            version: AtomicU64::new(0),
            changed: Notify::new(),
            backlog: self.inner.backlog.clone(),
        });
        let mut live = lock(&self.inner.live);
        if let Some(known) = live.get_mut(&(pod.namespace.clone(), pod.name.clone())) {
            known.containers.insert(container.to_owned(), log.clone());
        }
        LogSink { log }
    }

    /// The directory of the pod's logs.
    pub fn pod_folder(&self, pod: &PodRef) -> PathBuf {
        self.inner.root.join(pod.directory())
    }

    /// Unregisters the pod and deletes its files. Blocks on the disk.
    pub fn remove_pod(&self, pod: &PodRef) -> io::Result<()> {
        let mut live = lock(&self.inner.live);
        let key = (pod.namespace.clone(), pod.name.clone());
        if live.get(&key).is_some_and(|known| known.pod == *pod) {
            live.remove(&key);
        }
        drop(live);
        ignore_not_found(std::fs::remove_dir_all(self.pod_folder(pod)))
    }

    /// The directories of pods that are not registered. Blocks on the disk.
    pub fn unknown_folders(&self) -> io::Result<Vec<PathBuf>> {
        let known: HashSet<String> =
            lock(&self.inner.live).values().map(|live| live.pod.directory()).collect();
        let names = crate::dirs::names(&self.inner.root)?.into_iter();
        Ok(names.filter(|name| !known.contains(name)).map(|name| self.inner.root.join(name)).collect())
    }

    /// Starts to read the log of a container of a registered pod.
    pub fn read(
        &self,
        namespace: &str,
        pod: &str,
        container: &str,
        options: ReadOptions,
    ) -> Result<LogStream, ReadError> {
        let live = lock(&self.inner.live);
        let known = live
            .get(&(namespace.to_owned(), pod.to_owned()))
            .ok_or_else(|| ReadError::NoPod { namespace: namespace.to_owned(), pod: pod.to_owned() })?;
        let open = known.containers.get(container).cloned();
        let pod = known.pod.clone();
        drop(live);
        read::open(self, &pod, container, open, options)
    }

    /// The last lines of a container that has ended, limited to `bytes`. Empty if they cannot be read.
    pub async fn end_of(&self, pod: &PodRef, container: &str, lines: u64, bytes: usize) -> String {
        // Following waits until the last output is in the file.
        let options = ReadOptions { follow: true, tail_lines: Some(lines), ..ReadOptions::default() };
        let Ok(mut stream) = self.read(&pod.namespace, &pod.name, container, options) else {
            return String::new();
        };
        let mut text = Vec::new();
        while let Some(Ok(piece)) = stream.next().await {
            text.extend_from_slice(&piece);
            text.drain(..text.len().saturating_sub(bytes));
        }
        String::from_utf8_lossy(&text).into_owned()
    }

    /// The timestamp of the last line that an earlier node process wrote for this run. Blocks on the disk.
    pub fn last_time(&self, pod: &PodRef, container: &str, restart: u32) -> Option<jiff::Timestamp> {
        use std::io::{Read, Seek, SeekFrom};
        let path = self.path(pod, container, restart);
        let mut file = std::fs::File::open(&path).or_else(|_| std::fs::File::open(rotated(&path))).ok()?;
        let size = file.metadata().ok()?.len();
        file.seek(SeekFrom::Start(size.saturating_sub(2 * LINE_BYTES as u64))).ok()?;
        let mut end = Vec::new();
        file.read_to_end(&mut end).ok()?;
        // A line without a newline was truncated by a crash.
        let whole = &end[..end.iter().rposition(|byte| *byte == b'\n')?];
        let mut lines = whole.rsplit(|byte| *byte == b'\n');
        lines.find_map(|record| line::parse(record)?.timestamp())
    }

    fn directory(&self, pod: &PodRef, container: &str) -> PathBuf {
        self.pod_folder(pod).join(container)
    }

    fn path(&self, pod: &PodRef, container: &str, restart: u32) -> PathBuf {
        self.directory(pod, container).join(format!("{restart}.log"))
    }
}

/// The log destination of one run of a container. Cheap to clone.
#[derive(Clone)]
pub struct LogSink {
    log: Arc<ContainerLog>,
}

impl LogSink {
    /// A writer for one output stream of one instance.
    pub fn writer(&self, stream: Stream) -> Writer {
        Writer { log: self.log.clone(), stream, line: Vec::new(), time: None }
    }

    /// Bytes that [`Writer::write`] currently accepts; 0 while the queue is full.
    pub fn room(&self) -> usize {
        lock(&self.log.queue).room()
    }

    /// Subscribes to the output from now on.
    pub fn listen(&self) -> Tap {
        Tap::new(self.log.clone())
    }

    /// Sends bytes to the attached listeners without logging them.
    pub fn tell_listeners(&self, bytes: &[u8]) {
        lock(&self.log.queue).broadcast(Stream::Stdout, bytes);
    }

    /// Waits until the queue has free capacity.
    pub async fn has_room(&self) {
        loop {
            let changed = self.log.changed.notified();
            if self.room() > 0 {
                return;
            }
            changed.await;
        }
    }

    /// Marks the container as ended: followers stop once they have read everything.
    pub fn close(&self) {
        let mut queue = lock(&self.log.queue);
        queue.closed = true;
        queue.listeners.drain(..).for_each(|listener| listener.end());
        drop(queue);
        self.log.queue_for_disk();
    }
}

/// Splits the output of one stream of one instance into lines. An unterminated last line gets a newline on drop,
/// because other writers may continue after it.
pub struct Writer {
    log: Arc<ContainerLog>,
    stream: Stream,
    line: Vec<u8>,
    /// Overrides the current time as the lines' timestamp.
    time: Option<jiff::Timestamp>,
}

impl Writer {
    /// Ends the output of a container that has no other writer on this stream. An unterminated last line gets no
    /// newline.
    pub fn end(mut self) {
        self.flush_line(line::Part::Partial);
    }

    fn flush_line(&mut self, part: line::Part) {
        if !self.line.is_empty() {
            let mut lines = Vec::new();
            line::format(self.now(), self.stream, part, &self.line, &mut lines);
            self.line.clear();
            self.log.push(&lines);
        }
    }

    /// Stamps subsequent lines with this time instead of the current time.
    pub fn set_time(&mut self, time: jiff::Timestamp) {
        self.time = Some(time);
    }

    fn now(&self) -> jiff::Timestamp {
        self.time.unwrap_or_else(jiff::Timestamp::now)
    }

    /// Writes as much of `chunk` as fits, and returns the number of bytes. 0 means that the queue is full; wait with
    /// [`LogSink::has_room`]. Never blocks.
    pub fn write(&mut self, chunk: &[u8]) -> usize {
        let queue = lock(&self.log.queue);
        let taken = &chunk[..chunk.len().min(queue.room())];
        queue.broadcast(self.stream, taken);
        drop(queue);
        let mut lines = Vec::new();
        for piece in taken.split_inclusive(|byte| *byte == b'\n') {
            self.take_piece(piece, &mut lines);
        }
        if !lines.is_empty() {
            self.log.push(&lines);
        }
        taken.len()
    }

    fn take_piece(&mut self, mut piece: &[u8], lines: &mut Vec<u8>) {
        loop {
            let free = LINE_BYTES - self.line.len();
            match piece.strip_suffix(b"\n") {
                Some(end) if end.len() <= free => {
                    self.line.extend_from_slice(end);
                    line::format(self.now(), self.stream, line::Part::Full, &self.line, lines);
                    self.line.clear();
                    return;
                }
                None if piece.len() < free => {
                    self.line.extend_from_slice(piece);
                    return;
                }
                _ => {
                    self.line.extend_from_slice(&piece[..free]);
                    piece = &piece[free..];
                    line::format(self.now(), self.stream, line::Part::Partial, &self.line, lines);
                    self.line.clear();
                }
            }
        }
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.flush_line(line::Part::Full);
    }
}

impl ContainerLog {
    fn push(self: &Arc<Self>, lines: &[u8]) {
        let mut queue = lock(&self.queue);
        // Output after the end (from an instance that is still stopping) would never be read.
        if queue.closed {
            return;
        }
        queue.lines.extend_from_slice(lines);
        drop(queue);
        self.queue_for_disk();
    }

    fn queue_for_disk(self: &Arc<Self>) {
        if !std::mem::replace(&mut lock(&self.queue).queued, true) {
            lock(&self.backlog.waiting).push(self.clone());
            self.backlog.wake.notify_one();
        }
    }

    fn announce(&self) {
        self.version.fetch_add(1, Ordering::Release);
        self.changed.notify_waiters();
    }

    fn rotated(&self) -> PathBuf {
        rotated(&self.path)
    }
}

/// The path that a full log file is renamed to.
fn rotated(path: &Path) -> PathBuf {
    path.with_extension("log.1")
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// A poisoned lock only means that another thread panicked between two whole updates; the data is still sound.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests;
