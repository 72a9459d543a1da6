//! Tests of CEL rules in definitions, evaluated on objects from requests.

mod kubernetes;
mod limits;

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use super::super::tests::{changed, definition, kind, made, rewritten};
use crate::resource::{Kind, Target};
use crate::testing::{create, stored};

/// The kind of a definition whose `spec` has these rules.
fn ruled(rules: &str) -> Kind {
    kind(&format!(
        "{{type: object, x-kubernetes-validations: [{rules}], properties: {{min: {{type: integer}}, \
         max: {{type: integer}}, name: {{type: string, x-kubernetes-validations: [{{rule: 'self == oldSelf', \
         message: is immutable}}]}}, share: {{type: number}}, until: {{type: string, format: date-time}}, wait: \
         {{type: string, format: duration}}, a-b: {{type: string}}, ports: {{type: array, maxItems: 9, items: {{type: object, \
         properties: {{name: {{type: string, maxLength: 9}}, port: {{type: integer}}}}}}}}}}}}"
    ))
}

/// Expressions that are true for every object, at least one per library function.
fn truths() -> impl Iterator<Item = &'static str> {
    include_str!("truths.txt").lines().filter(|line| !line.starts_with("//"))
}

#[test]
fn the_functions_of_kubernetes_are_here() {
    for truth in truths() {
        let rule = format!("{{rule: \"{truth}\"}}");
        let yaml = definition(&format!("{{type: object, x-kubernetes-validations: [{rule}]}}"));
        let definition =
            create::<CustomResourceDefinition>(&yaml).unwrap_or_else(|error| panic!("{truth}: {error}"));
        assert_eq!(definition.warnings(), Vec::<String>::new(), "{truth}");
        let outcome = made(&ruled(&rule), "{metadata: {name: a}, spec: {}}");
        outcome.unwrap_or_else(|error| panic!("{truth}: {error}"));
    }
    for error in ["ip('1.2.3')", "cidr('10.0.0.0')", "url('a b')", "quantity('x')", "semver('1')", "[].max()"]
    {
        let rule = format!("{{rule: \"type({error}) == int\"}}");
        let outcome = made(&ruled(&rule), "{metadata: {name: a}, spec: {}}");
        assert!(outcome.unwrap_err().message.contains("evaluating rule"), "{error}");
    }
}

