//! Passes listening sockets from one process image to the next, so that a restart refuses no connection.
//!
//! The old process duplicates the sockets that [`crate::listener::bind`] opened ([`begin`]) and stops. Connections wait
//! in the kernel's accept queues. The new process finds the sockets among its descriptors ([`adopt`]), and `bind`
//! returns them in place of new ones. How the descriptors get there, by `exec` or through systemd, is the caller's
//! choice.
//!
//! A memory file named `isopod-listeners` describes them, with one line per socket in the order of binding: `tcp
//! <inode> <requested address>`. Readers ignore lines of other forms.

use std::collections::{HashMap, VecDeque};
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, FromRawFd as _, OwnedFd, RawFd};
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};

use rustix::fs::{MemfdFlags, fstat, memfd_create};
use rustix::io::{FdFlags, fcntl_setfd};
use tokio::sync::Notify;

const MANIFEST: &str = "isopod-listeners";

const ACCEPTING: u8 = 0;
const RESUMING: u8 = 1;
const LEAVING: u8 = 2;

static PHASE: AtomicU8 = AtomicU8::new(ACCEPTING);
static RESUMED: Notify = Notify::const_new();
static SOCKETS: LazyLock<Mutex<Sockets>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Sockets {
    /// Keyed by descriptor, which bounds the table. An entry outlives its socket; the inode identifies those still
    /// open.
    bound: HashMap<RawFd, Bound>,
    binds: u64,
    /// Several sockets may have been bound with the same address and port 0.
    inherited: HashMap<SocketAddr, VecDeque<OwnedFd>>,
}

#[derive(Clone, Copy)]
struct Bound {
    order: u64,
    inode: u64,
    address: SocketAddr,
}

fn sockets() -> MutexGuard<'static, Sockets> {
    SOCKETS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The inherited socket for this address, if there is one.
pub(crate) fn claim(address: SocketAddr) -> Option<OwnedFd> {
    sockets().inherited.get_mut(&address)?.pop_front()
}

/// Records a socket for the next hand-over.
pub(crate) fn register(socket: impl AsFd, address: SocketAddr) -> io::Result<()> {
    let (inode, mut sockets) = (fstat(&socket)?.st_ino, sockets());
    sockets.binds += 1;
    let order = sockets.binds;
    sockets.bound.insert(socket.as_fd().as_raw_fd(), Bound { order, inode, address });
    Ok(())
}

/// Takes the sockets that the previous process left among this one's descriptors. Returns whether there was a hand-over.
///
/// Call it before any thread or child process starts.
pub fn adopt() -> io::Result<bool> {
    let numbers =
        fs::read_dir("/proc/self/fd")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let mut open: HashMap<String, RawFd> = numbers.filter_map(|fd| Some((target(fd)?, fd))).collect();
    let Some(manifest) = open.remove(&format!("/memfd:{MANIFEST} (deleted)")) else { return Ok(false) };
    let text = fs::read_to_string(format!("/proc/self/fd/{manifest}"))?;
    drop(own(manifest));
    let mut sockets = sockets();
    for (inode, address) in text.lines().filter_map(parse) {
        if let Some(socket) = open.remove(&format!("socket:[{inode}]")).map(own) {
            fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
            sockets.inherited.entry(address).or_default().push_back(socket);
        }
    }
    PHASE.store(RESUMING, Ordering::Release);
    Ok(true)
}

fn parse(line: &str) -> Option<(u64, SocketAddr)> {
    let (inode, address) = line.strip_prefix("tcp ")?.split_once(' ')?;
    Some((inode.parse().ok()?, address.parse().ok()?))
}

fn target(fd: RawFd) -> Option<String> {
    fs::read_link(format!("/proc/self/fd/{fd}")).ok()?.into_os_string().into_string().ok()
}

#[expect(unsafe_code, reason = "inherited and duplicated descriptors have no owner yet")]
fn own(fd: RawFd) -> OwnedFd {
    // SAFETY: callers pass an open descriptor that nothing else in this process refers to, and pass it once.
    unsafe { OwnedFd::from_raw_fd(fd) }
}

/// Whether this process took over listeners and does not accept on them yet.
pub fn is_resuming() -> bool {
    PHASE.load(Ordering::Acquire) == RESUMING
}

/// Whether this process is stopping for a restart, so that its pods must stay assigned to it.
pub fn is_leaving() -> bool {
    PHASE.load(Ordering::Acquire) == LEAVING
}

/// Lets the accept loops run.
pub fn resume() {
    if PHASE.compare_exchange(RESUMING, ACCEPTING, Ordering::AcqRel, Ordering::Acquire).is_ok() {
        RESUMED.notify_waiters();
    }
}

