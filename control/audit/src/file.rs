//! The log's file: appends whole lines, rotates by size and removes old files. Everything here blocks.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use jiff::Timestamp;

/// The time in the name of a rotated file, as kube-apiserver writes it.
const TIME_FORMAT: &str = "%Y-%m-%dT%H-%M-%S%.3f";
const TIME_SHAPE: &str = "0000-00-00T00-00-00.000";

/// When the file is rotated, and which rotated files are kept. `None` is no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Rotation {
    /// Maximum file size, exceeded only by a single larger event.
    pub max_bytes: Option<u64>,
    /// Maximum number of rotated files.
    pub max_backups: Option<usize>,
    /// Maximum age of rotated files.
    pub max_age: Option<Duration>,
}

pub(crate) struct LogFile {
    pub(crate) path: PathBuf,
    pub(crate) rotation: Rotation,
}

impl LogFile {
    pub(crate) fn is_stdout(&self) -> bool {
        self.path == Path::new("-")
    }

    pub(crate) fn open(&self) -> io::Result<File> {
        File::options().append(true).create(true).mode(0o600).open(&self.path)
    }

    /// Appends some of the lines, whole and durably, and returns how many. The file is opened each time, so other
    /// programs may move or truncate it.
    pub(crate) fn append(&self, lines: &[String]) -> io::Result<usize> {
        if self.is_stdout() {
            return io::stdout().write_all(lines.concat().as_bytes()).map(|()| lines.len());
        }
        let mut file = self.open()?;
        let metadata = file.metadata()?;
        let limit = self.rotation.max_bytes.filter(|_| metadata.is_file()).unwrap_or(u64::MAX);
        let mut size = metadata.len();
        let fits = |line: &&String| {
            let is_first = size == 0;
            size += line.len() as u64;
            is_first || size <= limit
        };
        let count = lines.iter().take_while(fits).count();
        if count == 0 {
            return self.rotate().map(|()| 0);
        }
        if metadata.is_file() && metadata.len() == 0 {
            // The file is new, and its predecessor may just have been renamed.
            isopod_fs::sync_parent(&self.path)?;
        }
        let written = file.write_all(lines[..count].concat().as_bytes());
        let written = written.and_then(|()| if metadata.is_file() { file.sync_data() } else { Ok(()) });
        // Removes a partial line; all of them are written again. The first error is the one to report.
        written.inspect_err(|_| drop(file.set_len(metadata.len()))).map(|()| count)
    }

    fn rotate(&self) -> io::Result<()> {
        let (prefix, suffix) = self.backup_affixes();
        let name = |time: Timestamp| {
            self.path.with_file_name(format!("{prefix}{}{suffix}", time.strftime(TIME_FORMAT)))
        };
        let mut time = Timestamp::now();
        while name(time).exists() {
            time += Duration::from_millis(1);
        }
        isopod_fs::rotate(&self.path, &name(time))?;
        self.prune()
    }

    fn backup_affixes(&self) -> (String, String) {
        let suffix = self.path.extension().map(|extension| format!(".{}", extension.display()));
        (format!("{}-", self.path.file_stem().unwrap_or_default().display()), suffix.unwrap_or_default())
    }

    /// Removes the rotated files that are too many or too old.
    pub(crate) fn prune(&self) -> io::Result<()> {
        let (prefix, suffix) = self.backup_affixes();
        let is_backup = |path: &PathBuf| {
            let name = path.file_name().unwrap_or_default().to_string_lossy();
            let time = name.strip_prefix(&prefix).and_then(|rest| rest.strip_suffix(&suffix));
            time.is_some_and(|time| time.replace(|letter: char| letter.is_ascii_digit(), "0") == TIME_SHAPE)
        };
        let directory = std::path::absolute(&self.path)?.with_file_name("");
        let mut backups: Vec<_> =
            fs::read_dir(directory)?.flatten().map(|entry| entry.path()).filter(is_backup).collect();
        backups.sort_unstable();
        for (newer, path) in backups.iter().rev().enumerate() {
            let age = fs::metadata(path)?.modified()?.elapsed().unwrap_or_default();
            let Rotation { max_backups, max_age, .. } = self.rotation;
            if max_backups.is_some_and(|max| newer >= max) || max_age.is_some_and(|max| age > max) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_rotate_between_lines_and_only_old_backups_are_removed() {
        let directory = tempfile::tempdir().unwrap();
        fs::write(directory.path().join("audit-notes.log"), "notes").unwrap();
        let rotation = Rotation { max_bytes: Some(8), max_backups: Some(2), max_age: None };
        let mut file = LogFile { path: directory.path().join("audit.log"), rotation };
        let mut lines =
            ["one\n", "two\n", "longer than a file\n", "333\n", "444\n", "5\n"].map(String::from).to_vec();
        while !lines.is_empty() {
            lines.drain(..file.append(&lines).unwrap());
        }
        let contents = || {
            let mut paths: Vec<_> =
                fs::read_dir(directory.path()).unwrap().map(|entry| entry.unwrap().path()).collect();
            paths.sort_unstable();
            paths.iter().map(|path| fs::read_to_string(path).unwrap()).collect::<Vec<_>>()
        };
        assert_eq!(contents(), ["longer than a file\n", "333\n444\n", "notes", "5\n"]);
        file.rotation.max_age = Some(Duration::ZERO);
        file.prune().unwrap();
        assert_eq!(contents(), ["notes", "5\n"]);
    }
}
