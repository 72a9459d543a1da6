//! Converts YAML to JSON as Kubernetes does: YAML 1.1 scalars (`yes`, `0644`), anchors and merge keys. The API server
//! and the CLI both read YAML through this module. JSON is written while the YAML is parsed, up to a limit, so aliases
//! cannot exhaust memory.

mod scalar;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

use serde_json::{Map, Value};
use serde_saphyr::granit_parser::{ErrorKind, Event, Parser, ScalarStyle, ScanError, StrInput, options};

use self::scalar::Scalar;
use super::DecodeError;
use super::cursor::{Cursor, Start};

/// How deep a document may nest.
const MAX_YAML_DEPTH: usize = 100;
/// The JSON may be this many times as large as the YAML, plus [`FREE_GROWTH_BYTES`].
const MAX_GROWTH: usize = 8;
const FREE_GROWTH_BYTES: usize = 1 << 20;
/// How many bytes may be parsed again in total, after edits where Kubernetes' parser differs from the specification.
const MAX_REPARSED_BYTES: usize = 8 << 20;

/// Converts the YAML document of a request body to JSON. JSON is returned unchanged. A duplicate key is kept, for
/// strict validation to report.
///
/// # Errors
/// [`DecodeError::Yaml`] if it is not YAML, holds more than one document, nests too deep, or grows too large.
pub fn yaml_to_json(yaml: &[u8]) -> Result<Vec<u8>, DecodeError> {
    let text = match utf16(yaml) {
        Some(text) => Cow::Owned(text),
        None => {
            std::str::from_utf8(yaml).map_err(|_| DecodeError::Yaml("yaml: invalid UTF-8".into()))?.into()
        }
    };
    let text = text.trim_start_matches('\u{feff}');
    if is_json(text) {
        return Ok(text.as_bytes().to_vec());
    }
    let mut documents = convert(text)?.into_iter();
    match (documents.next(), documents.next()) {
        (_, Some((line, _))) => Err(error_at(line, "a request may hold only one document")),
        (first, None) => Ok(first.map_or_else(|| b"null".to_vec(), |(_, json)| json)),
    }
}

/// Reads a manifest file as kubectl does: YAML documents or a stream of JSON objects, in UTF-8 or UTF-16. Empty
/// documents are skipped, invalid UTF-8 becomes U+FFFD, and the last of duplicate keys wins.
///
/// # Errors
/// [`DecodeError::Yaml`] if it is not YAML, nests too deep, or grows too large.
pub fn documents(file: &[u8]) -> Result<Vec<Value>, DecodeError> {
    let text = utf16(file).map_or_else(|| String::from_utf8_lossy(file), Cow::Owned);
    let text = text.trim_start_matches('\u{feff}');
    if text.trim_start().starts_with('{')
        && let Ok(objects) = serde_json::Deserializer::from_str(text).into_iter().collect()
    {
        return Ok(objects);
    }
    // kubectl terminates the last line, which affects a block scalar at the end of the file.
    let text = if text.ends_with('\n') { Cow::Borrowed(text) } else { Cow::Owned(format!("{text}\n")) };
    let parse = |(line, json): (usize, Vec<u8>)| serde_json::from_slice(&json).map_err(|e| error_at(line, e));
    convert(&text)?.into_iter().map(parse).collect()
}

/// Decodes UTF-16, which is recognized by its byte order mark.
fn utf16(bytes: &[u8]) -> Option<String> {
    let unit = match bytes.first_chunk()? {
        [0xff, 0xfe] => u16::from_le_bytes,
        [0xfe, 0xff] => u16::from_be_bytes,
        _ => return None,
    };
    let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(unit).collect();
    Some(String::from_utf16_lossy(&units))
}

fn is_json(text: &str) -> bool {
    let mut cursor = Cursor::new(text);
    cursor.start() == Ok(Start::Object) && cursor.skip(0).and_then(|()| cursor.end()).is_ok()
}

fn error_at(line: usize, message: impl std::fmt::Display) -> DecodeError {
    DecodeError::Yaml(format!("yaml: line {line}: {}", message.to_string().replace(['\n', '\r'], " ")))
}

