//! A line discipline for guests: turns keystrokes into lines and echo. WASI cannot change terminal modes, so it is always line-buffered.

/// Maximum line length; further keys are ignored, as in the kernel's terminals.
const LINE_BYTES: usize = 4096;

const INTERRUPT: u8 = 0x03;
const END: u8 = 0x04;
const BACKSPACE: u8 = 0x08;
const KILL: u8 = 0x15;
const ESCAPE: u8 = 0x1b;
const DELETE: u8 = 0x7f;

/// The line that is being typed.
#[derive(Debug, Default)]
pub(crate) struct Terminal {
    line: Vec<u8>,
}

/// The result of processing some keys.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Typed {
    /// Input for the guest: complete lines, and text that was typed before Ctrl-D.
    pub(crate) lines: Vec<u8>,
    /// The echo for the user.
    pub(crate) shown: Vec<u8>,
    /// The control action that ended the processing, if any.
    pub(crate) then: Option<Then>,
}

/// The action of a control key. The keys after it are discarded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Then {
    /// Ctrl-D on an empty line: end of input.
    End,
    /// Ctrl-C: terminate the guest.
    Interrupt,
}

impl Terminal {
    /// Processes keystrokes.
    pub(crate) fn press(&mut self, keys: &[u8]) -> Typed {
        let mut typed = Typed::default();
        for key in keys {
            typed.then = self.key(*key, &mut typed);
            if typed.then.is_some() {
                break;
            }
        }
        typed
    }

    fn key(&mut self, key: u8, typed: &mut Typed) -> Option<Then> {
        match key {
            INTERRUPT => {
                typed.shown.extend_from_slice(b"^C\r\n");
                return Some(Then::Interrupt);
            }
            END if self.line.is_empty() => return Some(Then::End),
            END => typed.lines.append(&mut self.line),
            b'\r' | b'\n' => {
                typed.lines.append(&mut self.line);
                typed.lines.push(b'\n');
                typed.shown.extend_from_slice(b"\r\n");
            }
            BACKSPACE | DELETE => self.erase(typed),
            KILL => {
                while !self.line.is_empty() {
                    self.erase(typed);
                }
            }
            _ if self.line.len() >= LINE_BYTES => {}
            _ => {
                self.line.push(key);
                match key {
                    ESCAPE => typed.shown.extend_from_slice(b"^["),
                    0..0x20 => {}
                    _ => typed.shown.push(key),
                }
            }
        }
        None
    }

    /// Erases the last character, which may have several bytes.
    fn erase(&mut self, typed: &mut Typed) {
        let goes_on = |byte: u8| byte & 0xc0 == 0x80;
        while self.line.pop_if(|byte| goes_on(*byte)).is_some() {}
        match self.line.pop() {
            Some(ESCAPE) => typed.shown.extend_from_slice(b"\x08\x08  \x08\x08"),
            Some(0x20..) => typed.shown.extend_from_slice(b"\x08 \x08"),
            _ => {}
        }
    }
}

/// Converts a guest's output for a terminal, ending each line with CRLF.
pub(crate) fn shown(output: &[u8]) -> Vec<u8> {
    let mut shown = Vec::with_capacity(output.len() + output.len() / 32);
    for piece in output.split_inclusive(|byte| *byte == b'\n') {
        match piece.strip_suffix(b"\n") {
            Some(line) => {
                // Echoed input already ends with CRLF.
                shown.extend_from_slice(line.strip_suffix(b"\r").unwrap_or(line));
                shown.extend_from_slice(b"\r\n");
            }
            None => shown.extend_from_slice(piece),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use proptest::prelude::{any, prop_assert, proptest};

    use super::*;

    #[test]
    fn keys_become_lines_that_can_be_mended() {
        for (keys, lines, seen, then) in [
            (&b"ls\r"[..], "ls\n", "ls\r\n", None),
            (b"a\nb\nc", "a\nb\n", "a\r\nb\r\nc", None),
            (b"lx\x7fs\r", "ls\n", "lx\x08 \x08s\r\n", None),
            ("ö\x7fo\r".as_bytes(), "o\n", "ö\x08 \x08o\r\n", None),
            (b"\x7f\x7fa\r", "a\n", "a\r\n", None),
            (b"rm\x15ls\r", "ls\n", "rm\x08 \x08\x08 \x08ls\r\n", None),
            (b"\x1b[A\r", "\x1b[A\n", "^[[A\r\n", None),
            (b"half\x04", "half", "half", None),
            (b"a\r\x04b", "a\n", "a\r\n", Some(Then::End)),
            (b"sleep\x03x", "", "sleep^C\r\n", Some(Then::Interrupt)),
        ] {
            let typed = Terminal::default().press(keys);
            let lines = Typed { lines: lines.into(), shown: seen.into(), then };
            assert_eq!(typed, lines, "{}", keys.escape_ascii());
        }
    }

    #[test]
    fn a_line_begins_at_the_left() {
        assert_eq!(shown(b"a\n\nb"), b"a\r\n\r\nb");
    }

    proptest! {
        #[test]
        fn no_keys_make_it_panic_or_grow(keys in proptest::collection::vec(any::<u8>(), 0..300)) {
            let mut terminal = Terminal::default();
            for _ in 0..20 {
                let typed = terminal.press(&keys);
                prop_assert!(typed.lines.len() <= LINE_BYTES + keys.len());
                prop_assert!(terminal.line.len() <= LINE_BYTES);
            }
        }
    }
}
