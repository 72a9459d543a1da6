//! Checks the repository's layout and conventions, so that a reviewer need not.

mod cycles;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// A longer source file should be split.
const FILE_LINES_MAX: usize = 600;

/// For each top-level directory, the others whose crates its own may use (ARCHITECTURE.md).
const LAYERS: &[(&str, &[&str])] = &[
    ("base", &[]),
    ("spec", &["base"]),
    ("raft-store", &["base"]),
    ("control", &["base", "spec", "raft-store"]),
    ("node", &["base", "spec"]),
    ("cli", &["base", "spec", "raft-store", "control", "node"]),
];

/// Libraries that only one crate may use, by the prefix of their names.
const CONFINED: &[(&str, &str)] =
    &[("raft", "raft-store"), ("wasmtime", "node/wasm"), ("wiggle", "node/wasm"), ("bollard", "node/docker")];

/// The product's crates: directory from the root, and manifest.
fn product_crates() -> Vec<(PathBuf, String)> {
    let crates = tracked("/Cargo.toml").into_iter().map(|manifest| {
        let directory = manifest.parent().and_then(|path| path.strip_prefix(root()).ok());
        (directory.expect("a manifest is below the root").to_owned(), read(&manifest))
    });
    let is_product = |directory: &Path| LAYERS.iter().any(|(layer, _)| directory.starts_with(layer));
    crates
        .filter(|(directory, manifest)| is_product(directory) && manifest.contains("name = \"isopod"))
        .collect()
}

/// The names that a manifest takes from the workspace's dependencies.
fn dependencies(manifest: &str) -> impl Iterator<Item = &str> {
    manifest.lines().filter_map(|line| Some(line.split_once(" = { workspace")?.0))
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the crate lies in the workspace").to_owned()
}

/// Files that git tracks, so that build output and notes do not count.
fn tracked(suffix: &str) -> Vec<PathBuf> {
    let listed = Command::new("git").arg("ls-files").current_dir(root()).output().expect("git is there");
    let listed = String::from_utf8(listed.stdout).expect("paths are text");
    listed
        .lines()
        .filter(|path| path.ends_with(suffix))
        .map(|path| root().join(path))
        .filter(|p| p.exists())
        .collect()
}

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn assert_none(what: &str, found: &[String]) {
    assert!(found.is_empty(), "{what}:\n{}", found.join("\n"));
}

#[test]
fn every_source_file_says_what_it_is_for() {
    let silent = tracked(".rs").into_iter().filter(|path| !read(path).starts_with("//!"));
    assert_none(
        "files without a //! header",
        &silent.map(|path| path.display().to_string()).collect::<Vec<_>>(),
    );
}

#[test]
fn source_files_stay_readable_in_one_sitting() {
    let long = tracked(".rs").into_iter().filter_map(|path| {
        let lines = read(&path).lines().count();
        (lines > FILE_LINES_MAX).then(|| format!("{} has {lines} lines", path.display()))
    });
    assert_none("files that are too long", &long.collect::<Vec<_>>());
}

#[test]
fn crates_depend_only_on_lower_layers() {
    let crates = product_crates();
    let directories: BTreeMap<&str, &Path> = crates
        .iter()
        .filter_map(|(directory, manifest)| Some((manifest.split('"').nth(1)?, directory.as_path())))
        .collect();
    assert_eq!(directories["isopod-wasm"], Path::new("node/wasm"));
    let mut wrong = Vec::new();
    for (directory, manifest) in &crates {
        let (layer, lower) = LAYERS.iter().find(|(layer, _)| directory.starts_with(layer)).expect("a layer");
        for used in dependencies(manifest).filter_map(|name| directories.get(name)) {
            if !lower.iter().chain([layer]).any(|allowed| used.starts_with(allowed)) {
                wrong.push(format!("{} uses {}", directory.display(), used.display()));
            }
        }
    }
    assert_none("dependencies that ARCHITECTURE.md does not allow", &wrong);
}

#[test]
fn raft_wasmtime_and_bollard_are_each_used_by_one_crate() {
    let mut wrong = Vec::new();
    for (directory, manifest) in product_crates() {
        for name in dependencies(&manifest) {
            if CONFINED
                .iter()
                .any(|(prefix, owner)| name.starts_with(prefix) && directory != Path::new(owner))
            {
                wrong.push(format!("{} uses {name}", directory.display()));
            }
        }
    }
    assert_none("libraries outside the crate that wraps them", &wrong);
}

#[test]
fn top_level_modules_have_no_cycles() {
    let mut found = Vec::new();
    for (directory, _) in product_crates() {
        let source = root().join(&directory).join("src");
        let files = tracked(".rs").into_iter().filter(|path| path.starts_with(&source));
        let files = files.map(|path| (path.strip_prefix(&source).expect("filtered").to_owned(), read(&path)));
        found.extend(cycles::find(files).map(|cycle| format!("{}: {cycle}", directory.display())));
    }
    assert_none("import cycles", &found);
}

