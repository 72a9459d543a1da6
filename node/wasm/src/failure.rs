//! Classifies a guest's failure and formats its trap message and backtrace.

use wasmtime::WasmBacktrace;

use crate::resources::host_memory::HOST_MEMORY_EXCEEDED;
use crate::resources::memory::{DirtyPagesExceeded, MemoryLimit};

/// What a termination message may have.
const MESSAGE_BYTES: usize = 4096;

/// A failure of a guest.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// It trapped.
    Trap(String),
    /// It trapped after it was refused memory beyond its limit.
    OutOfMemory(String),
    /// There was no room for another instance.
    NoRoom,
    /// It was ended from outside.
    Cancelled,
}

impl Failure {
    /// What the error of an instantiation or a call means.
    pub(crate) fn new(error: &wasmtime::Error, memory: &MemoryLimit) -> Self {
        if error.is::<wasmtime::PoolConcurrencyLimitError>() {
            return Self::NoRoom;
        }
        // Its own error may only be of a handle that was taken from it.
        if memory.host_memory_exceeded {
            return Self::OutOfMemory(with_frames(HOST_MEMORY_EXCEEDED.to_owned(), error));
        }
        if memory.refused() || error.is::<DirtyPagesExceeded>() {
            return Self::OutOfMemory(describe(error));
        }
        Self::Trap(describe(error))
    }
}

/// `wasm trap: …`, then the stack: a line for each frame, and where the component has debug information, lines that name
/// its functions and their places in the source.
fn describe(error: &wasmtime::Error) -> String {
    with_frames(error.root_cause().to_string(), error)
}

fn with_frames(mut text: String, error: &wasmtime::Error) -> String {
    if let Some(backtrace) = error.downcast_ref::<WasmBacktrace>() {
        // Its first line only says that this is a backtrace. Names are demangled by this formatting alone.
        let trace = backtrace.to_string();
        for line in trace.lines().skip(1) {
            text.push('\n');
            text.push_str(line);
        }
    }
    first_lines(&text, MESSAGE_BYTES).to_owned()
}

/// As many whole lines as so many bytes can hold; of a first line that is longer, its beginning.
pub fn first_lines(text: &str, bytes: usize) -> &str {
    if text.len() <= bytes {
        return text;
    }
    let cut = &text[..text.floor_char_boundary(bytes)];
    // The cut may be at the end of a line.
    if text[cut.len()..].starts_with('\n') {
        cut
    } else {
        cut.rsplit_once('\n').map_or(cut, |(lines, _)| lines)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_failure_after_a_refusal_is_for_want_of_memory() {
        let error = wasmtime::Error::from(wasmtime::Trap::UnreachableCodeReached);
        let mut memory = MemoryLimit::new(Some(1), Default::default());
        let text = "wasm trap: wasm `unreachable` instruction executed".to_owned();
        assert_eq!(Failure::new(&error, &memory), Failure::Trap(text.clone()));
        assert!(!wasmtime::ResourceLimiterAsync::memory_growing(&mut memory, 0, 2, None).await.unwrap());
        assert_eq!(Failure::new(&error, &memory), Failure::OutOfMemory(text));
    }

    #[test]
    fn long_messages_are_cut_between_lines_else_between_characters() {
        let cases = [
            ("ab\ncd", 5, "ab\ncd"),
            ("ab\ncd", 4, "ab"),
            ("ab\ncd\nef", 5, "ab\ncd"),
            ("ab\ncd", 2, "ab"),
            ("üüü", 5, "üü"),
            ("ü", 1, ""),
        ];
        for (text, bytes, expected) in cases {
            assert_eq!(first_lines(text, bytes), expected, "{text:?} in {bytes}");
        }
    }
}
