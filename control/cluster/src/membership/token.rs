//! Join tokens: `<id>.<secret>.<hash of the CA certificate>`.
//!
//! A token is stored as the Secret `bootstrap-token-<id>` in `kube-system`, with an expiration and one role. Only a
//! digest of the secret is stored, so reading Secrets does not reveal it. The CA hash lets a joining machine verify the
//! cluster before it sends the token.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

pub use isopod_auth::ca::AuthorityHash;
use isopod_raft_store::{Revision, Snapshot};
use isopod_spec::registry;
use jiff::Timestamp;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use rand::RngExt as _;
use sha2::{Digest as _, Sha256};

/// Namespace of the Secrets.
pub const NAMESPACE: &str = "kube-system";
/// Type of the Secrets.
pub const SECRET_TYPE: &str = "bootstrap.kubernetes.io/token";
/// Prefix of the Secrets' names; the token's ID follows.
pub const NAME_PREFIX: &str = "bootstrap-token-";

const ID_CHARS: usize = 6;
const SECRET_CHARS: usize = 16;
const ALPHABET: &[u8] = b"abcdefghijklmnopqrstuvwxyz0123456789";

/// Keys of the Secret's data.
const ID: &str = "token-id";
const DIGEST: &str = "token-secret-sha256";
const EXPIRATION: &str = "expiration";

/// The role that a token grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// One member of the control plane.
    Server,
    /// Any number of nodes, until the token expires.
    Node,
}

impl Role {
    /// The role's user-facing name.
    pub const fn as_str(self) -> &'static str {
        match self {
            Role::Server => "server",
            Role::Node => "node",
        }
    }

    /// The key of the Secret's data that grants it.
    const fn usage(self) -> &'static str {
        match self {
            Role::Server => "usage-isopod-server",
            Role::Node => "usage-isopod-node",
        }
    }
}

/// The part of a token that the cluster checks.
#[derive(Clone, PartialEq, Eq)]
pub struct Credential {
    /// The token's ID, which is not secret.
    pub id: String,
    secret: String,
}

/// A whole token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The credential that is sent to the cluster.
    pub credential: Credential,
    /// The hash of the CA certificate that the cluster must present.
    pub authority: AuthorityHash,
}

/// The text is not a valid token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("this is not a join token: `isopod token create` prints one, of the form <id>.<secret>.<hash>")]
pub struct NotAToken;

/// Why a token was rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// No token has this ID, or the secret does not match.
    #[error(
        "unknown token: it was mistyped, already used or deleted; `isopod token create` on a machine of the cluster creates a new one"
    )]
    Unknown,
    /// The token has expired.
    #[error("the token expired at {at}; `isopod token create` on a machine of the cluster creates a new one")]
    Expired {
        /// The expiry time.
        at: Timestamp,
    },
    /// The token grants a different role.
    #[error("the token is not for a {}; create one with `isopod token create --role {}`", .wanted.as_str(), .wanted.as_str())]
    OtherRole {
        /// The requested role.
        wanted: Role,
    },
}

impl Credential {
    /// Generates a random credential.
    pub fn draw() -> Credential {
        Credential { id: draw(ID_CHARS), secret: draw(SECRET_CHARS) }
    }
}

impl fmt::Display for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.id, self.secret)
    }
}

/// The secret stays out of logs.
impl fmt::Debug for Credential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credential({})", self.id)
    }
}

impl FromStr for Credential {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<Credential, NotAToken> {
        let (id, secret) = text.split_once('.').ok_or(NotAToken)?;
        let is_word =
            |word: &str, length| word.len() == length && word.bytes().all(|b| ALPHABET.contains(&b));
        let sound = is_word(id, ID_CHARS) && is_word(secret, SECRET_CHARS);
        sound.then(|| Credential { id: id.to_owned(), secret: secret.to_owned() }).ok_or(NotAToken)
    }
}

impl fmt::Display for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.credential, self.authority)
    }
}

impl fmt::Debug for JoinToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(&self.credential, f)
    }
}

impl FromStr for JoinToken {
    type Err = NotAToken;

    fn from_str(text: &str) -> Result<JoinToken, NotAToken> {
        let (credential, hash) = text.trim().rsplit_once('.').ok_or(NotAToken)?;
        if hash.len() != 64 || !hash.is_ascii() {
            return Err(NotAToken);
        }
        let mut authority = [0; 32];
        for (at, byte) in authority.iter_mut().enumerate() {
            *byte = u8::from_str_radix(&hash[2 * at..2 * at + 2], 16).map_err(|_| NotAToken)?;
        }
        Ok(JoinToken { credential: credential.parse()?, authority: AuthorityHash(authority) })
    }
}

/// Builds the Secret that stores a token.
pub fn secret(credential: &Credential, role: Role, expires: Timestamp) -> Secret {
    let data = [
        (ID, credential.id.clone()),
        (DIGEST, digest(&credential.secret)),
        (EXPIRATION, expires.to_string()),
        (role.usage(), "true".to_owned()),
    ];
    let data: BTreeMap<_, _> =
        data.into_iter().map(|(key, value)| (key.to_owned(), ByteString(value.into_bytes()))).collect();
    Secret {
        metadata: ObjectMeta {
            name: Some(format!("{NAME_PREFIX}{}", credential.id)),
            namespace: Some(NAMESPACE.to_owned()),
            ..ObjectMeta::default()
        },
        type_: Some(SECRET_TYPE.to_owned()),
        data: Some(data),
        ..Secret::default()
    }
}

/// The non-secret fields of a stored token.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TokenInfo {
    /// The token's ID.
    pub id: String,
    /// The roles that it grants.
    pub roles: Vec<Role>,
    /// The expiry time; `None` if it is missing or unreadable, which makes the token invalid.
    pub expires: Option<Timestamp>,
}

