//! `tests/run NAME` finds the targets that have a test of that name.

use std::collections::BTreeSet;
use std::process::Command;

use isopod_tests::run;
use serde_json::Value;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

fn targets(name: &str) -> String {
    run(Command::new(format!("{ROOT}/tests/targets")).arg(name), "").ok()
}

#[test]
fn every_target_that_cargo_tests_is_searched() {
    let args = ["metadata", "--no-deps", "--offline", "--format-version=1"];
    let metadata = run(Command::new(env!("CARGO")).args(args).current_dir(ROOT), "").ok();
    let metadata: Value = serde_json::from_str(&metadata).unwrap();
    let mut expected = BTreeSet::new();
    for package in metadata["packages"].as_array().unwrap() {
        for target in package["targets"].as_array().unwrap().iter().filter(|target| target["test"] == true) {
            let option = match target["kind"][0].as_str().unwrap() {
                "lib" => "--lib".to_owned(),
                kind => format!("--{kind} {}", target["name"].as_str().unwrap()),
            };
            expected.insert(format!("--package {} {option}", package["name"].as_str().unwrap()));
        }
    }
    // Every target declares something whose name has this letter.
    assert_eq!(targets("e").lines().map(str::to_owned).collect::<BTreeSet<_>>(), expected);
}

#[test]
fn a_name_selects_only_the_targets_that_declare_it() {
    assert_eq!(targets("runner::a_name_selects_only"), "--package isopod-tests --test e2e\n");
    assert_eq!(targets("no_test_has_this_name"), "");
}
