//! The cluster's certificate authority: one ECDSA P-256 key signs every identity.
//!
//! `ca.crt` and `ca.key` are in `<data>/pki`, readable by the owner only. Server and client certificates are reissued at
//! every start, so address changes and expiry need no renewal command. A rotation replaces the key at run time.

mod material;
mod version;

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, fs};

use isopod_spec::node::server_name;
use jiff::Timestamp;
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, KeyPair, KeyUsagePurpose, SanType,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use sha2::{Digest as _, Sha256};
use tokio::sync::watch;
use x509_parser::pem::parse_x509_pem;
use x509_parser::prelude::{AttributeTypeAndValue, FromDer as _, X509CertificationRequest};

pub use self::material::Material;
use self::version::Version;

/// Validity of the CA certificate: ten years, as in kubeadm.
const CA_LIFE: Duration = Duration::from_secs(3650 * 24 * 3600);
/// Default validity of an issued certificate: one year, as in kubeadm.
pub const LIFE: Duration = Duration::from_secs(365 * 24 * 3600);
/// Certificates are backdated by this much to tolerate clock skew, but by at most half their lifetime, since renewal is
/// scheduled from both ends of the validity period.
const BACKDATE: Duration = Duration::from_secs(600);

/// The DNS suffix of member names in certificates.
const PEER_DOMAIN: &str = ".isopod.internal";

/// Why a certificate could not be created or read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file system error.
    #[error("cannot access {path}")]
    Io {
        /// File or directory.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
    /// A stored file is corrupt.
    #[error(
        "{path} is damaged; restore it, or remove the pki directory to create a new CA (every kubeconfig and node then needs new certificates)"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// The parser's error.
        #[source]
        source: rcgen::Error,
    },
    /// A certificate could not be created.
    #[error("failed to create a certificate")]
    Make(#[from] rcgen::Error),
}

/// Why a signing request is not signed.
#[derive(Debug, thiserror::Error)]
pub enum Unsigned {
    /// The request is malformed, or not signed with its own key.
    #[error("cannot parse the request: {0}")]
    Request(#[from] rcgen::Error),
    /// The subject has an unsupported format.
    #[error("cannot parse the request's subject")]
    Unreadable,
    /// The subject has no common name.
    #[error("the request's subject has no common name")]
    Nobody,
    /// The subject has several common names; programs differ in which one they show.
    #[error("the request has more than one common name")]
    Names,
    /// The subject is reserved: the certificate's holder would pass as a cluster component.
    #[error("{0:?}: names that begin with \"system:\" are reserved")]
    Reserved(String),
    /// The subject has several organizations; `rcgen` writes only one.
    #[error("the request names more than one group (organization), which is not supported")]
    Groups,
}

/// The subject of a client certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Subject {
    /// Common name: the user.
    pub user: String,
    /// Organizations: the groups.
    pub groups: Vec<String>,
}

impl Subject {
    /// The cluster administrator.
    pub fn admin() -> Subject {
        Subject { user: "isopod-admin".into(), groups: vec![crate::identity::MASTERS.into()] }
    }

    /// A node's agent.
    pub fn node(name: &str) -> Subject {
        Subject { user: format!("system:node:{name}"), groups: vec![crate::identity::NODES.into()] }
    }

    /// A member, in connections to its peers.
    pub fn peer(member: u64) -> Subject {
        Subject { user: format!("system:member:{member}"), groups: vec![crate::identity::MEMBERS.into()] }
    }

    /// A member, as a client of nodes. The API grants this subject nothing, because a node reports its own address and
    /// could point it at a member.
    pub fn towards_nodes() -> Subject {
        Subject { user: "system:isopod".into(), groups: vec![isopod_spec::node::CALLERS.into()] }
    }

    /// A member, as a client of another member's API.
    pub fn member() -> Subject {
        Subject { user: "system:isopod".into(), groups: vec![crate::identity::MASTERS.into()] }
    }
}

/// A certificate and its private key, PEM.
#[derive(Clone)]
pub struct IssuedCertificate {
    /// The certificate, PEM. After a rotation the CA's cross-certificate follows it.
    pub certificate_pem: String,
    /// Its private key, PKCS #8 PEM.
    pub key_pem: String,
}

