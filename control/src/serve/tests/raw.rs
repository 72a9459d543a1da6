//! Builds raw HTTP/2 frames that no client library would send (RFC 9113, section 4).

use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The client connection preface.
pub(super) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Error codes (section 7).
pub(super) const REFUSED_STREAM: u32 = 7;
pub(super) const ENHANCE_YOUR_CALM: u32 = 11;

const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const CONTINUATION: u8 = 9;
const END_STREAM: u8 = 1;
const END_HEADERS: u8 = 4;

/// GET of `/` over https, all from the static table (RFC 7541, appendix A).
const GET_ROOT: &[u8] = &[0x82, 0x84, 0x87];

/// How the member ends a stream or the connection, with the error code.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum End {
    Stream { id: u32, code: u32 },
    Connection { code: u32 },
}

impl End {
    /// Reads up to the first frame that ends a stream or the connection.
    pub(super) async fn first(from: &mut (impl AsyncRead + Unpin)) -> std::io::Result<End> {
        loop {
            let [a, b, c, kind] = from.read_u32().await?.to_be_bytes();
            let (_flags, id) = (from.read_u8().await?, from.read_u32().await?);
            let mut payload = vec![0; u32::from_be_bytes([0, a, b, c]) as usize];
            from.read_exact(&mut payload).await?;
            match kind {
                RST_STREAM => return Ok(End::Stream { id, code: (&payload[..]).read_u32().await? }),
                GOAWAY => return Ok(End::Connection { code: (&payload[4..]).read_u32().await? }),
                _ => {}
            }
        }
    }
}

pub(super) struct Frame {
    kind: u8,
    flags: u8,
    stream: u32,
    payload: Vec<u8>,
}

impl Frame {
    pub(super) fn settings() -> Frame {
        Frame { kind: SETTINGS, flags: 0, stream: 0, payload: Vec::new() }
    }

    /// Settings with an initial stream window of zero.
    pub(super) fn shut_windows() -> Frame {
        Frame { payload: vec![0, 4, 0, 0, 0, 0], ..Frame::settings() }
    }

    pub(super) fn ping() -> Frame {
        Frame { kind: PING, flags: 0, stream: 0, payload: vec![0; 8] }
    }

    pub(super) fn get_root(stream: u32) -> Frame {
        Frame { kind: HEADERS, flags: END_STREAM | END_HEADERS, stream, payload: GET_ROOT.to_vec() }
    }

    pub(super) fn unended_headers(stream: u32) -> Frame {
        Frame { kind: HEADERS, flags: 0, stream, payload: GET_ROOT.to_vec() }
    }

    /// Unindexed header fields of about this many bytes.
    pub(super) fn continuation(stream: u32, bytes: usize) -> Frame {
        let field = [&[0, 1][..], b"x", &[100], &[b'a'; 100]].concat();
        let payload = field.repeat(bytes / field.len());
        Frame { kind: CONTINUATION, flags: 0, stream, payload }
    }

    pub(super) fn reset(stream: u32) -> Frame {
        Frame { kind: RST_STREAM, flags: 0, stream, payload: 8_u32.to_be_bytes().to_vec() }
    }

    pub(super) fn bytes(&self) -> Vec<u8> {
        let length = u32::try_from(self.payload.len()).expect("a small frame").to_be_bytes();
        let head = [&length[1..], &[self.kind, self.flags], &self.stream.to_be_bytes()].concat();
        [head.as_slice(), &self.payload].concat()
    }
}
