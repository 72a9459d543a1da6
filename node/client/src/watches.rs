//! Opens the node's API watches, and resumes them after errors.

use std::fmt::Debug;

use futures::stream::{self, BoxStream, StreamExt};
use isopod_node_pod::errors::chain;
use kube::runtime::watcher::{Config, Error, Event, watcher};
use kube::{Api, Resource};
use serde::de::DeserializeOwned;

use crate::retry::Retry;

/// A list followed by changes, and by a new list whenever the position is lost. Never ends.
pub type Watch<K> = BoxStream<'static, Event<K>>;

/// A kind that can be watched.
pub trait Watched: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static {}

impl<K: Resource<DynamicType = ()> + Clone + Debug + DeserializeOwned + Send + 'static> Watched for K {}

/// Watches `api`. Errors are logged and retried at least once a second.
pub fn watch<K: Watched>(api: Api<K>, config: Config) -> Watch<K> {
    let open = move || watcher(api.clone(), config.clone()).boxed();
    stream::unfold((open(), open, Retry::default()), |(mut events, open, mut retry)| async move {
        loop {
            let error = match events.next().await? {
                // `Init` precedes the request, so it is no sign of success.
                Ok(Event::Init) => return Some((Event::Init, (events, open, retry))),
                Ok(event) => return Some((event, (events, open, Retry::default()))),
                Err(error) => error,
            };
            if retry.should_log() {
                tracing::warn!(kind = %K::kind(&()), error = chain(&error), "watch interrupted; retrying");
            }
            if is_position_lost(&error) {
                events = open();
            }
            retry.wait().await;
        }
    })
    .boxed()
}

/// Whether the resource version is too old, or too new after a restore. kube would retry with it forever.
fn is_position_lost(error: &Error) -> bool {
    matches!(error, Error::WatchStartFailed(kube::Error::Api(status)) if matches!(status.code, 410 | 504))
}
