//! Objects that add-ons expect: the client CA for extension API servers, and the RuntimeClasses.

use isopod_spec::node::runtime_class;
use isopod_spec::status::Status;
use isopod_storage::objects::Objects;
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::api::rbac::v1::{PolicyRule, Role};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;

use super::ensure;

/// The ConfigMap that extension API servers, and many servers that only delegate authentication, read at startup.
const AUTHENTICATION: &str = "extension-apiserver-authentication";
/// Creates missing objects, and updates the ConfigMap for extension servers.
pub(super) async fn create(objects: &Objects, root_ca_pem: &str) -> Result<(), Status> {
    let allowed_names = format!("[{:?}]", isopod_aggregation::FRONT_PROXY_USER);
    let data = [
        ("client-ca-file", root_ca_pem),
        ("requestheader-allowed-names", allowed_names.as_str()),
        ("requestheader-client-ca-file", root_ca_pem),
        ("requestheader-extra-headers-prefix", r#"["X-Remote-Extra-"]"#),
        ("requestheader-group-headers", r#"["X-Remote-Group"]"#),
        ("requestheader-uid-headers", r#"["X-Remote-Uid"]"#),
        ("requestheader-username-headers", r#"["X-Remote-User"]"#),
    ];
    let data = Some(data.map(|(key, value)| (key.to_owned(), value.to_owned())).into());
    let map = ConfigMap { metadata: in_system(AUTHENTICATION), data, ..ConfigMap::default() };
    ensure(objects, map, |stored: &ConfigMap, wanted: &ConfigMap| {
        let mut corrected = stored.clone();
        corrected.data.get_or_insert_default().extend(wanted.data.clone().unwrap_or_default());
        (corrected != *stored).then_some(corrected)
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
    ensure(objects, role, |_, _| None).await?;
    for class in runtime_class::built_in() {
        ensure(objects, class, |_, _| None).await?;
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
