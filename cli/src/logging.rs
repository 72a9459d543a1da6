//! Where logs go: to a file in the data folder for `dev` and `demo`, to standard error for `server`.
//!
//! `ISOPOD_LOG` sets the filter, as `info` or `isopod_node=debug,warn`.
//!
//! A line that cannot be written is lost and ends nothing: the disk under a log fills up, and the reader of a pipe dies.

use std::fmt::Display;
use std::fs::OpenOptions;
use std::io::{IsTerminal as _, Write as _};
use std::path::Path;
use std::sync::Mutex;

use anyhow::Context as _;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

/// Name of the log file in the data folder.
pub(crate) const FILE: &str = "isopod.log";

fn start(writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static, ansi: bool) {
    let filter = EnvFilter::try_from_env("ISOPOD_LOG").unwrap_or_else(|_| EnvFilter::new("info"));
    // Its own errors it would tell with `eprintln!`, which panics when standard error is what failed.
    let quiet = tracing_subscriber::fmt().log_internal_errors(false);
    quiet.with_env_filter(filter).with_ansi(ansi).with_writer(writer).init();
}

/// Logs to `<data>/isopod.log`, appending.
pub(crate) fn to_file(data_dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(data_dir)
        .with_context(|| format!("cannot make the data folder {}", data_dir.display()))?;
    let path = data_dir.join(FILE);
    let file = OpenOptions::new().create(true).append(true).open(&path);
    let file = file.with_context(|| format!("cannot write the log file {}", path.display()))?;
    start(Mutex::new(file), false);
    Ok(())
}

/// Logs to standard error.
pub(crate) fn to_stderr() {
    start(std::io::stderr, std::io::stderr().is_terminal());
}

/// Writes a line for people to standard error, whatever the filter.
pub(crate) fn tell(line: impl Display) {
    // There is no other place to say that it failed.
    drop(writeln!(std::io::stderr(), "{line}"));
}
