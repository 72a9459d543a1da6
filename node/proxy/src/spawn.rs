//! An executor for hyper whose tasks the proxy tracks.

use tokio_util::task::TaskTracker;

/// Spawns hyper's tasks on the proxy's tracker, so that they end before the proxy does.
#[derive(Clone)]
pub(crate) struct Spawn(pub(crate) TaskTracker);

impl<F> hyper::rt::Executor<F> for Spawn
where
    F: Future<Output: Send + 'static> + Send + 'static,
{
    fn execute(&self, future: F) {
        self.0.spawn(future);
    }
}
