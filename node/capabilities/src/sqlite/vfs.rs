//! The file system layer under SQLite, for databases whose files a guest can also change directly.
//!
//! It is SQLite's `unix-excl`, which keeps the index of the write-ahead log on the heap: a mapped file that a guest truncates
//! would kill the node with `SIGBUS`. Four things differ:
//!
//! - Paths are not resolved, so `/proc/self/fd/N` pins the directory. SQLite opens the last component with `O_NOFOLLOW`.
//! - Only a database, its journal and its log are opened. A forged journal can name any file as its super-journal, which
//!   SQLite would read and then delete.
//! - `stat` follows no link. SQLite uses it to find a descriptor to reuse, which could be that of another pod's database.
//! - Locks belong to the open file description. A POSIX lock would end when this process closes any descriptor of the file,
//!   as it does whenever a guest has read it.

#![allow(unsafe_code, reason = "SQLite's VFS is a C interface")]

use std::ffi::{CStr, c_char, c_int, c_void};
use std::sync::Once;

use rusqlite::ffi;

const NAME: &CStr = c"isopod";
/// The memory of all SQLite connections of this process. Beyond half of it, page caches stop growing.
const MAX_HEAP_BYTES: i64 = 512 << 20;

/// Returns the name of the layer, which is registered on first use.
pub(super) fn name() -> &'static CStr {
    static REGISTER: Once = Once::new();
    REGISTER.call_once(|| {
        // SAFETY: `base` is valid for the life of the process, and the copy is leaked as registration requires. No connection
        // exists yet when the system calls are replaced. `lstat` has the signature of `stat`, which SQLite casts it back to.
        // SQLite always calls `fcntl` with three arguments, which Linux's ABIs pass alike to variadic and other functions.
        unsafe {
            let base = base();
            let set_system_call = (*base).xSetSystemCall.expect("Unix layers have replaceable system calls");
            let lstat: unsafe extern "C" fn(*const c_char, *mut libc::stat) -> c_int = libc::lstat;
            let lstat = std::mem::transmute::<*const (), unsafe extern "C" fn()>(lstat as *const ());
            assert_eq!(set_system_call(base, c"stat".as_ptr(), Some(lstat)), ffi::SQLITE_OK);
            let fcntl = std::mem::transmute::<*const (), unsafe extern "C" fn()>(fcntl as *const ());
            assert_eq!(set_system_call(base, c"fcntl".as_ptr(), Some(fcntl)), ffi::SQLITE_OK);
            let vfs = ffi::sqlite3_vfs {
                zName: NAME.as_ptr(),
                xOpen: Some(open),
                xFullPathname: Some(full_pathname),
                ..*base
            };
            ffi::sqlite3_vfs_register(Box::leak(Box::new(vfs)), 0);
            ffi::sqlite3_hard_heap_limit64(MAX_HEAP_BYTES);
            ffi::sqlite3_soft_heap_limit64(MAX_HEAP_BYTES / 2);
        }
    });
    NAME
}

fn base() -> *mut ffi::sqlite3_vfs {
    // SAFETY: the name is a C string.
    let base = unsafe { ffi::sqlite3_vfs_find(c"unix-excl".as_ptr()) };
    assert!(!base.is_null(), "the bundled SQLite has unix-excl");
    base
}

/// `unix-excl` takes one lock for each file, and keeps the descriptor that took it open until the file's last connection
/// closes. So the lock lasts exactly as long as a POSIX lock should.
unsafe extern "C" fn fcntl(descriptor: c_int, command: c_int, argument: *mut c_void) -> c_int {
    let command = match command {
        libc::F_GETLK => libc::F_OFD_GETLK,
        libc::F_SETLK => libc::F_OFD_SETLK,
        libc::F_SETLKW => libc::F_OFD_SETLKW,
        // SAFETY: the arguments are forwarded unchanged.
        _ => return unsafe { libc::fcntl(descriptor, command, argument) },
    };
    // SAFETY: with these commands SQLite passes a writable `flock`. It leaves `l_pid` uninitialised, which must be 0 here.
    unsafe {
        (*argument.cast::<libc::flock>()).l_pid = 0;
        libc::fcntl(descriptor, command, argument)
    }
}

unsafe extern "C" fn open(
    _: *mut ffi::sqlite3_vfs,
    name: ffi::sqlite3_filename,
    file: *mut ffi::sqlite3_file,
    flags: c_int,
    out_flags: *mut c_int,
) -> c_int {
    let allowed = ffi::SQLITE_OPEN_MAIN_DB | ffi::SQLITE_OPEN_MAIN_JOURNAL | ffi::SQLITE_OPEN_WAL;
    let base = base();
    // SAFETY: SQLite passes `szOsFile` writable bytes as `file`, and the other arguments are forwarded unchanged.
    unsafe {
        match (*base).xOpen.filter(|_| !name.is_null() && flags & allowed != 0) {
            Some(open) => open(base, name, file, flags, out_flags),
            None => {
                (*file).pMethods = std::ptr::null();
                ffi::SQLITE_CANTOPEN
            }
        }
    }
}

unsafe extern "C" fn full_pathname(
    _: *mut ffi::sqlite3_vfs,
    name: *const c_char,
    capacity: c_int,
    out: *mut c_char,
) -> c_int {
    // SAFETY: SQLite passes a C string as `name`, and `capacity` writable bytes as `out`.
    unsafe {
        let length = CStr::from_ptr(name).count_bytes() + 1;
        if !usize::try_from(capacity).is_ok_and(|capacity| length <= capacity) {
            return ffi::SQLITE_CANTOPEN;
        }
        std::ptr::copy_nonoverlapping(name, out, length);
    }
    ffi::SQLITE_OK
}
