//! Defers filling a mounted directory until a guest first requests its directories.
//!
//! Nearly every pod has a token volume, few guests read it, and creating it would dominate the start of a pod.

use std::fmt;
use std::sync::Arc;

use futures::future::BoxFuture;
use tokio::sync::OnceCell;

type Fill = dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync;

/// Fills a directory on first use. Clones share the state.
#[derive(Clone)]
pub struct LazyFill(Arc<Inner>);

struct Inner {
    done: OnceCell<()>,
    fill: Box<Fill>,
}

impl LazyFill {
    /// `fill` is called until it succeeds once.
    pub fn new(fill: impl Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Inner { done: OnceCell::new(), fill: Box::new(fill) }))
    }

    /// Whether the directory has been filled.
    pub fn is_done(&self) -> bool {
        self.0.done.initialized()
    }

    /// Fills the directory, or waits for a concurrent fill.
    pub async fn fill(&self) -> Result<(), String> {
        self.0.done.get_or_try_init(|| (self.0.fill)()).await.copied()
    }
}

impl fmt::Debug for LazyFill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Filling").field("is_done", &self.is_done()).finish()
    }
}

impl PartialEq for LazyFill {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for LazyFill {}