/// The first line and the JSON of each document that is not empty.
fn convert(text: &str) -> Result<Vec<(usize, Vec<u8>)>, DecodeError> {
    let (mut text, mut reparsed) = (Cow::Borrowed(text), 0);
    loop {
        let mut converter = Converter::new(&text);
        let result = converter.documents();
        let line = converter.line;
        drop(converter);
        reparsed += text.len();
        let (range, replacement) = match result {
            Ok(documents) => return Ok(documents),
            Err(Failure::Content(message)) => return Err(error_at(line, message)),
            Err(Failure::TrailingColon(range, scalar)) if reparsed <= MAX_REPARSED_BYTES => {
                (range, Value::String(scalar).to_string())
            }
            Err(Failure::TrailingColon(..)) => {
                return Err(error_at(line, "quote a value that ends with a colon"));
            }
            Err(Failure::Syntax(error)) => repair(&text, &error)
                .filter(|_| reparsed <= MAX_REPARSED_BYTES)
                .ok_or_else(|| error_at(error.marker().line(), error.info()))?,
        };
        text.to_mut().replace_range(range, &replacement);
    }
}

/// The edit that makes valid YAML of `"a"# comment` or `[cat, -]`, which only Kubernetes' parser accepts.
fn repair(text: &str, error: &ScanError) -> Option<(Range<usize>, String)> {
    let at = error.marker().byte_offset()?;
    match (error.kind(), text.as_bytes().get(at)?) {
        (ErrorKind::CommentNotSeparated, b'#') => Some((at..at, " ".to_owned())),
        (ErrorKind::PlainScalarStartsWithDashFlowIndicator, b'-') => Some((at..at + 1, "'-'".to_owned())),
        _ => None,
    }
}

enum Failure {
    Syntax(ScanError),
    /// In `[a:]`, Kubernetes reads the string `a:` and the specification a mapping. Has the string and its place.
    TrailingColon(Range<usize>, String),
    Content(&'static str),
}

struct Converter<'t> {
    text: &'t str,
    parser: Parser<'t, StrInput<'t>>,
    /// The line of the latest event.
    line: usize,
    json: Vec<u8>,
    /// The JSON of each complete anchored node, and how deep it nests.
    anchors: HashMap<usize, (Vec<u8>, usize)>,
    /// How many more bytes may be written or copied.
    budget: usize,
}

impl<'t> Converter<'t> {
    fn new(text: &'t str) -> Self {
        let options = options! { emit_comments: false, block_scalar_eof_without_line_feed: true };
        Converter {
            text,
            parser: Parser::new_from_str_with_options(text, options),
            line: 1,
            json: Vec::new(),
            anchors: HashMap::new(),
            budget: text.len() * MAX_GROWTH + FREE_GROWTH_BYTES,
        }
    }

    fn documents(&mut self) -> Result<Vec<(usize, Vec<u8>)>, Failure> {
        let mut documents = Vec::new();
        loop {
            match self.next()? {
                Event::StreamEnd => return Ok(documents),
                Event::StreamStart | Event::DocumentStart(..) => {}
                Event::DocumentEnd => self.anchors.clear(),
                event => {
                    let line = self.line;
                    self.node(event, 0)?;
                    let json = std::mem::take(&mut self.json);
                    documents.extend((json != b"null").then_some((line, json)));
                }
            }
        }
    }