/// Closes the inherited sockets that have not been claimed.
pub fn close_unclaimed() {
    sockets().inherited = HashMap::new();
}

/// Waits while connections must stay in the accept queue: until [`resume`], and forever after [`begin`]. An accept loop
/// calls it before each `accept`.
pub async fn resumed() {
    if PHASE.load(Ordering::Acquire) == ACCEPTING {
        return;
    }
    // Boxed, because each pod has an accept loop.
    Box::pin(async {
        loop {
            let resumed = RESUMED.notified();
            if PHASE.load(Ordering::Acquire) == ACCEPTING {
                return;
            }
            resumed.await;
        }
    })
    .await;
}

/// Descriptors that keep the listeners open after their owners have closed them.
pub struct Listeners(Vec<OwnedFd>);

impl Listeners {
    /// The descriptors to pass on; the manifest is the first.
    pub fn descriptors(&self) -> Vec<BorrowedFd<'_>> {
        self.0.iter().map(AsFd::as_fd).collect()
    }

    /// Makes them survive `exec`.
    pub fn keep_across_exec(&self) -> io::Result<()> {
        Ok(self.0.iter().try_for_each(|fd| fcntl_setfd(fd, FdFlags::empty()))?)
    }
}

/// Duplicates all listeners, and stops the accept loops. After an error the process continues as before.
pub fn begin() -> io::Result<Listeners> {
    let listeners = duplicate_all()?;
    PHASE.store(LEAVING, Ordering::Release);
    Ok(listeners)
}

fn duplicate_all() -> io::Result<Listeners> {
    let sockets = sockets();
    let mut bound: Vec<_> = sockets.bound.iter().collect();
    bound.sort_by_key(|(_, bound)| bound.order);
    let mut open = Vec::new();
    for (fd, bound) in bound {
        open.extend(duplicate(*fd, bound.inode)?.map(|socket| (socket, bound.address)));
    }
    for (address, unclaimed) in &sockets.inherited {
        for socket in unclaimed {
            open.push((socket.try_clone()?, *address));
        }
    }
    let mut lines = Vec::new();
    for (socket, address) in &open {
        writeln!(lines, "tcp {} {address}", fstat(socket)?.st_ino)?;
    }
    let mut manifest = File::from(memfd_create(MANIFEST, MemfdFlags::CLOEXEC)?);
    manifest.write_all(&lines)?;
    let sockets = open.into_iter().map(|(socket, _)| socket);
    Ok(Listeners(std::iter::once(manifest.into()).chain(sockets).collect()))
}

/// A duplicate of `fd`, if that is still the socket with this inode. Its owner may close it at any time.
#[expect(unsafe_code, reason = "a descriptor that may be closed cannot be borrowed")]
fn duplicate(fd: RawFd, inode: u64) -> io::Result<Option<OwnedFd>> {
    let is_it = |fd| target(fd).is_some_and(|target| target == format!("socket:[{inode}]"));
    if !is_it(fd) {
        return Ok(None);
    }
    // SAFETY: the call touches no memory, and fails on a closed descriptor.
    match unsafe { libc::fcntl(fd, libc::F_DUPFD_CLOEXEC, 3) } {
        -1 => match io::Error::last_os_error() {
            error if error.raw_os_error() == Some(libc::EBADF) => Ok(None),
            error => Err(error),
        },
        copy => Ok(Some(own(copy)).filter(|copy| is_it(copy.as_raw_fd()))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::listener::{Sharing, bind};

    #[test]
    fn the_manifest_of_the_first_format_is_read_and_other_lines_are_ignored() {
        let read: Vec<_> =
            "tcp 7 127.0.0.1:0\nudp 8 127.0.0.1:53\ntcp 9 [::1]:80\ntcp".lines().filter_map(parse).collect();
        assert_eq!(read, [(7, "127.0.0.1:0".parse().unwrap()), (9, "[::1]:80".parse().unwrap())]);
    }

    #[tokio::test]
    async fn a_duplicate_keeps_an_open_listener_and_a_closed_one_is_left_out() {
        let [kept, closed] =
            ["127.5.1.1:0", "127.5.1.2:0"].map(|at| bind(at.parse().unwrap(), Sharing::Alone).unwrap());
        let address = kept.local_addr().unwrap();
        drop(closed);
        let listeners = duplicate_all().unwrap();
        drop(kept);
        std::net::TcpStream::connect(address).unwrap();
        let manifest = fs::read_to_string(format!("/proc/self/fd/{}", listeners.0[0].as_raw_fd())).unwrap();
        assert!(manifest.contains(" 127.5.1.1:0\n") && !manifest.contains("127.5.1.2"), "{manifest}");
    }
}
