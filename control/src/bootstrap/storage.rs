//! The default StorageClass, which provisions directories on nodes.

use isopod_reconcile::volumes::PROVISIONER;
use isopod_spec::status::Status;
use isopod_spec::storage::storage_class::DEFAULT_CLASS;
use isopod_storage::objects::Objects;
use k8s_openapi::api::storage::v1::StorageClass;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::ensure;

const NAME: &str = "local-path";

/// Creates the class if it is missing. Users' changes are preserved.
pub(super) async fn create(objects: &Objects) -> Result<(), Status> {
    let class = StorageClass {
        metadata: ObjectMeta {
            name: Some(NAME.to_owned()),
            annotations: Some([(DEFAULT_CLASS.to_owned(), "true".to_owned())].into()),
            ..ObjectMeta::default()
        },
        provisioner: PROVISIONER.to_owned(),
        reclaim_policy: Some("Delete".to_owned()),
        volume_binding_mode: Some("WaitForFirstConsumer".to_owned()),
        ..StorageClass::default()
    };
    ensure(objects, class, |_, _| None).await
}