/// Reads a token's Secret; `None` if the Secret has another type.
pub fn describe(secret: &Secret) -> Option<TokenInfo> {
    if secret.type_.as_deref() != Some(SECRET_TYPE) {
        return None;
    }
    let roles = [Role::Server, Role::Node];
    Some(TokenInfo {
        id: secret.metadata.name.as_deref()?.strip_prefix(NAME_PREFIX)?.to_owned(),
        roles: roles.into_iter().filter(|role| text(secret, role.usage()) == Some("true")).collect(),
        expires: text(secret, EXPIRATION).and_then(|text| text.parse().ok()),
    })
}

/// Checks a credential against its Secret.
pub fn check(
    secret: &Secret,
    presented: &Credential,
    wanted: Role,
    now: Timestamp,
) -> Result<(), TokenError> {
    let described =
        describe(secret).filter(|described| described.id == presented.id).ok_or(TokenError::Unknown)?;
    let stored = text(secret, DIGEST).ok_or(TokenError::Unknown)?;
    if !constant_time_eq(stored.as_bytes(), digest(&presented.secret).as_bytes()) {
        return Err(TokenError::Unknown);
    }
    match described.expires {
        None => return Err(TokenError::Unknown),
        Some(at) if at <= now => return Err(TokenError::Expired { at }),
        Some(_) => {}
    }
    if described.roles.contains(&wanted) { Ok(()) } else { Err(TokenError::OtherRole { wanted }) }
}

/// Validates a token, and returns the key of its Secret and that key's revision.
pub(crate) fn check_stored(
    state: &Snapshot,
    presented: &Credential,
    wanted: Role,
    now: Timestamp,
) -> Result<(Vec<u8>, Revision), TokenError> {
    let key = registry::kind_of::<Secret>().key(NAMESPACE, &format!("{NAME_PREFIX}{}", presented.id));
    let entry = state.get(&key).ok_or(TokenError::Unknown)?;
    let secret = isopod_storage::stored::try_decode::<Secret>(entry).map_err(|_| TokenError::Unknown)?;
    check(&secret, presented, wanted, now)?;
    Ok((key, entry.modified))
}

/// Identifies the machine that used a token: the hash of the token and the machine's key.
pub(crate) fn proof(presented: &Credential, key: &str) -> String {
    digest(&format!("{presented}.{key}"))
}

fn text<'a>(secret: &'a Secret, key: &str) -> Option<&'a str> {
    std::str::from_utf8(&secret.data.as_ref()?.get(key)?.0).ok()
}

fn digest(secret: &str) -> String {
    AuthorityHash(Sha256::digest(secret.as_bytes()).into()).to_string()
}

/// Constant-time comparison.
fn constant_time_eq(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len() && one.iter().zip(other).fold(0, |differing, (a, b)| differing | (a ^ b)) == 0
}

fn draw(length: usize) -> String {
    let mut random = rand::rng();
    (0..length).map(|_| char::from(ALPHABET[random.random_range(0..ALPHABET.len())])).collect()
}

// Former names.
#[doc(hidden)]
pub use self::{TokenError as Refused, TokenInfo as Described};

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    #[test]
    fn a_token_is_read_as_it_is_printed() {
        let token = JoinToken { credential: Credential::draw(), authority: AuthorityHash([0xa5; 32]) };
        assert_eq!(token.to_string().parse(), Ok(token.clone()));
        assert_eq!(format!(" {token}\n").parse(), Ok(token.clone()));
        for text in ["", "a.b.c", "abcdef.0123456789abcdef", &format!("{token}0"), &token.to_string()[1..]] {
            assert_eq!(text.parse::<JoinToken>(), Err(NotAToken), "{text:?}");
        }
        assert!(!format!("{token:?}").contains(&token.credential.secret));
    }

    #[test]
    fn a_token_lets_in_whom_it_is_for_until_it_expires() {
        let credential = Credential::draw();
        let secret = secret(&credential, Role::Server, at(100));
        assert_eq!(check(&secret, &credential, Role::Server, at(99)), Ok(()));
        let refused = |presented: &Credential, role, now| check(&secret, presented, role, now).unwrap_err();
        assert_eq!(refused(&credential, Role::Server, at(100)), TokenError::Expired { at: at(100) });
        assert_eq!(refused(&credential, Role::Node, at(0)), TokenError::OtherRole { wanted: Role::Node });
        let other = Credential { id: credential.id.clone(), secret: "x".repeat(SECRET_CHARS) };
        assert_eq!(refused(&other, Role::Server, at(0)), TokenError::Unknown);
        assert_eq!(refused(&Credential::draw(), Role::Server, at(0)), TokenError::Unknown);
    }

    #[test]
    fn the_secret_itself_is_not_stored() {
        let credential = Credential::draw();
        let stored = serde_json::to_string(&secret(&credential, Role::Node, at(0))).unwrap();
        let encoded = base64::Engine::encode(&base64::engine::general_purpose::STANDARD, &credential.secret);
        assert!(!stored.contains(&credential.secret) && !stored.contains(encoded.trim_end_matches('=')));
    }

    #[test]
    fn a_secret_of_another_type_or_without_expiration_is_no_token() {
        let credential = Credential::draw();
        let mut token = secret(&credential, Role::Server, at(100));
        token.data.as_mut().unwrap().remove(EXPIRATION);
        assert_eq!(check(&token, &credential, Role::Server, at(0)), Err(TokenError::Unknown));
        let mut opaque = secret(&credential, Role::Server, at(100));
        opaque.type_ = Some("Opaque".into());
        assert_eq!(check(&opaque, &credential, Role::Server, at(0)), Err(TokenError::Unknown));
    }
}
