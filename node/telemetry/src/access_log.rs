//! Writes the lines of the access log on a thread of its own, and rotates the file.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use prometheus_client::metrics::counter::Counter;

/// Capacity of the line queue.
const QUEUE: usize = 8192;
/// A file of this size is renamed to `NAME.1`, which replaces the previous one.
const ROTATE_BYTES: u64 = if cfg!(test) { 10 } else { 100 << 20 };
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

enum Message {
    Line(Vec<u8>),
    /// Dropped once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// The sending end. The thread ends with the last clone.
#[derive(Clone)]
pub(crate) struct AccessLog {
    queue: SyncSender<Message>,
    dropped: Counter,
}

impl AccessLog {
    pub(crate) fn open(path: &Path, dropped: Counter) -> io::Result<AccessLog> {
        let output = if path == Path::new("-") {
            Output { file: io::stdout().as_fd().try_clone_to_owned()?.into(), rotated: None }
        } else {
            let file = append(path)?;
            Output { file, rotated: fs::symlink_metadata(path)?.is_file().then(|| path.to_owned()) }
        };
        let (queue, lines) = sync_channel(QUEUE);
        let lost = dropped.clone();
        std::thread::Builder::new().name("isopod-access".into()).spawn(move || output.run(&lines, &lost))?;
        Ok(AccessLog { queue, dropped })
    }

    pub(crate) fn write(&self, line: Vec<u8>) {
        if self.queue.try_send(Message::Line(line)).is_err() {
            self.dropped.inc();
        }
    }

    pub(crate) fn flush(&self) {
        let (sender, written) = sync_channel(0);
        if self.queue.try_send(Message::Flush(sender)).is_ok() {
            written.recv_timeout(FLUSH_TIMEOUT).ok();
        }
    }
}

fn append(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).mode(0o640).open(path)
}

struct Output {
    file: File,
    /// The path, if it names a regular file.
    rotated: Option<PathBuf>,
}

impl Output {
    fn run(mut self, messages: &Receiver<Message>, dropped: &Counter) {
        let mut is_failing = false;
        while let Ok(first) = messages.recv() {
            let (mut batch, mut lines, mut flushes) = (Vec::new(), 0, Vec::new());
            for message in [first].into_iter().chain(messages.try_iter().take(QUEUE)) {
                match message {
                    Message::Line(line) => {
                        batch.extend(line);
                        batch.push(b'\n');
                        lines += 1;
                    }
                    Message::Flush(sender) => flushes.push(sender),
                }
            }
            let written = if lines == 0 { Ok(()) } else { self.write(&batch) };
            if let Err(error) = &written {
                dropped.inc_by(lines);
                if !is_failing {
                    tracing::warn!(%error, "failed to write the access log; lines are dropped");
                }
            }
            is_failing = written.is_err();
            drop(flushes);
        }
    }

    fn write(&mut self, lines: &[u8]) -> io::Result<()> {
        if let Some(path) = &self.rotated
            && self.file.metadata()?.len() >= ROTATE_BYTES
        {
            // Another program may have moved the file already.
            if path.exists() {
                fs::rename(path, path.with_added_extension("1"))?;
            }
            self.file = append(path)?;
        }
        self.file.write_all(lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_file_replaces_the_previous_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("access.log");
        let mut output = Output { file: append(&path).unwrap(), rotated: Some(path.clone()) };
        for line in ["first line\n", "second line\n", "third\n", "4\n"] {
            output.write(line.as_bytes()).unwrap();
        }
        assert_eq!(fs::read_to_string(&path).unwrap(), "third\n4\n");
        assert_eq!(fs::read_to_string(directory.path().join("access.log.1")).unwrap(), "second line\n");
    }
}
