//! After a hand-over, resumes accepting connections once the node can serve those queued on its listeners.

use std::time::Duration;

use isopod_agent::agent::RESUME_TIMEOUT;
use isopod_node_net::handover;
use tokio_util::sync::CancellationToken;

/// How long after resuming an inherited listener may still be claimed.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs until `shutdown`. `pods` is cancelled when the pods run again.
pub(super) async fn run(proxy: isopod_proxy::Handle, pods: CancellationToken, shutdown: CancellationToken) {
    let resume = async {
        let can_serve = futures::future::join(proxy.synced(), pods.cancelled());
        if tokio::time::timeout(RESUME_TIMEOUT, can_serve).await.is_err() {
            tracing::warn!("accepting connections although not all pods run again");
        }
        handover::resume();
        tracing::info!("resumed after a restart");
        tokio::time::sleep(CLAIM_TIMEOUT).await;
        handover::close_unclaimed();
    };
    if handover::is_resuming() {
        shutdown.run_until_cancelled(resume).await;
    }
    shutdown.cancelled().await;
}
