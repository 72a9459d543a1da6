//! gRPC health checks (`grpc.health.v1.Health/Check`). Request and response have one field each, so they are encoded
//! by hand.
//!
//! <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>,
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>

use std::fmt::Display;
use std::net::SocketAddr;

use bytes::Bytes;
use http::{Method, Request, Response, Version, header};
use http_body_util::BodyExt;
use isopod_node_net::body::{Body, full_body};

/// Maximum response size. A valid response has only a few bytes.
const RESPONSE_BYTES_MAX: usize = 4096;
/// `HealthCheckResponse.ServingStatus`, by its number.
const STATUSES: [&str; 4] = ["UNKNOWN", "SERVING", "NOT_SERVING", "SERVICE_UNKNOWN"];
const SERVING: u64 = 1;
/// The gRPC status for an unimplemented method.
const UNIMPLEMENTED: &str = "12";
const NO_STATUS: &str = "error: health rpc probe failed: the response is not a health status";

/// Builds the health request for `service` at `address`. An empty name means the whole server.
pub(super) fn request(address: SocketAddr, service: &str) -> http::Result<Request<Body>> {
    Request::builder()
        .method(Method::POST)
        .version(Version::HTTP_2)
        .uri(format!("http://{address}/grpc.health.v1.Health/Check"))
        .header(header::CONTENT_TYPE, "application/grpc")
        .header(header::TE, "trailers")
        .header(header::USER_AGENT, "kube-probe/1.36")
        .body(full_body(message(service)))
}

/// Evaluates a response. `Err` is the kubelet's message.
pub(super) async fn judge<B>(response: Response<B>) -> Result<(), String>
where
    B: http_body::Body<Data = Bytes> + Unpin,
    B::Error: Display,
{
    let (head, mut body) = response.into_parts();
    if !head.status.is_success() {
        return Err(format!("error: health rpc probe failed: unexpected HTTP status code {}", head.status));
    }
    let (mut answer, mut trailers) = (Vec::new(), head.headers);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| format!("error: health rpc probe failed: {error}"))?;
        match frame.into_data() {
            Ok(data) if answer.len() + data.len() > RESPONSE_BYTES_MAX => return Err(NO_STATUS.to_owned()),
            Ok(data) => answer.extend_from_slice(&data),
            Err(frame) => trailers = frame.into_trailers().unwrap_or(trailers),
        }
    }
    let text = |name| trailers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let (code, message) = (text("grpc-status"), text("grpc-message"));
    match code {
        "0" => {}
        UNIMPLEMENTED => {
            return Err(format!(
                "error: this server does not implement the grpc health protocol (grpc.health.v1.Health): {message}"
            ));
        }
        "" => return Err("error: health rpc probe failed: the server does not support gRPC".to_owned()),
        _ => return Err(format!("error: health rpc probe failed: code {code}: {message}")),
    }
    match status(&answer) {
        Some(SERVING) => Ok(()),
        Some(other) => {
            let name = usize::try_from(other).ok().and_then(|index| STATUSES.get(index).copied());
            Err(format!("service unhealthy (responded with \"{}\")", name.unwrap_or("UNKNOWN")))
        }
        None => Err(NO_STATUS.to_owned()),
    }
}

/// A length-prefixed, uncompressed `HealthCheckRequest`.
fn message(service: &str) -> Vec<u8> {
    let mut message = Vec::new();
    if !service.is_empty() {
        // Field 1, bytes.
        message.push(0x0a);
        let mut length = service.len();
        while length >= 0x80 {
            message.push((length & 0x7f) as u8 | 0x80);
            length >>= 7;
        }
        message.push(length as u8);
        message.extend_from_slice(service.as_bytes());
    }
    let length = u32::try_from(message.len()).expect("an object's text is far smaller than 4 GiB");
    [&[0], &length.to_be_bytes()[..], &message].concat()
}

/// The status in a length-prefixed `HealthCheckResponse`; 0 if the field is absent.
fn status(framed: &[u8]) -> Option<u64> {
    let (head, message) = framed.split_at_checked(5)?;
    let length = u32::from_be_bytes(head[1..].try_into().ok()?);
    if head[0] != 0 || usize::try_from(length).ok()? != message.len() {
        return None;
    }
    match message {
        [] => Some(0),
        // Field 1, a varint; every status fits in one byte.
        [0x08, status] if *status < 0x80 => Some(u64::from(*status)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_its_service() {
        assert_eq!(message(""), [0, 0, 0, 0, 0]);
        assert_eq!(message("ab"), [0, 0, 0, 0, 4, 0x0a, 2, b'a', b'b']);
        let long = message(&"x".repeat(300));
        assert_eq!(long[..8], [0, 0, 0, 1, 47, 0x0a, 0xac, 0x02]);
        assert_eq!(long.len(), 308);
    }

    #[test]
    fn an_answer_has_a_status_or_is_none() {
        for (answer, want) in [
            (&[0, 0, 0, 0, 0][..], Some(0)),
            (&[0, 0, 0, 0, 2, 8, 1], Some(1)),
            (&[0, 0, 0, 0, 2, 8, 2], Some(2)),
            (&[1, 0, 0, 0, 2, 8, 1], None),
            (&[0, 0, 0, 0, 3, 8, 1], None),
            (&[0, 0, 0], None),
        ] {
            assert_eq!(status(answer), want, "{answer:?}");
        }
    }

    #[tokio::test]
    async fn failures_use_the_kubelets_wording() {
        let answer = |status: &str, message: &str, body: &'static [u8]| {
            let response = Response::builder().header("grpc-status", status).header("grpc-message", message);
            response.body(full_body(body)).unwrap()
        };
        assert_eq!(judge(answer("0", "", &[0, 0, 0, 0, 2, 8, 1])).await, Ok(()));
        for (response, want) in [
            (answer("0", "", &[0, 0, 0, 0, 2, 8, 2]), "service unhealthy (responded with \"NOT_SERVING\")"),
            (answer("12", "unknown service", &[]), "(grpc.health.v1.Health): unknown service"),
            (answer("5", "unknown service", &[]), "error: health rpc probe failed: code 5: unknown service"),
            (Response::new(full_body("hello")), "the server does not support gRPC"),
        ] {
            let reported = judge(response).await.unwrap_err();
            assert!(reported.contains(want), "{reported}");
        }
    }
}
