//! Tests of the file format, of migration and rotation, and of a store on top.

use std::cell::Cell;
use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use isopod_raft_store::disk::Disk;
use isopod_raft_store::transport::Alone;
use isopod_raft_store::{Config, Op, OpenError, Store, Txn};
use proptest::prelude::*;
use tempfile::TempDir;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::sealed::{PAYLOAD, SECTOR};

struct Directory(TempDir);

impl Directory {
    fn new() -> Directory {
        Directory(TempDir::new().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn key_files(&self) -> KeyFiles {
        KeyFiles::new(self.0.path(), None)
    }

    fn open(&self) -> Result<EncryptedDisk, Error> {
        let disk = EncryptedDisk::open(&self.path("store"), self.key_files(), false)?;
        if disk.is_empty()? {
            disk.enable();
        }
        Ok(disk)
    }

    /// With one plaintext file, `file`.
    fn with_plaintext(content: &[u8]) -> Directory {
        let directory = Directory::new();
        fs::create_dir(directory.path("store")).unwrap();
        fs::write(directory.path("store/file"), content).unwrap();
        directory
    }

    fn encrypted(content: &[u8]) -> Directory {
        let directory = Directory::new();
        directory.open().unwrap().create("file").unwrap().write_at(0, content).unwrap();
        directory
    }
}

fn read(disk: &EncryptedDisk, name: &str) -> Vec<u8> {
    let file = Disk::open(disk, name).unwrap();
    let mut bytes = vec![9; file.size_bytes().unwrap() as usize + 7];
    let length = file.read_at(0, &mut bytes).unwrap();
    assert_eq!(length + 7, bytes.len());
    bytes.truncate(length);
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn an_encrypted_file_behaves_like_a_byte_array(
        writes in prop::collection::vec((0..3000_usize, 1..1500_usize, 0..3_u8), 1..12),
        from in 0..3000_usize,
    ) {
        let directory = Directory::new();
        let disk = directory.open().unwrap();
        let (file, mut model) = (disk.create("file").unwrap(), Vec::new());
        for (offset, length, byte) in writes {
            file.write_at(offset as u64, &vec![byte; length]).unwrap();
            model.resize(model.len().max(offset + length), 0);
            model[offset..offset + length].fill(byte);
        }
        let mut part = [9; 700];
        let length = file.read_at(from as u64, &mut part).unwrap();
        prop_assert_eq!(&part[..length], &model[from.min(model.len())..(from + 700).min(model.len())]);
        drop((file, disk));
        prop_assert_eq!(read(&directory.open().unwrap(), "file"), model);
    }
}

#[test]
fn format_3_stays_readable() {
    let directory = Directory::with_plaintext(include_bytes!("format-3.bin"));
    fs::write(directory.path(DEFAULT_KEY_FILE), "BwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwcHBwc=\n").unwrap();
    let expected = [&[b'a'; PAYLOAD][..], &[0; PAYLOAD], b"end"].concat();
    assert_eq!(read(&directory.open().unwrap(), "file"), expected);
}

#[test]
fn a_changed_or_moved_sector_is_not_returned() {
    let directory = Directory::encrypted(&[1; 3 * PAYLOAD]);
    let mut bytes = fs::read(directory.path("store/file")).unwrap();
    bytes.copy_within(SECTOR..2 * SECTOR, 2 * SECTOR);
    bytes[3 * SECTOR + 5] ^= 1;
    fs::write(directory.path("store/file"), bytes).unwrap();
    assert_eq!(
        read(&directory.open().unwrap(), "file"),
        [[1; PAYLOAD], [0xff; PAYLOAD], [0xff; PAYLOAD]].concat()
    );
}

#[test]
fn a_missing_or_wrong_key_is_named_and_nothing_changes() {
    let directory = Directory::encrypted(b"secret");
    let key_file = directory.path(DEFAULT_KEY_FILE);
    let key = fs::read(&key_file).unwrap();
    fs::remove_file(&key_file).unwrap();
    assert!(directory.open().err().unwrap().to_string().contains("encryption.key does not exist"));
    assert!(!key_file.exists());
    Keyring::read_or_create(&key_file).unwrap();
    assert!(directory.open().err().unwrap().to_string().contains("encryption.key does not contain it"));
    fs::write(&key_file, key).unwrap();
    assert_eq!(read(&directory.open().unwrap(), "file"), b"secret");
}

#[test]
fn a_migration_waits_until_enabled_survives_interruption_and_keeps_concurrent_writes() {
    let mut content = b"secret".repeat(500_000);
    let directory = Directory::with_plaintext(&content);
    let disk = directory.open().unwrap();
    disk.reencrypt(&|| false).unwrap();
    assert_eq!(disk.pending().unwrap(), ["file"]);
    disk.enable();
    disk.reencrypt(&|| true).unwrap();
    drop(disk);
    assert_eq!(fs::read(directory.path("store/file")).unwrap(), content);
    fs::write(directory.path("store/reencrypt.tmp"), "left by a crash").unwrap();

    let disk = directory.open().unwrap();
    disk.enable();
    let (file, calls) = (Disk::open(&disk, "file").unwrap(), Cell::new(0));
    let meanwhile = || {
        match calls.replace(calls.get() + 1) {
            1 => disk.rename("file", "renamed").unwrap(),
            7 => file.write_at(10, b"during").and_then(|()| file.write_at(3_000_000, b"tail")).unwrap(),
            _ => {}
        }
        false
    };
    disk.reencrypt(&meanwhile).unwrap();
    file.write_at(0, b"after").unwrap();
    drop((file, disk));
    content[..5].copy_from_slice(b"after");
    content[10..16].copy_from_slice(b"during");
    content.extend(b"tail");
    assert!(read(&directory.open().unwrap(), "renamed") == content);
    assert_eq!(status(&directory.path("store")).unwrap().len(), 1);
    assert!(!String::from_utf8_lossy(&fs::read(directory.path("store/renamed")).unwrap()).contains("secret"));
}

#[test]
fn an_unfinished_rotation_keeps_both_keys_and_can_be_repeated() {
    let directory = Directory::encrypted(b"secret");
    let (store, key_files) = (directory.path("store"), directory.key_files());
    let keys = || Keyring::read(key_files.current()).unwrap().secrets();
    let (old, running) = (keys()[0], directory.open().unwrap());
    assert!(matches!(rotate(&store, &key_files, Duration::ZERO), Err(Error::Unfinished { .. })));
    assert_eq!(keys()[1..], [old]);
    drop(running);
    let new = rotate(&store, &key_files, Duration::ZERO).unwrap();
    assert!(keys().len() == 1 && keys()[0] != old);
    assert_eq!(status(&store).unwrap()[0].key, Some(new));
    assert_eq!(read(&directory.open().unwrap(), "file"), b"secret");
}

#[test]
fn a_named_key_file_replaces_the_default_one_unless_they_are_the_same() {
    let directory = Directory::encrypted(b"secret");
    let (link, outside) = (directory.path("link"), directory.path("outside"));
    std::os::unix::fs::symlink(directory.path(DEFAULT_KEY_FILE), &link).unwrap();
    Keyring::read_or_create(&outside).unwrap();
    for (named, stays) in [(link, true), (outside.clone(), false), (outside, false)] {
        let key_files = KeyFiles::new(directory.0.path(), Some(named));
        let disk = EncryptedDisk::open(&directory.path("store"), key_files, false).unwrap();
        disk.reencrypt(&|| false).unwrap();
        assert_eq!(read(&disk, "file"), b"secret");
        assert_eq!(directory.path(DEFAULT_KEY_FILE).exists(), stays);
    }
}

#[tokio::test]
async fn the_store_cuts_a_write_that_lacks_any_sector_and_reports_a_changed_one() {
    let directory = Directory::new();
    let config = Config { segment_bytes: 0, txn_bytes_max: 8 << 10, ..Config::new(directory.path("store")) };
    let open = || Store::open_on(&config, Arc::new(directory.open().unwrap()), Arc::new(Alone));
    let (store, driver) = open().unwrap();
    let stop = CancellationToken::new();
    let running = tokio::spawn(driver.run(stop.clone()));
    let log = directory.path("store/log-0000000000000001.seg");
    store.propose(Txn::of(vec![Op::Put("kept".into(), "value".into())])).await.unwrap();
    let before = fs::read(&log).unwrap();
    store.propose(Txn::of(vec![Op::Put("torn".into(), vec![b'x'; 4000].into())])).await.unwrap();
    let after = fs::read(&log).unwrap();
    stop.cancel();
    running.await.unwrap().unwrap();
    drop(store);

    let sectors = (0..after.len()).step_by(SECTOR).map(|at| at..at + SECTOR);
    let written: Vec<_> = sectors.filter(|sector| before[sector.clone()] != after[sector.clone()]).collect();
    assert!(written.len() > 8);
    for sector in written {
        let mut bytes = after.clone();
        bytes[sector.start] ^= 1;
        fs::write(&log, &bytes).unwrap();
        assert!(matches!(open().err(), Some(OpenError::Damaged { .. })), "{sector:?}");
        bytes[sector.clone()].copy_from_slice(&before[sector.clone()]);
        fs::write(&log, &bytes).unwrap();
        let state = open().unwrap().0.snapshot();
        assert!(state.get(b"kept").is_some() && state.get(b"torn").is_none(), "{sector:?}");
    }
    // The error that a release without encryption reports.
    assert!(matches!(Store::open(config).await.err(), Some(OpenError::TooNew { found: 3, .. })));
}
