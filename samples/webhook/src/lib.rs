//! An admission webhook for pods: denies images without a fixed tag, and records who created each pod.
use std::io::{Read as _, Write as _};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use wasip2::exports::http::incoming_handler::Guest;
use wasip2::http::types::{Fields, IncomingRequest, OutgoingBody, OutgoingResponse, ResponseOutparam};

struct Webhook;
wasip2::http::proxy::export!(Webhook);

/// Turns the `request` of an AdmissionReview into its `response`.
fn admit(request: &Value) -> Value {
    let (uid, pod) = (&request["uid"], &request["object"]);
    let containers = ["initContainers", "containers"].map(|list| pod["spec"][list].as_array());
    let mut images =
        containers.into_iter().flatten().flatten().filter_map(|container| container["image"].as_str());
    if let Some(image) = images.find(|image| !is_pinned(image)) {
        let message = format!("image {image:?} needs a tag other than latest");
        return json!({"uid": uid, "allowed": false, "status": {"code": 403, "message": message}});
    }
    let mut annotations = pod["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.insert("example.com/created-by".to_owned(), request["userInfo"]["username"].clone());
    let patch = json!([{"op": "add", "path": "/metadata/annotations", "value": annotations}]);
    json!({"uid": uid, "allowed": true, "patchType": "JSONPatch", "patch": STANDARD.encode(patch.to_string())})
}

fn is_pinned(image: &str) -> bool {
    let name = image.rsplit('/').next().unwrap_or(image);
    name.rsplit_once(':').is_some_and(|(_, tag)| tag != "latest")
}

fn read(request: &IncomingRequest) -> Option<Value> {
    let (body, mut bytes) = (request.consume().ok()?, Vec::new());
    body.stream().ok()?.read_to_end(&mut bytes).ok()?;
    serde_json::from_slice(&bytes).ok()
}

impl Guest for Webhook {
    fn handle(request: IncomingRequest, out: ResponseOutparam) {
        let (status, reply) = match read(&request) {
            Some(review) => {
                let response = admit(&review["request"]);
                (
                    200,
                    json!({"apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "response": response}),
                )
            }
            None => (400, json!({"message": "expected an AdmissionReview"})),
        };
        let headers = Fields::new();
        headers.append("content-type", b"application/json").expect("a valid header");
        let response = OutgoingResponse::new(headers);
        response.set_status_code(status).expect("a valid status");
        let body = response.body().expect("the body is taken once");
        ResponseOutparam::set(out, Ok(response));

        let mut stream = body.write().expect("the stream is taken once");
        let sent = stream.write_all(reply.to_string().as_bytes());
        drop(stream);
        if sent.is_ok() {
            let _ = OutgoingBody::finish(body, None);
        }
    }
}
