//! The cache's file: an append-only log, rewritten when half of it is obsolete. Everything here blocks on the disk.
//!
//! An incomplete last line is dropped. Any other damage discards the file, because a lost line could revive a pod.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::ops::Bound;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use super::codec::{CacheKeys, Codec};

pub(super) const FILE: &str = "objects.log";
const TEMPORARY: &str = "objects.tmp";
/// Records per write while the file is re-encrypted.
const CONVERT_RECORDS: usize = 256;
/// The file may be twice as large as its live records, plus this.
pub(super) const SLACK_BYTES: u64 = 1 << 20;

/// New values by key; `None` removes the key.
pub(super) type Batch = BTreeMap<String, Option<String>>;

#[derive(Clone, Copy)]
struct Record {
    offset: u64,
    length: usize,
    checksum: u64,
}

pub(super) struct Log {
    directory: PathBuf,
    codec: Codec,
    file: File,
    end: u64,
    index: BTreeMap<Box<str>, Record>,
    live_bytes: u64,
    /// The file was unlinked after a failed write. The next successful write recreates it.
    unlinked: bool,
}

impl Log {
    pub(super) fn open(directory: &Path, owner: &str, keys: &CacheKeys) -> io::Result<Log> {
        let (path, codecs) = (directory.join(FILE), Codec::all(owner, keys));
        let mut log = Log::empty(directory, &path, &codecs[0])?;
        // An interrupted compaction may have left plaintext.
        drop(fs::remove_file(directory.join(TEMPORARY)));
        if let Err(error) = log.load(&codecs).and_then(|()| log.convert(&codecs[0])) {
            tracing::warn!(path = %path.display(), %error, "discarding the node's cache; it is rebuilt from the API");
            log = Log::empty(directory, &path, &codecs[0])?;
        }
        log.file.set_len(log.end)?;
        isopod_fs::sync_directory(directory)?;
        Ok(log)
    }

    fn empty(directory: &Path, path: &Path, codec: &Codec) -> io::Result<Log> {
        Ok(Log {
            directory: directory.to_owned(),
            codec: codec.clone(),
            file: open_private(path)?,
            end: 0,
            index: BTreeMap::new(),
            live_bytes: 0,
            unlinked: false,
        })
    }

