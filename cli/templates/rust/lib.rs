//! An HTTP service.

use spin_sdk::http::{Request, Response, StatusCode};
use spin_sdk::http_service;

#[http_service]
async fn handle(request: Request) -> anyhow::Result<Response<String>> {
    println!("{} {}", request.method(), request.uri().path());
    let (status, body) = match request.uri().path() {
        "/" => (StatusCode::OK, "Hello from {{name}}!\n"),
        _ => (StatusCode::NOT_FOUND, "Not found\n"),
    };
    let response = Response::builder().status(status);
    Ok(response.header("content-type", "text/plain").body(body.to_owned())?)
}
