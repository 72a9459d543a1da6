//! Rules whose outcome in Kubernetes is known.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use super::super::shape::Shape;
use super::super::{checker, syntax};
use crate::apiextensions::pattern::Patterns;
use crate::apiextensions::structural;
use crate::apiextensions::tests::{definition, kind, made};
use crate::field_error::{FieldErrors, Path};
use crate::testing::{body, create};

const PROPERTIES: &str = "{'n': {type: integer}, unset: {type: integer}, f: {type: number}, \
    s: {type: string, maxLength: 100}, t: {type: string, maxLength: 50}, u: {type: string}, \
    e: {type: string, enum: [abc, abcdefghijklm]}, uni: {type: string, maxLength: 5}, \
    b: {type: string, format: byte, maxLength: 100}, d: {type: string, format: duration}, \
    w: {type: string, format: date-time}, x: {x-kubernetes-int-or-string: true}, \
    o: {type: object, properties: {a: {type: integer}}}, \
    l: {type: array, maxItems: 30, items: {type: string, maxLength: 20}}, \
    i: {type: array, maxItems: 30, items: {type: integer}}, \
    set: {type: array, maxItems: 30, x-kubernetes-list-type: set, items: {type: string, maxLength: 20}}, \
    m: {type: object, maxProperties: 20, additionalProperties: {type: string, maxLength: 20}}, \
    p: {type: array, maxItems: 10, items: {type: object, properties: {name: {type: string, maxLength: 20}, \
    port: {type: integer}}}}, ul: {type: array, items: {type: integer}}, \
    up: {type: array, items: {type: object, required: [port], properties: {port: {type: integer}}}}, \
    um: {type: object, additionalProperties: {type: string}}, namespace: {type: string}, dyn: {type: string}, \
    nul: {type: string, nullable: true}, free: {type: object, x-kubernetes-preserve-unknown-fields: true}, \
    emb: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}}";

const OBJECT: &str = "{metadata: {name: a}, spec: {'n': 1, f: 1, s: abc, t: ab, u: a, e: abc, uni: äö, b: YWJj, d: 30m, \
    w: '2026-01-01T00:00:00Z', x: 1, o: {a: 1}, l: [a, b], i: [1], set: [a, b], m: {a: b}, p: [{name: a, port: 1}], \
    ul: [1], up: [], um: {}, namespace: a, dyn: a, nul: null, free: {a: 1}, \
    emb: {apiVersion: v1, kind: K, metadata: {name: a}}}}";

/// Each line of the table: the outcome, the cost or the reason for rejection, and the rule.
fn cases() -> impl Iterator<Item = [&'static str; 3]> {
    let lines = include_str!("kubernetes.txt").lines().filter(|line| !line.starts_with("//"));
    lines.map(|line| line.splitn(3, " | ").map(str::trim).collect::<Vec<_>>().try_into().unwrap())
}

fn schema(rule: &str) -> String {
    format!("{{type: object, properties: {PROPERTIES}, x-kubernetes-validations: [{{rule: {rule:?}}}]}}")
}

#[test]
fn rules_come_to_what_they_come_to_in_kubernetes() {
    for [expected, _, rule] in cases().filter(|[outcome, ..]| *outcome != "refused") {
        assert_eq!(syntax::unknown_function(&syntax::parse(rule).unwrap()), None);
        let message = made(&kind(&schema(rule)), OBJECT).err().map(|status| status.message);
        let outcome = match &message {
            None => "true",
            Some(message) if message.contains("failed rule") => "false",
            Some(_) => "error",
        };
        assert_eq!(outcome, expected, "{rule}: {message:?}");
    }
}

#[test]
fn costs_are_estimated_as_by_kubernetes_and_never_higher() {
    let declared = serde_json::from_slice(&body(&schema("true"))).unwrap();
    let node =
        structural::compile(&declared, &Path::new(""), &mut Patterns::default(), &mut FieldErrors::new());
    let wrong = cases().filter(|[outcome, ..]| *outcome != "refused").filter_map(|[_, cost, rule]| {
        let ours = checker::check(&syntax::parse(rule).unwrap(), &[("self", Shape::of(&node))]).unwrap().cost;
        let theirs: u64 = cost.trim_start_matches('<').parse().unwrap();
        let agrees = if cost.starts_with('<') { ours < theirs } else { ours == theirs };
        (!agrees).then(|| format!("{rule}: {ours}, not {cost}"))
    });
    assert_eq!(wrong.collect::<Vec<_>>(), [""; 0]);
}

#[test]
fn rules_of_wrong_types_are_refused_in_the_words_of_kubernetes() {
    for [_, reason, rule] in cases().filter(|[outcome, ..]| *outcome == "refused") {
        let refusal = create::<CustomResourceDefinition>(&definition(&schema(rule))).err();
        assert!(
            refusal.as_ref().is_some_and(|status| status.message.contains(reason)),
            "{rule}: {refusal:?}"
        );
    }
}
