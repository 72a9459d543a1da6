//! Recognizes a cluster on this machine that is not running, and says how to start it.

use std::fmt;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use http::Uri;

use crate::paths::{self, KUBECONFIG_FILE, SERVICE_DATA_DIR};

/// A local cluster refuses connections. The message is complete, so it is printed without its context.
#[derive(Clone, Debug)]
pub(crate) struct NotRunning(String);

impl fmt::Display for NotRunning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotRunning {}

impl NotRunning {
    /// The error for the server of these kubeconfig files, or `None` if it may be on another machine.
    pub(super) fn of(files: &[PathBuf], server: &Uri) -> Option<NotRunning> {
        let host = server.host()?.trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let directory = match files {
            [file] if file.ends_with(KUBECONFIG_FILE) => file.parent(),
            _ => None,
        };
        let remedy = match directory.filter(|directory| *directory != paths::data_dir()) {
            Some(directory) if directory == Path::new(SERVICE_DATA_DIR) => {
                "start the member with `sudo systemctl start isopod-server`".to_owned()
            }
            // Of the data directories, only those of `dev` have `nodes`.
            Some(directory) if directory.join("store").is_dir() => match directory.join("nodes").is_dir() {
                true => format!("start the cluster with `isopod dev --data-dir {}`", directory.display()),
                false => format!("start the `isopod server` whose data is in {}", directory.display()),
            },
            _ if is_loopback => "start a local cluster with `isopod dev`".to_owned(),
            _ => return None,
        };
        let server = server.to_string();
        Some(NotRunning(format!(
            "cannot connect to {} (Connection refused): {remedy}",
            server.trim_end_matches('/')
        )))
    }
}

/// Whether nothing listens at the address.
pub(super) fn is_refused(error: &anyhow::Error) -> bool {
    let mut causes = error.chain().filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_remedy_fits_the_owner_of_the_kubeconfig() {
        let root = tempfile::tempdir().unwrap();
        for directory in ["dev/store", "dev/nodes", "member/store"] {
            std::fs::create_dir_all(root.path().join(directory)).unwrap();
        }
        for (directory, server, expected) in [
            (paths::data_dir(), "https://127.0.0.1:6443", Some("with `isopod dev`")),
            (root.path().join("copy"), "https://[::1]:6443", Some("with `isopod dev`")),
            (root.path().join("copy"), "https://192.0.2.1:6443", None),
            (root.path().join("dev"), "https://192.0.2.1:6443", Some("`isopod dev --data-dir /")),
            (root.path().join("member"), "https://127.0.0.1:6443", Some("`isopod server`")),
            (SERVICE_DATA_DIR.into(), "https://192.0.2.1:6443", Some("systemctl start isopod-server")),
        ] {
            match (NotRunning::of(&[directory.join(KUBECONFIG_FILE)], &server.parse().unwrap()), expected) {
                (Some(NotRunning(message)), Some(expected)) => {
                    assert!(message.contains(expected), "{message}")
                }
                (error, _) => assert!(error.is_none() && expected.is_none(), "{directory:?}: {error:?}"),
            }
        }
    }
}
