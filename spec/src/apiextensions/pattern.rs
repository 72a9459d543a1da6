//! Regular expressions of schemas and rules. They use RE2 syntax, as in Go, and are run by the `regex` crate in linear
//! time and bounded memory.

use std::collections::HashMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::sync::Arc;

use regex::{Regex, RegexBuilder};

/// Size limits in bytes that are tried in order until a pattern compiles, because the crate does not report a pattern's
/// size. `\p{L}{1,256}` takes 12 MiB.
const SIZES: [usize; 7] = [4 << 10, 16 << 10, 64 << 10, 256 << 10, 1 << 20, 4 << 20, 16 << 20];
/// Maximum source length of one pattern.
const TEXT_BYTES_MAX: usize = 32 << 10;
/// Maximum compiled size of all patterns of a definition.
const ALL_BYTES_MAX: usize = 64 << 20;

/// A compiled pattern. It is displayed as its source text.
#[derive(Debug)]
pub(super) struct Pattern {
    text: String,
    regex: Regex,
    /// The allowed number of characters, if `regex` does not check the length itself.
    length: Option<RangeInclusive<usize>>,
    /// The size limit under which it compiled.
    pub(super) bytes: usize,
}

/// The patterns of one definition: each is compiled once, and all together are bounded.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    known: HashMap<String, Arc<Pattern>>,
    bytes: usize,
}

impl Pattern {
    /// Maximum compiled size of one pattern. A pattern that fails to compile is charged this much.
    const BYTES_MAX: usize = SIZES[SIZES.len() - 1];

    /// Fails if the pattern is invalid or would take more than `bytes_max`.
    pub(super) fn compile(text: &str, bytes_max: usize) -> Result<Pattern, String> {
        if text.len() > TEXT_BYTES_MAX {
            return Err(format!("it is longer than {TEXT_BYTES_MAX} bytes"));
        }
        let (translated, length) =
            uncounted(text).map_or_else(|| (translate(text), None), |(any, length)| (any, Some(length)));
        for bytes in SIZES.into_iter().take_while(|bytes| *bytes <= bytes_max) {
            match RegexBuilder::new(&translated).octal(true).size_limit(bytes).build() {
                Ok(regex) => return Ok(Pattern { text: text.to_owned(), regex, length, bytes }),
                Err(regex::Error::CompiledTooBig(_)) => {}
                Err(error) => return Err(error.to_string()),
            }
        }
        Err(format!("compiled, it exceeds size limit of {bytes_max} bytes"))
    }

    pub(super) fn is_match(&self, text: &str) -> bool {
        self.fits(text) && self.regex.is_match(text)
    }

    /// A lazy iterator over the matches in a string.
    pub(super) fn find_all<'t>(&self, text: &'t str) -> impl Iterator<Item = regex::Match<'t>> {
        self.fits(text).then(|| self.regex.find_iter(text)).into_iter().flatten()
    }

    fn fits(&self, text: &str) -> bool {
        self.length.as_ref().is_none_or(|length| length.contains(&text.chars().count()))
    }
}

