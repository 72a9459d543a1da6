//! The disk store behind Cranelift's incremental cache, which lets a new build reuse the compiled functions of earlier ones.
//!
//! Cranelift derives each key from a SHA-256 of the function's IR and the compiler's settings. An artifact therefore cannot choose
//! the key of its entries, or change what another function compiles to. Each entry is one file: a checksum of key and value, then the
//! value. Entries are written in place, and one that is incomplete or corrupt is a miss.
//!
//! One function can have several keys. Wasmtime reuses a context for the next function, and `DataFlowGraph::clear` (Cranelift
//! 0.135) keeps the exception tables, which the key covers. So the key depends on the last trampoline that the context compiled,
//! which varies with the timing of threads. Nothing refers to those tables, so this causes extra misses but never other code.

use std::borrow::Cow;
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use sha2::{Digest as _, Sha256};

/// The directory's name, with the version of the entry format.
pub(crate) const DIRECTORY: &str = "functions-1";
/// The size to which the cache is trimmed after a compilation. One compilation may add half as much.
pub(crate) const CAPACITY_BYTES: u64 = 1 << 30;
/// A file takes a multiple of this on disk.
const BLOCK_BYTES: u64 = 4096;
/// An entry's time of last use is updated at most this often, since each update is a write to the disk.
const USE_PRECISION: Duration = Duration::from_secs(3600);

/// One compilation's access to the cache.
#[derive(Debug)]
pub(crate) struct FunctionCache {
    directory: PathBuf,
    written_bytes: AtomicU64,
}

impl FunctionCache {
    /// Only this user may be able to write to `directory`: its entries become native code.
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self { directory, written_bytes: AtomicU64::new(0) }
    }
}

fn checksum(key: &[u8], value: &[u8]) -> [u8; 32] {
    Sha256::new().chain_update(key).chain_update(value).finalize().into()
}

impl wasmtime::CacheStore for FunctionCache {
    fn get(&self, key: &[u8]) -> Option<Cow<'_, [u8]>> {
        let mut file = File::open(self.directory.join(hex::encode(key))).ok()?;
        let (mut sum, mut value) = ([0; 32], Vec::new());
        file.read_exact(&mut sum).and_then(|()| file.read_to_end(&mut value)).ok()?;
        if file
            .metadata()
            .and_then(|file| file.modified())
            .is_ok_and(|used| used + USE_PRECISION < SystemTime::now())
        {
            // Marks it as recently used. If that fails, it is only evicted sooner.
            let _ = file.set_modified(SystemTime::now());
        }
        (sum == checksum(key, &value)).then_some(value.into())
    }

    fn insert(&self, key: &[u8], value: Vec<u8>) -> bool {
        let entry = [&checksum(key, &value)[..], &value].concat();
        let bytes = (entry.len() as u64).next_multiple_of(BLOCK_BYTES);
        if self.written_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes > CAPACITY_BYTES / 2 {
            return false;
        }
        let path = self.directory.join(hex::encode(key));
        let file = File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
        file.and_then(|mut file| file.write_all(&entry)).is_ok()
    }
}

/// Deletes the least recently used entries until the rest fit into `capacity_bytes`. Returns the bytes freed. Blocks.
pub(crate) fn trim(directory: &Path, capacity_bytes: u64) -> io::Result<u64> {
    let mut entries = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        // Another thread may be trimming too.
        let Ok(file) = entry.metadata() else { continue };
        entries.push((file.modified()?, file.size().max(1).next_multiple_of(BLOCK_BYTES), entry.file_name()));
    }
    entries.sort_unstable();
    let (mut total, mut freed) = (0, 0);
    for (_, bytes, name) in entries.into_iter().rev() {
        total += bytes;
        if total > capacity_bytes && fs::remove_file(directory.join(name)).is_ok() {
            freed += bytes;
        }
    }
    Ok(freed)
}

#[cfg(test)]
mod tests {
    use wasmtime::CacheStore as _;

    use super::super::compiler::compile_in_process;
    use super::super::precompile::compile_artifact;
    use super::*;

    fn cache() -> (tempfile::TempDir, FunctionCache) {
        let directory = tempfile::tempdir().unwrap();
        let cache = FunctionCache::new(directory.path().into());
        (directory, cache)
    }

    #[test]
    fn an_entry_has_a_fixed_format_and_is_used_only_if_it_is_intact() {
        let (directory, cache) = cache();
        assert!(cache.get(b"a").is_none() && cache.insert(b"a", b"bc".into()));
        assert_eq!(cache.get(b"a").as_deref(), Some(&b"bc"[..]));
        let entry = fs::read(directory.path().join("61")).unwrap();
        assert_eq!(
            hex::encode(&entry),
            "ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad6263"
        );
        for (name, key, bytes) in [("62", b"b", &entry[..]), ("61", b"a", &entry[..33]), ("61", b"a", &[])] {
            fs::write(directory.path().join(name), bytes).unwrap();
            assert!(cache.get(key).is_none());
        }
    }

    #[test]
    fn the_size_is_bounded_and_recently_used_entries_are_kept() {
        let (directory, cache) = cache();
        for key in [b"a", b"b", b"c"] {
            assert!(cache.insert(key, vec![0; 100]));
            File::open(directory.path().join(hex::encode(key)))
                .unwrap()
                .set_modified(SystemTime::UNIX_EPOCH)
                .unwrap();
        }
        assert!(cache.get(b"a").is_some());
        assert_eq!(trim(directory.path(), BLOCK_BYTES).unwrap(), 2 * BLOCK_BYTES);
        assert_eq!([b"a", b"b", b"c"].map(|key| cache.get(key).is_some()), [true, false, false]);
        cache.written_bytes.store(CAPACITY_BYTES / 2, Ordering::Relaxed);
        assert!(!cache.insert(b"d", Vec::new()) && cache.get(b"d").is_none());
    }

    /// Compiles 50 fixed functions and one that varies, and returns the number of entries afterwards.
    fn compile(directory: &Path, edit: u32, threads: usize) -> usize {
        let function =
            |factor| format!("(func (param i32) (result i32) (i32.mul (local.get 0) (i32.const {factor})))");
        let functions: String = (100..150).chain([edit]).map(function).collect();
        let module = wat::parse_str(format!(r#"(module {functions} (func (export "_start")))"#)).unwrap();
        let code = compile_in_process(&module, Some(directory), threads).unwrap().unwrap();
        assert!(code == compile_artifact(&module, None).unwrap(), "the cache changed the code");
        fs::read_dir(directory).unwrap().count()
    }

    #[test]
    fn an_edited_build_compiles_only_what_changed_and_to_the_same_code() {
        let (directory, _) = cache();
        // Only on one thread are the keys the same in every run.
        let first = compile(directory.path(), 7, 1);
        assert!(first > 50);
        assert_eq!(compile(directory.path(), 9, 1), first + 1);
        assert!(compile(directory.path(), 11, 4) > first + 1);
    }
}
