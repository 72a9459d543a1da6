//! Tests of definitions: defaults, validation errors, names and versions.

use super::*;
use crate::testing::{check_invalid, check_stored, update};

#[test]
fn a_definition_is_filled_in() {
    check_stored::<CustomResourceDefinition>(
        "{metadata: {name: a.example.com}, spec: {group: example.com, scope: Cluster, names: {plural: a, kind: A}, \
         versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]}}",
        expect![[r#"
            metadata:
              generation: 1
              name: a.example.com
            spec:
              conversion:
                strategy: None
              group: example.com
              names:
                kind: A
                listKind: AList
                plural: a
                singular: a
              scope: Cluster
              versions:
              - name: v1
                schema:
                  openAPIV3Schema:
                    type: object
                served: true
                storage: true
            status:
              acceptedNames:
                kind: ""
                plural: ""
              conditions: []
              storedVersions:
              - v1
        "#]],
    );
}

#[test]
fn an_invalid_definition_is_rejected() {
    check_invalid::<CustomResourceDefinition>(
        "{metadata: {name: b.example.com}, spec: {group: example, scope: Somewhere, names: {plural: A, kind: A, \
         listKind: A}, preserveUnknownFields: true, versions: [{name: v1, served: true, storage: false, \
         additionalPrinterColumns: [{name: '', type: text, jsonPath: 'x['}], subresources: {scale: \
         {specReplicasPath: .status.a, statusReplicasPath: ''}}}, {name: v1, served: true, storage: false, schema: \
         {openAPIV3Schema: {type: string}}}]}}",
        expect![[r#"
            metadata.name: Invalid value: "b.example.com": must be spec.names.plural+"."+spec.group
            spec.group: Invalid value: "example": should be a domain with at least one dot
            spec.scope: Unsupported value: "Somewhere": supported values: "Cluster", "Namespaced"
            spec.names.plural: Invalid value: "A": must be in lower case
            spec.names.listKind: Invalid value: "A": kind and listKind may not be the same
            spec.preserveUnknownFields: Invalid value: true: cannot set to true, set x-kubernetes-preserve-unknown-fields to true in spec.versions[*].schema instead
            spec.versions: Invalid value: ["v1","v1"]: must contain unique version names
            spec.versions: Invalid value: ["v1","v1"]: must have exactly one version marked as storage version
            spec.versions[0].subresources.scale.specReplicasPath: Invalid value: ".status.a": should be a json path under .spec.
            spec.versions[0].subresources.scale.statusReplicasPath: Required value
            spec.versions[0].additionalPrinterColumns[0].name: Required value
            spec.versions[0].additionalPrinterColumns[0].type: Unsupported value: "text": supported values: "boolean", "date", "integer", "number", "string"
            spec.versions[0].additionalPrinterColumns[0].jsonPath: Invalid value: "x[": must be a simple json path starting with .
            spec.versions[0].schema.openAPIV3Schema: Required value: schemas are required
            spec.versions[1].schema.openAPIV3Schema.type: Invalid value: "string": must be object at the root"#]],
    );
}

#[test]
fn a_schema_that_is_not_structural_is_rejected() {
    check_invalid::<CustomResourceDefinition>(
        &definition(
            "{type: object, properties: {a: {}, b: {type: array}, c: {type: object, additionalProperties: false}, \
             d: {type: string, pattern: '['}, e: {type: integer, default: x}, f: {type: array, \
             x-kubernetes-list-type: map, items: {type: object}}, g: {type: object, properties: {x: {type: string}}, \
             additionalProperties: {type: string}}, h: {type: text}, i: {type: string, uniqueItems: true}}, \
             anyOf: [{properties: {z: {type: object}}}], $ref: x}",
        ),
        expect![[r#"
            spec.versions[0].schema.openAPIV3Schema.properties[spec].$ref: Forbidden: $ref is not supported
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[a].type: Required value: must not be empty for specified object fields
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[b].items: Required value: must be specified
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[d].pattern: Invalid value: "[": must be a valid regular expression, but isn't: regex parse error:
                [
                ^
            error: unclosed character class
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[f].x-kubernetes-list-map-keys: Required value: must not be empty if x-kubernetes-list-type is map
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[g].additionalProperties: Forbidden: additionalProperties and properties are mutual exclusive
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[h].type: Unsupported value: "text": supported values: "array", "boolean", "integer", "number", "object", "string"
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[i].uniqueItems: Forbidden: uniqueItems cannot be set to true since the runtime complexity becomes quadratic
            spec.versions[0].schema.openAPIV3Schema.properties[spec].anyOf[0].properties[z].type: Forbidden: must be empty to be structural"#]],
    );
    check_invalid::<CustomResourceDefinition>(
        &definition(
            "{type: object, properties: {a: {type: integer, default: x}, b: {type: object, default: {c: 1}}}}",
        ),
        expect![[r#"
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[a].default: Invalid value: "string": spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[a].default in body must be of type integer: "string"
            spec.versions[0].schema.openAPIV3Schema.properties[spec].properties[b].default: Invalid value: {"c":1}: must not have unknown fields: c"#]],
    );
}

#[test]
fn scope_and_kind_stay_and_stored_versions_too() {
    let old = definition("{type: object}");
    let error = update::<CustomResourceDefinition>(
        &old,
        &old.replace("name: v1", "name: v2").replace("generation: 1", "resourceVersion: '1'"),
        Target::Main,
    );
    expect![[r#"CustomResourceDefinition.apiextensions.k8s.io "widgets.example.com" is invalid: status.storedVersions[0]: Invalid value: "v1": missing from spec.versions; v1 was previously a storage version, and must remain in spec.versions until a storage migration ensures no data remains persisted in v1 and removes v1 from status.storedVersions"#]].assert_eq(&error.unwrap_err().message);
}

#[test]
fn names_are_accepted_when_they_are_free() {
    let outline = |yaml: &str| -> Outline { serde_json::from_slice(&body(yaml)).unwrap() };
    let one = outline(
        "{spec: {group: a.b, names: {plural: xs, singular: x, kind: X, listKind: XList, shortNames: [s]}}}",
    );
    let status = one.next(std::iter::empty(), builtin(), now()).unwrap();
    let reasons: Vec<_> =
        status.conditions.iter().flatten().filter_map(|own| own.reason.as_deref()).collect();
    assert_eq!(reasons, ["NoConflicts", "InitialNamesAccepted"]);
    let one = Outline { status, ..one };
    assert_eq!(one.next(std::iter::empty(), builtin(), now()), None, "a met state stands");
    let two = outline(
        "{spec: {group: a.b, names: {plural: zs, singular: z, kind: Z, listKind: ZList, shortNames: [s]}}}",
    );
    let status = two.next([&one].into_iter(), builtin(), now()).unwrap();
    let conditions: Vec<String> = status
        .conditions
        .iter()
        .flatten()
        .map(|own| {
            format!(
                "{}={} {} {}",
                own.type_,
                own.status,
                own.reason.as_deref().unwrap(),
                own.message.as_deref().unwrap()
            )
        })
        .collect();
    expect![[r#"
        NamesAccepted=False ShortNamesConflict "s" is already in use
        Established=False NotAccepted not all names are accepted"#]]
    .assert_eq(&conditions.join("\n"));
    let two = Outline { status, ..two };
    let status = two.next(std::iter::empty(), builtin(), now()).unwrap();
    assert!(Outline { status, ..two }.is_accepted(), "once the other is gone");
}

#[test]
fn versions_are_in_the_order_of_preference() {
    let mut versions = ["v1alpha1", "foo", "v2", "v10", "v1beta2", "v1", "v1beta1", "v11beta1"];
    versions.sort_by_cached_key(|version| crate::apiextensions::preference(version));
    assert_eq!(versions, ["v10", "v2", "v1", "v11beta1", "v1beta2", "v1beta1", "v1alpha1", "foo"]);
}

#[test]
fn a_schema_that_kubernetes_refuses_is_refused() {
    let set = "{type: array, x-kubernetes-list-type: set, items: {type: object}}";
    let keyed = "{type: array, x-kubernetes-list-type: map, x-kubernetes-list-map-keys: [k], \
                 items: {type: object, required: [k], properties: {k: {type: object}}}}";
    for (spec, words) in [
        (set, "must be atomic"),
        (keyed, "must be a scalar type"),
        ("{type: object, x-kubernetes-preserve-unknown-fields: false}", "must be true or undefined"),
        ("{type: object, $schema: x}", "$schema is not supported"),
    ] {
        let error = create::<CustomResourceDefinition>(&definition(spec)).unwrap_err().message;
        assert!(error.contains(words), "{error}");
    }
    kind(&set.replace("type: object", "type: object, x-kubernetes-map-type: atomic"));
}
