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
    /// What it says, up to its end.
    pub output: BoxStream<'static, Result<(Stream, Bytes), String>>,
    /// Where it hears.
    pub input: Box<dyn Input>,
    /// The rest.
    pub control: Box<dyn Control>,
}

/// Where a client speaks to a program.
pub trait Input: Send {
    /// Passes it on once the program takes it. What a program does not want any more is dropped.
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, ()>;

    /// Tells the program that nothing more will come.
    fn end(&mut self) -> BoxFuture<'_, ()>;
}

/// What is done with a program beside speaking to it.
pub trait Control: Send + Sync {
    /// Tells its terminal how large the client's is.
    fn resize(&self, size: Size) -> BoxFuture<'_, ()>;

    /// How it ended; asked once its output has.
    fn end(&self) -> BoxFuture<'_, Outcome>;
}

/// Of a terminal, in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Size {
    /// Columns.
    pub width: u16,
    /// Rows.
    pub height: u16,
}

/// How a session ended, as the client is told.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    /// Well: the command returned 0, or nobody wants to know what it returned.
    Done,
    /// The command returned something else.
    Exited(i64),
    /// It could not be run, or was lost.
    Failed(String),
}
