//! Tests of definitions and their objects, as sent in requests.

mod definitions;

use expect_test::{Expect, expect};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;

use super::names::Outline;
use crate::registry::builtin;
use crate::resource::write;
use crate::resource::{Kind, Object, Target};
use crate::status::Status;
use crate::testing::{body, create, now, prepared, stored};

/// A definition of one version with this schema of `spec`.
pub(super) fn definition(spec: &str) -> String {
    let selectable = if spec.contains("color") { "{jsonPath: .spec.color}" } else { "" };
    format!(
        "{{metadata: {{name: widgets.example.com, generation: 1}}, spec: {{group: example.com, scope: Namespaced, \
         names: {{plural: widgets, kind: Widget, shortNames: [wd]}}, versions: [{{name: v1, served: true, \
         storage: true, subresources: {{status: {{}}, scale: {{specReplicasPath: .spec.replicas, \
         statusReplicasPath: .status.replicas, labelSelectorPath: .status.selector}}}}, \
         additionalPrinterColumns: [{{name: Size, type: integer, jsonPath: .spec.size}}, {{name: Ready, type: string, \
         jsonPath: '.status.conditions[?(@.type==\"Ready\")].status'}}, {{name: Born, type: date, priority: 1, \
         jsonPath: .metadata.creationTimestamp}}], selectableFields: [{selectable}], \
         schema: {{openAPIV3Schema: {{type: object, properties: {{spec: {spec}, status: {{type: object, \
         x-kubernetes-preserve-unknown-fields: true}}}}}}}}}}]}}}}"
    )
}

fn established(yaml: &str) -> CustomResourceDefinition {
    let object = create::<CustomResourceDefinition>(yaml).unwrap_or_else(|status| panic!("{status}"));
    let mut definition = object.take::<CustomResourceDefinition>().unwrap();
    let outline: Outline = serde_json::from_value(serde_json::to_value(&definition).unwrap()).unwrap();
    definition.status = outline.next(std::iter::empty(), builtin(), now());
    definition
}

/// The kind of a definition with this schema of `spec`.
pub(super) fn kind(spec: &str) -> Kind {
    super::kinds(&established(&definition(spec))).remove(0)
}

pub(super) fn made(kind: &Kind, yaml: &str) -> Result<Box<dyn Object>, Status> {
    let object = prepared(kind, yaml)?;
    write::validate_create(kind, object.as_ref())?;
    Ok(object)
}

pub(super) fn changed(kind: &Kind, old: &str, new: &str, target: Target) -> Result<Box<dyn Object>, Status> {
    let old = made(kind, old).unwrap_or_else(|status| panic!("{status}"));
    rewritten(kind, old.as_ref(), new, target)
}

/// The result of writing `new` over an object, which may have been created under another definition.
pub(super) fn rewritten(
    kind: &Kind,
    old: &dyn Object,
    new: &str,
    target: Target,
) -> Result<Box<dyn Object>, Status> {
    let old = kind.decode_stored(&old.to_stored(), 1).unwrap();
    let mut object = kind.decode(&body(new))?;
    object.meta_mut().resource_version = Some("1".to_owned());
    write::prepare_update(kind, object.as_mut(), old.as_ref(), target)?;
    write::validate_update(kind, object.as_ref(), old.as_ref(), target)?;
    Ok(object)
}

fn check(outcome: Result<Box<dyn Object>, Status>, expected: Expect) {
    match outcome {
        Ok(object) => expected.assert_eq(&stored(object.as_ref())),
        Err(status) => expected.assert_eq(&status.message),
    }
}

const SPEC: &str = "{type: object, required: [size], properties: {size: {type: integer, minimum: 1, maximum: 9}, \
    replicas: {type: integer}, color: {type: string, enum: [red, blue], default: red}, \
    name: {type: string, pattern: '^[a-z]+$', maxLength: 5}, port: {x-kubernetes-int-or-string: true}, \
    tags: {type: array, x-kubernetes-list-type: set, items: {type: string}}, \
    parts: {type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [id], items: {type: object, \
    required: [id], properties: {id: {type: string}, on: {type: boolean, default: true}}}}, \
    labels: {type: object, additionalProperties: {type: string}}, free: {type: object, \
    x-kubernetes-preserve-unknown-fields: true}, maybe: {type: string, nullable: true}}}";

