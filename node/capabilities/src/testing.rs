//! A pod without a network, for unit tests.

use std::fmt::Display;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;

use crate::context::{Context, Io, Pod};
use crate::volume::VolumePath;

/// Collects the log.
#[derive(Default)]
pub(crate) struct TestPod(pub(crate) Mutex<String>);

#[async_trait]
impl Pod for TestPod {
    async fn connect(&self, _: &str, _: u16) -> io::Result<Box<dyn Io>> {
        Err(io::ErrorKind::ConnectionRefused.into())
    }

    fn report(&self, message: &dyn Display) {
        *self.0.lock().unwrap() += &format!("{message}\n");
    }
}

pub(crate) fn context() -> (Arc<Context>, Arc<TestPod>) {
    let pod = Arc::new(TestPod::default());
    (Arc::new(Context::new(pod.clone(), None)), pod)
}

pub(crate) fn volume_path(root: &Path, relative: &str) -> VolumePath {
    VolumePath { root: root.to_owned(), relative: relative.to_owned(), keep_alive: None }
}
