//! Objects that add-ons expect: the client CA for extension API servers, and the RuntimeClasses.

use isopod_spec::node::runtime_class;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::rbac::v1::{PolicyRule, Role};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::keep;

/// Servers that extend the API, and many that only let its users in, read it at their start.
const AUTHENTICATION: &str = "extension-apiserver-authentication";
/// The key under which they look for the certificate, in PEM.
const CLIENT_AUTHORITY: &str = "client-ca-file";

/// Creates what is missing, and corrects the certificate.
pub(super) async fn create(objects: &Objects, root_ca_pem: &str) -> Result<(), Status> {
    let data = Some([(CLIENT_AUTHORITY.to_owned(), root_ca_pem.to_owned())].into());
    let map = ConfigMap { metadata: in_system(AUTHENTICATION), data, ..ConfigMap::default() };
    keep(objects, map, |stored: &ConfigMap, wanted: &ConfigMap| {
        let authority =
            |map: &ConfigMap| map.data.as_ref().and_then(|data| data.get(CLIENT_AUTHORITY)).cloned();
        let current = authority(wanted).filter(|current| authority(stored).as_ref() != Some(current))?;
        let mut corrected = stored.clone();
        corrected.data.get_or_insert_default().insert(CLIENT_AUTHORITY.to_owned(), current);
        Some(corrected)
    })
    .await?;
    let reads = PolicyRule {
        api_groups: Some(vec![String::new()]),
        resources: Some(vec!["configmaps".to_owned()]),
        resource_names: Some(vec![AUTHENTICATION.to_owned()]),
        verbs: ["get", "list", "watch"].map(str::to_owned).to_vec(),
        ..PolicyRule::default()
    };
    let role = Role { metadata: in_system(&format!("{AUTHENTICATION}-reader")), rules: Some(vec![reads]) };
    keep(objects, role, |_, _| None).await?;
    for class in runtime_class::built_in() {
        keep(objects, class, |_, _| None).await?;
    }
    Ok(())
}

fn in_system(name: &str) -> ObjectMeta {
    ObjectMeta {
        name: Some(name.to_owned()),
        namespace: Some("kube-system".to_owned()),
        ..ObjectMeta::default()
    }
}
