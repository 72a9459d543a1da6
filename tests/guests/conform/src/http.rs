//! `wasi:http`, as a client.
use wasip2::http::outgoing_handler::handle;
use wasip2::http::types::{
    ErrorCode, Fields, FutureIncomingResponse, HeaderError, IncomingBody, IncomingResponse, Method,
    OutgoingBody, OutgoingRequest, RequestOptions, Scheme,
};

use crate::Checks;

pub fn check(checks: &mut Checks, authority: &str) {
    fields(checks);
    let request = post(authority, "/", Fields::new());
    checks.check("http: a request has one body", request.body().is_ok() && request.body().is_err());
    checks.check("http: its headers cannot be changed", {
        let headers = request.headers();
        matches!(headers.append("a", b"b"), Err(HeaderError::Immutable))
    });
    let options = RequestOptions::new();
    let set = options.set_first_byte_timeout(Some(5_000_000_000));
    checks
        .check("http: options are kept", set.is_ok() && options.first_byte_timeout() == Some(5_000_000_000));
    let outcomes = [
        ("http: trailers pass both ways", trailers(authority)),
        ("http: a body is answered while it is sent", duplex(authority)),
        ("http: a body that is shorter than it said is an error", short(authority)),
        ("http: a name that is none is not found", unknown()),
        ("http: a response is there without a poll, and only once", once(authority)),
        ("http: a request needs neither scheme nor path", bare(authority)),
        ("http: a response that is late is an error", late(authority)),
        ("http: a request that cannot be sent is refused at once", Ok(refused(authority))),
        ("http: options go with their request, however many are sent", Ok(options_go())),
    ];
    for (what, outcome) in outcomes {
        match outcome {
            Ok(holds) => checks.check(what, holds),
            Err(code) => checks.check(&format!("{what} (no response: {code})"), false),
        }
    }
}

fn fields(checks: &mut Checks) {
    let fields = Fields::new();
    let added = fields.append("X-One", b"1").is_ok() && fields.append("x-one", b"2").is_ok();
    checks.check("http: headers add up, whatever their case", added && fields.get("X-ONE") == [b"1", b"2"]);
    let set = fields.set("x-one", &[b"3".to_vec()]).is_ok() && fields.get("x-one") == [b"3"];
    let gone = fields.delete("x-one").is_ok() && !fields.has("x-one") && fields.entries().is_empty();
    checks.check("http: headers are set and removed", set && gone);
    let invalid = [fields.append("a b", b"1"), fields.append("a", b"1\r\nb: 2")];
    let is_invalid = |result: &Result<(), HeaderError>| matches!(result, Err(HeaderError::InvalidSyntax));
    checks.check("http: what is no header is refused", invalid.iter().all(is_invalid));
    let hop = fields.append("transfer-encoding", b"chunked");
    checks
        .check("http: headers of the connection are the host's", matches!(hop, Err(HeaderError::Forbidden)));
}

fn post(authority: &str, path: &str, headers: Fields) -> OutgoingRequest {
    let request = OutgoingRequest::new(headers);
    request.set_method(&Method::Post).expect("a method");
    request.set_scheme(Some(&Scheme::Http)).expect("a scheme");
    request.set_authority(Some(authority)).expect("an authority");
    request.set_path_with_query(Some(path)).expect("a path");
    request
}

fn wait(response: FutureIncomingResponse) -> Result<IncomingResponse, ErrorCode> {
    response.subscribe().block();
    response.get().expect("it is ready").expect("the first time it is taken")
}

fn trailers(authority: &str) -> Result<bool, ErrorCode> {
    let request = post(authority, "/trailers", Fields::new());
    let body = request.body().expect("the first time");
    let response = handle(request, None)?;
    body.write().expect("the first time").blocking_write_and_flush(b"12345").expect("it is read");
    let after = Fields::new();
    after.append("x-sum", b"7").expect("a header");
    OutgoingBody::finish(body, Some(after))?;
    let body = wait(response)?.consume().expect("the first time");
    let stream = body.stream().expect("the first time");
    while stream.blocking_read(64).is_ok() {}
    drop(stream);
    let after = IncomingBody::finish(body);
    after.subscribe().block();
    let told = after.get().expect("it is ready").expect("the first time")?;
    Ok(told.is_some_and(|fields| fields.get("x-told") == [b"5 x-sum=7"]))
}