impl IssuedCertificate {
    /// The certificate in DER, for TLS.
    pub fn certificate_der(&self) -> CertificateDer<'static> {
        isopod_tls::pem::certificate(&self.certificate_pem).expect("PEM that rcgen wrote")
    }

    /// The key in DER, for TLS.
    pub fn key_der(&self) -> PrivateKeyDer<'static> {
        isopod_tls::pem::private_key(&self.key_pem).expect("PEM that rcgen wrote")
    }
}

/// Signs the cluster's certificates. Clones share their state, which a rotation changes.
#[derive(Clone)]
pub struct CertificateAuthority(Arc<Shared>);

struct Shared {
    first: Version,
    /// The number of the current version.
    changed: watch::Sender<usize>,
}

impl CertificateAuthority {
    /// Reads the authority from `<data>/pki`, or creates it there on first start.
    pub fn load_or_create(data_dir: &Path) -> Result<CertificateAuthority, Error> {
        Material::finish_writing(data_dir)?;
        if let Some(authority) = CertificateAuthority::load(data_dir)? {
            return Ok(authority);
        }
        let authority = CertificateAuthority::generate()?;
        authority.write(data_dir)?;
        Ok(authority)
    }

    /// Reads the authority from `<data>/pki`, if there is one, and writes nothing.
    pub fn load(data_dir: &Path) -> Result<Option<CertificateAuthority>, Error> {
        let Some(material) = Material::read(data_dir)? else { return Ok(None) };
        let damaged = |name: &str, source| Error::Damaged { path: data_dir.join(name), source };
        KeyPair::from_pem(&material.key_pem).map_err(|source| damaged(material::KEY, source))?;
        CertificateAuthority::of(material).map(Some).map_err(|source| damaged(material::CERTIFICATE, source))
    }

    /// The authority of a cluster that this member joins; nothing is written yet.
    pub fn received(certificate_pem: String, key_pem: String) -> Result<CertificateAuthority, Error> {
        Ok(CertificateAuthority::of(Material { certificate_pem, key_pem, cross_pem: String::new() })?)
    }

    fn of(material: Material) -> Result<CertificateAuthority, rcgen::Error> {
        let first = Version::new(material)?;
        Ok(CertificateAuthority(Arc::new(Shared { first, changed: watch::Sender::new(0) })))
    }

    /// Writes it to `<data>/pki`.
    pub fn write(&self, data_dir: &Path) -> Result<(), Error> {
        self.material().write(data_dir)
    }

