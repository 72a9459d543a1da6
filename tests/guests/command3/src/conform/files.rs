//! `wasi:filesystem`.
use wasip3::clocks::system_clock::Instant;
use wasip3::filesystem::preopens::get_directories;
use wasip3::filesystem::types::{
    Advice, Descriptor, DescriptorFlags, DescriptorType, ErrorCode, NewTimestamp, OpenFlags, PathFlags,
};

use super::{Checks, stream_of};

const READ_WRITE: DescriptorFlags = DescriptorFlags::READ.union(DescriptorFlags::WRITE);
const FOLLOW: PathFlags = PathFlags::SYMLINK_FOLLOW;

pub async fn check(checks: &mut Checks, folder: &str, read_only: &str) {
    let folders = get_directories();
    let find = |name: &str| folders.iter().find(|(_, at)| at == name).map(|(folder, _)| folder);
    let (Some(own), Some(kept)) = (find(folder), find(read_only)) else {
        return checks.check("files: the mounted folders are there", false);
    };
    checks.check("files: only the mounted folders are there", folders.len() == 2);
    let outcome = async {
        file(checks, own).await?;
        tree(checks, own).await?;
        confined(checks, own, kept).await
    };
    let outcome = outcome.await;
    checks.ended("files", outcome);
}

async fn open(folder: &Descriptor, name: &str, how: OpenFlags) -> Result<Descriptor, ErrorCode> {
    folder.open_at(FOLLOW, name.into(), how, READ_WRITE).await
}

async fn read(file: &Descriptor, offset: u64) -> Result<Vec<u8>, ErrorCode> {
    let (bytes, ended) = file.read_via_stream(offset);
    let bytes = bytes.collect().await;
    ended.await.map(|()| bytes)
}

async fn file(checks: &mut Checks, folder: &Descriptor) -> Result<(), ErrorCode> {
    let file = open(folder, "a", OpenFlags::CREATE | OpenFlags::EXCLUSIVE).await?;
    let again = open(folder, "a", OpenFlags::CREATE | OpenFlags::EXCLUSIVE).await;
    checks.check("files: an exclusive file is made once", matches!(again, Err(ErrorCode::Exist)));
    file.write_via_stream(stream_of(b"hello world"), 0).await?;
    file.append_via_stream(stream_of(b"!")).await?;
    checks.check("files: written and appended by streams", read(&file, 0).await? == b"hello world!");
    file.write_via_stream(stream_of(b"WO"), 6).await?;
    checks.check("files: written and read at an offset", read(&file, 5).await? == b" WOrld!");
    checks.check("files: at the end there is nothing to read", read(&file, 12).await?.is_empty());
    file.set_size(5).await?;
    let stat = file.stat().await?;
    checks.check("files: size and type", stat.size == 5 && matches!(stat.type_, DescriptorType::RegularFile));
    let time = NewTimestamp::Timestamp(Instant { seconds: 2000, nanoseconds: 0 });
    file.set_times(NewTimestamp::NoChange, time).await?;
    let changed = file.stat().await?.data_modification_timestamp;
    checks.check("files: times are set", changed.is_some_and(|at| at.seconds == 2000));
    file.advise(0, 5, Advice::Sequential).await?;
    checks.check("files: synced", file.sync().await.is_ok() && file.sync_data().await.is_ok());
    let emptied = open(folder, "a", OpenFlags::TRUNCATE).await?;
    checks.check("files: emptied when opened so", emptied.stat().await?.size == 0);
    let is_known = file.is_same_object(&emptied).await && !file.is_same_object(folder).await;
    checks.check("files: the same file is known", is_known);
    Ok(())
}

async fn tree(checks: &mut Checks, folder: &Descriptor) -> Result<(), ErrorCode> {
    folder.create_directory_at("d".into()).await?;
    folder.rename_at("a".into(), folder, "d/a".into()).await?;
    folder.link_at(PathFlags::empty(), "d/a".into(), folder, "d/b".into()).await?;
    folder.symlink_at("a".into(), "d/c".into()).await?;
    checks.check("folders: a symbolic link is read", folder.readlink_at("d/c".into()).await? == "a");
    let link = folder.stat_at(PathFlags::empty(), "d/c".into()).await?;
    let target = folder.stat_at(FOLLOW, "d/c".into()).await?;
    let right =
        matches!((link.type_, target.type_), (DescriptorType::SymbolicLink, DescriptorType::RegularFile));
    checks.check("folders: and followed only if asked", right);
    checks.check("folders: hard links are counted", target.link_count == 2);
    let inner = folder.open_at(FOLLOW, "d".into(), OpenFlags::DIRECTORY, DescriptorFlags::READ).await?;
    let (entries, ended) = inner.read_directory();
    let entries = entries.collect().await;
    ended.await?;
    let has = |name: &str| entries.iter().any(|entry| entry.name == name);
    checks.check("folders: listed", entries.len() == 3 && ["a", "b", "c"].into_iter().all(has));
    let kept = folder.remove_directory_at("d".into()).await;
    checks.check("folders: one that is not empty stays", matches!(kept, Err(ErrorCode::NotEmpty)));
    for name in ["d/a", "d/b", "d/c"] {
        folder.unlink_file_at(name.into()).await?;
    }
    folder.remove_directory_at("d".into()).await?;
    let gone = open(folder, "d", OpenFlags::empty()).await;
    checks.check("folders: removed", matches!(gone, Err(ErrorCode::NoEntry)));
    Ok(())
}

async fn confined(checks: &mut Checks, own: &Descriptor, kept: &Descriptor) -> Result<(), ErrorCode> {
    own.symlink_at("../x".into(), "out".into()).await?;
    let mut stays = true;
    for path in ["/etc/passwd", "../x", "out"] {
        stays &= matches!(open(own, path, OpenFlags::CREATE).await, Err(ErrorCode::NotPermitted));
    }
    checks.check("folders: no path leads out, nor does a link", stays);
    let file = kept.open_at(FOLLOW, "x".into(), OpenFlags::empty(), DescriptorFlags::READ).await?;
    checks.check("folders: a read-only one is read", read(&file, 0).await? == b"kept");
    let changes = [
        open(kept, "x", OpenFlags::empty()).await.map(drop),
        kept.unlink_file_at("x".into()).await,
        file.write_via_stream(stream_of(b"lost"), 0).await,
        file.set_size(0).await,
    ];
    checks.check(
        "folders: and not changed",
        changes.iter().all(Result::is_err) && read(&file, 0).await? == b"kept",
    );
    Ok(())
}
