//! The protocol of the guests that call host interfaces: a path is a list of percent-encoded words, and the response is the
//! result as text (200) or the interface's error (500).

use std::fmt::Debug;

/// The `Debug` text of any error.
pub struct Failure(pub String);

impl<E: Debug> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(format!("{error:?}"))
    }
}

pub type Reply = Result<String, Failure>;

/// The decoded segments of a path.
pub fn words(path: &str) -> Vec<String> {
    let decode = |word| percent_encoding::percent_decode_str(word).decode_utf8_lossy().into_owned();
    path.split('/').skip(1).map(decode).collect()
}

/// A value as text.
pub fn text(value: Option<Vec<u8>>) -> String {
    value.map_or_else(|| "none".to_owned(), |bytes| String::from_utf8_lossy(&bytes).into_owned())
}

/// Names, sorted and separated by commas.
pub fn sorted(mut names: Vec<String>) -> String {
    names.sort();
    names.join(",")
}

/// The response to a call that returns nothing.
pub fn done((): ()) -> String {
    "ok".to_owned()
}

pub fn unknown() -> Reply {
    Err(Failure("no such route".to_owned()))
}

pub fn status_and_body(reply: Reply) -> (u16, String) {
    reply.map_or_else(|Failure(error)| (500, error), |text| (200, text))
}
