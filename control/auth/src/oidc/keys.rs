//! Verifies JWS signatures with JSON Web Keys (RFC 7517, RFC 7518).

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde::Deserialize;

/// The supported signing algorithms.
pub const ALGORITHMS: [&str; 8] = ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384"];

/// A public key. Absent fields are empty.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Key {
    kid: String,
    alg: String,
    #[serde(rename = "use")]
    usage: String,
    n: String,
    e: String,
    x: String,
    y: String,
}

impl Key {
    /// Whether this key has signed `message`. A token need not name its key's `id`.
    pub(super) fn verifies(&self, id: Option<&str>, algorithm: &str, message: &[u8], signed: &[u8]) -> bool {
        let allows = |field: &str, value: &str| field.is_empty() || field == value;
        if !(id.is_none_or(|id| id == self.kid) && allows(&self.alg, algorithm) && allows(&self.usage, "sig"))
        {
            return false;
        }
        let rsa = |parameters: &signature::RsaParameters| {
            // Some providers keep the sign byte.
            let n: Vec<u8> = decode(&self.n).into_iter().skip_while(|byte| *byte == 0).collect();
            RsaPublicKeyComponents { n, e: decode(&self.e) }.verify(parameters, message, signed)
        };
        let ecdsa = |curve: &'static signature::EcdsaVerificationAlgorithm| {
            let uncompressed_point = [vec![4], decode(&self.x), decode(&self.y)].concat();
            UnparsedPublicKey::new(curve, uncompressed_point).verify(message, signed)
        };
        let verified = match algorithm {
            "RS256" => rsa(&signature::RSA_PKCS1_2048_8192_SHA256),
            "RS384" => rsa(&signature::RSA_PKCS1_2048_8192_SHA384),
            "RS512" => rsa(&signature::RSA_PKCS1_2048_8192_SHA512),
            "PS256" => rsa(&signature::RSA_PSS_2048_8192_SHA256),
            "PS384" => rsa(&signature::RSA_PSS_2048_8192_SHA384),
            "PS512" => rsa(&signature::RSA_PSS_2048_8192_SHA512),
            "ES256" => ecdsa(&signature::ECDSA_P256_SHA256_FIXED),
            "ES384" => ecdsa(&signature::ECDSA_P384_SHA384_FIXED),
            _ => return false,
        };
        verified.is_ok()
    }
}

/// An invalid number is empty, and verifies nothing.
fn decode(number: &str) -> Vec<u8> {
    URL_SAFE_NO_PAD.decode(number.trim_end_matches('=')).unwrap_or_default()
}
