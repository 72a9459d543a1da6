//! Serves the embedded page, and builds the self-contained report of `isopod drill` from the same files.

use std::io::Write as _;
use std::sync::OnceLock;

use axum::Router;
use axum::body::Body;
use axum::response::{IntoResponse as _, Redirect, Response};
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

const SCRIPT: &str = include_str!("../assets/app.js");
const STYLE: &str = include_str!("../assets/app.css");

/// Only the page's own files load, and Trusted Types forbid turning any string into markup or script.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

const HEADERS: [(&str, &str); 7] = [
    ("content-security-policy", POLICY),
    ("cross-origin-opener-policy", "same-origin"),
    ("cross-origin-resource-policy", "same-origin"),
    ("referrer-policy", "no-referrer"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-cache"),
    ("vary", "accept-encoding"),
];

struct Asset {
    path: &'static str,
    content_type: &'static str,
    text: &'static str,
    /// Computed on first use, so that an unopened dashboard costs nothing.
    derived: OnceLock<Derived>,
}

struct Derived {
    etag: String,
    gzip: Vec<u8>,
}

static ASSETS: [Asset; 5] = [
    Asset::new("/ui/", "text/html; charset=utf-8", include_str!("../assets/index.html")),
    Asset::new("/ui/app.js", "text/javascript; charset=utf-8", SCRIPT),
    Asset::new("/ui/app.css", "text/css; charset=utf-8", STYLE),
    Asset::new("/ui/icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
    Asset::new("/ui/licenses.txt", "text/plain; charset=utf-8", include_str!("../assets/licenses.txt")),
];

impl Asset {
    const fn new(path: &'static str, content_type: &'static str, text: &'static str) -> Asset {
        Asset { path, content_type, text, derived: OnceLock::new() }
    }

    fn derived(&self) -> &Derived {
        self.derived.get_or_init(|| {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
            let gzip = encoder.write_all(self.text.as_bytes()).and_then(|()| encoder.finish());
            Derived {
                etag: format!("W/\"{}\"", hash(self.text)),
                gzip: gzip.expect("a Vec accepts every write"),
            }
        })
    }

    fn respond(&'static self, request: &HeaderMap) -> Response {
        let text = |name: header::HeaderName| {
            request.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default()
        };
        let Derived { etag, gzip } = self.derived();
        let mut response = if text(header::IF_NONE_MATCH) == etag.as_str() {
            StatusCode::NOT_MODIFIED.into_response()
        } else if text(header::ACCEPT_ENCODING).split(',').any(|coding| coding.trim() == "gzip") {
            ([(header::CONTENT_ENCODING, "gzip")], Body::from(gzip.as_slice())).into_response()
        } else {
            Body::from(self.text).into_response()
        };
        let headers = response.headers_mut();
        for (name, value) in HEADERS {
            headers.insert(name, HeaderValue::from_static(value));
        }
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(self.content_type));
        headers.insert(header::ETAG, HeaderValue::from_str(etag).expect("base64 is valid in a header"));
        response
    }
}

pub(crate) fn router() -> Router {
    let redirect = Router::new().route("/ui", get(|| async { Redirect::permanent("ui/") }));
    ASSETS.iter().fold(redirect, |router, asset| {
        router.route(asset.path, get(move |headers: HeaderMap| async move { asset.respond(&headers) }))
    })
}

/// A page that shows the result of a drill without a server. `web/src/pages/report.tsx` defines the data's fields.
pub fn report_page(data: &Value) -> String {
    // `<` occurs only within JSON strings, where the escape keeps `</script>` from ending the element.
    let data = data.to_string().replace('<', "\\u003c");
    format!(
        "<!doctype html>\n<html lang=\"en\"><head><meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"default-src 'none'; script-src 'sha256-{}'; \
         style-src 'sha256-{}'; base-uri 'none'; require-trusted-types-for 'script'\">\n\
         <title>Isopod drill report</title><style>{STYLE}</style></head>\n\
         <body><div id=\"app\"></div>\n<script type=\"application/json\" id=\"report\">{data}</script>\n\
         <script>{SCRIPT}</script></body></html>\n",
        hash(SCRIPT),
        hash(STYLE)
    )
}

fn hash(text: &str) -> String {
    STANDARD.encode(Sha256::digest(text.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_page_is_at_most_300_kb_compressed() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.derived().gzip.len()).sum();
        assert!(bytes <= 300_000, "{bytes} bytes");
    }

    #[test]
    fn markup_in_a_report_stays_data() {
        let page = report_page(&serde_json::json!({ "error": "</script><script>alert(1)</script><!--" }));
        assert_eq!(page.matches("</script").count(), 2);
        assert!(page.contains(r"\u003c/script>\u003cscript>alert(1)"));
    }
}
