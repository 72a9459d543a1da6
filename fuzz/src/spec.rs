//! Targets for `isopod-spec`: request bodies, patches, schemas, CEL, and the small languages inside objects.

mod seeds;

use std::collections::BTreeMap;
use std::hint::black_box;

use isopod_spec::apiextensions::stored_kind;
use isopod_spec::apply::{self, Live, OnConflict};
use isopod_spec::batch::schedule::Schedule;
use isopod_spec::core::pod::egress::Egress;
use isopod_spec::decode::protobuf::protobuf_to_json;
use isopod_spec::decode::strict::duplicate_check;
use isopod_spec::decode::yaml::yaml_to_json;
use isopod_spec::managed::Writer;
use isopod_spec::patch::{self, PatchType};
use isopod_spec::quantity::Amount;
use isopod_spec::registry::{builtin, kind_of};
use isopod_spec::resource::write::{self, NewObject};
use isopod_spec::resource::{self, Kind};
use isopod_spec::selector::{FieldSelector, Selector};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use k8s_openapi::jiff::Timestamp;
use k8s_openapi::jiff::tz::TimeZone;
use serde_json::{Value, json};

use crate::{Bound, COPIES, TREES, Target, text, texts};

/// Regular expressions, CEL programs and YAML aliases expand up to fixed limits, whatever the size of the input.
const EXPANDS: Bound = Bound { base: 64 << 20, ..TREES };
/// A JSON patch may copy up to 3 MiB, whatever its size.
const PATCHES: Bound = Bound { base: 128 << 20, ..TREES };

pub(crate) const TARGETS: &[Target] = &[
    Target { name: "json", seeds: seeds::objects, bound: COPIES, parse: strict_json },
    Target { name: "objects", seeds: seeds::objects, bound: TREES, parse: object },
    Target {
        name: "definitions",
        seeds: seeds::definitions,
        bound: EXPANDS,
        parse: |input| create(kind_of::<CustomResourceDefinition>(), input),
    },
    Target { name: "cel", seeds: seeds::rules, bound: EXPANDS, parse: |input| text(input, rule) },
    Target { name: "yaml", seeds: seeds::yaml, bound: EXPANDS, parse: |input| yaml_to_json(input).is_ok() },
    Target {
        name: "protobuf",
        seeds: seeds::protobuf,
        bound: COPIES,
        parse: |input| protobuf_to_json(input).is_ok(),
    },
    Target { name: "patches", seeds: seeds::patches, bound: PATCHES, parse: patches },
    Target {
        name: "apply",
        seeds: seeds::objects,
        bound: Bound { base: 8 << 20, ..TREES },
        parse: |input| text(input, server_side_apply),
    },
    Target { name: "selectors", seeds: seeds::selectors, bound: TREES, parse: |input| text(input, selector) },
    Target {
        name: "quantities",
        seeds: seeds::quantities,
        bound: COPIES,
        parse: |input| text(input, quantity),
    },
    Target {
        name: "cron",
        seeds: || texts(&["*/5 1-3 * jan,6 mon-fri", "0 0 29 2 ?", "@hourly", "@every 1h30m"]),
        bound: COPIES,
        parse: |input| text(input, schedule),
    },
    Target {
        name: "egress",
        seeds: || texts(&["example.com", "*.example.com:443, 192.0.2.1:80", "[2001:db8::1]:53", "*"]),
        bound: TREES,
        parse: |input| text(input, egress),
    },
];

fn now() -> Timestamp {
    Timestamp::from_second(1_767_225_600).expect("2026-01-01")
}

fn strict_json(input: &[u8]) -> bool {
    drop(black_box(duplicate_check(input)));
    kind_of::<Pod>().findings(input).is_ok()
}

/// Takes a new object through everything that happens before it is stored.
fn create(kind: &Kind, json: &[u8]) -> bool {
    let Ok(mut object) = kind.decode(json) else { return false };
    let namespace = if kind.namespaced() { "default" } else { "" };
    let new = NewObject { namespace, uid: "uid-1".to_owned(), now: now(), name_seed: 1 };
    object.meta_mut().resource_version = None;
    object.meta_mut().namespace = None;
    if write::begin_create(kind, object.as_mut(), new).is_err() {
        return false;
    }
    object.prepare_create();
    black_box(object.warnings());
    write::validate_create(kind, object.as_ref()).is_ok()
}