    fn next(&mut self) -> Result<Event<'t>, Failure> {
        let next = self.parser.next().ok_or(Failure::Content("unexpected end of input"))?;
        let (event, span) = next.map_err(Failure::Syntax)?;
        self.line = span.start.line();
        if let Event::Scalar(scalar, ScalarStyle::Plain, ..) = &event
            && let Some((start, end)) = span.start.byte_offset().zip(span.end.byte_offset())
            && let Some(rest) = self.text.get(end..).filter(|_| start < end)
            && let Some(after) = rest.trim_start_matches(' ').strip_prefix(':')
            && after.starts_with([',', ']', '}'])
        {
            let suffix = &rest[..rest.len() - after.len()];
            return Err(Failure::TrailingColon(start..end + suffix.len(), format!("{scalar}{suffix}")));
        }
        Ok(event)
    }

    fn spend(&mut self, bytes: usize) -> Result<(), Failure> {
        let left = self.budget.checked_sub(bytes);
        self.budget = left.ok_or(Failure::Content("document contains excessive aliasing"))?;
        Ok(())
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Failure> {
        self.spend(bytes.len())?;
        self.json.extend_from_slice(bytes);
        Ok(())
    }

    /// Writes a comma unless the collection is still empty.
    fn separate(&mut self) -> Result<(), Failure> {
        if matches!(self.json.last(), Some(b'[' | b'{')) { Ok(()) } else { self.write(b",") }
    }

    /// Writes the node that begins with `event`, inside `depth` collections. Returns how deep it nests itself.
    fn node(&mut self, event: Event<'t>, depth: usize) -> Result<usize, Failure> {
        const TOO_DEEP: Failure = Failure::Content("exceeded max depth");
        let start = self.json.len();
        let (anchor, height) = match event {
            _ if depth > MAX_YAML_DEPTH => return Err(TOO_DEEP),
            Event::Scalar(text, style, anchor, tag) => {
                let scalar = Scalar::resolve(&text, style, tag.as_deref()).map_err(Failure::Content)?;
                self.write(scalar.to_json().as_bytes())?;
                (anchor, 0)
            }
            Event::SequenceStart(_, anchor, _) => (anchor, self.sequence(depth + 1)? + 1),
            Event::MappingStart(_, anchor, _) => (anchor, self.mapping(depth + 1)? + 1),
            Event::Alias(anchor) => {
                let found = self.anchors.get(&anchor).cloned();
                let (json, height) = found.ok_or(Failure::Content("anchor value contains itself"))?;
                self.write(&json)?;
                return if depth + height > MAX_YAML_DEPTH { Err(TOO_DEEP) } else { Ok(height) };
            }
            _ => return Err(Failure::Content("did not find expected node content")),
        };
        if anchor != 0 {
            self.spend(self.json.len() - start)?;
            self.anchors.insert(anchor, (self.json[start..].to_vec(), height));
        }
        Ok(height)
    }

    fn sequence(&mut self, depth: usize) -> Result<usize, Failure> {
        let mut height = 0;
        self.write(b"[")?;
        loop {
            let event = self.next()?;
            if event == Event::SequenceEnd {
                return self.write(b"]").map(|()| height);
            }
            self.separate()?;
            height = height.max(self.node(event, depth)?);
        }
    }

    fn mapping(&mut self, depth: usize) -> Result<usize, Failure> {
        let (start, mut height, mut has_merge) = (self.json.len(), 0, false);
        self.write(b"{")?;
        loop {
            let key = self.next()?;
            if key == Event::MappingEnd {
                break;
            }
            if matches!(&key, Event::Scalar(text, ScalarStyle::Plain, _, None) if text == "<<") {
                has_merge = true;
                height = height.max(self.merge(depth)?);
                continue;
            }
            self.separate()?;
            self.key(key, depth)?;
            let value = self.next()?;
            height = height.max(self.node(value, depth)?);
        }
        self.write(b"}")?;
        if has_merge {
            // Overriding a merged key is not a duplicate.
            let unique = self.take(start)?.to_string();
            self.json.extend_from_slice(unique.as_bytes());
        }
        Ok(height)
    }

    fn key(&mut self, event: Event<'t>, depth: usize) -> Result<(), Failure> {
        let start = self.json.len();
        self.node(event, depth)?;
        if self.json.get(start) != Some(&b'"') {
            let key = scalar::key(&self.take(start)?).ok_or(Failure::Content("invalid map key"))?;
            self.write(format!("\"{key}\"").as_bytes())?;
        }
        self.write(b":")
    }

    /// Writes the entries that the value of `<<` names. Later entries override earlier ones.
    fn merge(&mut self, depth: usize) -> Result<usize, Failure> {
        let (start, value) = (self.json.len(), self.next()?);
        let height = self.node(value, depth)?;
        let sources = match self.take(start)? {
            Value::Array(sources) => sources,
            source => vec![source],
        };
        let mut merged = Map::new();
        for source in sources.into_iter().rev() {
            let Value::Object(entries) = source else {
                return Err(Failure::Content("map merge requires map or sequence of maps as the value"));
            };
            merged.extend(entries);
        }
        for (key, value) in merged {
            self.separate()?;
            self.json.extend_from_slice(format!("{}:{value}", Value::String(key)).as_bytes());
        }
        Ok(height)
    }

    /// Removes the value that was written from `start` on.
    fn take(&mut self, start: usize) -> Result<Value, Failure> {
        let value = serde_json::from_slice(&self.json[start..]);
        self.json.truncate(start);
        value.map_err(|_| Failure::Content("exceeded max depth"))
    }
}