fn duplex(authority: &str) -> Result<bool, ErrorCode> {
    let request = post(authority, "/echo", Fields::new());
    let body = request.body().expect("the first time");
    let output = body.write().expect("the first time");
    let response = handle(request, None)?;
    output.blocking_write_and_flush(b"piece 0").expect("it is read");
    let answer = wait(response)?.consume().expect("the first time");
    let input = answer.stream().expect("the first time");
    for turn in 0..10 {
        let expected = format!("piece {turn}");
        let mut piece = Vec::new();
        while piece.len() < expected.len() {
            match input.blocking_read(64) {
                Ok(more) => piece.extend(more),
                Err(_) => return Ok(false),
            }
        }
        if piece != expected.as_bytes() {
            return Ok(false);
        }
        output.blocking_write_and_flush(format!("piece {}", turn + 1).as_bytes()).expect("it is read");
    }
    drop(output);
    OutgoingBody::finish(body, None)?;
    Ok(input.blocking_read(64).is_ok_and(|last| last == b"piece 10") && input.blocking_read(64).is_err())
}

fn short(authority: &str) -> Result<bool, ErrorCode> {
    let headers = Fields::new();
    headers.append("content-length", b"10").expect("a header");
    let request = post(authority, "/echo", headers);
    let body = request.body().expect("the first time");
    let _response = handle(request, None)?;
    body.write().expect("the first time").blocking_write_and_flush(b"short").expect("it is read");
    Ok(matches!(OutgoingBody::finish(body, None), Err(ErrorCode::HttpRequestBodySize(Some(5)))))
}

fn once(authority: &str) -> Result<bool, ErrorCode> {
    let response = handle(post(authority, "/echo", Fields::new()), None)?;
    let first = (0..20_000).find_map(|_| {
        wasip2::clocks::monotonic_clock::subscribe_duration(1_000_000).block();
        response.get()
    });
    let is_ready = response.subscribe().ready();
    Ok(matches!((first, response.get()), (Some(Ok(Ok(_))), Some(Err(())))) && is_ready)
}

fn bare(authority: &str) -> Result<bool, ErrorCode> {
    let request = OutgoingRequest::new(Fields::new());
    request.set_authority(Some(authority)).expect("an authority");
    Ok(wait(handle(request, None)?)?.status() == 200)
}

fn late(authority: &str) -> Result<bool, ErrorCode> {
    let options = RequestOptions::new();
    options.set_first_byte_timeout(Some(1_000_000)).expect("a timeout");
    let response = handle(post(authority, "/spin", Fields::new()), Some(options))?;
    Ok(matches!(wait(response), Err(ErrorCode::ConnectionReadTimeout)))
}

fn refused(authority: &str) -> bool {
    let foreign = post(authority, "/", Fields::new());
    foreign.set_scheme(Some(&Scheme::Other("ftp".into()))).expect("a scheme");
    let length = Fields::new();
    length.append("content-length", b"10").expect("a header");
    matches!(handle(OutgoingRequest::new(Fields::new()), None), Err(ErrorCode::HttpRequestUriInvalid))
        && matches!(handle(foreign, None), Err(ErrorCode::HttpProtocolError))
        && matches!(handle(post(authority, "/", length), None), Err(ErrorCode::HttpRequestBodySize(Some(0))))
}

/// More of them than an instance may have handles.
fn options_go() -> bool {
    (0..11_000).all(|_| handle(OutgoingRequest::new(Fields::new()), Some(RequestOptions::new())).is_err())
}

fn unknown() -> Result<bool, ErrorCode> {
    let request = post("nobody.here.svc.cluster.local", "/", Fields::new());
    Ok(matches!(wait(handle(request, None)?), Err(ErrorCode::DnsError(_))))
}
