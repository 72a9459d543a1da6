//! Runs a container's `postStart` and `preStop` lifecycle hooks.

use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, LifecycleHandler};

use crate::probe::{self, Target};

/// Timeout of HTTP and exec hooks; a sleep hook is not limited by it. During termination the grace period also applies.
const TIMEOUT: Duration = Duration::from_secs(600);

/// Runs the `postStart` hook, if any. `Err` is the message for an event.
pub(crate) async fn after_start(container: &Container, target: &Target) -> Result<(), String> {
    match container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.post_start.as_ref()) {
        Some(hook) => run(hook, container, target).await,
        None => Ok(()),
    }
}

/// Whether the container has a `preStop` hook.
pub(crate) fn has_before_stop(container: &Container) -> bool {
    container.lifecycle.as_ref().is_some_and(|lifecycle| lifecycle.pre_stop.is_some())
}

/// Runs the `preStop` hook, if any.
pub(crate) async fn before_stop(container: &Container, target: &Target) -> Result<(), String> {
    match container.lifecycle.as_ref().and_then(|lifecycle| lifecycle.pre_stop.as_ref()) {
        Some(hook) => run(hook, container, target).await,
        None => Ok(()),
    }
}

async fn run(hook: &LifecycleHandler, container: &Container, target: &Target) -> Result<(), String> {
    if let Some(sleep) = &hook.sleep {
        tokio::time::sleep(Duration::from_secs(u64::try_from(sleep.seconds).unwrap_or(0))).await;
        return Ok(());
    }
    if let Some(action) = &hook.http_get {
        return probe::get(action, container, target.clone(), TIMEOUT).await;
    }
    if let (Some(action), Some(exec)) = (&hook.exec, &target.exec) {
        let command = action.command.as_deref().unwrap_or_default();
        let done = exec.run(command, TIMEOUT).await?;
        return match done.code {
            0 => Ok(()),
            code => Err(format!("command '{}' exited with {code}: {}", command.join(" "), done.output)),
        };
    }
    Err("exec hooks are not available for WebAssembly containers, which have no other programs to run; \
         use httpGet or sleep"
        .to_owned())
}
