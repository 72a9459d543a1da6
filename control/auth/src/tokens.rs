//! ServiceAccount tokens: JWTs with an expiry, optionally bound to a pod, Secret or node.
//!
//! They are signed with ES256 by a key that all members share. Verified signatures are cached by token hash; expiry and
//! bound objects are checked on every use.

mod claims;
mod key;

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
pub use claims::Bound;
pub use claims::Claims;
pub use claims::Reference;
use isopod_raft_store::Snapshot;
use jiff::Timestamp;
pub use key::{SERVICE_ACCOUNT_KEY, SigningKey};
use serde::Deserialize;
use sha2::{Digest, Sha256};
use thiserror::Error;

use crate::identity::Identity;

/// The token issuer, and the audience of tokens for the API itself.
pub const ISSUER: &str = "https://kubernetes.default.svc.cluster.local";

/// Longer tokens are rejected without parsing.
const TOKEN_BYTES_MAX: usize = 16 << 10;
/// Capacity of the cache of verified tokens.
const CACHED_MAX: usize = 8192;

/// Why a token is rejected. Callers learn only that it was rejected; a TokenReview reports the reason to authorized
/// users.
#[derive(Debug, Error, PartialEq, Eq)]
pub enum Refused {
    /// It is not a JWT of this cluster.
    #[error("the token is not a signed token of this cluster")]
    Malformed,
    /// Its signature is invalid.
    #[error("the token's signature is invalid")]
    Signature,
    /// It was issued for these other audiences.
    #[error("the token is for other audiences: {0:?}")]
    Audience(Vec<String>),
    /// It has expired.
    #[error("the token has expired")]
    Expired,
    /// It is not valid yet.
    #[error("the token is not valid yet")]
    Early,
    /// This object, to which it is bound, no longer exists.
    #[error("{0} that the token is bound to no longer exists")]
    Gone(String),
}

/// Issues and verifies tokens.
pub struct Tokens {
    key: SigningKey,
    /// Claims of tokens with a verified signature. Never held across an await.
    cache: Mutex<HashMap<[u8; 32], Arc<Claims>>>,
}

/// A token that was accepted.
#[derive(Debug)]
pub struct Accepted {
    /// The bearer's identity.
    pub identity: Identity,
    /// The requested audiences that the token is valid for.
    pub audiences: Vec<String>,
}

#[derive(Deserialize)]
struct Header {
    alg: String,
}

impl Tokens {
    /// Signs and verifies tokens with this key.
    pub fn new(key: SigningKey) -> Tokens {
        Tokens { key, cache: Mutex::default() }
    }

    /// The signing key, for publishing its public part.
    pub fn key(&self) -> &SigningKey {
        &self.key
    }

    /// Issues a token with these claims.
    pub fn sign(&self, claims: &Claims) -> String {
        let header = format!(r#"{{"alg":"ES256","kid":"{}"}}"#, self.key.id());
        let claims = serde_json::to_vec(claims).expect("claims are plain JSON");
        let signed = format!("{}.{}", URL_SAFE_NO_PAD.encode(header), URL_SAFE_NO_PAD.encode(claims));
        let signature = URL_SAFE_NO_PAD.encode(self.key.sign(signed.as_bytes()));
        format!("{signed}.{signature}")
    }

    /// Authenticates `token` against the cluster's state; one of `audiences` must be among the token's.
    pub fn check(
        &self,
        token: &str,
        audiences: &[&str],
        state: &Snapshot,
        now: Timestamp,
    ) -> Result<Accepted, Refused> {
        let claims = self.verified(token)?;
        let wanted = audiences.iter().filter(|wanted| claims.aud.iter().any(|own| own == **wanted));
        let audiences: Vec<String> = wanted.map(|&wanted| wanted.to_owned()).collect();
        if audiences.is_empty() {
            return Err(Refused::Audience(claims.aud.clone()));
        }
        claims.hold(state, now)?;
        Ok(Accepted { identity: claims.identity(), audiences })
    }

    /// The token's claims, after verifying that this cluster signed them.
    pub fn verified(&self, token: &str) -> Result<Arc<Claims>, Refused> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refused::Malformed);
        }
        let hash: [u8; 32] = Sha256::digest(token).into();
        if let Some(known) = self.cache().get(&hash) {
            return Ok(known.clone());
        }
        let claims = Arc::new(self.read(token)?);
        let mut cache = self.cache();
        if cache.len() >= CACHED_MAX {
            // This is rare, and tokens that are still in use return to the cache after one verification.
            cache.clear();
        }
        cache.insert(hash, claims.clone());
        Ok(claims)
    }

    fn read(&self, token: &str) -> Result<Claims, Refused> {
        let (signed, signature) = token.rsplit_once('.').ok_or(Refused::Malformed)?;
        let (header, claims) = signed.split_once('.').ok_or(Refused::Malformed)?;
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).map_err(|_| Refused::Malformed);
        let header: Header = serde_json::from_slice(&decode(header)?).map_err(|_| Refused::Malformed)?;
        // The algorithm is fixed; the token's header cannot choose it.
        if header.alg != "ES256" || !self.key.has_signed(signed.as_bytes(), &decode(signature)?) {
            return Err(Refused::Signature);
        }
        let claims: Claims = serde_json::from_slice(&decode(claims)?).map_err(|_| Refused::Malformed)?;
        if claims.iss == ISSUER { Ok(claims) } else { Err(Refused::Malformed) }
    }

    fn cache(&self) -> std::sync::MutexGuard<'_, HashMap<[u8; 32], Arc<Claims>>> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests;
