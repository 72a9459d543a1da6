//! Connects clients to the standard streams of programs in containers, for `attach` and `exec`.
//!
//! A runtime provides a [`Program`].

mod options;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;

pub use self::options::StreamOptions;
use crate::logs::Stream;

/// Connects clients to the main program of one container.
pub trait Attach: Send + Sync {
    /// Connects the streams that `options` names. The error is shown to the client.
    fn attach<'a>(&'a self, options: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>>;
}

/// A program that a client is connected to.
pub struct Program {
    /// Its output, until it ends.
    pub output: BoxStream<'static, Result<(Stream, Bytes), String>>,
    /// Its standard input.
    pub input: Box<dyn Input>,
    /// Its terminal size and exit status.
    pub control: Box<dyn Control>,
}

/// A program's standard input.
pub trait Input: Send {
    /// Writes the bytes, waiting until the program accepts them. Drops them if it has closed its input.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, ()>;

    /// Closes the program's input.
    fn end(&mut self) -> BoxFuture<'_, ()>;
}

/// Operations on a program other than I/O.
pub trait Control: Send + Sync {
    /// Resizes its terminal to match the client's.
    fn resize(&self, size: Size) -> BoxFuture<'_, ()>;

    /// Its outcome. Called after its output has ended.
    fn end(&self) -> BoxFuture<'_, Outcome>;
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Size {
    /// Columns.
    pub width: u16,
    /// Rows.
    pub height: u16,
}

/// The outcome of a session, as reported to the client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The command exited with 0, or its exit code is not reported.
    Done,
    /// The command exited with a non-zero code.
    Exited(i64),
    /// It could not be run, or was lost.
    Failed(String),
}
