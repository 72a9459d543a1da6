//! Random histories of server-side apply and of other writes, against a naive model.

use std::collections::{BTreeMap, BTreeSet};

use proptest::prelude::*;
use serde_json::{Value, json};

use super::{CONTAINERS, State, labels, spec};
use crate::apply::*;

/// The field that a random history changes: one for each merge strategy.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Shape {
    /// Labels: a value for each key.
    Map,
    /// Finalizers: strings that are present or absent.
    Set,
    /// Containers: objects that are identified by name.
    Items,
    /// The selector: one atomic value.
    Atomic,
}

type Texts = BTreeMap<String, String>;

impl Shape {
    /// The separately owned parts, with their values.
    fn parts(self, wanted: &Texts) -> Texts {
        match self {
            Shape::Map => wanted.clone(),
            Shape::Set => wanted.keys().map(|key| (key.clone(), String::new())).collect(),
            Shape::Items => wanted
                .iter()
                .flat_map(|(key, value)| {
                    [(key.clone(), String::new()), (format!("{key} image"), value.clone())]
                })
                .collect(),
            Shape::Atomic if wanted.is_empty() => Texts::new(),
            Shape::Atomic => Texts::from([("all".to_owned(), json!(wanted).to_string())]),
        }
    }

    /// The common prefix of the parts' paths.
    fn root(self) -> &'static str {
        match self {
            Shape::Map => ".metadata.labels.",
            Shape::Set => ".metadata.finalizers[",
            Shape::Items => ".spec.template.spec.containers[",
            Shape::Atomic => ".spec.selector",
        }
    }

    /// The human-readable path of a part.
    fn path(self, part: &str) -> String {
        let rest = match (self, part.split_once(' ')) {
            (Shape::Map, _) => part.to_owned(),
            (Shape::Set, _) => format!("={part:?}]"),
            (Shape::Items, None) => format!("name={part:?}]"),
            (Shape::Items, Some((item, field))) => format!("name={item:?}].{field}"),
            (Shape::Atomic, _) => String::new(),
        };
        format!("{}{rest}", self.root())
    }

    /// Writes the desired parts into an object.
    fn put(self, mut object: Value, wanted: &Texts) -> Value {
        let items = || wanted.iter().map(|(name, image)| json!({"name": name, "image": image}));
        match self {
            Shape::Map => object["metadata"]["labels"] = json!(wanted),
            Shape::Set => object["metadata"]["finalizers"] = wanted.keys().cloned().collect(),
            Shape::Items => object["spec"]["template"]["spec"]["containers"] = items().collect(),
            Shape::Atomic => object["spec"]["selector"] = json!({"matchLabels": wanted}),
        }
        if wanted.is_empty() && self != Shape::Map {
            let parent = match self {
                Shape::Items => object.pointer_mut("/spec/template/spec"),
                Shape::Atomic => object.pointer_mut("/spec"),
                Shape::Map | Shape::Set => object.pointer_mut("/metadata"),
            };
            let parent = parent.and_then(Value::as_object_mut).expect("it was just written");
            ["finalizers", "containers", "selector"].into_iter().for_each(|field| drop(parent.remove(field)));
        }
        object
    }

    /// The parts that an object has.
    fn live(self, state: &State) -> Texts {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        match self {
            Shape::Map => serde_json::from_value(state.at("/metadata/labels")).unwrap_or_default(),
            Shape::Set => {
                let all = state.at("/metadata/finalizers");
                all.as_array().into_iter().flatten().map(|own| (text(own), String::new())).collect()
            }
            Shape::Items => {
                let mut parts = Texts::new();
                for own in state.at(CONTAINERS).as_array().into_iter().flatten() {
                    parts.insert(text(&own["name"]), String::new());
                    if own["image"].is_string() {
                        parts.insert(format!("{} image", text(&own["name"])), text(&own["image"]));
                    }
                }
                parts
            }
            Shape::Atomic => {
                let labels = state.at("/spec/selector/matchLabels");
                if labels.is_null() { Texts::new() } else { [("all".to_owned(), labels.to_string())].into() }
            }
        }
    }
}

