//! What a container leaves to say about its end, which its status tells as the termination message.

use k8s_openapi::api::core::v1::{Container as Declared, Pod};

use super::pod::Termination;
use super::start::pod_ref;
use super::workload::Workload;
use crate::logs::{Logs, PodRef};
use crate::volumes::{MessageFile, Volumes};

/// A termination message has so many bytes at most, and so much of a log at most, as upstream.
const MESSAGE_BYTES: usize = 4096;
const LOG_LINES: u64 = 80;
const LOG_BYTES: usize = 2048;

/// Where a container may have left its last words.
pub(super) struct LastWords {
    file: Option<MessageFile>,
    /// The container whose log serves, if the pod wants that.
    log: Option<(PodRef, String)>,
}

impl LastWords {
    pub(super) fn new(volumes: &Volumes, pod: &Pod, declared: &Declared, container: &Workload) -> Box<Self> {
        let from_log = declared.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let log = from_log.then(|| (pod_ref(pod), declared.name.clone()));
        // A service is given no folder for it.
        let has_place = !container.is_service() || Volumes::mounts_message(declared);
        Box::new(Self { file: has_place.then(|| volumes.message_file(pod, declared)).flatten(), log })
    }

    /// The end with a message for it: what the container left to say, or if the pod wants that the end of its log,
    /// or else what the runtime says.
    pub(super) async fn tell(self: Box<Self>, logs: &Logs, mut end: Termination) -> Termination {
        let Self { file, log } = *self;
        let left = match file {
            Some(file) => tokio::task::spawn_blocking(move || file.read()).await.ok().flatten(),
            None => None,
        };
        if let Some(left) = left.filter(|left| !left.is_empty()) {
            end.message = left;
        } else if let Some((pod, container)) = log
            && end.exit_code != 0
            && !is_told(&end)
        {
            let said = logs.end_of(&pod, &container, LOG_LINES, LOG_BYTES).await;
            if !said.is_empty() {
                end.message = said;
            }
        }
        end.message.truncate(end.message.floor_char_boundary(MESSAGE_BYTES));
        end
    }
}

/// Whether the end has the container's own words already: for a Docker container its runtime reads the file.
fn is_told(end: &Termination) -> bool {
    end.id.starts_with("docker://") && !end.message.is_empty()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_message_of_a_docker_container_may_be_its_own() {
        for (id, message, want) in
            [("docker://1", "bye", true), ("docker://1", "", false), ("wasmtime://1", "stopped", false)]
        {
            let end = Termination::cannot_run(message.into(), jiff::Timestamp::UNIX_EPOCH);
            assert_eq!(is_told(&Termination { id: id.into(), ..end }), want, "{id} {message}");
        }
    }
}
