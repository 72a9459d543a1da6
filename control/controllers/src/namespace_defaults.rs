//! Creates the `default` ServiceAccount and the `kube-root-ca.crt` ConfigMap in every namespace.

use std::sync::Arc;

use isopod_reconcile::cache::{Change, ObjectKey, View};
use isopod_reconcile::runner::{Context, Controller, Planned};
use isopod_spec::helpers;
use isopod_spec::status::Status;
use isopod_storage::outcome;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Namespace, ServiceAccount};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

const ACCOUNT: &str = "default";
const ROOT_CA: &str = "kube-root-ca.crt";
const ROOT_CA_KEY: &str = "ca.crt";

/// Ensures that both objects exist in every namespace that is not terminating.
#[derive(Debug)]
pub(crate) struct NamespaceDefaults {
    root_ca_pem: Arc<str>,
}

/// A namespace to check.
#[derive(Debug)]
pub(crate) struct Check {
    namespace: String,
    root_ca_pem: Arc<str>,
}

impl NamespaceDefaults {
    /// `root_ca_pem` is the CA certificate that signs the API server's certificate.
    pub(crate) fn new(root_ca_pem: &str) -> Self {
        NamespaceDefaults { root_ca_pem: root_ca_pem.into() }
    }
}

impl Controller for NamespaceDefaults {
    const NAME: &'static str = "namespace-defaults";
    type Plan = Check;

    fn wakes(&mut self, change: &Change, _view: &View, wake: &mut dyn FnMut(ObjectKey)) {
        match change {
            Change::Namespace(delta) => wake(delta.key.clone()),
            Change::Other { kind, key }
                if matches!(
                    (kind.plural.as_str(), key.name()),
                    ("serviceaccounts", ACCOUNT) | ("configmaps", ROOT_CA)
                ) =>
            {
                wake(ObjectKey::new("", key.namespace()));
            }
            _ => {}
        }
    }

    fn plan(&mut self, key: &ObjectKey, view: &View, _now: Timestamp) -> Planned<Check> {
        let lives = |namespace: &&Arc<Namespace>| !helpers::is_terminating(&namespace.metadata);
        let plan = view
            .namespaces
            .get(key)
            .filter(lives)
            .map(|_| Check { namespace: key.name().to_owned(), root_ca_pem: self.root_ca_pem.clone() });
        Planned { plan, again_after: None }
    }

    async fn apply(context: Context, check: Check) -> Result<(), Status> {
        let checked = async {
            keep_managed_fields(&context, &check.namespace).await?;
            ensure_root_ca(&context, &check).await
        };
        match checked.await {
            Err(status) if outcome::is_namespace_going(&status) || outcome::is_taken(&status) => Ok(()),
            checked => checked,
        }
    }
}

fn metadata(namespace: &str, name: &str) -> ObjectMeta {
    ObjectMeta { namespace: Some(namespace.to_owned()), name: Some(name.to_owned()), ..ObjectMeta::default() }
}

async fn keep_managed_fields(context: &Context, namespace: &str) -> Result<(), Status> {
    if context.objects.get::<ServiceAccount>(namespace, ACCOUNT).await?.is_some() {
        return Ok(());
    }
    let account = ServiceAccount { metadata: metadata(namespace, ACCOUNT), ..ServiceAccount::default() };
    context.objects.create(account).await.map(drop)
}

async fn ensure_root_ca(context: &Context, check: &Check) -> Result<(), Status> {
    let data = Some([(ROOT_CA_KEY.to_owned(), check.root_ca_pem.to_string())].into());
    match context.objects.get::<ConfigMap>(&check.namespace, ROOT_CA).await? {
        Some(stored) if stored.data == data => Ok(()),
        Some(stored) => context.objects.update(&ConfigMap { data, ..stored }).await.map(drop),
        None => {
            let mut metadata = metadata(&check.namespace, ROOT_CA);
            let about = "The certificate that verifies the API server at its addresses inside the cluster, such as \
                         kubernetes.default.svc.";
            metadata.annotations = Some([("kubernetes.io/description".to_owned(), about.to_owned())].into());
            context.objects.create(ConfigMap { metadata, data, ..ConfigMap::default() }).await.map(drop)
        }
    }
}
