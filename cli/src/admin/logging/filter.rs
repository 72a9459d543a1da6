//! Turns `ISOPOD_LOG` into a filter, in which `isopod_control` and `isopod_node` cover the crates that they use.

use tracing_subscriber::EnvFilter;
use tracing_subscriber::filter::LevelFilter;

const DEFAULT: &str = "info";
/// The two parts and their crates, which `build.rs` reads from `Cargo.lock`.
const PARTS: [(&str, &str); 2] =
    [("isopod_control", env!("ISOPOD_CONTROL_CRATES")), ("isopod_node", env!("ISOPOD_NODE_CRATES"))];
/// Each line has a module of release 0.1 and the module that logs its events now.
const MOVED: &str = include_str!("moved.txt");

/// The filter, and a warning if the text is probably not what the user meant. An invalid text gives the default.
pub(super) fn parse(text: &str) -> (EnvFilter, Option<String>) {
    let mut given: Vec<&str> = text.split(',').map(str::trim).filter(|word| !word.is_empty()).collect();
    if given.is_empty() {
        given.push(DEFAULT);
    }
    let example = "expected a filter such as debug or warn,isopod_node=debug";
    let filter = match EnvFilter::try_new(expand(&given)) {
        Ok(filter) => filter,
        Err(error) => {
            let warning =
                format!("ISOPOD_LOG={text} is invalid ({error}), so the level is {DEFAULT}: {example}");
            return (EnvFilter::new(DEFAULT), Some(warning));
        }
    };
    // Any word is a valid module name, also a misspelt level.
    let unknown = given.iter().find(|word| split(word).0 == **word && !word.starts_with("isopod"));
    (
        filter,
        unknown
            .map(|word| format!("{word:?} in ISOPOD_LOG is not a level, and counts as a module: {example}")),
    )
}

/// The target and the level of a directive. A level alone has the empty target.
fn split(directive: &str) -> (&str, &str) {
    match directive.rsplit_once('=') {
        Some(both) => both,
        None if directive.parse::<LevelFilter>().is_ok() => ("", directive),
        None => (directive, "trace"),
    }
}

/// Adds directives for the crates of a part and for moved modules. Targets match by prefix: the longest wins, and of
/// equal ones the last.
fn expand(given: &[&str]) -> String {
    let mut directives: Vec<(&str, &str)> = given.iter().copied().map(split).collect();
    directives.sort_by_key(|(target, _)| target.len());
    let crates_of =
        |target: &str| PARTS.into_iter().find(|(part, _)| *part == target).map(|(_, crates)| crates);
    let mut added = Vec::new();
    if directives.iter().any(|(target, _)| crates_of(target).is_some()) {
        // The crates of both parts get a level, because a name in one can be the prefix of a name in the other.
        for name in PARTS.into_iter().flat_map(|(_, crates)| crates.split(' ')) {
            let rank = |target: &str| match crates_of(target) {
                Some(crates) => crates.split(' ').any(|own| own == name).then_some("isopod_".len()),
                None => name.starts_with(target).then_some(target.len()),
            };
            let ranked = directives.iter().filter_map(|(target, level)| Some((rank(target)?, *level)));
            let level = ranked.max_by_key(|(rank, _)| *rank).map_or("off", |(_, level)| level);
            added.push(format!("{name}={level}"));
        }
    }
    for (target, level) in directives.into_iter().filter(|(target, _)| target.contains("::")) {
        for (old, new) in MOVED.lines().filter_map(|line| line.split_once(' ')) {
            let rest = target.strip_prefix(old).or(old.starts_with(target).then_some(""));
            added.extend(rest.map(|rest| format!("{new}{rest}={level}")));
        }
    }
    added.push(given.join(","));
    added.join(",")
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::{Path, PathBuf};

    use tracing::Level;
    use tracing_subscriber::filter::Targets;

    use super::*;

    fn logs_debug(filter: &str, target: &str) -> bool {
        let expanded = expand(&filter.split(',').collect::<Vec<_>>());
        expanded.parse::<Targets>().unwrap().would_enable(target, &Level::DEBUG)
    }

    /// The crates in a top-level directory of the workspace, with their directories.
    fn crates(part: &str) -> BTreeMap<String, PathBuf> {
        let top = Path::new(env!("CARGO_MANIFEST_DIR")).with_file_name(part);
        let directories = top.read_dir().unwrap().map(|entry| entry.unwrap().path()).chain([top]);
        let named = directories.filter_map(|directory| {
            let manifest: toml::Table =
                std::fs::read_to_string(directory.join("Cargo.toml")).ok()?.parse().unwrap();
            Some((manifest["package"]["name"].as_str()?.replace('-', "_"), directory))
        });
        named.collect()
    }

    #[test]
    fn a_part_covers_exactly_its_own_crates() {
        for (part, filter) in [("control", "warn,isopod_control=debug"), ("node", "isopod_node")] {
            for directory in ["control", "node", "raft-store"] {
                for name in crates(directory).keys() {
                    assert_eq!(logs_debug(filter, name), directory == part, "{name} with {filter}");
                }
            }
        }
    }

    #[test]
    fn the_most_specific_directive_wins_also_for_modules_of_release_0_1() {
        for (filter, target, expected) in [
            ("isopod_proxy=warn,isopod_node=debug", "isopod_proxy::listen", false),
            ("isopod=debug,isopod_node=warn", "isopod_ingress::listen", false),
            ("isopod=debug,isopod_node=warn", "isopod_ingress_controller", true),
            ("isopod_node::proxy=debug", "isopod_proxy::listen", true),
            ("isopod_node::proxy=debug", "isopod_agent::agent", false),
            ("isopod_node::proxy=warn,isopod_node=debug", "isopod_proxy", false),
            ("isopod_node::proxy::forward=debug", "isopod_proxy::data_path::forward", true),
            ("isopod_node::agent=debug", "isopod_node_client::events", true),
            ("isopod_node::agent::events=off,isopod_node::agent=debug", "isopod_node_client::events", false),
            ("isopod_control::api::watch=debug", "isopod_apiserver::api::watch", true),
            ("isopod_control::api::watch=debug", "isopod_apiserver::api::socket", false),
        ] {
            assert_eq!(logs_debug(filter, target), expected, "{target} with {filter}");
        }
    }

    #[test]
    fn moved_modules_lead_to_modules_that_exist() {
        let crates: BTreeMap<_, _> = crates("control").into_iter().chain(crates("node")).collect();
        for line in MOVED.lines() {
            let (_, new) = line.split_once(' ').unwrap();
            let (name, module) = new.split_once("::").unwrap_or((new, "lib"));
            assert!(crates[name].join(format!("src/{}.rs", module.replace("::", "/"))).exists(), "{line}");
        }
    }

    #[test]
    fn a_mistake_gives_a_warning() {
        for text in ["", "DEBUG", "warn, isopod_node=debug", "isopod_proxy", "hyper=trace"] {
            assert_eq!(parse(text).1, None, "{text}");
        }
        let (filter, warning) = parse("isopod_node=loud");
        assert_eq!(filter.to_string(), DEFAULT);
        assert!(warning.unwrap().contains("ISOPOD_LOG=isopod_node=loud is invalid"));
        assert!(parse("warning").1.unwrap().contains("not a level"));
    }
}
