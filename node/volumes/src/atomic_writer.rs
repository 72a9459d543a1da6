//! Replaces a volume's files atomically, in the kubelet's layout: each name links into `..data`, which links to a
//! directory with the files. Renaming `..data` commits an update.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt, symlink};
use std::path::{Path, PathBuf};

use crate::content::Files;
use crate::ownership;

const DATA: &str = "..data";

/// The path of the current files in `directory`. It does not exist before the first write.
pub(crate) fn current(directory: &Path) -> PathBuf {
    directory.join(DATA)
}

/// Replaces the contents of `directory` with these files, which `group` may read regardless of their modes. Does
/// nothing if they are unchanged.
pub(crate) fn replace(directory: &Path, files: &Files, group: Option<u32>) -> io::Result<()> {
    create_directories(directory, Path::new(""))?;
    if shows(&current(directory), files) {
        // The previous attempt may have failed before creating the links.
        return link_names(directory, files);
    }
    let before = fs::read_link(directory.join(DATA)).ok();
    let name = format!("..{}", uuid::Uuid::new_v4().simple());
    if let Err(error) = write(directory, &name, files, group) {
        // On a full disk, every attempt would leave a directory behind. The first error is the more useful one.
        let _ = fs::remove_dir_all(directory.join(&name));
        return Err(error);
    }
    unlink_others(directory, files)?;
    link_names(directory, files)?;
    if let Some(before) = before {
        fs::remove_dir_all(directory.join(before))?;
    }
    Ok(())
}

/// Writes the files into the subdirectory `name` of `directory`, and makes it current.
fn write(directory: &Path, name: &str, files: &Files, group: Option<u32>) -> io::Result<()> {
    for (path, file) in files {
        let path = Path::new(name).join(path);
        create_directories(directory, path.parent().unwrap_or(Path::new("")))?;
        let path = directory.join(path);
        let mut target = File::options().write(true).create_new(true).mode(file.mode).open(&path)?;
        target.write_all(&file.content)?;
        // Override the umask.
        target.set_permissions(fs::Permissions::from_mode(file.mode))?;
        ownership::let_read(&path, file.mode, group)?;
    }
    create_directories(directory, Path::new(name))?;
    let fresh = directory.join("..data_tmp");
    remove_if_there(&fresh)?;
    symlink(name, &fresh)?;
    isopod_fs::rename_unsynced(&fresh, &directory.join(DATA))
}

/// Creates `directory` and the path `relative` in it where missing, accessible to every user in a container.
fn create_directories(directory: &Path, relative: &Path) -> io::Result<()> {
    let missing: Vec<_> = relative
        .ancestors()
        .map(|relative| directory.join(relative))
        .take_while(|path| !path.exists())
        .collect();
    fs::create_dir_all(directory.join(relative))?;
    missing.iter().try_for_each(|path| fs::set_permissions(path, fs::Permissions::from_mode(0o755)))
}

fn shows(data: &Path, files: &Files) -> bool {
    let same = |(path, file): (&String, &crate::content::FileContent)| {
        fs::read(data.join(path)).is_ok_and(|content| content == file.content)
    };
    files.iter().all(same) && count(data).is_ok_and(|count| count == files.len())
}

fn count(directory: &Path) -> io::Result<usize> {
    let mut count = 0;
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        count += if entry.file_type()?.is_dir() { self::count(&entry.path())? } else { 1 };
    }
    Ok(count)
}

fn first(path: &str) -> &str {
    path.split('/').next().unwrap_or(path)
}

/// Removes the links of deleted files.
fn unlink_others(directory: &Path, files: &Files) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let is_gone = !name.starts_with("..") && !files.keys().any(|path| first(path) == name);
        // A real directory is another mount's mount point.
        if is_gone && !entry.file_type()?.is_dir() {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

/// Creates the missing top-level links that containers use.
fn link_names(directory: &Path, files: &Files) -> io::Result<()> {
    for name in files.keys().map(|path| first(path)) {
        match symlink(Path::new(DATA).join(name), directory.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
            other => other?,
        }
    }
    Ok(())
}

pub(crate) fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}
