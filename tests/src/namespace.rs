//! A test's own namespace, in a cluster that other tests use at the same time.

use std::path::{Path, PathBuf};

use k8s_openapi::api::core::v1::{self as api, ConfigMap, ServiceAccount};
use kube::api::{DeleteParams, ObjectMeta, PostParams};
use kube::{Api, Client};
use tempfile::TempDir;
use tokio::runtime::{Builder, Runtime};

use crate::client::client;
use crate::wait::eventually;

/// A namespace with a random name, a kubeconfig that selects it, and a directory. Dropping it deletes all three.
pub(crate) struct Namespace {
    name: String,
    directory: TempDir,
}

impl Namespace {
    /// Creates it as the user of `kubeconfig`, and waits for the objects that controllers put into every namespace.
    #[track_caller]
    pub(crate) fn create(kubeconfig: &Path) -> Namespace {
        let directory = tempfile::Builder::new().prefix("test-").rand_bytes(10).tempdir();
        let directory = directory.expect("a temporary directory");
        let name = directory.path().file_name().expect("it has a name").to_string_lossy().to_lowercase();
        let namespace = Namespace { name, directory };
        let text = std::fs::read_to_string(kubeconfig).expect("the kubeconfig can be read");
        assert!(text.contains("namespace: default"), "{} selects no namespace", kubeconfig.display());
        let text = text.replace("namespace: default", &format!("namespace: {}", namespace.name));
        std::fs::write(namespace.kubeconfig(), text).expect("the kubeconfig can be written");

        let (runtime, client) = namespace.connect();
        let metadata = ObjectMeta { name: Some(namespace.name.clone()), ..ObjectMeta::default() };
        let object = api::Namespace { metadata, ..Default::default() };
        let namespaces = Api::<api::Namespace>::all(client.clone());
        runtime.block_on(namespaces.create(&PostParams::default(), &object)).expect("the cluster creates it");
        let accounts = Api::<ServiceAccount>::default_namespaced(client.clone());
        let maps = Api::<ConfigMap>::default_namespaced(client);
        eventually("the namespace has its service account and CA", || {
            let both = futures::future::try_join(accounts.get("default"), maps.get("kube-root-ca.crt"));
            runtime.block_on(both).map_err(|error| error.to_string())
        });
        namespace
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    pub(crate) fn directory(&self) -> &Path {
        self.directory.path()
    }

    pub(crate) fn kubeconfig(&self) -> PathBuf {
        self.directory.path().join("kubeconfig")
    }

    /// A client in this process: three runs of kubectl would cost as much CPU time as starting a cluster.
    fn connect(&self) -> (Runtime, Client) {
        let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
        let client = runtime.block_on(client(&self.kubeconfig()));
        (runtime, client)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        let (runtime, client) = self.connect();
        let namespaces = Api::<api::Namespace>::all(client);
        if let Err(error) = runtime.block_on(namespaces.delete(&self.name, &DeleteParams::default())) {
            assert!(std::thread::panicking(), "cannot delete the namespace {}: {error}", self.name);
        }
    }
}
