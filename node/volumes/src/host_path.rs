//! Checks, and where requested creates, `hostPath` volumes.

use std::fs::{self, FileType};
use std::io;
use std::os::unix::fs::FileTypeExt;
use std::path::PathBuf;

use k8s_openapi::api::core::v1::HostPathVolumeSource;

use crate::MountSupport;

/// Checks the path against the declared type, creating it if the type allows.
pub(crate) fn ready(source: &HostPathVolumeSource, takes: MountSupport) -> Result<PathBuf, String> {
    let path = PathBuf::from(&source.path);
    let kind = source.type_.as_deref().unwrap_or_default();
    if takes == MountSupport::Folders && !matches!(kind, "" | "Directory" | "DirectoryOrCreate") {
        return Err(format!(
            "hostPath type {kind} cannot be mounted by a WebAssembly container, which supports only \
             directories"
        ));
    }
    let made = match kind {
        "DirectoryOrCreate" => isopod_fs::create_directory(&path, 0o777),
        // Kubernetes checks nothing for the empty type, and its runtimes create a directory.
        "" if !path.exists() => isopod_fs::create_directory(&path, 0o777),
        "FileOrCreate" => match fs::File::options().write(true).create_new(true).open(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        },
        _ => Ok(()),
    };
    made.map_err(|error| format!("hostPath {}: {error}", source.path))?;
    let (is_meant, what): (fn(&FileType) -> bool, _) = match kind {
        "" if takes == MountSupport::Files => (|_| true, "there"),
        "" | "Directory" | "DirectoryOrCreate" => (FileType::is_dir, "a directory"),
        "File" | "FileOrCreate" => (FileType::is_file, "a file"),
        "Socket" => (FileType::is_socket, "a socket file"),
        "CharDevice" => (FileType::is_char_device, "a character device"),
        "BlockDevice" => (FileType::is_block_device, "a block device"),
        other => return Err(format!("hostPath type {other} is unknown")),
    };
    match fs::metadata(&path) {
        Ok(data) if is_meant(&data.file_type()) => Ok(path),
        _ => Err(format!("hostPath type check failed: {} is not {what}", source.path)),
    }
}

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;

    #[test]
    fn what_is_there_must_be_what_the_pod_says() {
        let directory = TempDir::new().unwrap();
        let at = |name: &str| directory.path().join(name).display().to_string();
        fs::write(at("file"), "").unwrap();
        let ready = |name: &str, kind: &str, takes| {
            let source = HostPathVolumeSource { path: at(name), type_: Some(kind.to_owned()) };
            ready(&source, takes).map(drop)
        };
        for (name, kind) in [
            ("file", ""),
            ("file", "File"),
            ("new", "FileOrCreate"),
            ("new", "File"),
            ("made", ""),
            ("made", "Directory"),
        ] {
            assert_eq!(ready(name, kind, MountSupport::Files), Ok(()), "{name} {kind}");
        }
        for (name, kind, takes, why) in [
            ("file", "", MountSupport::Folders, "is not a directory"),
            ("file", "Socket", MountSupport::Files, "is not a socket file"),
            ("absent", "Directory", MountSupport::Files, "is not a directory"),
            ("file", "File", MountSupport::Folders, "only directories"),
        ] {
            let error = ready(name, kind, takes).unwrap_err();
            assert!(error.contains(why), "{error}");
        }
    }
}
