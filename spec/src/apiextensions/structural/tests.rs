//! Tests of values at and beyond a schema's limits.

use super::super::tests::{kind, made};

/// A field's schema, a value at its limit, a value beyond it, and the expected message.
const LIMITS: &[(&str, &str, &str, &str)] = &[
    (
        "type: string, minLength: 2",
        "äß",
        "ä",
        r#"Invalid value: "ä": spec.v in body should be at least 2 chars long"#,
    ),
    (
        "type: array, minItems: 2, items: {type: integer}",
        "[1, 2]",
        "[1]",
        "Invalid value: 1: spec.v in body should have at least 2 items",
    ),
    (
        "type: array, maxItems: 2, items: {type: integer}",
        "[1, 2]",
        "[1, 2, 3]",
        "Too many: 3: must have at most 2 items",
    ),
    (
        "type: object, minProperties: 1, additionalProperties: {type: integer}",
        "{a: 1}",
        "{}",
        "Invalid value: 0: spec.v in body should have at least 1 properties",
    ),
    (
        "type: object, maxProperties: 1, additionalProperties: {type: integer}",
        "{a: 1}",
        "{a: 1, b: 2}",
        "Too many: 2: must have at most 1 item",
    ),
    (
        "type: object, additionalProperties: false",
        "{}",
        "{a: 1}",
        r#"Invalid value: "a": spec.v.a in body is a forbidden property"#,
    ),
    (
        "type: integer, multipleOf: 5",
        "10",
        "11",
        "Invalid value: 11: spec.v in body should be a multiple of 5",
    ),
    (
        "type: number, multipleOf: 0.1",
        "0.3",
        "0.35",
        "Invalid value: 0.35: spec.v in body should be a multiple of 0.1",
    ),
    (
        "type: integer, minimum: 1, exclusiveMinimum: true",
        "2",
        "1",
        "Invalid value: 1: spec.v in body should be greater than 1",
    ),
    (
        "type: number, maximum: 1, exclusiveMaximum: true",
        "0.9",
        "1",
        "Invalid value: 1: spec.v in body should be less than 1",
    ),
];

#[test]
fn values_end_at_their_limits() {
    for (schema, inside, outside, words) in LIMITS {
        let kind = kind(&format!("{{type: object, properties: {{v: {{{schema}}}}}}}"));
        let write = |value: &str| made(&kind, &format!("{{metadata: {{name: a}}, spec: {{v: {value}}}}}"));
        assert!(write(inside).is_ok(), "{schema}: {inside}");
        let error = write(outside).unwrap_err().message;
        assert_eq!(error, format!(r#"Widget.example.com "a" is invalid: spec.v: {words}"#));
    }
}

#[test]
fn a_junction_in_a_junction_speaks_of_the_fields_that_are_declared_outside_both() {
    let long = "{required: [a], properties: {a: {minLength: 2}}}";
    let kind = kind(&format!(
        "{{type: object, properties: {{a: {{type: string}}}}, oneOf: [{{not: {{anyOf: [{long}]}}}}]}}"
    ));
    assert!(made(&kind, "{metadata: {name: a}, spec: {a: x}}").is_ok());
    assert!(made(&kind, "{metadata: {name: a}, spec: {a: xx}}").is_err());
}
