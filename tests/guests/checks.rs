//! What `command3` and `service3` share to ask for the promises of WASI 0.3: a line for each.

use std::fmt::Debug;

use wasip3::wit_bindgen::StreamReader;
use wasip3::wit_stream;

/// The lines so far.
pub struct Checks(pub Vec<String>);

impl Checks {
    pub fn check(&mut self, what: &str, holds: bool) {
        self.0.push(format!("{} {what}", if holds { "ok" } else { "FAILED" }));
    }

    /// Notes the error that kept some questions from being asked.
    pub fn ended(&mut self, what: &str, outcome: Result<(), impl Debug>) {
        if let Err(code) = outcome {
            self.check(&format!("{what}: no error, but {code:?}"), false);
        }
    }
}

/// A stream of these bytes.
pub fn stream_of(bytes: &[u8]) -> StreamReader<u8> {
    let ((mut writer, reader), bytes) = (wit_stream::new(), bytes.to_vec());
    wasip3::wit_bindgen::spawn_local(async move { drop(writer.write_all(bytes).await) });
    reader
}
