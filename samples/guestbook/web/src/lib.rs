//! Serves the files in `assets`.

use bytes::Bytes;
use spin_sdk::http::{FullBody, HeaderMap, HeaderValue, IntoResponse, Request, StatusCode};

#[spin_sdk::http_service]
async fn handle(request: Request) -> anyhow::Result<impl IntoResponse> {
    let path = match request.uri().path() {
        "/" => "/index.html",
        path => path,
    };
    let content_type = match path.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        _ => "application/octet-stream",
    };
    let mut headers = HeaderMap::new();
    let Ok(content) = std::fs::read(path) else {
        return Ok((StatusCode::NOT_FOUND, headers, FullBody::default()));
    };
    headers.insert("content-type", HeaderValue::from_static(content_type));
    Ok((StatusCode::OK, headers, FullBody::new(Bytes::from(content))))
}
