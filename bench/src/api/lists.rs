//! Lists of 10,000 pods in one response, and in pages as kubectl requests them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use bytes::Bytes;

use super::pod_count;
use crate::connection::{Connection, get};
use crate::endpoint::Endpoint;
use crate::figure::{Figure, Unit};
use crate::latency::Latencies;
use crate::smoke;
use crate::workload::pods;

/// Requests per form.
const RUNS: usize = 3;
/// Pods per page.
const PAGE: usize = 500;
/// A response with fewer bytes per pod is a partial list or an error.
const POD_BYTES_MIN: usize = 200;

/// Needs the 10,000 pods.
pub(super) async fn run(endpoint: &Endpoint) -> anyhow::Result<Vec<Figure>> {
    let mut connection = Connection::open(endpoint).await?;
    let (mut in_one, mut in_pages) = (Vec::new(), Vec::new());
    for _ in 0..smoke::count(RUNS) {
        in_one.push(whole(&mut connection).await.context("one response")?);
        in_pages.push(paged(&mut connection).await.context("pages")?);
    }
    let figure = |form: &str, durations: Vec<Duration>| {
        let median = Latencies::new(durations).p50_ms();
        Figure::new(format!("List of 10,000 pods, {form}"), median, Unit::Milliseconds)
    };
    Ok(vec![figure("in one response", in_one), figure("in pages of 500", in_pages)])
}

/// The time of one response, to its last byte.
async fn whole(connection: &mut Connection) -> anyhow::Result<Duration> {
    let (started, mut bytes) = (Instant::now(), 0);
    connection
        .stream(get(&pods()), |piece| {
            bytes += piece.len() as u64;
            Ok(())
        })
        .await?;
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

fn check(bytes: u64) -> anyhow::Result<()> {
    let expected = pod_count() * POD_BYTES_MIN;
    ensure!(bytes >= expected as u64, "the response has only {bytes} bytes");
    Ok(())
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
