//! The flags of `server` for certificates, encryption, the audit log and OpenID Connect.

use std::path::PathBuf;
use std::time::Duration;

use isopod_control::audit::{self, OnFailure, Rotation};
use isopod_control::run::Security;
use isopod_control::security::oidc;
use rustls_pki_types::ServerName;

use crate::duration;

#[derive(clap::Args)]
#[command(next_help_heading = "Security")]
pub(super) struct SecurityFlags {
    /// Further DNS name or IP address for the API's certificate, such as a load balancer's; repeatable
    #[arg(long, env = "ISOPOD_TLS_SAN", value_name = "HOST", value_delimiter = ',', value_parser = san)]
    tls_san: Vec<String>,
    /// New peer address of a member, after all members have changed address (docs/certificates.md); repeatable
    #[arg(long, env = "ISOPOD_PEER", value_name = "NAME=HOST:6444", value_delimiter = ',', value_parser = peer)]
    peer: Vec<(String, String)>,
    /// Key that encrypts the store (docs/encryption.md) [default: encryption.key in the data directory]
    #[arg(long, env = "ISOPOD_ENCRYPTION_KEY_FILE", value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
    #[command(flatten)]
    audit: AuditFlags,
    #[command(flatten)]
    oidc: OidcFlags,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Audit log (docs/audit.md)")]
struct AuditFlags {
    /// File for audit events, or - for standard output
    #[arg(long, env = "ISOPOD_AUDIT_LOG_PATH", value_name = "FILE")]
    audit_log_path: Option<PathBuf>,
    /// Policy that selects the events [default: the metadata of all but routine requests]
    #[arg(long, env = "ISOPOD_AUDIT_POLICY_FILE", value_name = "FILE", requires = "audit_log_path")]
    audit_policy_file: Option<PathBuf>,
    /// Size in MiB at which the file is rotated; 0 never rotates it
    #[arg(
        long,
        env = "ISOPOD_AUDIT_LOG_MAXSIZE",
        value_name = "MIB",
        default_value_t = 100,
        requires = "audit_log_path"
    )]
    audit_log_maxsize: u32,
    /// Rotated files to keep; 0 keeps all
    #[arg(
        long,
        env = "ISOPOD_AUDIT_LOG_MAXBACKUP",
        value_name = "N",
        default_value_t = 10,
        requires = "audit_log_path"
    )]
    audit_log_maxbackup: usize,
    /// Time to keep rotated files; a number means days, and 0 keeps them regardless of age
    #[arg(
        long,
        env = "ISOPOD_AUDIT_LOG_MAXAGE",
        value_name = "DURATION",
        default_value = "0",
        value_parser = duration::ANY.default_unit("d"),
        requires = "audit_log_path"
    )]
    audit_log_maxage: Duration,
    /// Whether to serve requests while the log cannot be written
    #[arg(long, env = "ISOPOD_AUDIT_LOG_ON_FAILURE", value_name = "ACTION", default_value = "continue", value_parser = ["continue", "reject"], requires = "audit_log_path")]
    audit_log_on_failure: String,
}

