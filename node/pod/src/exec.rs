//! Runs additional programs in a container, for probes, hooks and `kubectl exec`.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;

use crate::console::{Program, StreamOptions};

/// The runtime's side of [`Exec`].
pub trait Executor: Debug + Send + Sync {
    /// See [`Exec::run`].
    fn run<'a>(
        &'a self,
        command: &'a [String],
        timeout: Duration,
    ) -> BoxFuture<'a, Result<ExecOutput, String>>;

    /// See [`Exec::spawn`].
    fn spawn<'a>(&'a self, options: &'a StreamOptions) -> BoxFuture<'a, Result<Program, String>>;
}

/// Runs programs in one container. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Exec(Arc<dyn Executor>);

/// The result of running a program.
#[derive(Debug, PartialEq)]
pub struct ExecOutput {
    /// The exit code; 0 is success.
    pub code: i64,
    /// Its combined standard output and standard error.
    pub output: String,
}

impl Exec {
    /// Wraps a runtime's implementation.
    pub fn new(executor: impl Executor + 'static) -> Self {
        Self(Arc::new(executor))
    }

    /// Runs a command to completion, or kills it after `timeout`. `Err` says why it could not be run.
    pub async fn run(&self, command: &[String], timeout: Duration) -> Result<ExecOutput, String> {
        self.0.run(command, timeout).await
    }

    /// Starts the command of `options` with its streams connected to a client.
    pub async fn spawn(&self, options: &StreamOptions) -> Result<Program, String> {
        self.0.spawn(options).await
    }
}