    /// Generates an authority in memory only.
    pub fn generate() -> Result<CertificateAuthority, Error> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        CertificateAuthority::received(authority("isopod-ca").self_signed(&pair)?.pem(), pair.serialize_pem())
    }

    /// Generates the next CA. This one signs its cross-certificate, so clients that trust only this one accept the
    /// certificates that the new one issues.
    pub fn successor(&self) -> Result<Material, Error> {
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        // A distinct name keeps path building simple for every TLS library.
        let id = AuthorityHash(Sha256::digest(pair.public_key_raw()).into()).to_string();
        let mut params = authority(&format!("isopod-ca-{}", &id[..8]));
        let certificate_pem = params.self_signed(&pair)?.pem();
        params.use_authority_key_identifier_extension = true;
        let cross_pem = params.signed_by(&pair, &self.current().issuer)?.pem();
        Ok(Material { certificate_pem, key_pem: pair.serialize_pem(), cross_pem })
    }

    /// Writes `material` to `<data>/pki`, then signs and verifies with it. Blocks.
    pub fn replace(&self, material: Material, data_dir: &Path) -> Result<(), Error> {
        let version = Version::new(material)?;
        version.material.write(data_dir)?;
        self.0.changed.send_modify(|number| {
            self.current().append(version);
            *number += 1;
        });
        Ok(())
    }

    pub(crate) fn current(&self) -> &Version {
        self.0.first.last()
    }

    /// How many times the CA was replaced since it was loaded.
    pub fn version(&self) -> usize {
        *self.0.changed.borrow()
    }

    /// Waits until the version differs from `version`.
    pub async fn changed_since(&self, version: usize) {
        // The sender is in `self`, so this cannot fail.
        let _ = self.0.changed.subscribe().wait_for(|now| *now != version).await;
    }

    /// Its certificates and key.
    pub fn material(&self) -> &Material {
        &self.current().material
    }

    /// The trust bundle, PEM: the authority's certificate, followed during a rotation by the previous one.
    pub fn certificate_pem(&self) -> &str {
        &self.material().certificate_pem
    }

    /// The signing certificate in DER, for TLS.
    pub fn certificate_der(&self) -> CertificateDer<'static> {
        self.trusted()[0].clone()
    }

    /// The certificates of [`Self::certificate_pem`]; at least one.
    pub fn trusted(&self) -> &[CertificateDer<'static>] {
        &self.current().trusted
    }

    /// When the signing certificate expires.
    pub fn expires_at(&self) -> Timestamp {
        self.current().expires_at
    }

    /// The authority's key, PEM: for another member of the cluster only.
    pub fn key_pem(&self) -> &str {
        &self.material().key_pem
    }

    /// A client certificate for `subject`.
    pub fn issue_client(&self, subject: &Subject) -> Result<IssuedCertificate, Error> {
        self.issue_client_for(subject, LIFE)
    }

    /// The client and the server certificate of a node, valid for `life`. The latter is for its [`server_name`] only: any
    /// address or host name that a node could choose may be, or later become, a member's.
    pub fn issue_node_by_name(
        &self,
        name: &str,
        life: Duration,
    ) -> Result<(IssuedCertificate, IssuedCertificate), Error> {
        self.issue_node_for(name, &[], life)
    }

    /// As [`Self::issue_node_by_name`], but also valid for `address`, which must never come from the node itself.
    pub fn issue_node(
        &self,
        name: &str,
        address: IpAddr,
        life: Duration,
    ) -> Result<(IssuedCertificate, IssuedCertificate), Error> {
        self.issue_node_for(name, &[address], life)
    }

    fn issue_node_for(
        &self,
        name: &str,
        addresses: &[IpAddr],
        life: Duration,
    ) -> Result<(IssuedCertificate, IssuedCertificate), Error> {
        let subject = Subject::node(name);
        let client = self.issue_client_for(&subject, life)?;
        Ok((client, self.issue_server_for(&subject.user, addresses, &[&server_name(name)], life)?))
    }

    /// A client certificate for `subject`, valid for `life`.
    pub fn issue_client_for(&self, subject: &Subject, life: Duration) -> Result<IssuedCertificate, Error> {
        self.sign(client(subject, life))
    }

    /// Issues a client certificate, PEM, for the key and subject of a signing request. Other requested fields are
    /// ignored.
    pub fn sign_client_request(&self, request_pem: &str, life: Duration) -> Result<String, Unsigned> {
        let request = CertificateSigningRequestParams::from_pem(request_pem)?;
        let subject = subject_of(request_pem)?;
        let mut params = client(&subject, life);
        params.use_authority_key_identifier_extension = true;
        let request = CertificateSigningRequestParams { params, ..request };
        let current = self.current();
        Ok(request.signed_by(&current.issuer)?.pem() + &current.material.cross_pem)
    }

    /// A server certificate for the addresses and names that clients connect to.
    pub fn issue_server(
        &self,
        common_name: &str,
        ips: &[IpAddr],
        names: &[&str],
    ) -> Result<IssuedCertificate, Error> {
        self.issue_server_for(common_name, ips, names, LIFE)
    }

    fn issue_server_for(
        &self,
        common_name: &str,
        ips: &[IpAddr],
        names: &[&str],
        life: Duration,
    ) -> Result<IssuedCertificate, Error> {
        let mut params = valid_for(CertificateParams::default(), life);
        params.distinguished_name.push(DnType::CommonName, common_name);
        for name in names {
            params.subject_alt_names.push(SanType::DnsName((*name).try_into()?));
        }
        params.subject_alt_names.extend(ips.iter().copied().map(SanType::IpAddress));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        self.sign(params)
    }

    /// A member's certificate for both ends of its connections with the others.
    pub fn issue_peer(&self, member: u64) -> Result<IssuedCertificate, Error> {
        let subject = Subject::peer(member);
        let mut params = valid_for(CertificateParams::default(), LIFE);
        params.distinguished_name.push(DnType::CommonName, subject.user);
        for group in subject.groups {
            params.distinguished_name.push(DnType::OrganizationName, group);
        }
        params.subject_alt_names.push(SanType::DnsName(peer_name(member).try_into()?));
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.sign(params)
    }

    fn sign(&self, mut params: CertificateParams) -> Result<IssuedCertificate, Error> {
        params.use_authority_key_identifier_extension = true;
        let pair = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?;
        let current = self.current();
        let certificate_pem = params.signed_by(&pair, &current.issuer)?.pem() + &current.material.cross_pem;
        Ok(IssuedCertificate { certificate_pem, key_pem: pair.serialize_pem() })
    }
}

