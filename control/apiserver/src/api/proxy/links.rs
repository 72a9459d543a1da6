//! Rewrites root-relative links in proxied HTML to include the proxy path, as Kubernetes does. Scripts are not
//! rewritten.

use super::headers::relocated;

/// Attributes that hold a URL, on any element.
const LINKS: [&str; 13] = [
    "action",
    "background",
    "cite",
    "codebase",
    "data",
    "formaction",
    "href",
    "icon",
    "longdesc",
    "manifest",
    "poster",
    "profile",
    "src",
];
/// Elements whose content is raw text.
const RAW: [&str; 4] = ["script", "style", "textarea", "title"];
/// Longer tags and comments are passed through unchanged.
const TAG_BYTES_MAX: usize = 8 << 10;

/// A streaming rewriter for one HTML page.
pub(super) struct Page {
    prefix: String,
    /// The host names that the pod may use for itself.
    hosts: Vec<String>,
    /// The buffered start of an incomplete tag.
    held: Vec<u8>,
    /// The raw text element being read; only its end tag is recognized.
    inside: Option<&'static str>,
}

impl Page {
    /// A rewriter for a page proxied below `prefix`.
    pub(super) fn new(prefix: &str, hosts: &[Option<&str>]) -> Page {
        let hosts = hosts.iter().flatten().map(|host| (*host).to_owned()).collect();
        Page { prefix: prefix.to_owned(), hosts, held: Vec::new(), inside: None }
    }

    /// Adds a piece of input, and returns the output that is ready to send.
    pub(super) fn push(&mut self, piece: &[u8]) -> Vec<u8> {
        let mut text = std::mem::take(&mut self.held);
        text.extend_from_slice(piece);
        let mut out = Vec::with_capacity(text.len() + 256);
        let mut rest = text.as_slice();
        while let Some(at) = rest.iter().position(|byte| *byte == b'<') {
            out.extend_from_slice(&rest[..at]);
            rest = &rest[at..];
            let end = self.inside.map_or_else(|| end_of_tag(rest), |inside| end_inside(rest, inside));
            let Some(end) = end else {
                if rest.len() <= TAG_BYTES_MAX {
                    self.held = rest.to_vec();
                    return out;
                }
                break;
            };
            self.pass(&rest[..end], &mut out);
            rest = &rest[end..];
        }
        out.extend_from_slice(rest);
        out
    }

    /// Returns the remaining output at the end of the page.
    pub(super) fn end(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.held)
    }

    fn pass(&mut self, tag: &[u8], out: &mut Vec<u8>) {
        let name = name_of(&tag[1..]);
        if let Some(inside) = self.inside {
            if name.strip_prefix('/').is_some_and(|name| name == inside) {
                self.inside = None;
            }
            return out.extend_from_slice(tag);
        }
        self.inside = RAW.into_iter().find(|raw| *raw == name);
        match std::str::from_utf8(tag) {
            Ok(text) if name.starts_with(|first: char| first.is_ascii_alphabetic()) => {
                out.extend_from_slice(self.relinked(text, 1 + name.len()).as_bytes());
            }
            _ => out.extend_from_slice(tag),
        }
    }

    /// The tag with its links rewritten; its attributes start at `from`.
    fn relinked(&self, tag: &str, from: usize) -> String {
        let hosts: Vec<Option<&str>> = self.hosts.iter().map(|host| Some(host.as_str())).collect();
        let (mut out, mut copied, mut at) = (String::with_capacity(tag.len() + 64), 0, from);
        while let Some((name, value)) = next_attribute(tag, &mut at) {
            if !LINKS.iter().any(|link| name.eq_ignore_ascii_case(link)) {
                continue;
            }
            if let Some(link) = relocated(&tag[value.clone()], &self.prefix, &hosts) {
                out.push_str(&tag[copied..value.start]);
                out.push_str(&link);
                copied = value.end;
            }
        }
        out + &tag[copied..]
    }
}

/// The lower-case tag name: `a` for `a href=…`, `/script` for `/script>`. Stops at the first invalid character.
fn name_of(tag: &[u8]) -> String {
    let is_name =
        |at: usize, byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || (byte == b'/' && at == 0);
    let name = tag.iter().enumerate().take_while(|(at, byte)| is_name(*at, **byte));
    name.map(|(_, byte)| char::from(byte.to_ascii_lowercase())).collect()
}

