//! Destinations for scheduled backups: a directory or an S3 bucket. A backup appears under its name only when it is
//! complete.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use isopod_fs::create_private_directory;
use object_store::buffered::BufWriter;
use object_store::{ObjectStore, ObjectStoreExt as _};
use tokio::fs;
use tokio::io::AsyncWriteExt as _;

use crate::archive::Summary;
use crate::error::{Cannot as _, Error};
use crate::paced::SYNC_BYTES;
use crate::s3::{self, S3Settings};
use crate::save::Backup;

/// With S3's 10,000 parts, a backup has at most 156 GiB.
const PART_BYTES: usize = 16 << 20;

/// A backup destination. Cloning is cheap.
#[derive(Clone)]
pub struct Destination(Place);

#[derive(Clone)]
enum Place {
    Directory(PathBuf),
    S3(Arc<dyn ObjectStore>),
}

impl Destination {
    /// Parses a path or `s3://BUCKET[/PREFIX]`. Does no I/O.
    pub fn new(text: &str, settings: &S3Settings) -> Result<Destination, Error> {
        match text.split_once("://") {
            Some(("s3", location)) => s3::open(location, settings).map(|store| Destination(Place::S3(store))),
            None if !text.is_empty() => Ok(Destination(Place::Directory(text.into()))),
            _ => Err(Error::Invalid(format!("{text:?} is neither a directory nor s3://BUCKET/PREFIX"))),
        }
    }

    /// The names of all files.
    pub(crate) async fn list(&self) -> Result<Vec<String>, Error> {
        match &self.0 {
            Place::Directory(directory) => {
                list(directory).await.cannot(format!("list {}", directory.display()))
            }
            Place::S3(store) => {
                let listed =
                    store.list_with_delimiter(None).await.map_err(s3::describe).cannot("list the bucket")?;
                Ok(listed.objects.into_iter().map(|object| object.location.into()).collect())
            }
        }
    }

    pub(crate) async fn delete(&self, name: &str) -> Result<(), Error> {
        let action = format!("delete the old backup {name}");
        match &self.0 {
            Place::Directory(directory) => match fs::remove_file(directory.join(name)).await {
                // Another member deleted it first.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                removed => removed.cannot(action),
            },
            Place::S3(store) => store.delete(&name.into()).await.map_err(s3::describe).cannot(action),
        }
    }

    /// Stores a backup. In a directory it is called `draft` until it is complete.
    pub(crate) async fn put(&self, name: &str, draft: &str, backup: Backup) -> Result<Summary, Error> {
        match &self.0 {
            Place::Directory(directory) => {
                let stored = put_file(directory, name, draft, backup).await;
                if stored.is_err() {
                    drop(fs::remove_file(directory.join(draft)).await);
                }
                stored
            }
            Place::S3(store) => put_object(store, name, backup).await,
        }
    }
}

async fn list(directory: &Path) -> io::Result<Vec<String>> {
    let path = directory.to_owned();
    tokio::task::spawn_blocking(move || create_private_directory(&path)).await??;
    let (mut entries, mut names) = (fs::read_dir(directory).await?, Vec::new());
    while let Some(entry) = entries.next_entry().await? {
        names.extend(entry.file_name().into_string());
    }
    Ok(names)
}

async fn put_file(directory: &Path, name: &str, draft: &str, backup: Backup) -> Result<Summary, Error> {
    let (Backup { mut bytes, work }, draft) = (backup, directory.join(draft));
    let write = async {
        let mut file =
            fs::File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft).await?;
        let mut unsynced = 0;
        while let Some(chunk) = bytes.recv().await {
            file.write_all(&chunk).await?;
            unsynced += chunk.len();
            if unsynced >= SYNC_BYTES {
                file.flush().await?;
                file.sync_data().await?;
                unsynced = 0;
            }
        }
        // Only `flush` reports the failure of the last write.
        file.flush().await?;
        file.sync_all().await
    };
    let write = async { write.await.cannot(format!("write {}", draft.display())) };
    let ((), summary) = tokio::try_join!(write, work)?;
    let (action, target) = (format!("rename {}", draft.display()), directory.join(name));
    let renamed = tokio::task::spawn_blocking(move || isopod_fs::rename(&draft, &target)).await;
    renamed.map_err(io::Error::from).flatten().cannot(action).map(|()| summary)
}

async fn put_object(store: &Arc<dyn ObjectStore>, name: &str, backup: Backup) -> Result<Summary, Error> {
    let Backup { mut bytes, work } = backup;
    let mut writer =
        BufWriter::with_capacity(Arc::clone(store), name.into(), PART_BYTES).with_max_concurrency(1);
    let upload = async {
        while let Some(chunk) = bytes.recv().await {
            writer.put(chunk).await.map_err(s3::describe).cannot("upload the backup")?;
        }
        Ok::<(), Error>(())
    };
    let outcome = tokio::try_join!(upload, work);
    match outcome {
        Ok(((), summary)) => {
            writer.shutdown().await.map_err(s3::describe).cannot("upload the backup").map(|()| summary)
        }
        Err(error) => {
            drop(writer.abort().await);
            Err(error)
        }
    }
}
