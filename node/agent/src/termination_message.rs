//! Determines a container's termination message from its message file, its log or the runtime.

use isopod_node_pod::identity::pod_ref;
use isopod_node_pod::logs::{Logs, PodRef};
use isopod_node_pod::state::Termination;
use isopod_node_volumes::{MessageFile, Volumes};
use k8s_openapi::api::core::v1::{Container as Declared, Pod};

use crate::workload::Workload;

/// Size limits of a termination message and of the log tail used for one, as in the kubelet.
const MESSAGE_BYTES: usize = 4096;
const LOG_LINES: u64 = 80;
const LOG_BYTES: usize = 2048;

/// The sources of a container's termination message.
pub(crate) struct TerminationMessage {
    file: Option<MessageFile>,
    /// The container whose log is the fallback, with `FallbackToLogsOnError`.
    log: Option<(PodRef, String)>,
    read_by_runtime: bool,
}

impl TerminationMessage {
    pub(crate) fn new(volumes: &Volumes, pod: &Pod, declared: &Declared, container: &Workload) -> Box<Self> {
        let from_log = declared.termination_message_policy.as_deref() == Some("FallbackToLogsOnError");
        let log = from_log.then(|| (pod_ref(pod), declared.name.clone()));
        // An HTTP container gets no directory for the file.
        let has_place = !container.is_http_handler() || Volumes::mounts_message(declared);
        let file = has_place.then(|| volumes.message_file(pod, declared)).flatten();
        Box::new(Self { file, log, read_by_runtime: container.reads_termination_message() })
    }

    /// Sets the termination's message from the message file or, if enabled, the log's tail. Otherwise the runtime's
    /// message remains.
    pub(crate) async fn apply(self: Box<Self>, logs: &Logs, mut end: Termination) -> Termination {
        let Self { file, log, read_by_runtime } = *self;
        let left = match file {
            Some(file) => tokio::task::spawn_blocking(move || file.read()).await.ok().flatten(),
            None => None,
        };
        if let Some(left) = left.filter(|left| !left.is_empty()) {
            end.message = left;
        } else if let Some((pod, container)) = log
            && end.exit_code != 0
            && (!read_by_runtime || end.message.is_empty())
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

#[cfg(test)]
mod tests {
    use isopod_node_pod::logs::Stream;
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn the_log_replaces_a_message_unless_the_container_wrote_it() {
        let directory = tempfile::tempdir().unwrap();
        let logs = Logs::new(directory.path().to_owned());
        let _flusher = tokio::spawn(logs.flusher().run(CancellationToken::new()));
        let pod = PodRef { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
        let sink = logs.open(&pod, "c", 0);
        sink.writer(Stream::Stdout).write(b"log\n");
        sink.close();
        for (read_by_runtime, message, want) in
            [(true, "bye", "bye"), (true, "", "log\n"), (false, "stopped", "log\n")]
        {
            let end = Termination::cannot_run(message.into(), jiff::Timestamp::UNIX_EPOCH);
            let log = Some((pod.clone(), "c".to_owned()));
            let source = Box::new(TerminationMessage { file: None, log, read_by_runtime });
            assert_eq!(source.apply(&logs, end).await.message, want, "{read_by_runtime} {message}");
        }
    }
}