#[test]
fn an_object_is_pruned_and_filled_in() {
    let kind = kind(SPEC);
    check(
        made(
            &kind,
            "{apiVersion: example.com/v1, kind: Widget, metadata: {name: a}, unknown: 1, spec: {size: 3, strange: x, \
             maybe: null, name: null, port: http, parts: [{id: x, y: z}], labels: {a: b}, free: {any: {thing: 1}}}, \
             status: {replicas: 2}}",
        ),
        expect![[r#"
            metadata:
              generation: 1
              name: a
            spec:
              color: red
              free:
                any:
                  thing: 1
              labels:
                a: b
              maybe: null
              parts:
              - id: x
                "on": true
              port: http
              size: 3
        "#]],
    );
    let findings =
        kind.findings(&body("{metadata: {name: a, nme: b}, spec: {size: 1, parts: [{id: x, y: z}], x: 1}}"));
    expect![[r#"strict decoding error: unknown field "metadata.nme", unknown field "spec.parts[0].y", unknown field "spec.x""#]].assert_eq(&findings.unwrap().unwrap().strict_error().unwrap());
}

#[test]
fn an_invalid_object_is_rejected() {
    let kind = kind(SPEC);
    for (spec, expected) in [
        ("{}", expect![[r#"Widget.example.com "a" is invalid: spec.size: Required value"#]]),
        (
            "{size: 10, color: green, name: UPPERCASE}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.color: Unsupported value: "green": supported values: "red", "blue", spec.name: Invalid value: "UPPERCASE": spec.name in body should match '^[a-z]+$', spec.name: Too long: may not be more than 5 bytes, spec.size: Invalid value: 10: spec.size in body should be less than or equal to 9]"#
            ]],
        ),
        (
            "{size: x, port: true, tags: [a, a], parts: [{id: a}, {id: a}, {}]}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.parts[1]: Duplicate value: {"id":"a"}, spec.parts[2].id: Required value, spec.port: Invalid value: "boolean": spec.port in body must be of type integer,string: "boolean", spec.size: Invalid value: "string": spec.size in body must be of type integer: "string", spec.tags[1]: Duplicate value: "a"]"#
            ]],
        ),
        (
            "{size: 1.5, labels: {a: 1}, free: 3}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.free: Invalid value: "integer": spec.free in body must be of type object: "integer", spec.labels[a]: Invalid value: "integer": spec.labels[a] in body must be of type string: "integer", spec.size: Invalid value: "number": spec.size in body must be of type integer: "number"]"#
            ]],
        ),
    ] {
        check(made(&kind, &format!("{{metadata: {{name: a}}, spec: {spec}}}")), expected);
    }
    let wrong =
        kind.decode(&body("{apiVersion: example.com/v2, kind: Widget, metadata: {name: a}}")).unwrap_err();
    expect!["the API version in the data (example.com/v2) does not match the expected API version (example.com/v1)"].assert_eq(&wrong.message);
    let wrong = kind.decode(&body("{kind: Gadget, metadata: {name: a}}")).unwrap_err();
    expect!["the kind in the data (Gadget) does not match the expected kind (Widget)"]
        .assert_eq(&wrong.message);
}

#[test]
fn an_embedded_object_has_what_every_object_has() {
    let kind = kind(
        "{type: object, properties: {template: {type: object, x-kubernetes-embedded-resource: true, \
         properties: {data: {type: string}}}}}",
    );
    for (template, expected) in [
        (
            "{apiVersion: v1, kind: Note, metadata: {name: b, labels: {x: z}}, data: text, other: 1}",
            expect![[r#"
            metadata:
              generation: 1
              name: a
            spec:
              template:
                apiVersion: v1
                data: text
                kind: Note
                metadata:
                  labels:
                    x: z
                  name: b
        "#]],
        ),
        (
            "{metadata: {name: b}}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.template.apiVersion: Required value: must not be empty, spec.template.kind: Required value: must not be empty]"#
            ]],
        ),
    ] {
        check(made(&kind, &format!("{{metadata: {{name: a}}, spec: {{template: {template}}}}}")), expected);
    }
}

#[test]
fn junctions_check_values() {
    let kind = kind(
        "{type: object, properties: {a: {type: string}, b: {type: string}, n: {type: integer, not: {enum: [3]}}, \
         p: {x-kubernetes-int-or-string: true, anyOf: [{type: integer}, {type: string}], pattern: '^[0-9]+%$'}, \
         all: {type: integer, allOf: [{minimum: 2}, {multipleOf: 2}]}, \
         any: {type: string, anyOf: [{maxLength: 1}, {pattern: '^x'}]}}, \
         oneOf: [{required: [a]}, {required: [b]}]}",
    );
    for (spec, expected) in [
        (
            "{a: x, all: 4, any: xyz, n: 1, p: 5}",
            expect![[r#"
            metadata:
              generation: 1
              name: a
            spec:
              a: x
              all: 4
              any: xyz
              "n": 1
              p: 5
        "#]],
        ),
        (
            "{a: x, b: y, n: 3, p: x}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.b: Invalid value: "boolean": spec.b in body must be of type string: "boolean", spec.n: Invalid value: "": "spec.n" must not validate the schema (not), spec.p: Invalid value: "x": spec.p in body should match '^[0-9]+%$', spec: Invalid value: "": "spec" must validate one and only one schema (oneOf). Found 2 valid alternatives]"#
            ]],
        ),
        (
            "{}",
            expect![[
                r#"Widget.example.com "a" is invalid: spec: Invalid value: "": "spec" must validate one and only one schema (oneOf). Found none valid"#
            ]],
        ),
        (
            "{a: x, all: 3, any: yz}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.all: Invalid value: 3: spec.all in body should be a multiple of 2, spec.all: Invalid value: "": "spec.all" must validate all the schemas (allOf), spec.any: Invalid value: "": "spec.any" must validate at least one schema (anyOf)]"#
            ]],
        ),
        (
            "{a: x, all: 1}",
            expect![[
                r#"Widget.example.com "a" is invalid: [spec.all: Invalid value: 1: spec.all in body should be greater than or equal to 2, spec.all: Invalid value: 1: spec.all in body should be a multiple of 2, spec.all: Invalid value: "": "spec.all" must validate all the schemas (allOf). None validated]"#
            ]],
        ),
    ] {
        check(made(&kind, &format!("{{metadata: {{name: a}}, spec: {spec}}}")), expected);
    }
}

