//! Writes to standard output and standard error. A closed pipe is neither an error nor a panic.
//!
//! `isopod apply … | head -1` still applies everything. Commands that stream check [`is_closed`] and exit.

use std::fmt::Display;
use std::io::{self, Write};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context as _;

static CLOSED: AtomicBool = AtomicBool::new(false);

/// Replaces [`note`] once it is set, for a log that is not plain text.
pub(crate) static NOTES: OnceLock<fn(&str)> = OnceLock::new();

/// Values of `--output`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Format {
    /// Human-readable text
    Text,
    /// One JSON object
    Json,
}

/// Standard output. Writes are discarded once the reader has closed the pipe.
pub(crate) struct Stdout;

impl Write for Stdout {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        ignore_closed(io::stdout().write_all(bytes)).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        ignore_closed(io::stdout().flush())
    }
}

fn ignore_closed(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => {
            CLOSED.store(true, Ordering::Relaxed);
            Ok(())
        }
        result => result,
    }
}

/// Whether a write has found that the reader of standard output is gone.
pub(crate) fn is_closed() -> bool {
    CLOSED.load(Ordering::Relaxed)
}

/// Prints text and a newline to standard output.
pub(crate) fn line(text: impl Display) -> anyhow::Result<()> {
    Stdout.write_all(printable(text).as_bytes()).context("cannot write to standard output")
}

/// Prints text and a newline to standard error.
pub(crate) fn note(text: impl Display) {
    if let Some(log) = NOTES.get() {
        return log(&text.to_string());
    }
    // There is nowhere to report a failure.
    drop(io::stderr().write_all(printable(text).as_bytes()));
}

/// Escapes control characters, since messages quote names and text from files and from the cluster.
fn printable(text: impl Display) -> String {
    escape(&text.to_string(), &['\n', '\t']) + "\n"
}

/// Escapes the control characters that are not `kept`.
pub(crate) fn escape(text: &str, kept: &[char]) -> String {
    let mut escaped = String::new();
    for character in text.chars() {
        if character.is_control() && !kept.contains(&character) {
            escaped.extend(character.escape_default());
        } else {
            escaped.push(character);
        }
    }
    escaped
}

/// Indented JSON. It also escapes the C1 control characters, which JSON allows and terminals interpret.
pub(crate) fn json(value: &serde_json::Value) -> String {
    let escape = |character: char| match character {
        '\u{7f}'..='\u{9f}' => format!("\\u{:04x}", u32::from(character)),
        other => other.to_string(),
    };
    format!("{value:#}").chars().map(escape).collect()
}

/// Pads cells into columns three spaces apart. `widths` carries the column widths from one call to the next.
pub(crate) fn align(rows: &[Vec<String>], widths: &mut Vec<usize>) -> Vec<String> {
    for row in rows {
        widths.resize(widths.len().max(row.len()), 0);
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }
    let pad = |row: &Vec<String>| {
        let cells = row.iter().zip(&*widths).map(|(cell, width)| {
            let padding = " ".repeat(width - cell.chars().count());
            format!("{cell}{padding}")
        });
        cells.collect::<Vec<_>>().join("   ").trim_end().to_owned()
    };
    rows.iter().map(pad).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terminal_escapes_are_printed_as_text() {
        assert_eq!(printable("a\x1b[2J\r\tb\nä"), "a\\u{1b}[2J\\r\tb\nä\n");
    }
}