    fn load(&mut self, codecs: &[Codec]) -> io::Result<()> {
        let mut reader = BufReader::new(self.file.try_clone()?);
        let mut line = Vec::new();
        while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
            if self.end > 0 {
                let (checksum, key, value) = self.codec.parse(&line)?;
                let record = Record { offset: self.end, length: line.len(), checksum };
                self.update_index(key, (!value.is_empty()).then_some(record));
            } else {
                let unknown = "it has an unknown format or key, or belongs to another node or cluster";
                let codec = codecs.iter().find(|codec| line == codec.header.as_bytes());
                self.codec = codec.ok_or_else(|| io::Error::other(unknown))?.clone();
            }
            self.end += line.len() as u64;
            line.clear();
        }
        Ok(())
    }

    /// Rewrites the file with `codec`, unless it already uses that codec.
    fn convert(&mut self, codec: &Codec) -> io::Result<()> {
        if self.codec.header == codec.header {
            return Ok(());
        }
        let temporary = self.directory.join(TEMPORARY);
        let mut converted = Log::empty(&self.directory, &temporary, codec)?;
        for keys in Vec::from_iter(self.keys("")).chunks(CONVERT_RECORDS) {
            let batch = keys.iter().map(|key| Ok(((*key).to_owned(), self.get(key)?)));
            converted.append(&batch.collect::<io::Result<Batch>>()?)?;
        }
        isopod_fs::rename_unsynced(&temporary, &self.directory.join(FILE))?;
        *self = converted;
        isopod_fs::sync_directory(&self.directory)
    }

    fn update_index(&mut self, key: &str, record: Option<Record>) {
        let old = match record {
            Some(record) => self.index.insert(key.into(), record),
            None => self.index.remove(key),
        };
        let bytes = |record: Option<Record>| record.map_or(0, |record| record.length as u64);
        self.live_bytes = self.live_bytes + bytes(record) - bytes(old);
    }

    pub(super) fn keys<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a str> {
        let from = self.index.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
        from.map(|(key, _)| &**key).take_while(move |key| key.starts_with(prefix))
    }

    pub(super) fn contains(&self, key: &str) -> bool {
        self.index.contains_key(key)
    }

    pub(super) fn get(&self, key: &str) -> io::Result<Option<String>> {
        self.index.get(key).map(|record| Ok(self.codec.parse(&self.line(record)?)?.2)).transpose()
    }

    fn line(&self, record: &Record) -> io::Result<Vec<u8>> {
        let mut line = vec![0; record.length];
        self.file.read_exact_at(&mut line, record.offset)?;
        Ok(line)
    }

    /// Makes the batch durable. If that fails the file is unlinked, so that no later run starts from outdated pods.
    pub(super) fn write(&mut self, batch: &Batch) -> io::Result<()> {
        let mut written = self.append(batch);
        if written.is_ok() && (self.unlinked || self.end > 2 * self.live_bytes + SLACK_BYTES) {
            written = self.compact();
        }
        if let Err(error) = &written
            && !std::mem::replace(&mut self.unlinked, true)
        {
            tracing::warn!(%error, "failed to write the node's cache; until this is fixed, a restart needs the API");
            let path = self.directory.join(FILE);
            if let Err(error) =
                fs::remove_file(&path).and_then(|()| isopod_fs::sync_directory(&self.directory))
            {
                tracing::error!(path = %path.display(), %error, "remove this outdated cache before restarting the node");
            }
        }
        written
    }

    fn append(&mut self, batch: &Batch) -> io::Result<()> {
        let mut text = if self.end == 0 { self.codec.header.clone() } else { String::new() };
        let mut records = Vec::new();
        for (key, value) in batch {
            let json = value.as_deref().unwrap_or_default();
            let checksum = self.codec.checksum(key, json);
            if self.index.get(key.as_str()).map(|old| old.checksum) == value.is_some().then_some(checksum) {
                continue;
            }
            let line = self.codec.line(checksum, key, json);
            let record = Record { offset: self.end + text.len() as u64, length: line.len(), checksum };
            records.push((key, value.is_some().then_some(record)));
            text += &line;
        }
        if !records.is_empty() {
            self.file.write_all_at(text.as_bytes(), self.end)?;
            self.file.sync_data()?;
            self.end += text.len() as u64;
        }
        for (key, record) in records {
            self.update_index(key, record);
        }
        Ok(())
    }

    /// Replaces the file with one that has only the live records.
    pub(super) fn compact(&mut self) -> io::Result<()> {
        let temporary = self.directory.join(TEMPORARY);
        let file = open_private(&temporary)?;
        self.copy_to(&file).inspect_err(|_| drop(fs::remove_file(&temporary)))?;
        isopod_fs::rename_unsynced(&temporary, &self.directory.join(FILE))?;
        (self.file, self.end, self.unlinked) = (file, self.codec.header.len() as u64, false);
        for record in self.index.values_mut() {
            record.offset = self.end;
            self.end += record.length as u64;
        }
        isopod_fs::sync_directory(&self.directory)
    }

    fn copy_to(&self, file: &File) -> io::Result<()> {
        file.set_len(0)?;
        let mut writer = BufWriter::new(file);
        writer.write_all(self.codec.header.as_bytes())?;
        self.index.values().try_for_each(|record| writer.write_all(&self.line(record)?))?;
        writer.flush()?;
        file.sync_data()
    }

    /// Whether the last write failed, so that the log is behind.
    pub(super) fn is_outdated(&self) -> bool {
        self.unlinked
    }
}

fn open_private(path: &Path) -> io::Result<File> {
    File::options().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)
}
