//! What the specification of `wasi:http` 0.3 promises a client, asked of the host one by one.
use wasip3::http::client::send;
use wasip3::http::types::{
    ErrorCode, Fields, HeaderError, Method, Request, RequestOptions, Response, Scheme,
};
use wasip3::wit_bindgen::{FutureReader, StreamReader};
use wasip3::{wit_future, wit_stream};

use crate::checks::{Checks, stream_of};

/// What is known later.
type Later<T> = FutureReader<Result<T, ErrorCode>>;

/// Takes the authority of a service (the `unruly` guest).
pub async fn check(authority: &str) -> String {
    let checks = &mut Checks(Vec::new());
    fields(checks);
    let (request, _) = post(authority, "/", Fields::new(), stream_of(b""), None);
    let changed = request.get_headers().append("a", b"b");
    checks
        .check("http: a request's headers cannot be changed", matches!(changed, Err(HeaderError::Immutable)));
    let wrong = [request.set_method(&Method::Other("a b".into())), request.set_authority(Some("a b"))];
    checks.check("http: what is no method or authority is refused", wrong.iter().all(Result::is_err));
    let options = RequestOptions::new();
    let set = options.set_first_byte_timeout(Some(5_000_000_000)).is_ok();
    checks.check("http: options are kept", set && options.get_first_byte_timeout() == Some(5_000_000_000));
    let outcome = bodies(checks, authority).await;
    checks.ended("http", outcome);
    let (request, _) = post("nobody.here.svc.cluster.local", "/", Fields::new(), stream_of(b""), None);
    checks.check(
        "http: a name that is none is not found",
        matches!(send(request).await, Err(ErrorCode::DnsError(_))),
    );
    checks.0.join("\n")
}

fn fields(checks: &mut Checks) {
    let fields = Fields::new();
    let added = fields.append("X-One", b"1").is_ok() && fields.append("x-one", b"2").is_ok();
    checks.check("http: headers add up, whatever their case", added && fields.get("X-ONE") == [b"1", b"2"]);
    let set = fields.set("x-one", &[b"3".to_vec()]).is_ok();
    let taken = fields.get_and_delete("x-one").is_ok_and(|values| values == [b"3"]);
    checks.check("http: headers are set and taken", set && taken && fields.copy_all().is_empty());
    let invalid = [fields.append("a b", b"1"), fields.append("a", b"1\r\nb: 2")];
    let is_invalid = |result: &Result<(), HeaderError>| matches!(result, Err(HeaderError::InvalidSyntax));
    checks.check("http: what is no header is refused", invalid.iter().all(is_invalid));
    let hop = fields.append("transfer-encoding", b"chunked");
    checks
        .check("http: headers of the connection are the host's", matches!(hop, Err(HeaderError::Forbidden)));
}

/// A request, and whether it was sent.
fn post(
    authority: &str,
    path: &str,
    headers: Fields,
    body: StreamReader<u8>,
    trailers: Option<Fields>,
) -> (Request, Later<()>) {
    let (writer, after) = wit_future::new(|| Ok(None));
    wasip3::wit_bindgen::spawn_local(async move { drop(writer.write(Ok(trailers)).await) });
    let (request, sent) = Request::new(headers, Some(body), after, None);
    request.set_method(&Method::Post).expect("a method");
    request.set_scheme(Some(&Scheme::Http)).expect("a scheme");
    request.set_authority(Some(authority)).expect("an authority");
    request.set_path_with_query(Some(path)).expect("a path");
    (request, sent)
}

/// The body and the trailers of the answer.
async fn ask(request: Request) -> Result<(StreamReader<u8>, Later<Option<Fields>>), ErrorCode> {
    Ok(Response::consume_body(send(request).await?, wit_future::new(|| Ok(())).1))
}

fn field(name: &str, value: &[u8]) -> Fields {
    Fields::from_list(&[(name.into(), value.into())]).expect("a header")
}

async fn bodies(checks: &mut Checks, authority: &str) -> Result<(), ErrorCode> {
    let (request, sent) =
        post(authority, "/trailers", Fields::new(), stream_of(b"12345"), Some(field("x-sum", b"7")));
    let (body, trailers) = ask(request).await?;
    body.collect().await;
    let told = trailers.await?.is_some_and(|fields| fields.get("x-told") == [b"5 x-sum=7"]);
    checks.check("http: trailers pass both ways", told);
    checks.check("http: a request tells that it was sent", sent.await.is_ok());

    let (mut output, body) = wit_stream::new();
    let (request, _sent) = post(authority, "/echo", Fields::new(), body, None);
    let (answer, _) = futures::join!(ask(request), output.write_all(vec![0]));
    let (mut input, trailers) = answer?;
    let mut in_turn = true;
    for turn in 0..10 {
        in_turn &= input.next().await == Some(turn) && output.write_all(vec![turn + 1]).await.is_empty();
    }
    drop(output);
    checks.check("http: a body is answered while it is sent", in_turn && input.collect().await == [10]);
    checks.check("http: and may end without trailers", trailers.await?.is_none());

    for (what, length) in [("shorter", &b"10"[..]), ("longer", b"2")] {
        let (request, sent) =
            post(authority, "/echo", field("content-length", length), stream_of(b"12345"), None);
        let _answer = send(request).await;
        let is_told = matches!(sent.await, Err(ErrorCode::HttpRequestBodySize(Some(5))));
        checks.check(&format!("http: a body that is {what} than it said is an error"), is_told);
    }
    Ok(())
}
