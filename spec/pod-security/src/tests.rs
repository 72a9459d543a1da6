//! Compares the checks with recorded responses of kube-apiserver, and tests the labels and the egress limits.

use isopod_spec::field_error::FieldErrors;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde_json::{Value, json};

use super::*;

fn meta(value: Value) -> ObjectMeta {
    serde_json::from_value(value).unwrap()
}

fn labelled(labels: &str) -> ObjectMeta {
    let pairs = labels.split_whitespace().map(|pair| pair.split_once('=').unwrap());
    let labels = pairs.map(|(mode, value)| (format!("{LABEL_PREFIX}{mode}"), value.to_owned()));
    ObjectMeta { labels: Some(labels.collect()), ..ObjectMeta::default() }
}

fn granted(rules: &str) -> ObjectMeta {
    meta(json!({"annotations": {"isopod.dev/egress": rules}}))
}

#[test]
fn messages_are_those_of_kube_apiserver() {
    let mut compared = 0;
    for case in include_str!("tests/cases.txt").split("\n\n").skip(1) {
        let mut lines = case.lines();
        let name = lines.next().unwrap();
        let pod: Pod = serde_json::from_str(lines.next().unwrap()).unwrap();
        let view = PodView::new(&pod.metadata, pod.spec.as_ref().unwrap());
        for (standards, expected) in lines.map(|line| line.split_once(" => ").unwrap()) {
            for standard in standards.split(' ') {
                let found = details(&check_upstream(standard.parse().unwrap(), &view));
                assert_eq!(
                    if found.is_empty() { "allowed" } else { &found },
                    expected,
                    "{name} at {standard}"
                );
                compared += 1;
            }
        }
        assert_eq!(check(Standard::default(), &view, &|_| true), []);
    }
    assert!(compared > 300, "{compared}");
}

#[test]
fn ephemeral_containers_old_versions_and_windows_are_no_way_around_baseline() {
    let probe = json!({"tcpSocket": {"host": "192.0.2.1", "port": 22}});
    let added = json!({"capabilities": {"add": ["SYS_ADMIN"]}});
    for (standard, spec, reason) in [
        (
            "baseline",
            json!({"containers": [], "ephemeralContainers": [{"name": "a", "securityContext": {"privileged": true}}]}),
            "privileged",
        ),
        (
            "baseline:v1.30",
            json!({"containers": [{"name": "a", "startupProbe": probe}]}),
            "probe or lifecycle host",
        ),
        (
            "restricted",
            json!({"os": {"name": "windows"}, "containers": [{"name": "a", "securityContext": added}]}),
            "non-default capabilities",
        ),
    ] {
        let (metadata, spec) = (ObjectMeta::default(), serde_json::from_value(spec).unwrap());
        let found = reasons(&check(standard.parse().unwrap(), &PodView::new(&metadata, &spec), &|_| false));
        assert!(found.starts_with(reason), "{found}");
    }
}

#[test]
fn labels_override_the_default_and_an_invalid_level_fails_closed() {
    for (name, labels, defaults, expected) in [
        ("a", "", "privileged", "privileged"),
        ("a", "", "baseline,audit=restricted", "baseline,audit=restricted,warn=baseline"),
        ("kube-system", "", "restricted", "privileged"),
        ("kube-system", "enforce=baseline warn=privileged", "restricted", "baseline"),
        ("a", "enforce=privileged", "restricted", "privileged"),
        ("a", "enforce=baseline enforce-version=v1.30", "privileged", "baseline:v1.30,warn=baseline:v1.30"),
        ("a", "warn=restricted audit=baseline", "privileged", "warn=restricted,audit=baseline"),
        ("a", "enforce=nonsense enforce-version=1 audit=x", "privileged", "restricted,warn=restricted"),
    ] {
        let modes = Modes::of(name, &labelled(labels), defaults.parse().unwrap());
        assert_eq!(Ok(modes), expected.parse(), "{labels}");
        assert_eq!(modes.to_string().parse(), Ok(modes));
    }
    for text in ["", "strict", "deny=baseline", "baseline:1.30", "baseline:v1.03", "baseline:v2.0"] {
        assert!(text.parse::<Modes>().is_err(), "{text}");
    }
}

#[test]
fn invalid_labels_and_ceilings_are_named() {
    let mut errors = FieldErrors::new();
    validate_labels(&labelled("enforce=nonsense warn-version=1.2 audit=baseline"), &mut errors);
    assert_eq!(
        errors.message(),
        r#"[metadata.labels[pod-security.kubernetes.io/enforce]: Invalid value: "nonsense": must be one of privileged, baseline, restricted, metadata.labels[pod-security.kubernetes.io/warn-version]: Invalid value: "1.2": must be "latest" or "v1.x"]"#
    );
    let invalid = meta(json!({"annotations": {egress::CEILING: "https://example.com/"}}));
    egress::validate_ceiling(&invalid, &mut errors);
    assert_eq!(errors.len(), 3);
    assert!(egress::ceiling(&invalid).unwrap().is_empty());
}

#[test]
fn grants_to_the_node_are_found_by_address_and_by_name() {
    let is_node = |host: &str| host == "192.0.2.2";
    let forbidden = "127.0.0.2:9000 0.0.0.0 169.254.1.1 [::1]:80 ::ffff:127.0.0.1 fe80::1 224.0.0.1 100.100.100.200 \
                     HOST.isopod.internal:5432 localhost db.localhost metadata.google.internal 192.0.2.2:22";
    for rule in forbidden.split(' ') {
        assert!(egress::node_grants(&granted(&format!("example.com,{rule}")), &is_node).is_some(), "{rule}");
    }
    assert_eq!(egress::node_grants(&granted("*,*.example.com:443,192.0.2.7"), &is_node), None);
}

#[test]
fn a_rule_must_lie_within_the_ceiling() {
    for (ceiling, rule, is_within) in [
        ("*", "*", true),
        ("*", "*.example.com:443", true),
        ("*", "127.0.0.2", false),
        ("*:443", "example.com", false),
        ("*.example.com", "*.eu.example.com:443", true),
        ("*.example.com", "*.example.com", true),
        ("*.example.com", "example.com", false),
        ("*.example.com", "*", false),
        ("api.example.com:443", "API.example.com:443", true),
        ("api.example.com:443", "api.example.com:80", false),
        ("[2001:db8::1]:443", "[2001:db8::1]:443", true),
        ("none", "example.com", false),
    ] {
        let namespace = meta(json!({"annotations": {egress::CEILING: ceiling}}));
        assert_eq!(
            egress::beyond_ceiling(&granted(rule), &namespace).is_none(),
            is_within,
            "{rule} in {ceiling}"
        );
    }
    assert_eq!(egress::beyond_ceiling(&granted("*"), &ObjectMeta::default()), None);
}
