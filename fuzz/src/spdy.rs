//! The target for SPDY frames, which clients of `exec`, `attach` and port forwarding send to a node.

use isopod_node_streams::spdy::{Decoder, Frame, ProtocolError};

use crate::{COPIES, Target};

pub(crate) const TARGETS: &[Target] = &[Target { name: "spdy", seeds, bound: COPIES, parse }];

fn parse(input: &[u8]) -> bool {
    let frames = decode([input]);
    assert_eq!(frames, decode(input.chunks(7)), "the result depends on how the bytes arrive");
    frames.is_ok_and(|frames| !frames.is_empty())
}

fn decode<'a>(chunks: impl IntoIterator<Item = &'a [u8]>) -> Result<Vec<Frame>, ProtocolError> {
    let (mut decoder, mut frames) = (Decoder::new(), Vec::new());
    for chunk in chunks {
        decoder.feed(chunk);
        while let Some(frame) = decoder.next()? {
            frames.push(frame);
        }
    }
    Ok(frames)
}

fn frame(head: u32, parts: &[&[u8]]) -> Vec<u8> {
    let payload = parts.concat();
    [&head.to_be_bytes()[..], &(payload.len() as u32).to_be_bytes(), &payload].concat()
}

/// A header block as a stored (uncompressed) deflate block, so that mutations reach the parser behind zlib.
fn headers(names_and_values: &[&str]) -> Vec<u8> {
    let mut block = (names_and_values.len() as u32 / 2).to_be_bytes().to_vec();
    for text in names_and_values {
        block.extend((text.len() as u32).to_be_bytes());
        block.extend(text.as_bytes());
    }
    let length = block.len() as u16;
    [&[0][..], &length.to_le_bytes(), &(!length).to_le_bytes(), &block].concat()
}

fn seeds() -> Vec<Vec<u8>> {
    const CONTROL: u32 = 0x8003_0000;
    const STREAM: &[u8] = &[0, 0, 0, 1];
    // The second header names SPDY's dictionary.
    let zlib_headers: [&[u8]; 2] = [b"\x78\x01", b"\x78\x20\xe3\xc6\xa7\xc2"];
    let session = |zlib_header| {
        [
            frame(
                CONTROL | 1,
                &[STREAM, &[0; 6], zlib_header, &headers(&["streamtype", "data", "port", "80"])],
            ),
            frame(CONTROL | 8, &[STREAM, &headers(&["requestid", "0"])]),
            frame(1, &[b"GET / HTTP/1.1\r\n\r\n"]),
            frame(CONTROL | 6, &[STREAM]),
            frame(CONTROL | 3, &[STREAM, &[0, 0, 0, 5]]),
            frame(CONTROL | 7, &[STREAM, &[0; 4]]),
        ]
        .concat()
    };
    zlib_headers.map(session).into()
}