/// A rule, an object's `spec`, and the expected message if the object violates the rule.
const CASES: &[(&str, &str, Option<&str>)] = &[
    ("{rule: 'self.min <= self.max', message: min is above max}", "{min: 1, max: 2}", None),
    (
        "{rule: 'self.min <= self.max', message: min is above max}",
        "{min: 3, max: 2}",
        Some(r#"spec: Invalid value: "object": min is above max"#),
    ),
    (
        "{rule: 'self.min <= self.max', messageExpression: '\"min \" + string(self.min) + \" is above max\"', \
             fieldPath: .min, reason: FieldValueForbidden}",
        "{min: 3, max: 2}",
        Some("spec.min: Forbidden: min 3 is above max"),
    ),
    ("{rule: '!has(self.name) || self.name.startsWith(\"x\")'}", "{name: xy}", None),
    (
        "{rule: '!has(self.name) || self.name.matches(\"^x+$\")'}",
        "{name: xy}",
        Some(r#"spec: Invalid value: "object": failed rule: !has(self.name) || self.name.matches("^x+$")"#),
    ),
    ("{rule: 'self.share > 0.5 && self.share < 2.0'}", "{share: 1}", None),
    ("{rule: 'self.until > timestamp(\"2025-01-01T00:00:00Z\")'}", "{until: '2026-01-01T00:00:00Z'}", None),
    ("{rule: 'self.wait <= duration(\"1h\")'}", "{wait: 30m}", None),
    ("{rule: 'self.a__dash__b == \"x\"'}", "{a-b: x}", None),
    (
        "{rule: 'self.ports.all(p, p.port > 0) && self.ports.exists_one(p, p.name == \"a\")'}",
        "{ports: [{name: a, port: 1}, {name: b, port: 2}]}",
        None,
    ),
    (
        "{rule: 'self.ports.map(p, p.port).exists(p, p == 2)'}",
        "{ports: [{name: a, port: 1}]}",
        Some(r#"spec: Invalid value: "object": failed rule: self.ports.map(p, p.port).exists(p, p == 2)"#),
    ),
    (
        "{rule: 'isIP(self.name) && isQuantity(\"100m\") && self.name.split(\".\").size() == 4'}",
        "{name: 10.0.0.1}",
        None,
    ),
    ("{rule: 'self.name.find(\"[0-9]+\") == \"12\"'}", "{name: a12b}", None),
    (
        "{rule: 'self.ports.all(a, self.ports.exists_one(b, a.port == b.port && (has(a.name) && has(b.name) ? \
             a.name == b.name : !has(a.name) && !has(b.name))))'}",
        "{ports: [{name: a, port: 1}, {port: 1}, {name: a, port: 2}]}",
        None,
    ),
    (
        "{rule: '(self.ports.size() > 0 ? self.ports[0].port : 0) + (self.ports.size() > 1 ? self.ports[1].port : \
             0) + (self.ports.size() > 2 ? self.ports[2].port : 0) <= 2'}",
        "{ports: [{port: 1}, {port: 2}]}",
        Some("failed rule"),
    ),
    ("{rule: 'self.min == 1'}", "{}", Some("no such key: min evaluating rule")),
    ("{rule: 'dyn(self.min)'}", "{min: 1}", Some("must evaluate to a bool")),
    ("{rule: 'oldSelf.min == self.min'}", "{min: 1}", None),
];

#[test]
fn rules_decide_about_objects() {
    for (rule, spec, message) in CASES {
        let outcome = made(&ruled(rule), &format!("{{metadata: {{name: a}}, spec: {spec}}}"));
        match (outcome, message) {
            (Ok(_), None) => {}
            (Err(status), Some(message)) => {
                assert!(status.message.contains(message), "{rule}: {}", status.message)
            }
            (outcome, _) => panic!("{rule}: {:?}", outcome.map(|object| stored(object.as_ref()))),
        }
    }
}

#[test]
fn transition_rules_compare_with_what_was() {
    let kind = ruled("{rule: 'self.min >= oldSelf.min', message: min only grows}");
    let old = "{metadata: {name: a}, spec: {min: 3, name: x}}";
    let write =
        |spec: &str| changed(&kind, old, &format!("{{metadata: {{name: a}}, spec: {spec}}}"), Target::Main);
    assert!(write("{min: 4, name: x}").is_ok());
    let error = write("{min: 2, name: z}").unwrap_err().message;
    assert!(
        error.contains("min only grows")
            && error.contains("spec.name: Invalid value: \"string\": is immutable"),
        "{error}"
    );
    let kind =
        ruled("{rule: '!oldSelf.hasValue() || self.min >= oldSelf.value().min', optionalOldSelf: true}");
    assert!(made(&kind, old).is_ok());
    assert!(changed(&kind, old, "{metadata: {name: a}, spec: {min: 2, name: x}}", Target::Main).is_err());
}

#[test]
fn what_broke_a_rule_before_there_was_one_may_stay() {
    let declared = |rules: &str| {
        let name = format!("{{type: string, x-kubernetes-validations: [{rules}]}}");
        kind(&format!("{{type: object, properties: {{name: {name}, size: {{type: integer}}}}}}"))
    };
    let strict = declared("{rule: 'self.startsWith(\"x\")', message: begins with x}");
    let old = made(&declared(""), "{metadata: {name: a}, spec: {name: abc, size: 1}}").unwrap();
    let write = |spec: &str| {
        rewritten(&strict, old.as_ref(), &format!("{{metadata: {{name: a}}, spec: {spec}}}"), Target::Main)
    };
    assert!(write("{name: abc, size: 2}").is_ok());
    let error = write("{name: abcd, size: 1}").unwrap_err().message;
    assert!(error.contains(r#"spec.name: Invalid value: "string": begins with x"#), "{error}");
}

#[test]
fn rules_that_cannot_be_understood_are_refused() {
    for (rule, words) in [
        ("{rule: ''}", "rule: Required value: rule is not specified"),
        ("{rule: 'self.min >'}", "compilation failed"),
        ("{rule: 'other.min > 1'}", "undeclared reference to 'other'"),
        ("{rule: 'true', messageExpression: '1'}", "messageExpression must evaluate to a string"),
        ("{rule: 'true', fieldPath: .absent}", "must be a valid path"),
        ("{rule: 'true', optionalOldSelf: true}", "may not be set if oldSelf is not used in rule"),
        (r#"{rule: 'true', message: "a\nb"}"#, "must not contain line breaks"),
        (r#"{rule: "true &&\ntrue"}"#, "message must be specified if rule contains line breaks"),
        ("{rule: 'true', reason: Whatever}", "reason: Unsupported value"),
        ("{rule: 'true', messageExpression: '('}", "messageExpression: Invalid value"),
    ] {
        let yaml = definition(&format!("{{type: object, x-kubernetes-validations: [{rule}]}}"));
        let error = create::<CustomResourceDefinition>(&yaml).unwrap_err().message;
        assert!(error.contains(words), "{rule}: {error}");
    }
    let yaml = definition("{type: object, x-kubernetes-validations: [{rule: 'self.frobnicate()'}]}");
    let object = create::<CustomResourceDefinition>(&yaml).unwrap();
    assert!(
        object.warnings()[0].contains("a rule is not evaluated, since the function"),
        "{:?}",
        object.warnings()
    );
}

#[test]
fn rules_must_fit_their_place() {
    let immutable = "{type: integer, x-kubernetes-validations: [{rule: 'self == oldSelf'}]}";
    for (spec, words) in [
        (
            format!("{{type: array, items: {immutable}}}"),
            "oldSelf cannot be used on the uncorrelatable portion",
        ),
        (
            "{type: integer, default: 0, x-kubernetes-validations: [{rule: 'self > 0'}]}".to_owned(),
            r#"default: Invalid value: "integer": failed rule: self > 0"#,
        ),
    ] {
        let error = create::<CustomResourceDefinition>(&definition(&spec)).unwrap_err().message;
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn keyed_lists_are_equal_in_any_order_and_their_items_are_found_again() {
    let list = |of_list: &str, of_items: &str| {
        kind(&format!(
            "{{type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [a-b], x-kubernetes-validations: \
             [{{rule: '{of_list}'}}], items: {{type: object, required: [a-b], properties: {{a-b: {{type: string}}, \
             v: {{type: integer}}}}, x-kubernetes-validations: [{{rule: '{of_items}'}}]}}}}"
        ))
    };
    let old = "{metadata: {name: a}, spec: [{a-b: a, v: 1}, {a-b: b, v: 2}]}";
    let turned = |v: i32| format!("{{metadata: {{name: a}}, spec: [{{a-b: b, v: {v}}}, {{a-b: a, v: 1}}]}}");
    for kind in [
        list("self == oldSelf", "true"),
        list("(oldSelf + self)[1].v == 2", "true"),
        list("true", "self == oldSelf"),
    ] {
        assert!(changed(&kind, old, &turned(2), Target::Main).is_ok());
        assert!(changed(&kind, old, &turned(3), Target::Main).is_err());
    }
    // A rule may require a change.
    assert!(changed(&list("true", "self.v > oldSelf.v"), old, &turned(3), Target::Main).is_err());
}
