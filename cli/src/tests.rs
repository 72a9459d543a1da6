//! Checks of the whole command line, and of the pages that describe it.

mod annotations;
#[cfg(all(feature = "server", target_os = "linux"))]
mod reference;

use std::any::TypeId;
use std::path::Path;
use std::time::Duration;

use clap::{Arg, Command, CommandFactory as _};

use crate::Cli;

/// Every command below `parent` with its words, in the order of `--help`. Hidden ones are left out.
fn commands(parent: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for command in
        parent.get_subcommands().filter(|command| !command.is_hide_set() && command.get_name() != "help")
    {
        let name = command.get_name();
        all.push((name.to_owned(), command));
        all.extend(commands(command).into_iter().map(|(words, below)| (format!("{name} {words}"), below)));
    }
    all
}

/// The command line with all the settings that clap derives.
fn built() -> Command {
    let mut root = Cli::command();
    root.build();
    root
}

/// The Rust source of the product, without its tests.
fn product_source() -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut pending =
        ["base", "spec", "raft-store", "control", "node", "cli"].map(|top| root.with_file_name(top)).to_vec();
    let mut source = String::new();
    while let Some(path) = pending.pop() {
        let name = path.file_stem().unwrap();
        if ["tests", "simulation", "node_modules", "target", "templates"]
            .iter()
            .any(|skipped| name == *skipped)
        {
            continue;
        }
        if path.is_dir() {
            pending.extend(path.read_dir().unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            source += std::fs::read_to_string(&path).unwrap().split("\nmod tests {").next().unwrap();
        }
    }
    source
}

#[test]
fn the_command_line_definition_is_consistent() {
    Cli::command().debug_assert();
}

/// Whether the flag's type, name or value name says that it is a time.
fn is_time(flag: &Arg) -> bool {
    let times = "after age days deadline delay duration interval maxage minutes ms outage period retention seconds \
                 since time timeout ttl";
    let values = flag.get_value_names().unwrap_or_default().iter().map(|name| name.to_lowercase());
    let mut words = flag.get_long().unwrap_or_default().split('-').map(str::to_owned).chain(values);
    flag.get_value_parser().type_id() == TypeId::of::<Duration>()
        || flag.get_action().takes_values() && words.any(|word| times.split(' ').any(|time| time == word))
}

#[test]
fn every_flag_that_is_a_time_has_the_one_parser() {
    let (root, mut count) = (built(), 0);
    for (words, command) in commands(&root) {
        for flag in command.get_arguments().filter(|flag| is_time(flag)) {
            let name = format!("{words} {flag}");
            let parse = |text: &str| {
                let alone = Arg::new("time").value_parser(flag.get_value_parser().clone());
                let matches = Command::new("isopod").arg(alone).try_get_matches_from(["isopod", text]);
                matches.map(|matches| matches.try_get_one::<Duration>("time").ok().flatten().copied())
            };
            assert!(name.ends_with("<DURATION>"), "{name}");
            for text in ["1h30m0s", "1.5h", "5400000ms", "0.0625d"] {
                assert_eq!(parse(text).ok().flatten(), Some(Duration::from_secs(5400)), "{name} {text}");
            }
            let error = parse("soon").unwrap_err().to_string();
            assert!(error.contains("expected a duration such as 500ms"), "{name}: {error}");
            count += 1;
        }
    }
    assert!(count > 0);
}

#[test]
fn flags_that_took_a_number_still_do() {
    let seconds = |line: &str, flag: &str| {
        let matches = Cli::command().try_get_matches_from(line.split(' ')).unwrap();
        matches.subcommand().unwrap().1.get_one::<Duration>(flag).unwrap().as_secs()
    };
    assert_eq!(seconds("isopod delete pod/a --timeout 0", "timeout"), 0);
    assert_eq!(seconds("isopod delete pod/a --grace-period 30", "grace_period"), 30);
    assert_eq!(seconds("isopod logs a --since 60", "since"), 60);
    if cfg!(feature = "server") {
        let server =
            "isopod server --data-dir a --audit-log-path b --audit-log-maxage 2 --compile-cpu-seconds 3";
        assert_eq!(seconds(server, "audit_log_maxage"), 2 * 86_400);
        assert_eq!(seconds(server, "compile_cpu_seconds"), 3);
    }
}