/// The end offset of the tag or comment at the start of `text`, or of the `<` alone if it starts neither; `None` if
/// more input is needed.
fn end_of_tag(text: &[u8]) -> Option<usize> {
    if b"<!--".starts_with(text) {
        return None;
    }
    if text.starts_with(b"<!--") {
        return text.windows(3).position(|three| three == b"-->").map(|at| at + 3);
    }
    let is_tag = text[1].is_ascii_alphabetic();
    if !is_tag && !matches!(text[1], b'/' | b'!' | b'?') {
        return Some(1);
    }
    let mut quote = None;
    let end = text.iter().position(|byte| match (quote, byte) {
        (Some(open), byte) if open == *byte => {
            quote = None;
            false
        }
        (None, b'"' | b'\'') if is_tag => {
            quote = Some(*byte);
            false
        }
        (None, b'>') => true,
        _ => false,
    });
    end.map(|at| at + 1)
}

/// Like `end_of_tag`, inside a raw text element, where only that element's end tag counts.
fn end_inside(text: &[u8], inside: &str) -> Option<usize> {
    let end = format!("</{inside}");
    let common = text.len().min(end.len());
    if !text[..common].eq_ignore_ascii_case(&end.as_bytes()[..common]) {
        return Some(1);
    }
    text.iter().position(|byte| *byte == b'>').map(|at| at + 1)
}

/// The next attribute that has a value, and the value's range without quotes.
fn next_attribute<'t>(tag: &'t str, at: &mut usize) -> Option<(&'t str, std::ops::Range<usize>)> {
    loop {
        let skip = |from: usize, skipped: &dyn Fn(char) -> bool| {
            tag[from..].find(|next: char| !skipped(next)).map_or(tag.len(), |found| from + found)
        };
        let start = skip(*at, &|next| next.is_ascii_whitespace() || matches!(next, '/' | '=' | '"' | '\''));
        if tag[start..].is_empty() || tag[start..].starts_with('>') {
            return None;
        }
        let end = skip(start, &|next| !next.is_ascii_whitespace() && !matches!(next, '=' | '/' | '>'));
        let equals = skip(end, &|next| next.is_ascii_whitespace());
        *at = end;
        if !tag[equals..].starts_with('=') {
            continue;
        }
        let value = skip(equals + 1, &|next| next.is_ascii_whitespace());
        let quote = tag[value..].chars().next().filter(|next| matches!(next, '"' | '\''));
        let (value, stop) = match quote {
            Some(quote) => (value + 1, skip(value + 1, &|next| next != quote)),
            None => (value, skip(value, &|next| !next.is_ascii_whitespace() && next != '>')),
        };
        *at = stop;
        return Some((&tag[start..end], value..stop));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = r#"<!doctype html><title>a <a href="/x"></title><!-- <a href="/no"> -->
<LINK rel=icon HREF='/i.png'/><a title="/t" href = "/a?b&amp;c">1 < 2</a><a href=next><a href="//cdn/x">
<img src=/i.svg><img srcset="/no 1x"><a href="http://pod:80/y"><script src="/s.js">if (a <b) { "<a href='/no'>" }</script><a href="/z">é"#;

    const EXPECTED: &str = r#"<!doctype html><title>a <a href="/x"></title><!-- <a href="/no"> -->
<LINK rel=icon HREF='/p/i.png'/><a title="/t" href = "/p/a?b&amp;c">1 < 2</a><a href=next><a href="//cdn/x">
<img src=/p/i.svg><img srcset="/no 1x"><a href="/p/y"><script src="/p/s.js">if (a <b) { "<a href='/no'>" }</script><a href="/p/z">é"#;

    #[test]
    fn links_to_the_root_lead_below_the_path_however_the_page_comes() {
        for size in [1, 7, 64, PAGE.len()] {
            let mut page = Page::new("/p", &[Some("pod:80")]);
            let mut out: Vec<u8> = PAGE.as_bytes().chunks(size).flat_map(|piece| page.push(piece)).collect();
            out.extend(page.end());
            assert_eq!(String::from_utf8(out).expect("text"), EXPECTED, "in pieces of {size}");
        }
    }

    #[test]
    fn what_is_no_page_passes_and_is_not_kept() {
        let mut page = Page::new("/p", &[]);
        let long = format!("<a href=\"{}", "x".repeat(TAG_BYTES_MAX));
        assert_eq!(page.push(long.as_bytes()), long.as_bytes());
        assert_eq!(page.push(b"<"), b"");
        assert_eq!(page.end(), b"<");
    }
}
