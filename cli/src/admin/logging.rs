//! Sets up logging: to a file in the data directory for `dev` and `demo`, to standard error for `server` and `node`.
//!
//! `ISOPOD_LOG` sets the filter, e.g. `info` or `isopod_node=debug,warn`.
//!
//! A line that cannot be written is dropped, so that a full disk or a closed pipe does not stop the process.

mod json;

use std::fs::{self, File};
use std::io::{self, IsTerminal as _, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use anyhow::Context as _;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::output::{self, Format};

/// Name of the log file in the data directory.
pub(crate) const FILE: &str = "isopod.log";
/// Size at which the log file is rotated; the kubelet's default for container logs.
const FILE_BYTES: u64 = 10 << 20;

/// A log file that is renamed to `<name>.1` when it is full.
struct Rotating {
    path: PathBuf,
    file: File,
    bytes: u64,
    bytes_max: u64,
}

impl Rotating {
    /// Opens the file for appending.
    fn open(path: PathBuf, bytes_max: u64) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(&path)?;
        Ok(Self { bytes: file.metadata()?.len(), path, file, bytes_max })
    }

    fn rotate(&mut self) -> io::Result<()> {
        match fs::rename(&self.path, self.path.with_added_extension("1")) {
            // The file was deleted, or the previous rotation failed after the rename.
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            renamed => renamed?,
        }
        *self = Self::open(self.path.clone(), self.bytes_max)?;
        Ok(())
    }
}

impl Write for Rotating {
    /// The logger writes one line per call, so no line is split across two files.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        if self.bytes > 0 && self.bytes + line.len() as u64 > self.bytes_max {
            self.rotate()?;
        }
        self.file.write(line).inspect(|written| self.bytes += *written as u64)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Makes a directive for `isopod_control` or `isopod_node` cover all crates of that part. Targets match by prefix.
fn with_sub_crates(filter: &str) -> String {
    let directives = filter.split(',').flat_map(|directive| {
        let (target, level) = directive.split_at(directive.find('=').unwrap_or(directive.len()));
        let crates = match target {
            "isopod_control" => {
                "apiserver auth backup cluster controllers kubelet_client kv reconcile registry scheduler storage"
            }
            "isopod_node" => "agent capabilities docker images kv_client proxy wasm",
            _ => "",
        };
        crates
            .split_whitespace()
            .map(move |name| format!("isopod_{name}{level}"))
            .chain([directive.to_owned()])
    });
    directives.collect::<Vec<_>>().join(",")
}

fn start(writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static, ansi: bool, format: Format) {
    let filter =
        std::env::var("ISOPOD_LOG").ok().and_then(|text| EnvFilter::try_new(with_sub_crates(&text)).ok());
    let filter = filter.unwrap_or_else(|| EnvFilter::new("info"));
    // The subscriber reports its own errors with `eprintln!`, which panics if standard error is closed.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    let subscriber = quiet.with_env_filter(filter).with_ansi(ansi).with_writer(writer);
    match format {
        Format::Text => subscriber.init(),
        Format::Json => {
            output::NOTES.get_or_init(|| json::note);
            subscriber.event_format(json::Json).init();
        }
    }
}

/// Logs to `<data>/isopod.log`, appending.
pub(crate) fn to_file(data_dir: &Path) -> anyhow::Result<()> {
    isopod_control::create_directory(data_dir)
        .with_context(|| format!("cannot create the data directory {}", data_dir.display()))?;
    let path = data_dir.join(FILE);
    let file = Rotating::open(path.clone(), FILE_BYTES);
    let file = file.with_context(|| format!("cannot write the log file {}", path.display()))?;
    start(Mutex::new(file), false, Format::Text);
    Ok(())
}

/// Logs to standard error.
pub(crate) fn to_stderr(format: Format) {
    start(io::stderr, io::stderr().is_terminal(), format);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_keeps_its_last_two_files_of_whole_lines() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join(FILE);
        let files =
            || [FILE, "isopod.log.1"].map(|name| fs::read_to_string(directory.path().join(name)).unwrap());
        let write = |log: &mut Rotating, lines: &[&str]| {
            lines.iter().for_each(|line| log.write_all(line.as_bytes()).unwrap());
        };
        write(&mut Rotating::open(path.clone(), 8).unwrap(), &["one\n", "two\n", "three\n"]);
        assert_eq!(files(), ["three\n", "one\ntwo\n"]);

        let mut log = Rotating::open(path.clone(), 8).unwrap();
        write(&mut log, &["four\n"]);
        assert_eq!(files(), ["four\n", "three\n"], "what an earlier run wrote counts");

        fs::remove_file(&path).unwrap();
        write(&mut log, &["longer than a file\n"]);
        assert_eq!(files(), ["longer than a file\n", "three\n"]);
    }

    #[test]
    fn a_filter_for_the_node_covers_its_crates() {
        let filter = with_sub_crates("warn,isopod_node=debug");
        assert!(
            filter.starts_with("warn,isopod_agent=debug,") && filter.ends_with(",isopod_node=debug"),
            "{filter}"
        );
    }
}