impl PartialEq for Pattern {
    fn eq(&self, other: &Pattern) -> bool {
        self.text == other.text
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl Patterns {
    /// Like [`Pattern::compile`], but also fails if the definition's size budget is exhausted.
    pub(super) fn compile(&mut self, text: &str) -> Result<Arc<Pattern>, String> {
        if let Some(known) = self.known.get(text) {
            return Ok(Arc::clone(known));
        }
        if self.bytes >= ALL_BYTES_MAX {
            return Err(format!("the patterns of this definition take more than {ALL_BYTES_MAX} bytes"));
        }
        let compiled = Pattern::compile(text, Pattern::BYTES_MAX);
        self.bytes += compiled.as_ref().map_or(Pattern::BYTES_MAX, |pattern| pattern.bytes);
        Ok(Arc::clone(self.known.entry(text.to_owned()).or_insert(Arc::new(compiled?))))
    }
}

/// Translates `^[\p{L}]{1,256}$` to `^[\p{L}]*$` and a length range, because the crate would compile the large class
/// once per repetition.
fn uncounted(text: &str) -> Option<(String, RangeInclusive<usize>)> {
    /// The largest repetition count that Go accepts.
    const COUNT_MAX: usize = 1000;
    let mut rest = text.strip_prefix("^[").filter(|rest| rest.contains(r"\p") || rest.contains(r"\P"))?;
    let mut any = "^".to_owned();
    class(&mut rest, &mut any);
    let count = rest.strip_prefix('{').filter(|count| is_count(count))?.strip_suffix("}$")?;
    let (min, max) = count.split_once(',').unwrap_or((count, count));
    let (min, max): (usize, usize) = (min.parse().ok()?, max.parse().ok()?);
    (min <= max && max <= COUNT_MAX).then(|| (any + "*$", min..=max))
}

/// Translates RE2 syntax to the crate's. In RE2, `\d`, `\s`, `\w` and `\b` are ASCII-only, a brace that starts no
/// repetition is a literal, and classes cannot be nested or combined.
fn translate(mut rest: &str) -> String {
    let mut out = String::with_capacity(rest.len());
    while let Some(next) = take(&mut rest) {
        match next {
            '\\' => escape(&mut rest, &mut out),
            '[' => class(&mut rest, &mut out),
            '{' if !is_count(rest) => out.push_str(r"\{"),
            other => out.push(other),
        }
    }
    out
}

fn take(rest: &mut &str) -> Option<char> {
    let mut chars = rest.chars();
    let next = chars.next();
    *rest = chars.as_str();
    next
}

/// Whether `3}`, `3,}` or `3,5}` follows.
fn is_count(rest: &str) -> bool {
    let is_digit = |char: char| char.is_ascii_digit();
    let after = rest.trim_start_matches(is_digit);
    rest.starts_with(is_digit)
        && after.strip_prefix(',').unwrap_or(after).trim_start_matches(is_digit).starts_with('}')
}

/// Translates the input after a backslash.
fn escape(rest: &mut &str, out: &mut String) {
    match take(rest) {
        Some('d') => out.push_str("[0-9]"),
        Some('D') => out.push_str("[^0-9]"),
        Some('s') => out.push_str(r"[\t\n\f\r ]"),
        Some('S') => out.push_str(r"[^\t\n\f\r ]"),
        Some('w') => out.push_str("[0-9A-Za-z_]"),
        Some('W') => out.push_str("[^0-9A-Za-z_]"),
        Some('b') => out.push_str(r"(?-u:\b)"),
        Some('B') => out.push_str(r"(?-u:\B)"),
        Some(angle @ ('<' | '>')) => out.push(angle),
        Some('Q') => {
            let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
            out.push_str(&regex::escape(quoted));
            *rest = after;
        }
        Some(letter @ ('p' | 'P' | 'x')) => {
            out.extend(['\\', letter]);
            let length = match letter {
                _ if rest.starts_with('{') => rest.chars().take_while(|char| *char != '}').count() + 1,
                'x' => 2,
                _ => 1,
            };
            out.extend((0..length).map_while(|_| take(rest)));
        }
        other => out.extend(std::iter::once('\\').chain(other)),
    }
}

/// Translates the input after an opening bracket.
fn class(rest: &mut &str, out: &mut String) {
    out.push('[');
    if rest.starts_with('^') {
        out.extend(take(rest));
    }
    // A closing bracket that comes first is a member.
    while !rest.is_empty() {
        let is_one_character = member(rest, out);
        if is_one_character && rest.starts_with('-') && !rest.starts_with("-]") {
            out.extend(take(rest));
            member(rest, out);
        }
        if rest.starts_with(']') {
            return out.extend(take(rest));
        }
    }
}

/// Translates one member of a class. Returns whether it is a single character, which can start a range.
fn member(rest: &mut &str, out: &mut String) -> bool {
    let is_of_name = |char: char| char.is_ascii_lowercase() || char == '^';
    let named =
        rest.strip_prefix("[:").and_then(|name| name.trim_start_matches(is_of_name).strip_prefix(":]"));
    if let Some(after) = named {
        out.push_str(&rest[..rest.len() - after.len()]);
        *rest = after;
        return false;
    }
    match take(rest) {
        Some('\\') => {
            let is_class = rest.starts_with(['d', 'D', 's', 'S', 'w', 'W', 'p', 'P']);
            escape(rest, out);
            return !is_class;
        }
        Some(special @ ('[' | ']' | '&' | '~' | '-')) => out.extend(['\\', special]),
        other => out.extend(other),
    }
    true
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_to_go() {
        for (pattern, matching, other) in [
            (r"^[\w-]{1,253}$", "a-b_1", "ä"),
            (r"^[\w-.]+$", "a-b.c", "a,b"),
            (r"^\d\s\S\W\D$", "1 ää-", "١ ää-"),
            (r"\ba\b", "äa", "ba"),
            (r"^{{.*}}$", "{{ a }}", "{a}"),
            (r"^\${a,b}x{2,}$", "${a,b}xx", "${a,b}x"),
            (r"^[[a]+$", "[a", "]"),
            (r"^[]a]+[^]]$", "]ab", "a]"),
            (r"^[a&&b~~]+$", "a&b~", "c"),
            (r"^[+--]+$", "+,-", "."),
            (r"^[a-c-e]+$", "b-e", "d"),
            (r"^[[:alpha:]-]+$", "a-Z", "1"),
            (r"^[\p{L}\p{Z}\p{N}_.:/=+\-@]{1,128}$", "größe: 1", "a,b"),
            (r"^\<\Q.*\E\>$", "<.*>", "<a>"),
            (r"^[\p{Greek}\x41-\x{43}\pN-]+\/$", "αB1-/", "D/"),
        ] {
            let compiled = Pattern::compile(pattern, Pattern::BYTES_MAX)
                .unwrap_or_else(|error| panic!("{pattern}: {error}"));
            assert!(compiled.is_match(matching) && !compiled.is_match(other), "{pattern}");
            assert_eq!(compiled.to_string(), pattern);
        }
        for broken in ["[a", "[", "[a-", r"\", r"\p{", "("] {
            assert!(Pattern::compile(broken, Pattern::BYTES_MAX).is_err(), "{broken}");
        }
    }

    #[test]
    fn long_texts_of_a_large_class_take_little_room() {
        let mut patterns = Patterns::default();
        for max in [256, 257, 258, 259, 400, 1000] {
            let pattern =
                patterns.compile(&format!(r"^[\p{{L}}\p{{Z}}\p{{N}}_.:/=+\-@]{{2,{max}}}$")).unwrap();
            for (length, fits) in [(1, false), (2, true), (max, true), (max + 1, false)] {
                let text = "ä".repeat(length);
                assert_eq!((pattern.is_match(&text), pattern.find_all(&text).count()), (fits, fits.into()));
            }
            assert!(!pattern.is_match("a,b"));
        }
    }

    #[test]
    fn all_patterns_of_a_definition_are_bounded_and_equal_ones_count_once() {
        let mut patterns = Patterns::default();
        let large = |number: usize| format!("(a{{1000}}){{20}}{number}");
        assert!((0..100).all(|_| patterns.compile(&large(0)).is_ok()));
        let error = (1..100).find_map(|number| patterns.compile(&large(number)).err()).unwrap();
        assert!(error.contains("the patterns of this definition take more"), "{error}");
    }
}
