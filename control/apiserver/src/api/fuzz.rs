//! Entry points for the targets in `fuzz/`; not part of the API. Each returns whether its input was accepted.

use std::hint::black_box;

use super::page::Token;
use super::query::Query;
use super::{negotiate, options, route, timeout};

/// Routes a path. Every path has a route, possibly one that returns 404.
pub fn path(text: &str) -> bool {
    black_box(route::parse(text));
    true
}

/// Reads a query as the options of a get, a list and a watch.
pub fn query(text: &str) -> bool {
    let query = Query::parse(Some(text));
    black_box((timeout::time_allowed(&query), query.flag("pretty")));
    options::get(&query).is_ok() | options::list(&query).is_ok() | options::watch(&query).is_ok()
}

/// Reads `Accept` and `Content-Type`.
pub fn media_type(text: &str) -> bool {
    let header = Some(text);
    black_box((negotiate::discovery_form(header), negotiate::media_type(header)));
    black_box((negotiate::takes_plain_json(header), negotiate::prefers_yaml(header)));
    negotiate::object_form(header).is_some()
}

/// Decodes a continue token, which must then survive a round trip.
pub fn continue_token(text: &str) -> bool {
    let Ok(token) = Token::decode(text) else { return false };
    assert!(Token::decode(&token.encode()).is_ok_and(|again| again == token));
    true
}
