//! Lists and adds the guestbook's entries, which are kept in the default key-value store.

use std::hash::{BuildHasher as _, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

use spin_sdk::http::body::IncomingBodyExt as _;
use spin_sdk::http::{IntoResponse, Method, Request, StatusCode, post};
use spin_sdk::key_value::Store;

const MAX_TEXT_BYTES: usize = 500;
/// Older entries are deleted.
const MAX_ENTRIES: usize = 50;

#[spin_sdk::http_service]
async fn handle(request: Request) -> anyhow::Result<impl IntoResponse> {
    let store = Store::open_default().await?;
    Ok(match *request.method() {
        Method::GET => (StatusCode::OK, list(&store).await?),
        Method::POST => {
            let body = request.into_body().bytes().await?;
            add(&store, &String::from_utf8_lossy(&body).replace(char::is_control, " ")).await?
        }
        _ => (StatusCode::METHOD_NOT_ALLOWED, String::new()),
    })
}

async fn newest_first(store: &Store) -> anyhow::Result<Vec<String>> {
    let mut keys = store.get_keys().await.collect().await?;
    keys.sort_by(|a, b| b.cmp(a));
    Ok(keys)
}

/// One entry per line.
async fn list(store: &Store) -> anyhow::Result<String> {
    let mut lines = String::new();
    for key in newest_first(store).await? {
        if let Some(text) = store.get(key).await? {
            lines.push_str(&String::from_utf8_lossy(&text));
            lines.push('\n');
        }
    }
    Ok(lines)
}

async fn add(store: &Store, text: &str) -> anyhow::Result<(StatusCode, String)> {
    if text.trim().is_empty() || text.len() > MAX_TEXT_BYTES {
        return Ok((StatusCode::BAD_REQUEST, format!("An entry has 1 to {MAX_TEXT_BYTES} bytes.\n")));
    }
    let verdict = post("http://moderation.spin.internal/", text.to_owned()).await?.status();
    if verdict != StatusCode::OK {
        return Ok((verdict, "The entry was not accepted.\n".to_owned()));
    }
    // The random part keeps replicas that write at the same moment apart.
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_micros();
    store.set(format!("{now:020}-{:x}", RandomState::new().hash_one(now)), text).await?;
    for key in newest_first(store).await?.iter().skip(MAX_ENTRIES) {
        store.delete(key).await?;
    }
    Ok((StatusCode::CREATED, String::new()))
}
