//! The API of CA rotation under `/isopod/v1/`. Requests arrive authorized.

use std::collections::BTreeSet;

use axum::Router;
use axum::extract::{Path, RawQuery, State};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{get, post};
use http::{StatusCode, header};
use isopod_auth::CertificateAuthority;
use isopod_cluster::membership::record::MemberStore;
use isopod_cluster::membership::version::{self, ClusterVersion};
use isopod_raft_store::{Snapshot, Store, Txn};
use isopod_spec::status::Status;
use isopod_storage::objects::{propose_failed, read_failed};
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::rotation::{Rotation, fingerprint};

/// GET returns a [`CaStatus`].
pub const CA: &str = "/isopod/v1/ca";
/// POST starts a rotation, unless one is running.
pub const ROTATE: &str = "/isopod/v1/ca/rotate";
/// POST finishes the rotation. With the query `force` it does not wait for nodes.
pub const FINISH: &str = "/isopod/v1/ca/finish";

/// Maximum number of names in an error message.
const NAMES_MAX: usize = 10;

/// The CA as one member sees it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct CaStatus {
    /// The SHA-256 of the signing certificate.
    pub fingerprint: String,
    /// When it expires, in RFC 3339.
    pub expires_at: String,
    /// Whether a rotation has started and is not finished.
    pub rotating: bool,
    /// The members that do not use the new CA yet.
    pub pending_members: BTreeSet<String>,
    /// The nodes that have no certificates from it yet.
    pub pending_nodes: BTreeSet<String>,
}

#[derive(Clone)]
struct Api {
    store: Store,
    authority: CertificateAuthority,
}

/// The routes, to be merged with the other ones under `/isopod/v1/`.
pub fn router(store: Store, authority: CertificateAuthority) -> Router {
    Router::new()
        .route(CA, get(|State(api): State<Api>| async move { respond(api.status().await) }))
        .route(ROTATE, post(|State(api): State<Api>| async move { respond(api.start().await) }))
        .route(FINISH, post(finish))
        .route("/isopod/v1/nodes/{node}/authority", post(node_authority))
        .with_state(Api { store, authority })
}

async fn finish(State(api): State<Api>, RawQuery(query): RawQuery) -> Response {
    respond(api.finish(query.as_deref() == Some("force")).await)
}

/// Returns the trust bundle for a node. The query `issuer=FINGERPRINT` names the CA of the node's certificates.
async fn node_authority(
    State(api): State<Api>,
    Path(node): Path<String>,
    RawQuery(query): RawQuery,
) -> Response {
    let (state, issuer) =
        (api.store.snapshot(), query.as_deref().and_then(|query| query.strip_prefix("issuer=")));
    let rotation =
        Rotation::read(&state, &api.authority).filter(|(rotation, _)| issuer == Some(&*rotation.next));
    let recorded =
        match rotation.and_then(|(rotation, at)| rotation.acknowledge(&state, at, &format!("node/{node}"))) {
            Some(txn) => api.propose(txn).await,
            None => Ok(()),
        };
    respond(recorded.map(|()| json!({"authorityPem": api.authority.certificate_pem()})))
}

impl Api {
    async fn newest(&self) -> Result<Snapshot, Status> {
        self.store.linearizable().await.map_err(|error| read_failed(&error))
    }

    /// A failed compare means that an equivalent transaction committed first.
    async fn propose(&self, txn: Txn) -> Result<(), Status> {
        self.store.propose(txn).await.map(drop).map_err(|error| propose_failed(&error))
    }

    fn running(&self, state: &Snapshot) -> Option<Rotation> {
        Rotation::read(state, &self.authority).map(|(rotation, _)| rotation).filter(Rotation::is_running)
    }

    async fn status(&self) -> Result<CaStatus, Status> {
        let state = self.newest().await?;
        let (running, members) = (self.running(&state), MemberStore::of(&self.store));
        Ok(CaStatus {
            fingerprint: fingerprint(&self.authority),
            expires_at: self.authority.expires_at().to_string(),
            rotating: running.is_some(),
            pending_members: running.iter().flat_map(|own| own.pending_members(&state, members)).collect(),
            pending_nodes: running.iter().flat_map(|own| own.pending_nodes(&state)).collect(),
        })
    }

    async fn start(&self) -> Result<CaStatus, Status> {
        let state = self.newest().await?;
        version::require(&state, ClusterVersion::ENCRYPTION, "CA rotation")?;
        if self.running(&state).is_none() {
            self.propose(Rotation::new(&self.authority).map_err(Status::internal)?.write(&state)).await?;
        }
        self.status().await
    }

    async fn finish(&self, force: bool) -> Result<CaStatus, Status> {
        let state = self.newest().await?;
        let none = || Status::bad_request("no CA rotation is running: start one with `isopod ca rotate`");
        let rotation = self.running(&state).ok_or_else(none)?;
        let members = rotation.pending_members(&state, MemberStore::of(&self.store));
        refuse("members", &members, "start them, or remove them with `isopod member remove`")?;
        if !force {
            let remedy = "start or upgrade them, or pass --force and join them again later";
            refuse("nodes", &rotation.pending_nodes(&state), remedy)?;
        }
        self.propose(rotation.finished().write(&state)).await?;
        self.status().await
    }
}

fn refuse(kind: &str, pending: &BTreeSet<String>, remedy: &str) -> Result<(), Status> {
    if pending.is_empty() {
        return Ok(());
    }
    let mut names: Vec<_> = pending.iter().take(NAMES_MAX).map(String::as_str).collect();
    names.extend((pending.len() > NAMES_MAX).then_some("..."));
    let names = names.join(", ");
    Err(Status::bad_request(format!(
        "cannot finish: these {kind} do not use the new CA yet: {names}; {remedy}"
    )))
}

fn respond(result: Result<impl Serialize, Status>) -> Response {
    let (code, body) = match result {
        Ok(body) => (StatusCode::OK, serde_json::to_vec(&body).expect("a response is plain JSON")),
        Err(status) => (StatusCode::from_u16(status.code).unwrap_or_default(), status.to_json()),
    };
    (code, [(header::CONTENT_TYPE, "application/json")], body).into_response()
}
