//! Sends the gateway's requests to a member with the user's credentials, and moves to another member when it fails.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use http::{Request, Response, StatusCode, Uri};
use kube::Client;
use kube::client::Body;
use tokio::sync::Mutex;

use crate::client::{self, Connection};

/// The page's heartbeat. A member that cannot serve it is paused or has no quorum.
pub(super) const VIEWER_PATH: &str = "/isopod/v1/dashboard/viewer";
const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(4);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the addresses of the members are read again.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Upstream {
    connection: Connection,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Created on first use and after each failure, which also reloads the kubeconfig.
    client: Option<Client>,
    /// Selects the server: the kubeconfig's, then each of `members`, in rotation.
    failures: usize,
    /// Empty if the user may not list the members.
    members: Vec<Uri>,
    refreshed: Option<Instant>,
}

impl Upstream {
    pub(super) fn new(connection: Connection) -> Upstream {
        Upstream { connection, state: Mutex::default() }
    }

    /// Sends a request once. The page retries reads itself, and a write must not be retried.
    pub(super) async fn send(&self, request: Request<Body>) -> anyhow::Result<Response<Body>> {
        let is_heartbeat = request.uri().path() == VIEWER_PATH;
        let (client, failures) = Box::pin(self.client()).await?;
        let timeout = if is_heartbeat { HEARTBEAT_TIMEOUT } else { REQUEST_TIMEOUT };
        let response = tokio::time::timeout(timeout, client.send(request)).await;
        let has_failed = match &response {
            Ok(Ok(response)) => is_heartbeat && response.status() == StatusCode::SERVICE_UNAVAILABLE,
            Ok(Err(_)) => true,
            Err(_) => is_heartbeat,
        };
        if has_failed {
            let mut state = self.state.lock().await;
            // Concurrent requests to the same member count as one failure.
            if state.failures == failures {
                (state.client, state.failures) = (None, failures + 1);
            }
        } else if is_heartbeat {
            Box::pin(self.refresh_members(&client)).await;
        }
        response.context("the cluster did not respond in time")?.context("cannot reach the cluster")
    }

    async fn client(&self) -> anyhow::Result<(Client, usize)> {
        let mut state = self.state.lock().await;
        if let Some(client) = &state.client {
            return Ok((client.clone(), state.failures));
        }
        let mut config = self.connection.config().await?;
        config.default_retry = false;
        if let Some(index) = (state.failures % (state.members.len() + 1)).checked_sub(1) {
            config.cluster_url = state.members[index].clone();
        }
        let client = self.connection.connect(config)?;
        state.client = Some(client.clone());
        Ok((client, state.failures))
    }

    async fn refresh_members(&self, client: &Client) {
        {
            let mut state = self.state.lock().await;
            if state.refreshed.is_some_and(|refreshed| refreshed.elapsed() < REFRESH_INTERVAL) {
                return;
            }
            state.refreshed = Some(Instant::now());
        }
        let list = client::get(client, "/isopod/v1/members?from=here");
        if let Ok(Ok(list)) = tokio::time::timeout(HEARTBEAT_TIMEOUT, list).await {
            let members = list["members"].as_array().into_iter().flatten();
            let urls = members
                .filter_map(|member| format!("https://{}", member["apiAddress"].as_str()?).parse().ok());
            let urls: Vec<Uri> = urls.collect();
            self.state.lock().await.members = urls;
        }
    }
}
