//! Authenticates the ID tokens of an OpenID Connect provider, with the options of kube-apiserver's `--oidc-*` flags.

mod keys;
mod provider;

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use jiff::Timestamp;
use serde_json::Value;

pub use self::keys::ALGORITHMS;
use self::provider::Provider;
use crate::identity::{AUTHENTICATED, Identity};
use crate::tokens::Refused;

/// A token may be valid only from this many seconds in the future, since the provider's clock may be ahead.
const NOT_BEFORE_LEEWAY: f64 = 300.0;
/// Names with this prefix belong to the cluster's own components.
const RESERVED: &str = "system:";

/// Which tokens are accepted, and how their claims map to a user.
#[derive(Debug, Clone)]
pub struct Config {
    /// The provider's `https` URL, exactly as in the claim `iss`.
    pub issuer_url: String,
    /// The required audience.
    pub client_id: String,
    /// The provider's CA certificates; `None` trusts the system's.
    pub ca_file: Option<PathBuf>,
    /// The claim that names the user.
    pub username_claim: String,
    /// `None` is the issuer URL and `#`, unless the claim is `email`; `-` is no prefix.
    pub username_prefix: Option<String>,
    /// The claim that lists the groups.
    pub groups_claim: Option<String>,
    /// The prefix added to each group.
    pub groups_prefix: String,
    /// Claims that must have these values.
    pub required_claims: Vec<(String, String)>,
    /// The accepted ones of [`ALGORITHMS`].
    pub signing_algorithms: Vec<String>,
}

/// Why the configuration cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot set up OpenID Connect: {0}")]
pub struct InvalidConfig(String);

/// Verifies the tokens of one provider.
pub struct Authenticator {
    config: Config,
    provider: Provider,
}

/// A JWT that names the provider as its issuer, not yet verified.
pub(crate) struct Token<'a> {
    header: Value,
    claims: Value,
    signed: &'a str,
    signature: Vec<u8>,
}

impl Authenticator {
    /// Checks the configuration. The provider is first contacted for a token, so it may run in the cluster.
    pub fn new(config: Config) -> Result<Authenticator, InvalidConfig> {
        let provider = Provider::new(&config.issuer_url, config.ca_file.as_deref()).map_err(InvalidConfig)?;
        Ok(Authenticator { config, provider })
    }

    /// The parts of `token`, if it claims to come from this provider.
    pub(crate) fn recognize<'a>(&self, token: &'a str) -> Option<Token<'a>> {
        let json = |part: &str| serde_json::from_slice::<Value>(&URL_SAFE_NO_PAD.decode(part).ok()?).ok();
        let (signed, signature) = token.rsplit_once('.')?;
        let (header, claims) = signed.split_once('.')?;
        let claims = json(claims).filter(|claims| claims["iss"] == self.config.issuer_url)?;
        Some(Token {
            header: json(header)?,
            claims,
            signed,
            signature: URL_SAFE_NO_PAD.decode(signature).ok()?,
        })
    }

    pub(crate) async fn verify(&self, token: &Token<'_>) -> Result<Identity, Refused> {
        let algorithm = token.header["alg"].as_str().unwrap_or_default();
        let is_allowed = self.config.signing_algorithms.iter().any(|allowed| allowed == algorithm);
        // No extension is understood, so a critical one invalidates the token (RFC 7515, 4.1.11).
        if !is_allowed || !token.header["crit"].is_null() {
            return Err(Refused::Signature);
        }
        let id = token.header["kid"].as_str();
        let has_signed =
            |key: &keys::Key| key.verifies(id, algorithm, token.signed.as_bytes(), &token.signature);
        if !self.provider.has_key(has_signed).await {
            return Err(Refused::Signature);
        }
        self.config.identity(&token.claims, Timestamp::now().as_second() as f64).map_err(
            |(refused, reason)| {
                tracing::info!(subject = %token.claims["sub"], reason, "rejected an OpenID Connect token");
                refused
            },
        )
    }
}

