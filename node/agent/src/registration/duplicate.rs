//! Refuses to register while another process, such as one on a cloned disk, runs as the same Node.
//!
//! The node's directory is locked, so a Node that names this boot, directory and address was written by a process that has ended.
//! Any other writer is alive if it renews the Lease.

use std::time::Duration;

use isopod_node_volumes::FOLDER;
use k8s_openapi::api::core::v1::Node;
use kube::core::Status;

use super::{NodeInfo, RENEW, lease, object};

const REASON: &str = "DuplicateNode";
const POLL: Duration = Duration::from_millis(500);
/// Time for a renewal to reach the API.
const MARGIN: Duration = Duration::from_secs(2);

/// Waits for at most one renewal interval.
pub(super) async fn check(client: &kube::Client, facts: &NodeInfo, known: &Node) -> Result<(), kube::Error> {
    let directory = known.metadata.annotations.as_ref().and_then(|all| all.get(FOLDER));
    let is_own = object::address(known) == Some(facts.address)
        && !object::was_rebooted(known, &facts.machine)
        && directory.is_some_and(|directory| facts.volumes.as_os_str() == directory.as_str());
    if is_own || !object::is_ready(known) {
        return Ok(());
    }
    let Some(first) = lease::last_renewal(client, &facts.name).await? else { return Ok(()) };
    tracing::info!("this Node was last run from another place; checking that it has stopped there");
    for _ in 0..(RENEW + MARGIN).as_millis() / POLL.as_millis() {
        tokio::time::sleep(POLL).await;
        match lease::last_renewal(client, &facts.name).await? {
            None => break,
            Some(renewal) if renewal == first => {}
            Some(_) => {
                let message = format!(
                    "node {} is already running at {}: stop that process first, or give this machine an empty data directory and a name of its own",
                    facts.name,
                    object::address(known).unwrap_or(facts.address)
                );
                return Err(kube::Error::Api(Status::failure(&message, REASON).with_code(409).boxed()));
            }
        }
    }
    Ok(())
}

/// Whether [`check`] found another process.
pub(super) fn is_found(error: &kube::Error) -> bool {
    matches!(error, kube::Error::Api(status) if status.reason == REASON)
}
