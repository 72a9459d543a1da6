//! Blob stores in a directory: their confinement and their limits.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use tempfile::TempDir;

use super::*;
use crate::testing::{context, volume_path};

/// Two stores on the same directory.
fn stores(volume: &Path) -> Stores {
    let binding = Binding::Directory(Ok(volume_path(volume, "")));
    Stores::new(["a", "b"].map(|name| (name.to_owned(), binding.clone())).into(), context().0)
}

async fn put(stores: &Stores, name: &str, content: &str) -> Result<(), String> {
    let mut upload = stores.upload();
    upload.take_body().unwrap().write(content.as_bytes())?;
    stores.open("a")?.write(name.to_owned(), &mut upload)?;
    upload.finish().await
}

#[tokio::test]
async fn no_name_or_link_leads_out_of_the_directory() {
    let (volume, outside) = (TempDir::new().unwrap(), TempDir::new().unwrap());
    let secret = outside.path().join("secret");
    fs::write(&secret, "private").unwrap();
    symlink(outside.path(), volume.path().join("directory")).unwrap();
    symlink(&secret, volume.path().join("file")).unwrap();
    let stores = stores(volume.path());
    let container = stores.open("a").unwrap();
    assert_eq!(container.list().await.unwrap().read(10).await.unwrap(), (Vec::new(), true));
    for name in ["../secret", secret.to_str().unwrap(), "directory/secret", "file"] {
        assert!(container.read(name, 0, u64::MAX).await.is_err(), "{name}");
        assert_eq!(put(&stores, name, "changed").await.is_ok(), name == "file", "{name}");
        let _ = container.delete(name).await;
        assert_eq!(fs::read_to_string(&secret).unwrap(), "private", "{name}");
    }
}

#[tokio::test]
async fn moving_an_object_onto_itself_keeps_it() {
    let volume = TempDir::new().unwrap();
    let stores = stores(volume.path());
    put(&stores, "x", "kept").await.unwrap();
    stores.open("a").unwrap().rename("x", &stores.open("b").unwrap(), "x").await.unwrap();
    assert_eq!(fs::read_to_string(volume.path().join("x")).unwrap(), "kept");
}

#[tokio::test]
async fn buffers_and_open_transfers_are_bounded() {
    let volume = TempDir::new().unwrap();
    let stores = stores(volume.path());
    let error = put(&stores, "x", &"x".repeat(17 << 20)).await.unwrap_err();
    assert!(error.contains("call write-data before"), "{error}");
    put(&stores, "x", "").await.unwrap();
    let (container, mut open) = (stores.open("a").unwrap(), Vec::new());
    let error = loop {
        match container.list().await {
            Ok(listing) if open.len() < 1000 => open.push(listing),
            result => break result.err().expect("there is a limit"),
        }
    };
    assert!(error.contains("more than 256 MiB"), "{error}");
    open.clear();
    assert!(container.list().await.is_ok());
}
