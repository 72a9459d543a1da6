//! Serves `GET /containerLogs/<namespace>/<pod>/<container>`, with the parameters of `pods/log` and `run`.

use axum::extract::{Path, State};
use futures::TryStreamExt;
use http::{Response, StatusCode, Uri};
use http_body::Frame;
use http_body_util::{BodyExt, StreamBody};
use isopod_node_pod::logs::{Logs, ReadError, ReadOptions};
use isopod_node_streams::response::{Body, text};
use jiff::Timestamp;

pub(super) async fn read(
    State(logs): State<Logs>,
    Path((namespace, pod, container)): Path<(String, String, String)>,
    uri: Uri,
) -> Response<Body> {
    let options = match ReadOptions::from_query(uri.query().unwrap_or_default(), Timestamp::now()) {
        Ok(options) => options,
        Err(error) => return text(StatusCode::BAD_REQUEST, error.to_string()),
    };
    match logs.read(&namespace, &pod, &container, options) {
        Ok(stream) => {
            let body = StreamBody::new(stream.into_stream().map_ok(Frame::data));
            let mut response = text(StatusCode::OK, "");
            *response.body_mut() = body.boxed_unsync();
            response
        }
        Err(error) => {
            let status = match &error {
                ReadError::NoPod { .. } => StatusCode::NOT_FOUND,
                ReadError::NotStarted { .. } | ReadError::NoPrevious { .. } => StatusCode::BAD_REQUEST,
                ReadError::Disk { .. } => StatusCode::INTERNAL_SERVER_ERROR,
            };
            text(status, error.to_string())
        }
    }
}
