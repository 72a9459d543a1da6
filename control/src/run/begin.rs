//! Determines a member's identity at start: resume from the data directory, create a cluster, or join one.
//!
//! A failed start can be retried: until the identity is decided, only the key of a join in progress is written.

use std::fs;

use isopod_auth::CertificateAuthority;
use isopod_auth::ca::{self, AuthorityHash};
use isopod_auth::tokens::SERVICE_ACCOUNT_KEY;
use isopod_cluster::membership::data_dir::{self, DataDir};
use isopod_cluster::membership::join;
use isopod_cluster::membership::protocol::{self, JoinRequest, JoinResponse};
use isopod_cluster::membership::ranges::DEFAULT_SERVICE_CIDR;
use isopod_cluster::membership::reset::JOIN_KEY;
use isopod_cluster::membership::token::JoinToken;
use isopod_cluster::membership::version::{self, ClusterVersion};
use isopod_raft_store::{ClusterId, Founding, MemberId};
use jiff::Timestamp;

use super::{Config, Options, StartError};

/// How to start from a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartMode {
    /// Resume the existing member; an empty directory is an error.
    Continue,
    /// Create a cluster if the directory is empty.
    Found,
    /// Start a new single-member cluster from this member's data, because the others are permanently lost.
    ForceNewCluster,
    /// Resume the member, but set its store aside and fetch it again from the others.
    Reseed,
    /// Join a cluster if the directory is empty.
    Join {
        /// `host:port` of the API of a member.
        server: String,
        /// The join token.
        token: JoinToken,
    },
}

/// How the member started.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StartOutcome {
    /// An existing member resumed.
    Continued,
    /// It is the first member of a new cluster.
    Founded,
    /// It has joined.
    Joined {
        /// A warning for the operator.
        warning: Option<String>,
    },
}

/// A member's resolved identity.
pub(super) struct Identity {
    pub(super) directory: DataDir,
    pub(super) service_cidr: String,
    pub(super) authority: CertificateAuthority,
    pub(super) began: StartOutcome,
}

/// Resolves the identity, and persists it for a new member. Changes to an existing member are written once its store
/// has accepted them.
pub(super) async fn begin(
    config: &Config,
    options: Options,
    api: &str,
    peers: Option<&str>,
) -> Result<Identity, StartError> {
    if let Some(directory) = DataDir::read(&config.data_dir)? {
        return resume(config, directory);
    }
    match &config.beginning {
        StartMode::Continue | StartMode::ForceNewCluster | StartMode::Reseed => {
            Err(StartError::NobodyHome { dir: config.data_dir.clone() })
        }
        StartMode::Found => found(config, options.cluster_version_limit()),
        StartMode::Join { server, token } => {
            let request = JoinRequest {
                version: protocol::VERSION,
                token: token.credential.to_string(),
                name: config.name.clone(),
                peer_address: peers.unwrap_or_default().to_owned(),
                api_address: api.to_owned(),
                time: Timestamp::now().as_second(),
                service_cidr: config.service_cidr.clone(),
                key: String::new(),
            };
            join_once(config, options, server, token.authority, request).await
        }
    }
}

/// Keeps the request's key on disk until the outcome is known, so that a later start can repeat it with the same token.
async fn join_once(
    config: &Config,
    options: Options,
    server: &str,
    authority: AuthorityHash,
    mut request: JoinRequest,
) -> Result<Identity, StartError> {
    let (data_dir, key_file) = (&config.data_dir, config.data_dir.join(JOIN_KEY));
    let failed = |source| data_dir::Error::Io { path: data_dir.clone(), source };
    let (existed, earlier) = (data_dir.exists(), ca::read_private(&key_file)?);
    request.key = earlier.clone().unwrap_or_else(|| format!("{:032x}", rand::random::<u128>()));
    isopod_fs::create_private_directory(data_dir).map_err(failed)?;
    ca::write_private(&key_file, request.key.as_bytes())?;
    let intent = options.intent.cloned().unwrap_or_default();
    let joined = join::join_with_intent(server, authority, &request, intent).await;
    if earlier.is_none() && joined.as_ref().is_err_and(|error| !error.may_pass()) {
        // The error to report is the refusal.
        drop(
            fs::remove_file(&key_file).and_then(|()| if existed { Ok(()) } else { fs::remove_dir(data_dir) }),
        );
    }
    let (response, cluster_version) = joined?;
    let identity = persist_join(config, server, authority, response)?;
    version::record(data_dir, cluster_version)?;
    fs::remove_file(&key_file).map_err(failed)?;
    Ok(identity)
}

fn resume(config: &Config, mut directory: DataDir) -> Result<Identity, StartError> {
    let has_store = fs::read_dir(config.data_dir.join("store")).is_ok_and(|mut files| files.next().is_some());
    if directory.had_store && !has_store && directory.founding == Founding::Alone {
        return Err(StartError::StoreLost { dir: config.data_dir.clone() });
    }
    if let Some(name) = &config.name {
        directory.name.clone_from(name);
    }
    if config.beginning == StartMode::Reseed {
        if directory.introduced.is_empty() {
            return Err(StartError::NobodyToAsk { dir: config.data_dir.clone() });
        }
        directory.founding = Founding::Reseed;
    }
    let configured = config.service_cidr.as_ref().or(directory.service_cidr.as_ref());
    let service_cidr = configured.map_or(DEFAULT_SERVICE_CIDR, String::as_str).to_owned();
    let authority = CertificateAuthority::load_or_create(&config.data_dir)?;
    Ok(Identity { directory, service_cidr, authority, began: StartOutcome::Continued })
}

fn found(config: &Config, cluster_version: ClusterVersion) -> Result<Identity, StartError> {
    let service_cidr = config.service_cidr.clone().unwrap_or_else(|| DEFAULT_SERVICE_CIDR.to_owned());
    let directory = DataDir::founder(config.name.clone(), service_cidr.clone());
    let authority = CertificateAuthority::load_or_create(&config.data_dir)?;
    directory.write(&config.data_dir)?;
    version::record(&config.data_dir, cluster_version)?;
    Ok(Identity { directory, service_cidr, authority, began: StartOutcome::Founded })
}

/// Persists the cluster's response to a join.
fn persist_join(
    config: &Config,
    server: &str,
    pinned: AuthorityHash,
    answer: JoinResponse,
) -> Result<Identity, StartError> {
    let unsound = || StartError::Join(join::Error::Answer { server: server.to_owned() });
    let cluster = u64::from_str_radix(&answer.cluster, 16).map_err(|_| unsound())?;
    let authority = CertificateAuthority::received(answer.authority_pem, answer.authority_key_pem)?;
    if authority.trusted().iter().all(|trusted| AuthorityHash::of(trusted) != pinned) || answer.member == 0 {
        return Err(unsound());
    }
    let others = answer.members.into_iter().filter(|(member, _)| *member != answer.member);
    let directory = DataDir {
        member: MemberId(answer.member),
        name: answer.name,
        cluster: Some(ClusterId(cluster)),
        founding: Founding::Join,
        had_store: false,
        service_cidr: Some(answer.service_cidr.clone()),
        introduced: others.map(|(member, record)| (MemberId(member), record.peer_address)).collect(),
    };
    authority.write(&config.data_dir)?;
    if let Some(key) = answer.service_account_key_pem {
        ca::write_private(&config.data_dir.join(SERVICE_ACCOUNT_KEY), key.as_bytes())?;
    }
    directory.write(&config.data_dir)?;
    let (service_cidr, began) = (answer.service_cidr, StartOutcome::Joined { warning: answer.warning });
    Ok(Identity { directory, service_cidr, authority, began })
}
