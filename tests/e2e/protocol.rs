//! The API as curl sees it: media types, parameters, and the errors for invalid combinations.

use isopod_tests::Cluster;
use serde_json::Value;

/// The status and the body of a GET.
#[track_caller]
fn get(cluster: &Cluster, accept: &str, path: &str) -> (u16, String) {
    let response = cluster.curl_api(&["-H", &format!("Accept: {accept}"), "-w", "\n%{http_code}"], path);
    let (body, code) = response.rsplit_once('\n').expect("the code comes last");
    (code.parse().expect("a number"), body.to_owned())
}

#[test]
fn answers_are_yaml_for_who_asks_for_it() {
    let cluster = Cluster::shared();
    cluster
        .kubectl(&["create", "configmap", "a", "--from-literal=text=one\ntwo", "--from-literal=no=yes"])
        .ok();
    let yaml = |path: &str| get(&cluster, "application/yaml", path);

    // As kubectl reads it, it is the same object.
    let (code, object) = yaml(&cluster.api_path("configmaps/a"));
    assert_eq!(code, 200, "{object}");
    assert!(object.starts_with("apiVersion: v1\ndata:\n"), "{object}");
    let replaced = cluster.kubectl_with(&["replace", "-f", "-"], &object).ok();
    assert!(replaced.contains("configmap/a replaced"), "{replaced}");
    assert_eq!(cluster.field("configmap/a", "{.data.text} {.data.no}"), "one\ntwo yes");

    let (code, list) = yaml(&cluster.api_path("configmaps?limit=1"));
    assert!(
        code == 200 && list.contains("\nitems:\n- ") && list.contains("\nkind: ConfigMapList\n"),
        "{list}"
    );
    let (code, missing) = yaml(&cluster.api_path("configmaps/absent"));
    assert!(code == 404 && missing.contains("\nmessage: configmaps \"absent\" not found\n"), "{missing}");
    let (code, groups) = yaml("/apis");
    assert!(code == 200 && groups.contains("kind: APIGroupList\n"), "{groups}");

    // curl gets pretty-printed JSON.
    let (_, shown) = get(&cluster, "*/*", &cluster.api_path("configmaps/a"));
    assert!(shown.contains("\n  \"kind\": \"ConfigMap\",\n") && !shown.contains('\t'), "{shown}");

    // Watches and Tables are not available as YAML.
    let (code, refused) = yaml("/api/v1/configmaps?watch=true");
    assert!(code == 406 && refused.contains("accepted: application/json\""), "{refused}");
    let table = "application/yaml;as=Table;v=v1;g=meta.k8s.io";
    assert_eq!(get(&cluster, table, "/api/v1/configmaps").0, 406);
    let (_, refused) = get(&cluster, "text/csv", "/api/v1/configmaps");
    let refused: Value = serde_json::from_str(&refused).expect("a Status");
    let words = "only the following media types are accepted: application/json, application/yaml";
    assert_eq!(refused["message"], words);
}
