//! File operations that survive a power loss, log rotation, and text files from other systems. Everything here blocks.
#![doc(hidden)]

#[cfg(unix)]
mod replace;
#[cfg(unix)]
mod rotate;

use std::fs::{self, File};
use std::io;
use std::path::Path;

#[cfg(unix)]
pub use self::replace::{Replacement, replace};
#[cfg(unix)]
pub use self::rotate::{RotatingFile, rotate};

/// The UTF-8 byte order mark, which Windows editors put at the start of a file.
pub const BOM: &[u8] = b"\xef\xbb\xbf";

/// Reads a UTF-8 file without its byte order mark.
pub fn read_text(path: impl AsRef<Path>) -> io::Result<String> {
    Ok(fs::read_to_string(path)?.trim_start_matches('\u{feff}').to_owned())
}

/// Makes the names in a directory durable.
pub fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Makes the name of a file or directory durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new(".")))
}

/// Renames, and syncs the new name. The caller has synced the content.
pub fn rename(from: &Path, to: &Path) -> io::Result<()> {
    rename_unsynced(from, to)?;
    sync_parent(to)
}

/// Renames without a sync: for caches and logs, or if the caller syncs the directory.
#[expect(clippy::disallowed_methods, reason = "the one implementation")]
pub fn rename_unsynced(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Creates a directory and its missing parents, for their owner only, and syncs their names. A directory that a power
/// loss removes takes the synced files in it along.
#[cfg(unix)]
pub fn create_private_directory(path: &Path) -> io::Result<()> {
    create_directory(path, 0o700)
}

/// As [`create_private_directory`], with this mode less the umask.
#[cfg(unix)]
pub fn create_directory(path: &Path, mode: u32) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    let missing: Vec<&Path> =
        path.ancestors().take_while(|path| !path.as_os_str().is_empty() && !path.exists()).collect();
    fs::DirBuilder::new().recursive(true).mode(mode).create(path)?;
    missing.into_iter().try_for_each(sync_parent)
}