/// One step of a random history.
#[derive(Clone, Debug)]
enum Step {
    Apply { manager: u8, wanted: Texts, force: bool },
    Update { manager: u8, wanted: Texts },
    ClientSideApply { wanted: Texts },
}

/// Steps refer to their managers by index in this list.
const MANAGERS: [&str; 5] = ["m0", "m1", "m2", "kubectl", "kubectl-client-side-apply"];
const SERVER_SIDE: u8 = 3;
const CLIENT_SIDE: u8 = 4;

fn name(manager: u8) -> &'static str {
    MANAGERS[usize::from(manager)]
}

fn shapes() -> impl Strategy<Value = Shape> {
    prop::sample::select(vec![Shape::Map, Shape::Set, Shape::Items, Shape::Atomic])
}

fn wanted() -> impl Strategy<Value = Texts> {
    prop::collection::btree_map("[a-d]", "[12]", 0..4)
}

/// A step by a manager other than kubectl.
fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        3 => (0..3_u8, wanted(), any::<bool>())
            .prop_map(|(manager, wanted, force)| Step::Apply { manager, wanted, force }),
        1 => (0..3_u8, wanted()).prop_map(|(manager, wanted)| Step::Update { manager, wanted }),
    ]
}

/// A history that begins with client-side apply, then mixes both kinds of kubectl apply with other managers.
fn migration() -> impl Strategy<Value = Vec<Step>> {
    let client_side = || wanted().prop_map(|wanted| Step::ClientSideApply { wanted });
    let later = prop_oneof![
        3 => wanted().prop_map(|wanted| Step::Apply { manager: SERVER_SIDE, wanted, force: false }),
        2 => step(),
        1 => client_side(),
    ];
    (client_side(), prop::collection::vec(later, 1..12))
        .prop_map(|(first, rest)| [vec![first], rest].concat())
}

type Owner = (u8, Operation);

/// An owner, as messages name it.
fn in_words((manager, operation): Owner) -> String {
    let version = if operation == Operation::Update { " using apps/v1" } else { "" };
    format!("{:?}{version}", name(manager))
}

/// The reported conflicts: each owner with the path of each field.
fn reported_conflicts(done: &Result<(), ApplyError>) -> BTreeSet<(String, String)> {
    match done {
        Ok(()) => BTreeSet::new(),
        Err(ApplyError::Conflicts(conflicts)) => {
            conflicts.all().map(|(owner, path)| (owner.to_owned(), path)).collect()
        }
        Err(error) => panic!("{error}"),
    }
}

/// A flat model of the parts and their owners.
#[derive(Debug, Default)]
struct Model(BTreeMap<String, (String, BTreeSet<Owner>)>);

impl Model {
    /// Returns the conflicts that blocked the apply: parts that others own with different values, and their owners. A
    /// part that still has its value from `known`, the manager's annotation, is no conflict.
    fn apply(
        &mut self,
        manager: u8,
        wanted: &Texts,
        known: &Texts,
        force: bool,
    ) -> BTreeSet<(String, Owner)> {
        let me = (manager, Operation::Apply);
        let mut conflicts = BTreeSet::new();
        for (key, value) in wanted {
            let differs = |live: &String| live != value && known.get(key) != Some(live);
            if let Some((_, owners)) = self.0.get(key).filter(|(live, _)| differs(live)) {
                let others = owners.iter().filter(|owner| **owner != me);
                conflicts.extend(others.map(|owner| (key.clone(), *owner)));
            }
        }
        if !force && !conflicts.is_empty() {
            return conflicts;
        }
        for (key, value) in wanted {
            let own = self.0.entry(key.clone()).or_default();
            if own.0 != *value {
                *own = (value.clone(), BTreeSet::new());
            }
            own.1.insert(me);
        }
        self.0.retain(|key, (_, owners)| {
            let dropped = !wanted.contains_key(key) && owners.remove(&me);
            !(dropped && owners.is_empty())
        });
        // A removed item takes all its fields with it, whoever owns them.
        let items: BTreeSet<String> = self.0.keys().cloned().collect();
        self.0.retain(|key, _| key.split_once(' ').is_none_or(|(item, _)| items.contains(item)));
        BTreeSet::new()
    }

