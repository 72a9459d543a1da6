//! The registry of running containers in which the node's server looks up the target of `attach` and `exec`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use crate::console::Attach;
use crate::exec::Exec;
use crate::logs::PodRef;

/// The programs that clients can connect to in one running container.
pub struct Console {
    /// Its main program.
    pub attach: Arc<dyn Attach>,
    /// Other programs, if its runtime can run any.
    pub exec: Option<Exec>,
}

/// The containers that run on this node. A cheap handle.
#[derive(Clone, Default)]
pub struct Consoles {
    open: Arc<Mutex<HashMap<String, Arc<Console>>>>,
}

/// Clients may connect to the container until this is dropped.
pub struct ConsoleGuard {
    consoles: Consoles,
    name: String,
    console: Arc<Console>,
}

impl Consoles {
    /// Lets clients connect to a container, replacing the console of any earlier run.
    pub fn open(&self, pod: &PodRef, container: &str, console: Console) -> ConsoleGuard {
        let (name, console) = (name(&pod.namespace, &pod.name, container), Arc::new(console));
        self.lock().insert(name.clone(), console.clone());
        ConsoleGuard { consoles: self.clone(), name, console }
    }

    /// The console of a running container.
    pub fn find(&self, namespace: &str, pod: &str, container: &str) -> Option<Arc<Console>> {
        self.lock().get(&name(namespace, pod, container)).cloned()
    }

    /// The lock is never held while anything can panic.
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Arc<Console>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Drop for ConsoleGuard {
    fn drop(&mut self) {
        let mut open = self.consoles.lock();
        if open.get(&self.name).is_some_and(|known| Arc::ptr_eq(known, &self.console)) {
            open.remove(&self.name);
        }
    }
}

/// Unambiguous, because no part can contain a slash.
fn name(namespace: &str, pod: &str, container: &str) -> String {
    format!("{namespace}/{pod}/{container}")
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;

    use super::*;
    use crate::console::{Program, StreamOptions};

    struct Detached;

    impl Attach for Detached {
        fn attach<'a>(&'a self, _: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>> {
            Box::pin(std::future::pending())
        }
    }

    #[test]
    fn a_container_is_found_while_it_runs() {
        let consoles = Consoles::default();
        let pod = PodRef { namespace: "ns".into(), name: "p".into(), uid: "u".into() };
        let console = || Console { attach: Arc::new(Detached), exec: None };
        let first = consoles.open(&pod, "c", console());
        let second = consoles.open(&pod, "c", console());
        drop(first);
        assert!(consoles.find("ns", "p", "c").is_some(), "its next run is there");
        drop(second);
        assert!(consoles.find("ns", "p", "c").is_none());
    }
}
