//! OpenID discovery and the key set, with which others can verify ServiceAccount tokens.

use http::{HeaderValue, StatusCode};
use isopod_auth::SigningKey;
use isopod_auth::tokens::ISSUER;
use serde_json::json;

use super::reply::{Content, Reply};

/// Serves `/.well-known/openid-configuration`. The key set's URL uses the issuer's host name, which every pod can
/// reach.
pub(crate) fn configuration() -> Reply {
    let body = json!({
        "issuer": ISSUER,
        "jwks_uri": format!("{ISSUER}/openid/v1/jwks"),
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": ["ES256"],
    });
    Reply::json(StatusCode::OK, body.to_string())
}

/// Serves `/openid/v1/jwks`.
pub(crate) fn keys(key: &SigningKey) -> Reply {
    const TYPE: HeaderValue = HeaderValue::from_static("application/jwk-set+json");
    Reply::of(StatusCode::OK, TYPE, Content::Whole(key.key_set().to_string().into()))
}
