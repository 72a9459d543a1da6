//! Decides whether a text may be published. Only other components can call it.

use spin_sdk::http::body::IncomingBodyExt as _;
use spin_sdk::http::{IntoResponse, Request, StatusCode};

#[spin_sdk::http_service]
async fn handle(request: Request) -> anyhow::Result<impl IntoResponse> {
    let text = String::from_utf8_lossy(&request.into_body().bytes().await?).to_lowercase();
    let blocked = spin_sdk::variables::get("blocked_words").await?.to_lowercase();
    let is_blocked = blocked.split(',').map(str::trim).any(|word| !word.is_empty() && text.contains(word));
    Ok(if is_blocked { StatusCode::FORBIDDEN } else { StatusCode::OK })
}