#[test]
fn status_scale_and_generation_are_parts_of_their_own() {
    let kind = kind(SPEC);
    let old = "{metadata: {name: a}, spec: {size: 3, replicas: 2}}";
    let new = "{metadata: {name: a, labels: {x: z}}, spec: {size: 4}, status: {replicas: 1, selector: a=b}}";
    check(
        changed(&kind, old, new, Target::Main),
        expect![[r#"
        metadata:
          generation: 2
          labels:
            x: z
          name: a
        spec:
          color: red
          size: 4
    "#]],
    );
    let status = changed(&kind, old, new, Target::Status).unwrap();
    expect![[r#"
        metadata:
          generation: 1
          name: a
        spec:
          color: red
          replicas: 2
          size: 3
        status:
          replicas: 1
          selector: a=b
    "#]]
    .assert_eq(&stored(status.as_ref()));
    let scale = status.scale().unwrap();
    let (spec, found) = (scale.spec.unwrap(), scale.status.unwrap());
    assert_eq!((spec.replicas, found.replicas, found.selector.as_deref()), (Some(2), 1, Some("a=b")));
    let mut object = status;
    object.set_replicas(7);
    assert_eq!(object.scale().unwrap().spec.unwrap().replicas, Some(7));
}

#[test]
fn what_the_scale_shows_must_fit_into_one() {
    let kind = kind(SPEC);
    let negative = "{metadata: {name: a}, spec: {size: 3, replicas: -1}}";
    check(
        made(&kind, negative),
        expect![[
            r#"Widget.example.com "a" is invalid: .spec.replicas: Invalid value: -1: should be a non-negative integer"#
        ]],
    );
    let status = "{metadata: {name: a}, status: {replicas: 3000000000, selector: 1}}";
    check(
        changed(&kind, "{metadata: {name: a}, spec: {size: 3}}", status, Target::Status),
        expect![[
            r#"Widget.example.com "a" is invalid: [.status.replicas: Invalid value: 3000000000: should be less than or equal to 2147483647, .status.selector: Invalid value: 1: should be a string]"#
        ]],
    );
    let earlier = established(&definition(SPEC).replace("Path: .spec.replicas", "Path: .spec.size"));
    let stored = made(&super::kinds(&earlier)[0], negative).unwrap();
    rewritten(&kind, stored.as_ref(), &negative.replace("size: 3", "size: 4"), Target::Main).unwrap();
}

#[test]
fn what_was_invalid_before_may_stay() {
    let loose = kind(&SPEC.replace("maximum: 9", "maximum: 99"));
    let strict = kind(SPEC);
    let old = made(&loose, "{metadata: {name: a}, spec: {size: 50, name: abc}}").unwrap();
    let write = |yaml: &str| rewritten(&strict, old.as_ref(), yaml, Target::Main);
    assert!(write("{metadata: {name: a}, spec: {size: 50, name: abcd}}").is_ok());
    check(
        write("{metadata: {name: a}, spec: {size: 51, name: abc}}"),
        expect![[
            r#"Widget.example.com "a" is invalid: spec.size: Invalid value: 51: spec.size in body should be less than or equal to 9"#
        ]],
    );
}

#[test]
fn columns_fields_and_served_bytes_come_from_the_definition() {
    let kind = kind(SPEC);
    let yaml = "{metadata: {name: a}, spec: {size: 3, color: blue}, status: {conditions: [{type: Ready, status: 'True'}]}}";
    let mut object = kind.decode(&body(yaml)).unwrap();
    object.meta_mut().creation_timestamp = Some(k8s_openapi::apimachinery::pkg::apis::meta::v1::Time(now()));
    let headings: Vec<String> =
        kind.columns().iter().map(|column| format!("{}:{}", column.name, column.priority)).collect();
    assert_eq!(headings, ["Name:0", "Size:0", "Ready:0", "Born:1"]);
    assert_eq!(serde_json::to_string(&object.cells(now())).unwrap(), r#"["a",3,"True","0s"]"#);
    assert!(kind.knows_field("spec.color") && !kind.knows_field("spec.size"));
    assert_eq!(object.field("spec.color").as_deref(), Some("blue"));
    let bytes = object.to_stored();
    let mut item = Vec::new();
    kind.append_list_item(&mut item, &bytes, 7);
    assert_eq!(item, kind.object_json(&bytes, 7), "items of custom lists say what they are");
    assert!(item.starts_with(
        br#"{"kind":"Widget","apiVersion":"example.com/v1","metadata":{"resourceVersion":"7","#
    ));
}

#[test]
fn older_objects_are_served_under_the_newest_schema() {
    let mut newer = established(&definition(SPEC));
    newer.metadata.generation = Some(2);
    let kind = super::kinds(&newer).remove(0);
    let stored = br#"{"metadata":{"name":"a"},"spec":{"size":1,"gone":true}}"#;
    let served: serde_json::Value = serde_json::from_slice(&kind.object_json(stored, 3)).unwrap();
    assert_eq!(served["spec"], serde_json::json!({"size": 1, "color": "red"}));
}

#[test]
fn server_side_apply_finds_the_list_keys() {
    let kind = kind(SPEC);
    let root = kind.message().unwrap();
    let spec = match &root.field("spec").unwrap().kind {
        crate::schema::Type::Message(id) => root.get(*id),
        other => panic!("{other:?}"),
    };
    use crate::schema::ListType;
    assert_eq!(spec.field("tags").unwrap().list, Some(ListType::Set));
    assert_eq!(spec.field("parts").unwrap().list, Some(ListType::Map(vec!["id".into()])));
    assert!(root.field("metadata").is_some() && kind.strategic().is_none());
}

#[test]
fn the_metadata_of_an_embedded_object_is_pruned_and_checked() {
    let kind = kind(
        "{type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}",
    );
    let write = |own: &str| {
        made(
            &kind,
            &format!("{{metadata: {{name: a}}, spec: {{apiVersion: v1, kind: Note, metadata: {own}}}}}"),
        )
    };
    let object = write("{name: B, junk: 1, creationTimestamp: null}").unwrap();
    let object: serde_json::Value = serde_json::from_slice(&object.to_stored()).unwrap();
    assert_eq!(object["spec"]["metadata"], serde_json::json!({"name": "B"}));
    let findings = kind.findings(&body("{spec: {metadata: {junk: 1, creationTimestamp: null}}}"));
    expect![[r#"strict decoding error: unknown field "spec.metadata.junk""#]]
        .assert_eq(&findings.unwrap().unwrap().strict_error().unwrap());
    for (field, value) in [("labels", "{'a b': c}"), ("annotations", "{'a b': c}"), ("name", "a/b")] {
        let error = write(&format!("{{{field}: {value}}}")).unwrap_err().message;
        assert!(error.contains(&format!("spec.metadata.{field}: Invalid value")), "{error}");
    }
}

#[test]
fn columns_may_show_the_kind_and_the_version() {
    let yaml = definition(SPEC).replace("integer, jsonPath: .spec.size", "string, jsonPath: .kind");
    let yaml =
        yaml.replace("type: date", "type: string").replace(".metadata.creationTimestamp", ".apiVersion");
    let object = super::kinds(&established(&yaml))[0].decode(&body("{metadata: {name: a}}")).unwrap();
    let cells = serde_json::to_value(object.cells(now())).unwrap();
    assert_eq!([&cells[1], &cells[3]], ["Widget", "example.com/v1"]);
}
