//! Writes the lines of the access log on a thread of its own, and rotates the file.

use std::fs::File;
use std::io::{self, Write};
use std::os::fd::AsFd as _;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use isopod_fs::RotatingFile;
use prometheus_client::metrics::counter::Counter;

/// Capacity of the line queue.
const QUEUE: usize = 8192;
/// A file of this size is renamed to `NAME.1`, which replaces the previous one.
const ROTATE_BYTES: u64 = 100 << 20;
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
        let output = Output(if path == Path::new("-") {
            // Its own descriptor, so that a full pipe does not hold the lock of standard output.
            Box::new(File::from(io::stdout().as_fd().try_clone_to_owned()?))
        } else {
            Box::new(RotatingFile::open(path, 0o640, ROTATE_BYTES)?)
        });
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

struct Output(Box<dyn Write + Send>);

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
            let written = if lines == 0 { Ok(()) } else { self.0.write_all(&batch) };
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
}
