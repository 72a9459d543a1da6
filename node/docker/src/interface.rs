//! Implements the runtime interface for Docker containers.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_node_pod::console::{Attach, Program, StreamOptions};
use isopod_node_pod::exec::{Exec, ExecOutput, Executor};
use isopod_node_pod::runtime::{Resizer, StartedContainer, State};
use isopod_node_pod::stats::{Counts, DiskUsage, StatsSource, Traps};
use tokio::sync::watch;

use crate::cgroup::Cgroup;
use crate::container::Container;
use crate::exec::ExecClient;

impl StartedContainer for Container {
    fn id(&self) -> &str {
        self.id()
    }

    fn state(&self) -> watch::Receiver<State> {
        self.state()
    }

    fn stop(&self, grace: Duration) -> BoxFuture<'_, ()> {
        Box::pin(self.stop(grace))
    }

    fn stats(&self) -> Arc<dyn StatsSource> {
        Arc::new(Stats(self.cgroup().cloned()))
    }

    fn resizer(&self) -> Arc<dyn Resizer> {
        Arc::new(self.daemon_resizer())
    }

    fn attach(&self) -> Arc<dyn Attach> {
        Arc::new(self.exec_client())
    }

    fn exec(&self) -> Option<Exec> {
        Some(self.exec())
    }

    fn traps(&self) -> Option<watch::Receiver<Traps>> {
        None
    }

    fn is_http_handler(&self) -> bool {
        false
    }

    fn listens(&self) -> bool {
        false
    }

    fn serves_while_stopping(&self) -> bool {
        true
    }

    fn reads_termination_message(&self) -> bool {
        true
    }
}

impl Attach for ExecClient {
    fn attach<'a>(&'a self, options: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>> {
        Box::pin(self.attach(options))
    }
}

impl Executor for ExecClient {
    fn run<'a>(
        &'a self,
        command: &'a [String],
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ExecOutput, String>> {
        Box::pin(self.run(command, timeout))
    }

    fn spawn<'a>(&'a self, options: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>> {
        Box::pin(self.begin(options))
    }
}

/// `None` if the container exited before its cgroup was found.
struct Stats(Option<Arc<Cgroup>>);

impl StatsSource for Stats {
    fn counts(&self) -> Counts {
        self.0.as_deref().map(Cgroup::counts).unwrap_or_default()
    }

    fn processes(&self) -> u64 {
        self.0.as_deref().map_or(0, Cgroup::processes)
    }

    fn swap_bytes(&self) -> Option<u64> {
        self.0.as_ref()?.swap_bytes()
    }

    fn shared_bytes(&self) -> u64 {
        self.0.as_deref().map_or(0, Cgroup::shared_bytes)
    }

    fn disks(&self) -> Vec<DiskUsage> {
        self.0.as_deref().map(Cgroup::disks).unwrap_or_default()
    }
}
