//! The node's named long-running tasks: waits for the first to exit, or for a group of them.

use std::collections::HashMap;
use std::time::Duration;

use tokio::task::{Id, JoinSet};

/// Tasks that take longer to stop are logged.
const SLOW_SHUTDOWN: Duration = Duration::from_secs(3);

/// The running tasks, by name.
#[derive(Default)]
pub(super) struct Tasks {
    running: Vec<&'static str>,
    tasks: JoinSet<&'static str>,
    ids: HashMap<Id, &'static str>,
}

impl Tasks {
    pub(super) fn spawn(&mut self, name: &'static str, part: impl Future<Output = ()> + Send + 'static) {
        let task = self.tasks.spawn(async move {
            part.await;
            name
        });
        self.ids.insert(task.id(), name);
        self.running.push(name);
    }

    /// Waits for the next task to exit or panic, and returns its name.
    pub(super) async fn first(&mut self) -> &'static str {
        let name = match self.tasks.join_next().await {
            Some(Ok(name)) => name,
            Some(Err(error)) => {
                tracing::error!(%error, "node task panicked");
                self.ids.get(&error.id()).copied().unwrap_or("task")
            }
            None => std::future::pending().await,
        };
        self.running.retain(|running| *running != name);
        name
    }

    /// Waits until all of these tasks have exited.
    pub(super) async fn all_of(&mut self, names: &[&str]) {
        loop {
            let left: Vec<_> = self.running.iter().filter(|running| names.contains(running)).collect();
            if left.is_empty() {
                return;
            }
            let left = format!("{left:?}");
            // Cancel-safe: a finished task stays in the set.
            if tokio::time::timeout(SLOW_SHUTDOWN, self.first()).await.is_err() {
                tracing::warn!(left, "shutting down: still waiting for tasks");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio_util::sync::CancellationToken;

    use super::*;

    #[tokio::test]
    async fn tasks_exit_in_the_order_they_are_cancelled() {
        let (first, second) = (CancellationToken::new(), CancellationToken::new());
        let mut parts = Tasks::default();
        parts.spawn("one", first.clone().cancelled_owned());
        parts.spawn("two", second.clone().cancelled_owned());
        first.cancel();
        parts.all_of(&["one"]).await;
        assert_eq!(parts.running, ["two"]);
        second.cancel();
        assert_eq!(parts.first().await, "two");
    }

    #[tokio::test]
    async fn a_part_that_panics_is_named() {
        let mut parts = Tasks::default();
        parts.spawn("other", std::future::pending());
        parts.spawn("broken", async { panic!("as asked") });
        assert_eq!(parts.first().await, "broken");
    }
}
