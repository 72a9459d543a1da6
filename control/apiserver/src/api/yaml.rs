//! Converts JSON responses to YAML with sorted keys, as Kubernetes does.

use bytes::{Bytes, BytesMut};
use futures::StreamExt as _;
use http::header::{self, HeaderValue};
use isopod_spec::status::Status;
use serde_json::Value;

use super::reply::{Content, JSON, Reply};

/// `Content-Type` of YAML responses.
const YAML: HeaderValue = HeaderValue::from_static("application/yaml");

/// Maximum size of JSON that is converted. Conversion buffers the whole document and needs a multiple of its size.
const JSON_BYTES_MAX: usize = 8 << 20;

/// Converts a reply to YAML. Anything but a JSON document (text, event streams) is unchanged.
pub(crate) async fn written(mut reply: Reply) -> Result<Reply, Status> {
    if reply.content_type != JSON {
        return Ok(reply);
    }
    reply.content = match reply.content {
        Content::Live(stream) => {
            reply.content = Content::Live(stream);
            return Ok(reply);
        }
        Content::Whole(json) => Content::Whole(convert(json).await?),
        Content::Chunks(mut chunks) => {
            let mut json = BytesMut::new();
            while let Some(chunk) = chunks.next().await {
                json.extend_from_slice(&chunk.map_err(Status::internal)?);
                if json.len() > JSON_BYTES_MAX {
                    return Err(too_large());
                }
            }
            Content::Whole(convert(json.freeze()).await?)
        }
    };
    reply.content_type = YAML;
    reply.headers.retain(|(name, _)| name != header::CONTENT_LENGTH);
    Ok(reply)
}

fn too_large() -> Status {
    let mut status = Status::not_acceptable(&["application/json"]);
    let mib = JSON_BYTES_MAX >> 20;
    status.message = format!(
        "responses larger than {mib} MiB are not available as YAML: request application/json, or paginate (limit=500)"
    );
    status
}

async fn convert(json: Bytes) -> Result<Bytes, Status> {
    if json.is_empty() {
        return Ok(json);
    }
    if json.len() > JSON_BYTES_MAX {
        return Err(too_large());
    }
    let write = move || -> Result<Bytes, Status> {
        let document: Value = serde_json::from_slice(&json).map_err(Status::internal)?;
        let text = serde_saphyr::to_string(&document).map_err(Status::internal)?;
        Ok(text.into())
    };
    tokio::task::spawn_blocking(write).await.map_err(Status::internal)?
}
