//! Sets up logging: to a file in the data directory for `dev` and `demo`, to standard error for `server` and `node`.
//!
//! `ISOPOD_LOG` sets the filter, e.g. `info` or `isopod_node=debug,warn`.
//!
//! A line that cannot be written is dropped, so that a full disk or a closed pipe does not stop the process.

mod filter;
mod json;

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::Mutex;

use anyhow::Context as _;
use isopod_fs::RotatingFile;
use tracing_subscriber::fmt::MakeWriter;

use crate::output::{self, Format};

/// Name of the log file in the data directory.
pub(crate) const FILE: &str = "isopod.log";
/// Size at which the log file is rotated; the kubelet's default for container logs.
const FILE_BYTES: u64 = 10 << 20;

fn start(writer: impl for<'a> MakeWriter<'a> + Send + Sync + 'static, ansi: bool, format: Format) {
    let (filter, warning) =
        filter::parse(&std::env::var_os("ISOPOD_LOG").unwrap_or_default().to_string_lossy());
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
    // Not through the filter, which may hide it.
    if let Some(warning) = warning {
        output::note(format_args!("warning: {warning}"));
    }
}

/// Logs to `<data>/isopod.log`, appending.
pub(crate) fn to_file(data_dir: &Path) -> anyhow::Result<()> {
    isopod_fs::create_private_directory(data_dir)
        .with_context(|| format!("cannot create the data directory {}", data_dir.display()))?;
    let path = data_dir.join(FILE);
    let file = RotatingFile::open(&path, 0o666, FILE_BYTES);
    let file = file.with_context(|| format!("cannot write the log file {}", path.display()))?;
    start(Mutex::new(file), false, Format::Text);
    Ok(())
}

/// Logs to standard error.
pub(crate) fn to_stderr(format: Format) {
    start(io::stderr, io::stderr().is_terminal(), format);
}
