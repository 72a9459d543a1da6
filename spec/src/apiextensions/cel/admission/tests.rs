//! Tests of compiling and evaluating admission expressions.

use k8s_openapi::api::admissionregistration::v1::Variable;
use serde_json::{Value, json};

use super::{Authorizer, Environment, Evaluator, Expression, Input};

struct Fixed;

impl Environment for Fixed {
    fn input(&self, name: &str) -> Input {
        Input::from(&match name {
            "object" => json!({"metadata": {"name": "a", "namespace": "n"}, "spec": {"ports": [80, 443]}}),
            "authorizer" => json!({"requestResource": {"resource": "pods"}}),
            _ => Value::Null,
        })
    }

    fn authorizer(&self) -> Authorizer {
        Box::new(|check| check["resource"] == "pods" && check["verb"] == "get")
    }
}

fn evaluate(text: &str) -> String {
    let declared = [
        ("name", "object.metadata.name"),
        ("upper", "variables.name.upperAscii()"),
        ("broken", "object.missing"),
    ];
    let declared = declared.map(|(name, text)| Variable { name: name.into(), expression: text.into() });
    let variables = Expression::of_variables(&declared);
    let outcome = Evaluator::new(&Fixed, &variables).evaluate(&Expression::of_policy(text, &declared));
    outcome.map_or_else(|error| error, |value| value.to_string())
}

#[test]
fn expressions_see_inputs_variables_and_libraries() {
    for (text, expected) in [
        ("object.spec.ports.all(port, port > 0) && oldObject == null", "true"),
        ("object.spec.ports.exists(index, port, index == 1 && port == 443)", "true"),
        ("object.metadata.?labels.team.orValue('none') + object.metadata.namespace", r#""nonen""#),
        ("variables.upper + variables.name", r#""Aa""#),
        ("true || variables.broken", "true"),
        ("type(object.metadata.name) == string", "true"),
        ("Object{spec: Object.spec{a__dash__b: [1], ?none: optional.none()}}", r#"{"spec":{"a-b":[1]}}"#),
        ("[JSONPatch{path: '/' + jsonpatch.escapeKey('a/~')}]", r#"[{"path":"/a~1~0"}]"#),
        ("authorizer.group('').resource('pods').namespace('n').check('get').allowed()", "true"),
        ("authorizer.requestResource.check('delete').allowed()", "false"),
    ] {
        assert_eq!(evaluate(text), expected, "{text}");
    }
}

#[test]
fn errors_name_their_cause() {
    for (text, expected) in [
        ("object.spec.replicas > 1", "resulted in error: no such key: replicas"),
        ("variables.broken", r#"composited variable "broken" fails to evaluate: no such key: missing"#),
        ("variables.other", "compilation failed: undefined field 'other'"),
        ("self.spec", "undeclared reference to 'self'"),
        ("[1].all(x, x > 0) && x > 0", "undeclared reference to 'x'"),
        ("object.explode()", "undeclared reference to 'explode'"),
        ("Pod{}", "undeclared reference to 'Pod'"),
        ("authorizer.allowed()", "call check() first"),
        ("lists.range(5000).all(a, lists.range(5000).all(b, a + b >= 0))", "actual cost limit exceeded"),
    ] {
        assert!(evaluate(text).contains(expected), "{text}: {}", evaluate(text));
    }
    assert!(Expression::of_webhook("params == null").error().is_some());
}