impl Config {
    /// The identity in verified claims. The error includes a reason for the log.
    fn identity(&self, claims: &Value, now: f64) -> Result<Identity, (Refused, String)> {
        let plain = |refused: Refused| {
            let reason = refused.to_string();
            (refused, reason)
        };
        let invalid =
            |claim: &str, problem: &str| (Refused::Malformed, format!("the claim {claim} {problem}"));
        let audiences = strings(&claims["aud"]).unwrap_or_default();
        if !audiences.contains(&self.client_id) {
            return Err(plain(Refused::Audience(audiences)));
        }
        if claims["exp"].as_f64().ok_or_else(|| invalid("exp", "is missing"))? <= now {
            return Err(plain(Refused::Expired));
        }
        if claims["nbf"].as_f64().is_some_and(|start| start > now + NOT_BEFORE_LEEWAY) {
            return Err(plain(Refused::Early));
        }
        if let Some((claim, _)) = self.required_claims.iter().find(|(claim, value)| claims[claim] != *value) {
            return Err(invalid(claim, "lacks the required value"));
        }
        let claim = &self.username_claim;
        let name = claims[claim].as_str().filter(|name| !name.is_empty());
        let name = name.ok_or_else(|| invalid(claim, "is missing or not a string"))?;
        if claim == "email"
            && claims.get("email_verified").is_some_and(|verified| verified.as_bool() != Some(true))
        {
            return Err(invalid("email_verified", "is not true"));
        }
        let user = match self.username_prefix.as_deref() {
            Some("-") => name.to_owned(),
            None | Some("") if claim == "email" => name.to_owned(),
            None | Some("") => format!("{}#{name}", self.issuer_url),
            Some(prefix) => format!("{prefix}{name}"),
        };
        if user.starts_with(RESERVED) {
            return Err(invalid(claim, "begins with the reserved prefix \"system:\""));
        }
        let groups = match &self.groups_claim {
            Some(claim) => {
                strings(&claims[claim]).ok_or_else(|| invalid(claim, "is not a list of strings"))?
            }
            None => Vec::new(),
        };
        let groups = groups.iter().map(|group| format!("{}{group}", self.groups_prefix));
        let groups = groups.filter(|group| !group.starts_with(RESERVED)).chain([AUTHENTICATED.to_owned()]);
        Ok(Identity { user, groups: groups.collect(), ..Identity::default() })
    }
}

/// A claim that is absent, a string or a list of strings.
fn strings(claim: &Value) -> Option<Vec<String>> {
    match claim {
        Value::Null => Some(Vec::new()),
        Value::Array(items) => items.iter().map(|item| item.as_str().map(str::to_owned)).collect(),
        other => Some(vec![other.as_str()?.to_owned()]),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn claims_name_a_user_or_are_rejected_with_a_reason() {
        for (claim, prefix, changes, expected) in [
            ("sub", None, json!({}), "https://id#42 dev system:authenticated"),
            (
                "sub",
                Some("-"),
                json!({"groups": "ops", "aud": ["x", "isopod"]}),
                "42 ops system:authenticated",
            ),
            ("sub", Some("id:"), json!({"groups": ["system:masters"]}), "id:42 system:authenticated"),
            ("email", None, json!({"groups": null}), "a@b system:authenticated"),
            ("email", None, json!({"email_verified": false}), "the claim email_verified is not true"),
            ("sub", Some("-"), json!({"sub": "system:node:a"}), "the claim sub begins with the reserved"),
            ("name", None, json!({}), "the claim name is missing"),
            ("sub", None, json!({"aud": "other"}), "the token is for other audiences"),
            ("sub", None, json!({"exp": 1000}), "the token has expired"),
            ("sub", None, json!({"exp": null}), "the claim exp is missing"),
            ("sub", None, json!({"nbf": 1400}), "the token is not valid yet"),
            ("sub", None, json!({"team": "b"}), "the claim team lacks"),
            ("sub", None, json!({"groups": [1]}), "the claim groups is not"),
        ] {
            let config = Config {
                issuer_url: "https://id".into(),
                client_id: "isopod".into(),
                ca_file: None,
                username_claim: claim.into(),
                username_prefix: prefix.map(str::to_owned),
                groups_claim: Some("groups".into()),
                groups_prefix: String::new(),
                required_claims: vec![("team".into(), "a".into())],
                signing_algorithms: Vec::new(),
            };
            let mut claims = json!({"sub": "42", "email": "a@b", "aud": "isopod", "exp": 2000, "team": "a", "groups": ["dev"]});
            claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
            let shown = match config.identity(&claims, 1000.0) {
                Ok(identity) => format!("{} {}", identity.user, identity.groups.join(" ")),
                Err((_, reason)) => reason,
            };
            assert!(shown.starts_with(expected), "{changes}: {shown}");
        }
    }
}