#[derive(clap::Args)]
#[command(next_help_heading = "OpenID Connect (docs/access.md)")]
struct OidcFlags {
    /// URL of the provider whose ID tokens are accepted
    #[arg(long, env = "ISOPOD_OIDC_ISSUER_URL", value_name = "URL", requires = "oidc_client_id")]
    oidc_issuer_url: Option<String>,
    /// Audience that tokens must have
    #[arg(long, env = "ISOPOD_OIDC_CLIENT_ID", value_name = "ID", requires = "oidc_issuer_url")]
    oidc_client_id: Option<String>,
    /// CA certificates of the provider [default: the system's]
    #[arg(long, env = "ISOPOD_OIDC_CA_FILE", value_name = "FILE", requires = "oidc_issuer_url")]
    oidc_ca_file: Option<PathBuf>,
    /// Claim that names the user
    #[arg(
        long,
        env = "ISOPOD_OIDC_USERNAME_CLAIM",
        value_name = "CLAIM",
        default_value = "sub",
        requires = "oidc_issuer_url"
    )]
    oidc_username_claim: String,
    /// Prefix of user names, or - for none [default: none for the claim email, else the issuer URL and #]
    #[arg(long, env = "ISOPOD_OIDC_USERNAME_PREFIX", value_name = "PREFIX", requires = "oidc_issuer_url")]
    oidc_username_prefix: Option<String>,
    /// Claim that lists the user's groups
    #[arg(long, env = "ISOPOD_OIDC_GROUPS_CLAIM", value_name = "CLAIM", requires = "oidc_issuer_url")]
    oidc_groups_claim: Option<String>,
    /// Prefix of group names
    #[arg(long, env = "ISOPOD_OIDC_GROUPS_PREFIX", value_name = "PREFIX", requires = "oidc_groups_claim")]
    oidc_groups_prefix: Option<String>,
    /// Claim that tokens must have; repeatable
    #[arg(long, env = "ISOPOD_OIDC_REQUIRED_CLAIM", value_name = "CLAIM=VALUE", value_parser = pair, requires = "oidc_issuer_url")]
    oidc_required_claim: Vec<(String, String)>,
    /// Accepted signing algorithms
    #[arg(long, env = "ISOPOD_OIDC_SIGNING_ALGS", value_name = "ALGORITHM", value_delimiter = ',', default_value = "RS256", value_parser = oidc::ALGORITHMS, requires = "oidc_issuer_url")]
    oidc_signing_algs: Vec<String>,
}

impl SecurityFlags {
    /// The settings, which last as long as the process.
    pub(super) fn settings(&self) -> &'static Security {
        let mut security = Security::default();
        security.tls_sans.clone_from(&self.tls_san);
        security.peer_addresses.clone_from(&self.peer);
        security.encryption_key_file.clone_from(&self.encryption_key_file);
        security.audit = self.audit.config();
        security.oidc = self.oidc.config();
        Box::leak(Box::new(security))
    }
}

impl AuditFlags {
    fn config(&self) -> Option<audit::Config> {
        Some(audit::Config {
            path: self.audit_log_path.clone()?,
            policy_file: self.audit_policy_file.clone(),
            rotation: Rotation {
                max_bytes: Some(u64::from(self.audit_log_maxsize) << 20).filter(|bytes| *bytes > 0),
                max_backups: Some(self.audit_log_maxbackup).filter(|number| *number > 0),
                max_age: Some(self.audit_log_maxage).filter(|age| !age.is_zero()),
            },
            on_failure: if self.audit_log_on_failure == "reject" {
                OnFailure::Reject
            } else {
                OnFailure::Continue
            },
        })
    }
}

impl OidcFlags {
    fn config(&self) -> Option<oidc::Config> {
        Some(oidc::Config {
            issuer_url: self.oidc_issuer_url.clone()?,
            client_id: self.oidc_client_id.clone()?,
            ca_file: self.oidc_ca_file.clone(),
            username_claim: self.oidc_username_claim.clone(),
            username_prefix: self.oidc_username_prefix.clone(),
            groups_claim: self.oidc_groups_claim.clone(),
            groups_prefix: self.oidc_groups_prefix.clone().unwrap_or_default(),
            required_claims: self.oidc_required_claim.clone(),
            signing_algorithms: self.oidc_signing_algs.clone(),
        })
    }
}

fn san(text: &str) -> Result<String, String> {
    match ServerName::try_from(text.strip_prefix("*.").unwrap_or(text)) {
        Ok(ServerName::DnsName(_)) => Ok(text.to_owned()),
        Ok(_) if !text.starts_with('*') => Ok(text.to_owned()),
        _ => Err("expected a DNS name or an IP address, without scheme or port".to_owned()),
    }
}

fn pair(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(key, _)| !key.is_empty());
    pair.map(|(key, value)| (key.to_owned(), value.to_owned())).ok_or_else(|| "expected KEY=VALUE".to_owned())
}

fn peer(text: &str) -> Result<(String, String), String> {
    let has_port = |address: &str| {
        address.rsplit_once(':').is_some_and(|(host, port)| !host.is_empty() && port.parse::<u16>().is_ok())
    };
    let peer = pair(text).ok().filter(|(_, address)| has_port(address));
    peer.ok_or_else(|| {
        "expected a member's name and peer address, such as member-2=192.0.2.2:6444".to_owned()
    })
}
