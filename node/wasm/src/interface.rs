//! Implements the runtime interface for WebAssembly containers.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use isopod_node_pod::console::{Attach, Program, StreamOptions};
use isopod_node_pod::exec::Exec;
use isopod_node_pod::runtime::{Allocation, Resizer, StartedContainer, State};
use isopod_node_pod::stats::{Counts, Latencies, StatsSource, Traps};
use tokio::sync::watch;

use crate::container::Container;
use crate::resources::meter::Meter;
use crate::wasi::console::Console;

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
        Arc::new(Stats { meter: self.meter().clone(), traps: self.traps() })
    }

    fn resizer(&self) -> Arc<dyn Resizer> {
        self.meter().clone()
    }

    fn attach(&self) -> Arc<dyn Attach> {
        Arc::new(self.console())
    }

    fn exec(&self) -> Option<Exec> {
        None
    }

    fn traps(&self) -> Option<watch::Receiver<Traps>> {
        Some(self.traps())
    }

    fn is_http_handler(&self) -> bool {
        self.handler().is_some()
    }

    fn listens(&self) -> bool {
        self.listens()
    }

    fn serves_while_stopping(&self) -> bool {
        false
    }

    fn reads_termination_message(&self) -> bool {
        false
    }
}

impl Resizer for Meter {
    fn resize(&self, allocation: Allocation) -> BoxFuture<'_, Result<(), String>> {
        self.cpu.set(allocation.cpu_limit_millis, allocation.cpu_request_millis);
        self.set_memory_limit(allocation.memory_limit_bytes);
        Box::pin(std::future::ready(Ok(())))
    }
}

impl Attach for Console {
    fn attach<'a>(&'a self, options: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>> {
        Box::pin(async { Ok(self.attach(options)) })
    }
}

struct Stats {
    meter: Arc<Meter>,
    traps: watch::Receiver<Traps>,
}

impl StatsSource for Stats {
    fn counts(&self) -> Counts {
        self.meter.counts()
    }

    fn cpu_weight(&self) -> Option<u64> {
        Some(self.meter.cpu_weight())
    }

    fn latencies(&self) -> Option<Latencies> {
        self.meter.latencies()
    }

    fn traps(&self) -> Option<Traps> {
        Some(self.traps.borrow().clone())
    }
}