fn authority(name: &str) -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), CA_LIFE);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.distinguished_name.push(DnType::CommonName, name);
    params.key_usages =
        vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
    params
}

fn client(subject: &Subject, life: Duration) -> CertificateParams {
    let mut params = valid_for(CertificateParams::default(), life);
    params.distinguished_name.push(DnType::CommonName, subject.user.as_str());
    for group in &subject.groups {
        params.distinguished_name.push(DnType::OrganizationName, group.as_str());
    }
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

/// The subject of a signing request.
fn subject_of(request_pem: &str) -> Result<Subject, Unsigned> {
    let (_, pem) = parse_x509_pem(request_pem.as_bytes()).map_err(|_| Unsigned::Unreadable)?;
    let (_, request) = X509CertificationRequest::from_der(&pem.contents).map_err(|_| Unsigned::Unreadable)?;
    let name = &request.certification_request_info.subject;
    let text =
        |part: &AttributeTypeAndValue<'_>| part.as_str().map(str::to_owned).map_err(|_| Unsigned::Unreadable);
    let user = name.iter_common_name().next().map(text).transpose()?.unwrap_or_default();
    let groups: Vec<String> = name.iter_organization().map(text).collect::<Result<_, _>>()?;
    if user.is_empty() {
        return Err(Unsigned::Nobody);
    }
    if name.iter_common_name().count() > 1 {
        return Err(Unsigned::Names);
    }
    if let Some(own) = groups.iter().chain([&user]).find(|name| name.starts_with("system:")) {
        return Err(Unsigned::Reserved(own.clone()));
    }
    match groups.len() {
        0 | 1 => Ok(Subject { user, groups }),
        _ => Err(Unsigned::Groups),
    }
}

/// The name in a member's certificate. It is independent of the address, since a peer knows which member it is
/// dialling.
pub fn peer_name(member: u64) -> String {
    format!("member-{member}{PEER_DOMAIN}")
}

fn valid_for(mut params: CertificateParams, life: Duration) -> CertificateParams {
    let now = time::OffsetDateTime::now_utc();
    params.not_before = now - BACKDATE.min(life / 2);
    params.not_after = now + life;
    params
}

/// Reads a private file; `None` if it does not exist.
pub fn read_private(path: &Path) -> Result<Option<String>, Error> {
    match isopod_fs::read_text(path) {
        Ok(content) => Ok(Some(content)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(source) => Err(Error::Io { path: path.to_owned(), source }),
    }
}

/// Writes a file that only its owner may read, atomically and durably. An unchanged file needs no space on the disk.
pub fn write_private(path: &Path, content: &[u8]) -> Result<(), Error> {
    use std::os::unix::fs::MetadataExt as _;
    let is_private = fs::metadata(path).is_ok_and(|file| file.mode() & 0o777 == 0o600);
    if is_private && fs::read(path).is_ok_and(|held| held == content) {
        return Ok(());
    }
    isopod_fs::replace(path, content, 0o600).map_err(|source| Error::Io { path: path.to_owned(), source })
}

/// SHA-256 of an authority's certificate.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct AuthorityHash(pub [u8; 32]);

impl AuthorityHash {
    /// The hash of this certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> AuthorityHash {
        AuthorityHash(Sha256::digest(certificate.as_ref()).into())
    }
}

impl fmt::Display for AuthorityHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&hex::encode(self.0))
    }
}

impl fmt::Debug for AuthorityHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_authority_survives_a_restart_and_a_damaged_key_is_named() {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let first = CertificateAuthority::load_or_create(directory.path()).expect("made");
        let again = CertificateAuthority::load_or_create(directory.path()).expect("read");
        assert_eq!(first.certificate_pem(), again.certificate_pem());
        again.issue_client(&Subject::admin()).expect("signs after a restart");

        fs::write(directory.path().join("pki/ca.key"), "no key").expect("written");
        let error = CertificateAuthority::load_or_create(directory.path()).err().expect("refused");
        assert!(error.to_string().contains("pki/ca.key is damaged"), "{error}");
    }

    #[test]
    fn private_files_are_readable_by_the_owner_only() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = tempfile::tempdir().expect("a temporary directory");
        CertificateAuthority::load_or_create(directory.path()).expect("made");
        let mode = fs::metadata(directory.path().join("pki/ca.key")).expect("there").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}
