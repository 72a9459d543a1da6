//! The target for HTTP/1.1 responses, which pods and external endpoints send to the proxy.

use isopod_proxy::decode_response;

use crate::{COPIES, Target, texts};

pub(crate) const TARGETS: &[Target] = &[Target { name: "http-response", seeds, bound: COPIES, parse }];

fn parse(input: &[u8]) -> bool {
    let body = decode_response(input, input.len());
    // A head beyond the size limit is accepted only if it arrives in few reads.
    if input.len() < 16 << 10 {
        assert_eq!(body, decode_response(input, 7), "the result depends on how the bytes arrive");
    }
    body.is_some()
}

fn seeds() -> Vec<Vec<u8>> {
    texts(&[
        "HTTP/1.1 200 OK\r\nContent-Length: 2, 2\r\nConnection: keep-alive, x-hop\r\nX-Hop: 1\r\n\r\nok",
        "HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.0 404 Nothing\r\n\r\nuntil the end",
        "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2;a=b\r\nok\r\nA\r\n0123456789\r\n0\r\nX-Sum: 7\r\n\r\n",
    ])
}
