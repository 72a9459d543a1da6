//! Lists of 10,000 pods in the forms that clients request.

use std::io::{self, Write};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use flate2::write::GzDecoder;
use http::header::{ACCEPT, ACCEPT_ENCODING};

use super::pod_count;
use crate::connection::{ApiRequest, Connection, get, get_as};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::smoke;
use crate::watch::Watch;
use crate::workload::pods;

/// Requests per form.
const RUNS: usize = 3;
/// Pods per page.
const PAGE: usize = 500;
/// A response with fewer bytes per pod is a partial list or an error.
const POD_BYTES_MIN: usize = 200;

const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";

/// Measures every form; needs the 10,000 pods.
pub(super) async fn run(endpoint: &Endpoint) -> anyhow::Result<Vec<Figure>> {
    let mut connection = Connection::open(endpoint).await?;
    let whole = || get(&pods());
    let table = || get_as(&pods(), ACCEPT, TABLE);
    let plain_ms = timed(&mut connection, whole).await.context("plain list")?;
    let table_ms = timed(&mut connection, table).await.context("table")?;
    let mut gzip = Vec::new();
    let mut pages = Vec::new();
    let mut stream = Vec::new();
    for _ in 0..smoke::count(RUNS) {
        gzip.push(compressed(&mut connection).await.context("gzip")?);
        pages.push(paged(&mut connection).await.context("pages")?);
        stream.extend(streamed(endpoint).await.context("streaming list")?);
    }
    let median = |durations| Latencies::new(durations).p50_ms();
    let mut rows = vec![
        ("in one response", plain_ms),
        ("as a Table", table_ms),
        ("with gzip", median(gzip)),
        ("in pages of 500", median(pages)),
        ("filtered by a node that has none", by_node(&mut connection).await?),
    ];
    rows.extend((!stream.is_empty()).then(|| ("as a watch", median(stream))));
    let figure = |(form, ms)| Figure::new(format!("List of 10,000 pods, {form}"), ms, Unit::Milliseconds);
    Ok(rows.into_iter().map(figure).collect())
}

/// Median milliseconds to list pods by node, as a new node and `kubectl describe node` do.
async fn by_node(connection: &mut Connection) -> anyhow::Result<f64> {
    let mut durations = Vec::new();
    for _ in 0..smoke::count(RUNS) {
        let started = Instant::now();
        connection.expect(get(&format!("{}?fieldSelector=spec.nodeName%3Dnew", pods()))).await?;
        durations.push(started.elapsed());
    }
    Ok(Latencies::new(durations).p50_ms())
}

/// The median time of one response, to its last byte, in milliseconds.
async fn timed(connection: &mut Connection, make: impl Fn() -> ApiRequest) -> anyhow::Result<f64> {
    let mut durations = Vec::new();
    for _ in 0..smoke::count(RUNS) {
        let (started, mut bytes) = (Instant::now(), 0);
        connection
            .stream(make(), |piece| {
                bytes += piece.len() as u64;
                Ok(())
            })
            .await?;
        durations.push(started.elapsed());
        check(bytes)?;
    }
    Ok(Latencies::new(durations).p50_ms())
}

async fn compressed(connection: &mut Connection) -> anyhow::Result<Duration> {
    let started = Instant::now();
    let mut decoder = GzDecoder::new(Counter(0));
    let request = get_as(&pods(), ACCEPT_ENCODING, "gzip");
    connection.stream(request, |piece| Ok(decoder.write_all(piece)?)).await?;
    let bytes = decoder.finish()?.0;
    let elapsed = started.elapsed();
    check(bytes)?;
    Ok(elapsed)
}

async fn paged(connection: &mut Connection) -> anyhow::Result<Duration> {
    let (started, mut bytes, mut token) = (Instant::now(), 0, None::<String>);
    loop {
        let rest = token.map(|token| format!("&continue={token}")).unwrap_or_default();
        let page = connection.expect(get(&format!("{}?limit={PAGE}{rest}", pods()))).await?;
        bytes += page.len() as u64;
        token = continue_token(&page);
        if token.is_none() {
            break;
        }
    }
    let elapsed = started.elapsed();
    check(bytes)?;
    Ok(elapsed)
}

/// Times a streaming list. `None` if the server does not support it, as kube-apiserver with etcd before 3.4.25 or
/// 3.5.8.
async fn streamed(endpoint: &Endpoint) -> anyhow::Result<Option<Duration>> {
    let query =
        "watch=true&sendInitialEvents=true&allowWatchBookmarks=true&resourceVersionMatch=NotOlderThan";
    let (started, mut bytes) = (Instant::now(), 0);
    let mut watch = Watch::open(endpoint, &format!("{}?{query}", pods())).await?;
    loop {
        let line = watch.next().await?.context("the watch ended before its bookmark")?;
        bytes += line.len() as u64;
        if line.starts_with(br#"{"type":"ERROR""#) {
            return Ok(None);
        }
        if line.starts_with(br#"{"type":"BOOKMARK""#) && contains(&line, b"k8s.io/initial-events-end") {
            break;
        }
    }
    let elapsed = started.elapsed();
    check(bytes)?;
    Ok(Some(elapsed))
}

/// Extracts the continue token from the list's metadata, which may come before or after the items.
fn continue_token(page: &Bytes) -> Option<String> {
    const KEY: &[u8] = br#""continue":""#;
    const NEAR: usize = 4096;
    let ends = [&page[..page.len().min(NEAR)], &page[page.len().saturating_sub(NEAR)..]];
    ends.into_iter().find_map(|part| {
        let begin = part.windows(KEY.len()).position(|window| window == KEY)? + KEY.len();
        let length = part[begin..].iter().position(|byte| *byte == b'"')?;
        let token = std::str::from_utf8(&part[begin..begin + length]).ok()?;
        (!token.is_empty()).then(|| token.to_owned())
    })
}

fn contains(line: &[u8], word: &[u8]) -> bool {
    line.windows(word.len()).any(|window| window == word)
}

fn check(bytes: u64) -> anyhow::Result<()> {
    let expected = pod_count() * POD_BYTES_MIN;
    ensure!(bytes >= expected as u64, "the response has only {bytes} bytes");
    Ok(())
}

/// A writer that only counts bytes.
struct Counter(u64);

impl Write for Counter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0 += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_found_at_either_end() {
        let items = "x".repeat(10_000);
        let cases = [
            (format!(r#"{{"metadata":{{"continue":"abc"}},"items":"{items}"}}"#), Some("abc")),
            (format!(r#"{{"items":"{items}","metadata":{{"continue":"abc"}}}}"#), Some("abc")),
            (format!(r#"{{"metadata":{{"continue":""}},"items":"{items}"}}"#), None),
            (r#"{"items":[]}"#.to_owned(), None),
        ];
        for (page, expected) in cases {
            assert_eq!(continue_token(&page.into()).as_deref(), expected);
        }
    }
}