    fn update(&mut self, manager: u8, wanted: &BTreeMap<String, String>) {
        self.0.retain(|key, _| wanted.contains_key(key));
        for (key, value) in wanted {
            if self.0.get(key).is_none_or(|(live, _)| live != value) {
                let owners = BTreeSet::from([(manager, Operation::Update)]);
                self.0.insert(key.clone(), (value.clone(), owners));
            }
        }
    }

    /// The parts with their values.
    fn parts(&self) -> Texts {
        self.0.iter().map(|(key, (value, _))| (key.clone(), value.clone())).collect()
    }
}

/// Runs a history, and compares with the model after each step.
fn check(shape: Shape, steps: &[Step]) -> Result<(), TestCaseError> {
    let (mut state, mut model) = (State::default(), Model::default());
    let config = |wanted: &Texts| shape.put(labels(json!({})), wanted);
    let annotation = |wanted: &Texts| json!(format!("{}\n", config(wanted)));
    let mut last_applied: Option<&Texts> = None;
    state.update("maker", spec(json!({"replicas": 1})));
    for step in steps {
        match step {
            Step::Apply { manager, wanted, force } => {
                let how = if *force { OnConflict::Take } else { OnConflict::Refuse };
                let done = state.apply(name(*manager), &config(wanted), how);
                let known = last_applied.filter(|_| *manager == SERVER_SIDE).map(|last| shape.parts(last));
                let conflicts =
                    model.apply(*manager, &shape.parts(wanted), &known.unwrap_or_default(), *force);
                let expected: BTreeSet<(String, String)> =
                    conflicts.iter().map(|(part, owner)| (in_words(*owner), shape.path(part))).collect();
                prop_assert_eq!(reported_conflicts(&done), expected, "{:?}", shape);
                if done.is_ok() {
                    let before = state.clone();
                    state.ok(name(*manager), config(wanted));
                    prop_assert_eq!(&state.object, &before.object);
                    prop_assert_eq!(&state.managed, &before.managed);
                    if *manager == SERVER_SIDE {
                        last_applied = last_applied.and(Some(wanted));
                    }
                }
            }
            Step::Update { manager, wanted } => {
                let object = shape.put(state.object.clone().expect("made"), wanted);
                state.update(name(*manager), object);
                model.update(*manager, &shape.parts(wanted));
            }
            Step::ClientSideApply { wanted } => {
                let mut object = shape.put(state.object.clone().expect("made"), wanted);
                object["metadata"]["annotations"][LAST_APPLIED] = annotation(wanted);
                state.update(name(CLIENT_SIDE), object);
                model.update(CLIENT_SIDE, &shape.parts(wanted));
                last_applied = Some(wanted);
            }
        }
        prop_assert_eq!(shape.live(&state), model.parts(), "{:?} after {:?}", shape, step);
        let kept = state.at("/metadata/annotations").get(LAST_APPLIED).cloned();
        prop_assert_eq!(kept, last_applied.map(annotation), "{:?} after {:?}", shape, step);
        for owner in (0..=CLIENT_SIDE).flat_map(|own| [(own, Operation::Apply), (own, Operation::Update)]) {
            let mut paths = state.owned(name(owner.0), owner.1);
            // An item's name has the same owners as the item.
            paths.retain(|path| path.starts_with(shape.root()) && !path.ends_with(".name"));
            let own: BTreeSet<String> = paths.into_iter().collect();
            let parts = model.0.iter().filter(|(_, (_, owners))| owners.contains(&owner));
            let expected: BTreeSet<String> = parts.map(|(part, _)| shape.path(part)).collect();
            prop_assert_eq!(own, expected, "{:?} of {:?} after {:?}", shape, owner, step);
        }
    }
    Ok(())
}

proptest! {
    #[test]
    fn random_histories_are_as_the_model_has_them(shape in shapes(), steps in prop::collection::vec(step(), 1..12)) {
        check(shape, &steps)?;
    }

    #[test]
    fn kubectl_conflicts_only_over_what_differs_from_its_annotation(shape in shapes(), steps in migration()) {
        check(shape, &steps)?;
    }
}
