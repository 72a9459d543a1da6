//! Sets up logging: to a file in the data directory for `dev` and `demo`, to standard error for `server` and `node`.
//!
//! `ISOPOD_LOG` sets the filter, e.g. `info` or `isopod_node=debug,warn`.
//!
//! A line that cannot be written is dropped, so that a full disk or a closed pipe does not stop the process.

mod json;

use std::io::{self, IsTerminal as _};
use std::path::Path;
use std::sync::Mutex;

use anyhow::Context as _;
use isopod_fs::RotatingFile;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::MakeWriter;

use crate::output::{self, Format};

/// Name of the log file in the data directory.
pub(crate) const FILE: &str = "isopod.log";
/// Size at which the log file is rotated; the kubelet's default for container logs.
const FILE_BYTES: u64 = 10 << 20;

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_for_the_node_covers_its_crates() {
        let filter = with_sub_crates("warn,isopod_node=debug");
        assert!(
            filter.starts_with("warn,isopod_agent=debug,") && filter.ends_with(",isopod_node=debug"),
            "{filter}"
        );
    }
}
