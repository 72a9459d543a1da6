//! Rules that cost too much: rejected with their definition if the schema shows it, else aborted during evaluation.

use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use serde_json::{Value, json};

use crate::apiextensions::stored_kind;
use crate::apiextensions::tests::{definition, made};
use crate::field_error::FieldErrors;
use crate::resource::{Resource as _, Target};
use crate::testing::{body, create};

const PAIRS: &str = "x-kubernetes-validations: [{rule: 'self.all(a, self.exists_one(b, a == b))'}]";

fn refusal(spec: &str) -> String {
    create::<CustomResourceDefinition>(&definition(spec))
        .err()
        .map(|status| status.message)
        .unwrap_or_default()
}

/// A definition as it could be stored without validation.
fn unvalidated(spec: &str) -> CustomResourceDefinition {
    let mut stored: CustomResourceDefinition = serde_json::from_slice(&body(&definition(spec))).unwrap();
    stored.set_defaults();
    stored
}

/// The message for an object with this `spec`, under a rule whose cost was not estimated.
fn evaluated(rule: &str, spec: &Value) -> String {
    let rules = json!([{"rule": rule}]);
    let schema = format!("{{x-kubernetes-preserve-unknown-fields: true, x-kubernetes-validations: {rules}}}");
    let object = json!({"metadata": {"name": "a"}, "spec": spec}).to_string();
    made(&stored_kind(&unvalidated(&schema)).unwrap(), &object)
        .err()
        .map(|status| status.message)
        .unwrap_or_default()
}

#[test]
fn a_definition_needs_the_bounds_that_keep_its_rules_within_the_budget() {
    let list = |bound: &str| format!("{{type: array, items: {{type: integer}}, {bound} {PAIRS}}}");
    assert_eq!(refusal(&list("maxItems: 1000,")), "");
    let over = "rule: Forbidden: estimated rule cost exceeds budget by factor of";
    assert!(
        refusal(&list("")).contains(&format!("{over} more than 100x (try simplifying the rule, or adding"))
    );
    let lists = format!("{{type: array, maxItems: 5, items: {}}}", list("maxItems: 1000,"));
    assert!(refusal(&lists).contains(&format!("{over} 2.0x")), "{}", refusal(&lists));
    let fields: Vec<_> = (0..26).map(|index| format!("f{index}: {}", list("maxItems: 1000,"))).collect();
    let together = refusal(&format!("{{type: object, properties: {{{}}}}}", fields.join(", ")));
    assert!(together.contains("entire OpenAPIv3 schema exceeds budget by factor of 1.04"), "{together}");
    assert_eq!(together.matches("contributed to").count(), 4);
}

#[test]
fn a_stored_definition_is_vetted_again_only_when_its_schema_changes() {
    let stored = unvalidated(&format!("{{type: array, items: {{type: integer}}, {PAIRS}}}"));
    let other = unvalidated(&format!("{{type: array, items: {{type: number}}, {PAIRS}}}"));
    for (new, is_taken) in [(&stored, true), (&other, false)] {
        let mut errors = FieldErrors::new();
        new.validate_change(&stored, Target::Main, &mut errors);
        assert_eq!(errors.is_empty(), is_taken, "{errors:?}");
    }
}

#[test]
fn a_rule_that_takes_too_much_is_stopped() {
    let spec = |items: usize| json!({"l": (0..items).collect::<Vec<_>>(), "s": "A".repeat(items * 20)});
    for rule in [
        "self.l.all(a, self.l.all(b, self.l.all(c, true)))",
        "self.l.all(a, self.l.all(b, true)) || true",
        "self.l.all(i, a, self.l.exists(j, b, true))",
        "self.l.map(a, self.s).size() > 0",
        "self.l.map(a, self.l + self.l).size() > 0",
        "self.l.all(a, self.s.size() > 0)",
        "self.l.all(a, self.?s.hasValue())",
        "self.l.all(a, a in self.l)",
        "self.l.all(a, !'b'.matches('(a{1000}){20}' + string(a)))",
        "self.s.replace('', self.s) != ''",
        "self.s.split('').join(self.s) != ''",
        "(self.s + self.s).indexOf(self.s + 'b') < 0",
        "self.s.findAll('.*[^A-Z]|[A-Z]').size() > 0",
        "!self.s.matches('(A{1000}){20}b')",
        "self.l.distinct().size() > 0",
        "sets.contains(self.l, self.l)",
        "self.l.all(a, lists.range(self.s.size()).size() > 0)",
    ] {
        assert_eq!(evaluated(rule, &spec(5)), "", "{rule}");
        let said = evaluated(rule, &spec(5_000));
        assert!(said.contains("running out of cost budget"), "{rule}: {said}");
    }
}

#[test]
fn values_that_double_are_stopped() {
    for doubling in [".map(a, a + a)", ".map(a, [a, a])", ".map(a, {1: a, 2: a})"] {
        let rule = |times: usize| format!("[self]{}.size() == 1", doubling.repeat(times));
        assert_eq!(evaluated(&rule(5), &json!("x")), "");
        assert!(evaluated(&rule(60), &json!("x")).contains("running out of cost budget"), "{doubling}");
    }
}

#[test]
fn what_a_rule_does_not_look_at_costs_it_nothing() {
    let items = (0..300).map(|name| json!({"name": name, "script": "x".repeat(2_000)}));
    let unique = "self.all(a, self.exists_one(b, a.name == b.name))";
    assert_eq!(evaluated(unique, &items.collect()), "");
}

#[test]
fn however_deep_a_rule_is_refused_or_evaluated_within_a_small_stack() {
    let nestings = [("(", ")"), ("[", "]"), ("!", ""), ("-", ""), ("dyn(", ")"), ("true ? ", " : false")];
    let chains = ["+1", ".a", "[0]", ".?a", "==true", ".trim()", ".map(a,a)", ".transformList(i,a,a)"];
    for (open, close) in nestings.into_iter().chain(chains.map(|link| ("", link))) {
        for times in [18, 38, 95, 9_900 / (open.len() + close.len())] {
            let rule = format!("{}self{}", open.repeat(times), close.repeat(times));
            let both = move || {
                refusal(&format!(
                    "{{x-kubernetes-int-or-string: true, x-kubernetes-validations: [{{rule: '{rule}'}}]}}"
                ));
                evaluated(&rule, &json!([1]));
            };
            // Unoptimised frames are several times larger.
            let stack = if cfg!(debug_assertions) { 4 << 20 } else { 1 << 20 };
            std::thread::Builder::new().stack_size(stack).spawn(both).unwrap().join().unwrap();
        }
    }
}

#[test]
fn a_pattern_that_grows_too_large_is_not_used() {
    let limit = "exceeds size limit of";
    for function in ["matches", "find", "findAll"] {
        let rule = |pattern: &str| format!("type(self.{function}({pattern})) != int");
        let written =
            format!("{{type: string, x-kubernetes-validations: [{{rule: {:?}}}]}}", rule("'a{1000000}'"));
        assert!(refusal(&written).contains(limit), "{function}");
        assert!(evaluated(&rule("self"), &json!("a{1000000}")).contains(limit), "{function}");
        assert_eq!(evaluated(&rule("self"), &json!("a{10}")), "");
    }
}
