//! Downloads a component that a Spin manifest names by URL, checks its digest and caches it.

use std::time::Duration;

use anyhow::{Context as _, ensure};

use crate::artifact::Blob;
use crate::source::FILE_BYTES_MAX;
use crate::{output, paths};

const TIMEOUT: Duration = Duration::from_secs(300);
/// The cache is emptied when it has this many files.
const MAX_CACHED: usize = 64;

pub(super) async fn fetch(url: &str, digest: &str) -> anyhow::Result<Vec<u8>> {
    let hex = digest
        .strip_prefix("sha256:")
        .filter(|hex| hex.len() == 64 && hex.bytes().all(|it| it.is_ascii_hexdigit()));
    let hex = hex.with_context(|| format!("{digest:?} is not sha256: and 64 hexadecimal digits"))?;
    let digest_of = |bytes: &[u8]| Blob::new("", bytes.to_vec()).digest;
    let cache = paths::data_dir().join("downloads");
    if let Some(bytes) = std::fs::read(cache.join(hex)).ok().filter(|bytes| digest_of(bytes) == digest) {
        return Ok(bytes);
    }
    output::note(format_args!("downloading {url}"));
    let bytes = get(url).await.with_context(|| format!("cannot download {url}"))?;
    let actual = digest_of(&bytes);
    ensure!(actual == digest, "{url} has the digest {actual}, but the manifest expects {digest}");
    if cache.read_dir().is_ok_and(|files| files.count() >= MAX_CACHED) {
        std::fs::remove_dir_all(&cache).with_context(|| format!("cannot empty {}", cache.display()))?;
    }
    if let Err(error) = std::fs::create_dir_all(&cache).and_then(|()| std::fs::write(cache.join(hex), &bytes))
    {
        output::note(format_args!("warning: cannot cache the download in {}: {error}", cache.display()));
    }
    Ok(bytes)
}

async fn get(url: &str) -> anyhow::Result<Vec<u8>> {
    let client = isopod_http::external(isopod_tls::Trust::system().config()).timeout(TIMEOUT).build()?;
    let (mut response, mut bytes) = (client.get(url).send().await?.error_for_status()?, Vec::new());
    while let Some(chunk) = response.chunk().await? {
        bytes.extend_from_slice(&chunk);
        ensure!(bytes.len() as u64 <= FILE_BYTES_MAX, "it is larger than {FILE_BYTES_MAX} bytes");
    }
    Ok(bytes)
}
