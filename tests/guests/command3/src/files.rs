//! What the command does with files of WASI 0.3.

use wasip3::filesystem::preopens::get_directories;
use wasip3::filesystem::types::{DescriptorFlags, DescriptorType, OpenFlags, PathFlags};

/// Lists the first folder, then opens its file `f` and begins listings, each until it may not.
pub async fn hoard() -> Result<String, String> {
    let folder = get_directories().remove(0).0;
    let (entries, ended) = folder.read_directory();
    let entries = entries.collect().await;
    ended.await.map_err(|code| format!("not listed: {code:?}"))?;
    let folders = entries.iter().filter(|entry| matches!(entry.type_, DescriptorType::Directory)).count();

    let mut files = Vec::new();
    let no_file = loop {
        match folder.open_at(PathFlags::empty(), "f".into(), OpenFlags::empty(), DescriptorFlags::READ).await {
            Ok(file) => files.push(file),
            Err(code) => break code,
        }
    };
    let opened = std::mem::take(&mut files).len();

    let mut listings = Vec::new();
    let no_listing = loop {
        let (mut entries, ended) = folder.read_directory();
        if entries.next().await.is_none() {
            break ended.await;
        }
        listings.push(entries);
    };
    Ok(format!(
        "{} names, {folders} folders; {opened} files, then {no_file:?}; {} listings, then {no_listing:?}",
        entries.len(),
        listings.len()
    ))
}
