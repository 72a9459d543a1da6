//! Objects of many kinds with one error each, from `refusals.txt`.

use k8s_openapi::api::core::v1::{ConfigMap, Service};

use crate::registry::{builtin, kind_of};
use crate::resource::{Target, write};
use crate::testing::{create, create_of, decoded};

#[test]
fn what_kubernetes_refuses_is_refused_in_its_words() {
    for section in include_str!("refusals.txt").split("\n\n").skip(1) {
        let (head, cases) = section.split_once('\n').unwrap();
        let (name, fields) = head.split_once(" = ").unwrap();
        let kind = builtin().iter().find(|kind| format!("{kind:?}") == name).unwrap();
        let refusal = |part: &str| {
            let object = format!("{{metadata: {{name: a}}, {}}}", fields.replace('@', part));
            create_of(kind, &object).err().map(|status| status.message).unwrap_or_default()
        };
        assert_eq!(refusal(""), "");
        for (part, words) in cases.lines().map(|line| line.split_once(" | ").unwrap()) {
            assert!(refusal(part).contains(words), "{name} with {part}: {}", refusal(part));
        }
    }
}

#[test]
fn finalizers_of_built_in_kinds_say_whose_they_are() {
    let refusal = create::<ConfigMap>("{metadata: {name: a, finalizers: [mine]}}").unwrap_err().message;
    assert!(
        refusal.ends_with("name is neither a standard finalizer name nor is it fully qualified"),
        "{refusal}"
    );
}

#[test]
fn what_was_stored_before_a_rule_against_it_does_not_hold_up_other_changes() {
    let service = |port: u16, word: &str| {
        let spec = format!("{{ports: [{{port: {port}}}], trafficDistribution: {word}}}");
        let mut service = decoded::<Service>(&format!("{{metadata: {{name: a}}, spec: {spec}}}"));
        service.set_defaults();
        service
    };
    let old = service(80, "Near");
    for (new, is_taken) in [(service(81, "Near"), true), (service(80, "Far"), false)] {
        assert_eq!(
            write::validate_update(kind_of::<Service>(), &*new, &*old, Target::Main).is_ok(),
            is_taken
        );
    }
}
