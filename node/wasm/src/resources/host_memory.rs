//! Estimates the memory that the host holds for an instance: HTTP headers, requests and unread bodies.

use std::any::Any;

use http::HeaderMap;
use wasmtime::component::ResourceTable;
use wasmtime_wasi_http::FieldMap;
use wasmtime_wasi_http::p2::bindings::http::types::{Method, Scheme};
use wasmtime_wasi_http::p2::body::HostOutgoingBody;
use wasmtime_wasi_http::p2::types::{HostOutgoingRequest, HostOutgoingResponse};
use wasmtime_wasi_http::p3;

/// Maximum bytes of names and values in one set of headers.
pub(crate) const FIELDS_BYTES: usize = 128 << 10;
/// Maximum chunks of a body that a guest may write ahead of the receiver.
pub(crate) const BODY_CHUNKS: usize = 4;
/// Maximum bytes in one chunk.
pub(crate) const BODY_CHUNK_BYTES: usize = 64 * 1024;

/// The failure message for exceeding the limit.
pub(crate) const HOST_MEMORY_EXCEEDED: &str =
    "the instance's HTTP headers and buffered bodies exceed the memory limit";
/// The overhead of a header map entry, in addition to its name and value.
const ENTRY_BYTES: usize = 100;
/// The most that the host holds for one instance, regardless of its memory limit.
const HELD_BYTES_MAX: usize = 256 << 20;
/// The most that an outgoing body can buffer: its chunks, one extra slot that wasmtime reserves, and its trailers.
const BODY_BYTES: usize = (BODY_CHUNKS + 1) * BODY_CHUNK_BYTES + FIELDS_BYTES;
/// Body memory up to this is not charged, because bodies are counted as full and most are nearly empty.
const OWN_BODY_BYTES: usize = 8 * BODY_BYTES;

/// An estimate in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct HostMemory {
    /// Headers and request lines, which the guest filled.
    pub(crate) headers: usize,
    /// The upper bound for outgoing bodies; their actual size is unknown.
    pub(crate) bodies: usize,
}

impl HostMemory {
    /// Scans all handles of an instance.
    pub(crate) fn of(table: &mut ResourceTable) -> Self {
        let (mut headers, mut writers, mut unsent) = (0, 0, 0);
        for entry in table.iter_mut() {
            headers += head_size(entry);
            writers += usize::from(entry.is::<HostOutgoingBody>());
            unsent += usize::from(has_body(entry));
        }
        // A body stays alive through either its message or its writer. Usually both refer to the same bodies.
        Self { headers, bodies: writers.max(unsent) * BODY_BYTES }
    }

    /// The bytes that count against the memory limit.
    pub(crate) fn counted(self) -> usize {
        self.headers + self.bodies.saturating_sub(OWN_BODY_BYTES)
    }

    /// Whether the total exceeds `HELD_BYTES_MAX`.
    pub(crate) fn is_too_much(self) -> bool {
        self.headers.saturating_add(self.bodies) > HELD_BYTES_MAX
    }
}

/// The size of the head of a request or response, or of a set of headers; 0 for anything else.
fn head_size(entry: &dyn Any) -> usize {
    let headers = None
        .or_else(|| entry.downcast_ref::<FieldMap>())
        .or_else(|| Some(&entry.downcast_ref::<HostOutgoingRequest>()?.headers))
        .or_else(|| Some(&entry.downcast_ref::<HostOutgoingResponse>()?.headers))
        .or_else(|| Some(&entry.downcast_ref::<p3::Request>()?.headers))
        .or_else(|| Some(&entry.downcast_ref::<p3::Response>()?.headers));
    headers.map_or(0, |headers| size(headers)) + first_line_size(entry)
}

/// Whether the entry is an unsent request or response with a body.
fn has_body(entry: &dyn Any) -> bool {
    entry.downcast_ref::<HostOutgoingRequest>().is_some_and(|request| request.body.is_some())
        || entry.downcast_ref::<HostOutgoingResponse>().is_some_and(|response| response.body.is_some())
}

/// The size of a request's request line; 0 for anything else.
fn first_line_size(entry: &dyn Any) -> usize {
    if let Some(request) = entry.downcast_ref::<HostOutgoingRequest>() {
        let method = if let Method::Other(name) = &request.method { name.len() } else { 0 };
        let scheme = if let Some(Scheme::Other(name)) = &request.scheme { name.len() } else { 0 };
        let place: usize = request.authority.iter().chain(&request.path_with_query).map(String::len).sum();
        return method + scheme + place;
    }
    entry.downcast_ref::<p3::Request>().map_or(0, |request| {
        let authority = request.authority.as_ref().map_or(0, |authority| authority.as_str().len());
        let path = request.path_with_query.as_ref().map_or(0, |path| path.as_str().len());
        request.method.as_str().len() + authority + path
    })
}

/// The approximate memory use of a header map.
pub(crate) fn size(headers: &HeaderMap) -> usize {
    let texts: usize = headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    // Capacity that the map once needed stays allocated.
    let entries = headers.len() + headers.capacity().saturating_sub(headers.keys_len());
    texts + entries * ENTRY_BYTES
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_count_with_what_they_hold() {
        let mut headers = HeaderMap::from_iter([(http::header::HOST, "abc".parse().unwrap())]);
        let room = headers.capacity() * ENTRY_BYTES;
        assert_eq!(size(&headers), 4 + 3 + room);
        headers.remove(http::header::HOST);
        assert_eq!(size(&headers), room);
        let mut table = ResourceTable::new();
        table.push(FieldMap::default()).unwrap();
        table.push("something else").unwrap();
        assert_eq!(HostMemory::of(&mut table), HostMemory::default());
        assert!(!HostMemory { headers: HELD_BYTES_MAX, bodies: 0 }.is_too_much());
        assert!(HostMemory { headers: 1, bodies: HELD_BYTES_MAX }.is_too_much());
    }

    #[test]
    fn a_request_counts_with_its_method_and_path() {
        let request = HostOutgoingRequest {
            method: Method::Other("M".repeat(1000)),
            scheme: None,
            authority: None,
            path_with_query: Some("/a".to_owned()),
            headers: FieldMap::default(),
            body: None,
        };
        let mut table = ResourceTable::new();
        table.push(request).unwrap();
        assert_eq!(HostMemory::of(&mut table).headers, 1002);
    }
}