/// Decodes the input as the kind that it names, and as some other kind.
fn object(input: &[u8]) -> bool {
    let other = builtin().iter().nth(input.len() % builtin().iter().count());
    create(other.expect("the index is in range"), input);
    let Ok(tree) = serde_json::from_slice::<Value>(input) else { return false };
    let names = tree["apiVersion"].as_str().zip(tree["kind"].as_str());
    names.and_then(|(version, kind)| builtin().by_kind(version, kind)).is_some_and(|kind| create(kind, input))
}

/// A custom kind with these validation rules on its `spec`.
fn kind_with_rules(rules: Value) -> Kind {
    let mut schema: Value = serde_json::from_str(seeds::RULED_SCHEMA).expect("the seed is valid");
    schema["x-kubernetes-validations"] = rules;
    let schema = json!({"type": "object", "properties": {"spec": schema}});
    let version =
        json!({"name": "v1", "served": true, "storage": true, "schema": {"openAPIV3Schema": schema}});
    let names = json!({"plural": "cars", "kind": "Car"});
    let spec = json!({"group": "x.io", "scope": "Namespaced", "names": names, "versions": [version]});
    let definition = json!({"metadata": {"name": "cars.x.io"}, "spec": spec});
    stored_kind(&serde_json::from_value(definition).expect("it has all fields")).expect("it has a version")
}

/// Evaluates the expression as a rule and as a message, on create and on update.
fn rule(expression: &str) -> bool {
    let kind =
        kind_with_rules(json!([{"rule": expression}, {"rule": "false", "messageExpression": expression}]));
    create(&kind, seeds::RULED);
    let (Ok(old), Ok(new)) = (kind.decode(seeds::RULED), kind.decode(seeds::RULED)) else { return false };
    black_box(write::validate_update(&kind, new.as_ref(), old.as_ref(), resource::Target::Main).is_ok());
    true
}

fn deployment() -> &'static str {
    str::from_utf8(seeds::DEPLOYMENT).expect("the seed is text")
}

fn patches(input: &[u8]) -> bool {
    let schema = kind_of::<Deployment>().strategic();
    let types = [PatchType::Json, PatchType::Merge, PatchType::Strategic];
    types.map(|kind| patch::apply(kind, schema, deployment(), input).is_ok()).contains(&true)
}

fn server_side_apply(input: &str) -> bool {
    // The API server makes these checks first.
    let kind = kind_of::<Deployment>();
    let Ok(tree @ Value::Object(_)) = serde_json::from_str(input) else { return false };
    let configuration = &tree.to_string();
    if kind.findings(configuration.as_bytes()).is_err() {
        return false;
    }
    let writer = Writer {
        manager: "fuzz",
        api_version: "apps/v1",
        target: resource::Target::Main,
        has_status: true,
        schema: kind.message(),
        now: now(),
    };
    let live = Live { object: deployment(), managed: None };
    drop(black_box(apply::apply(&writer, live, configuration, OnConflict::Refuse)));
    apply::apply(&writer, live, configuration, OnConflict::Take).is_ok()
}

fn selector(input: &str) -> bool {
    let pods = kind_of::<Pod>();
    if let Ok(selector) = FieldSelector::parse(input, pods) {
        black_box(selector.matches(pods.decode(seeds::POD).expect("the seed is valid").as_ref()));
    }
    let labels = BTreeMap::from([("app".to_owned(), "web".to_owned())]);
    Selector::parse(input).map(|selector| black_box(selector.matches(Some(&labels)))).is_ok()
}

fn quantity(input: &str) -> bool {
    let Ok(amount) = Amount::parse(input) else { return false };
    black_box((amount.value(), amount.milli_value(), amount.rounded_to_milli()));
    true
}

fn schedule(input: &str) -> bool {
    let Ok(schedule) = Schedule::parse(input) else { return false };
    assert!(schedule.next(now(), &TimeZone::UTC).is_none_or(|next| next > now()));
    true
}

fn egress(input: &str) -> bool {
    input.parse::<Egress>().map(|egress| black_box(egress.allows("a.example.com", 443))).is_ok()
}