#[test]
fn no_test_passes_without_running() {
    let notices =
        [concat!("not tested ", "here"), concat!("nothing is ", "tested"), concat!("return ", "eprintln!")];
    let silent =
        tracked(".rs").into_iter().filter(|path| notices.iter().any(|notice| read(path).contains(notice)));
    let silent: Vec<_> = silent.map(|path| path.display().to_string()).collect();
    assert_none(
        "tests that return early; mark them #[ignore = \"needs root\"] or skip them in tests/tools.sh",
        &silent,
    );
}

/// Code that reads a clock, uses randomness, waits or does I/O. Pure logic takes all of these as arguments.
const IMPURE: &[&str] =
    &["Timestamp::now()", "Instant::now()", "SystemTime::now()", "rand::", "tokio::", "std::fs", "std::env"];

#[test]
fn rules_depend_on_their_arguments_alone() {
    let rules = tracked(".rs").into_iter().filter(|path| path.starts_with(root().join("spec")));
    let rules = rules.filter(|path| !path.starts_with(root().join("spec/tests")));
    let impure = rules.flat_map(|path| {
        let text = read(&path);
        let found = IMPURE.iter().filter(|word| text.contains(*word));
        found.map(|word| format!("{} uses {word}", path.display())).collect::<Vec<_>>()
    });
    assert_none("rules that do I/O or read a clock", &impure.collect::<Vec<_>>());
}

#[test]
fn no_task_is_left_to_itself() {
    let is_tests = |path: &PathBuf| path.iter().any(|part| part == "tests" || part == "tests.rs");
    let detached = tracked(".rs").into_iter().filter(|path| !is_tests(path)).flat_map(|path| {
        let text = read(&path);
        // A bare statement drops the handle, so the task cannot be awaited or aborted.
        let is_statement = |(line, before): (&str, &str)| {
            line.trim_start().starts_with("tokio::spawn(") && !before.ends_with('=')
        };
        let found = text.lines().skip(1).zip(text.lines()).zip(2..).filter(|(lines, _)| is_statement(*lines));
        found.map(|(_, number)| format!("{}:{number}", path.display())).collect::<Vec<_>>()
    });
    assert_none("tasks that nobody owns", &detached.collect::<Vec<_>>());
}

#[test]
fn every_dependency_is_used() {
    let mut unused = Vec::new();
    for manifest in tracked("/Cargo.toml") {
        let directory = manifest.parent().expect("a file lies in a directory");
        let text = read(&manifest);
        if !text.contains("name = \"isopod") {
            continue;
        }
        let is_own =
            |path: &PathBuf| ["src", "tests", "e2e"].iter().any(|own| path.starts_with(directory.join(own)));
        let code: String = tracked(".rs").into_iter().filter(is_own).map(|path| read(&path)).collect();
        let sections = text.split("\n[").filter(|section| section.contains("dependencies]\n"));
        let names =
            sections.flat_map(|section| section.lines().skip(1)).filter_map(|line| line.split_once(" = "));
        unused.extend(
            names
                .filter(|(name, _)| !mentions(&code, &format!("{}::", name.replace('-', "_"))))
                .map(|(name, _)| format!("{} does not use {name}", manifest.display())),
        );
    }
    assert_none("dependencies that cost and give nothing", &unused);
}

/// Whether the path is in the code, and not as the end of a longer name.
fn mentions(code: &str, path: &str) -> bool {
    let is_name = |letter: char| letter.is_alphanumeric() || letter == '_';
    code.match_indices(path).any(|(at, _)| !code[..at].ends_with(is_name))
}

#[test]
fn nothing_is_left_for_later_without_an_issue() {
    let marks = [concat!("TO", "DO"), concat!("FIX", "ME"), concat!("XX", "X"), concat!("#[ig", "nore]")];
    let bare = tracked(".rs").into_iter().flat_map(|path| {
        let text = read(&path);
        let found = text.lines().enumerate().filter(|(_, line)| marks.iter().any(|mark| line.contains(mark)));
        found
            .map(|(number, line)| format!("{}:{}: {}", path.display(), number + 1, line.trim()))
            .collect::<Vec<_>>()
    });
    assert_none("left-overs", &bare.collect::<Vec<_>>());
}

#[test]
#[should_panic(expected = "overflow")]
fn integer_overflow_panics_in_tests() {
    std::hint::black_box(std::hint::black_box(i32::MAX) + 1);
}

#[test]
#[should_panic(expected = "debug assertions run")]
fn debug_assertions_run_in_tests() {
    debug_assert!(std::hint::black_box(false), "debug assertions run");
}
