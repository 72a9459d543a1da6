//! Reads the `--config` file of `server` and `node`: TOML whose keys are the command's long flags.
//!
//! Settings become arguments, so they have the syntax and the checks of their flags. The command line and the environment take
//! precedence.

use std::ffi::OsString;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow, bail, ensure};
use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command};
use toml::{Table, Value};

use super::service::ONE_START_FLAGS;
use crate::{error, output};

const FILE_BYTES_MAX: u64 = 1 << 20;
const NOT_SETTINGS: [&str; 4] = ["config", "check-config", "help", "version"];

/// Parses the process's arguments and the file that they name. Exits if either is invalid.
pub(crate) fn matches(command: Command) -> ArgMatches {
    let mut arguments: Vec<OsString> = std::env::args_os().collect();
    let is_service = arguments.get(1).is_some_and(|name| name == "server" || name == "node");
    let lenient =
        is_service.then(|| command.clone().ignore_errors(true).try_get_matches_from(&arguments).ok());
    let lenient = lenient.flatten().unwrap_or_default();
    let found = lenient.subcommand().and_then(|(name, given)| {
        Some((command.find_subcommand(name)?, given, given.get_one::<PathBuf>("config")?))
    });
    let Some((subcommand, given, path)) = found else { return command.get_matches_from(arguments) };
    let settings = read(path).and_then(|table| to_arguments(&table, subcommand, given));
    let settings = settings.unwrap_or_else(|cause| {
        error::print(&cause.context(format!("cannot use the configuration file {}", path.display())));
        std::process::exit(2)
    });
    arguments.splice(2..2, settings.into_iter().map(OsString::from));
    command.try_get_matches_from(arguments).unwrap_or_else(|error| {
        if matches!(
            error.kind(),
            ErrorKind::ValueValidation | ErrorKind::InvalidValue | ErrorKind::ArgumentConflict
        ) {
            output::note(format_args!("note: the settings in {} count as flags", path.display()));
        }
        error.exit()
    })
}

/// Reads the file without checking its keys.
pub(super) fn read(path: &Path) -> anyhow::Result<Table> {
    let text = std::io::read_to_string(std::fs::File::open(path)?.take(FILE_BYTES_MAX + 1))?;
    ensure!(text.len() as u64 <= FILE_BYTES_MAX, "it is larger than {FILE_BYTES_MAX} bytes");
    // The parser's own error message quotes the line, which may contain a token.
    text.parse().map_err(|error: toml::de::Error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        anyhow!("line {} is not valid TOML: {}", before.matches('\n').count() + 1, error.message())
    })
}

/// Converts the settings that are not already `given` into arguments.
fn to_arguments(table: &Table, command: &Command, given: &ArgMatches) -> anyhow::Result<Vec<String>> {
    let mut arguments = Vec::new();
    for (key, value) in table {
        let flag = find(command, key)?;
        let values = flag_arguments(flag, key, value).with_context(|| format!("invalid value of {key:?}"))?;
        if matches!(given.value_source(flag.get_id().as_str()), None | Some(ValueSource::DefaultValue)) {
            arguments.extend(values);
        }
    }
    Ok(arguments)
}

fn find<'a>(command: &'a Command, key: &str) -> anyhow::Result<&'a Arg> {
    ensure!(
        !ONE_START_FLAGS.contains(&format!("--{key}").as_str()),
        "{key:?} must not apply to every start: pass --{key} on the command line, once"
    );
    let flags = || {
        command
            .get_arguments()
            .filter(|flag| flag.get_long().is_some_and(|long| !NOT_SETTINGS.contains(&long)))
    };
    let is_it = |flag: &&Arg| {
        flag.get_long() == Some(key) || flag.get_all_aliases().is_some_and(|all| all.contains(&key))
    };
    flags().find(is_it).ok_or_else(|| {
        let nearest =
            flags().filter_map(Arg::get_long).min_by_key(|long| strsim::damerau_levenshtein(key, long));
        anyhow!(
            "unknown key {key:?}; the nearest is {:?}, and `isopod {} --help` lists all",
            nearest.unwrap_or_default(),
            command.get_name()
        )
    })
}

/// Whether the command's configuration file may have this key.
#[cfg(test)]
pub(crate) fn is_configuration_key(command: &Command, key: &str) -> bool {
    find(command, key).is_ok()
}

fn flag_arguments(flag: &Arg, key: &str, value: &Value) -> anyhow::Result<Vec<String>> {
    if !flag.get_action().takes_values() {
        let is_set = value.as_bool().context("expected true or false")?;
        return Ok(is_set.then(|| format!("--{key}")).into_iter().collect());
    }
    let repeats = matches!(flag.get_action(), ArgAction::Append);
    let values: anyhow::Result<Vec<String>> = match value {
        Value::Array(items) if repeats => items.iter().map(scalar).collect(),
        Value::Table(pairs) if repeats => {
            pairs.iter().map(|(name, value)| scalar(value).map(|value| format!("{name}={value}"))).collect()
        }
        value => scalar(value).map(|value| vec![value]),
    };
    Ok(values?.into_iter().map(|value| format!("--{key}={value}")).collect())
}

fn scalar(value: &Value) -> anyhow::Result<String> {
    Ok(match value {
        Value::String(text) => text.clone(),
        Value::Integer(number) => number.to_string(),
        Value::Float(number) => number.to_string(),
        Value::Boolean(value) => value.to_string(),
        other => bail!("expected a string or a number, found {}", other.type_str()),
    })
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;

    fn arguments(line: &str, file: &str) -> String {
        let command = crate::admin::server::Args::augment_args(Command::new("server"));
        let given = command.clone().ignore_errors(true).try_get_matches_from(line.split(' ')).unwrap();
        to_arguments(&file.parse().unwrap(), &command, &given)
            .map_or_else(|error| format!("{error:#}"), |all| all.join(" "))
    }

    #[test]
    fn settings_become_flags_unless_the_command_line_has_them() {
        for (line, file, expected) in [
            ("server", "listen = '[::1]:1'", "--listen=[::1]:1"),
            ("server --listen 127.0.0.1:1", "listen = '[::1]:1'", ""),
            ("server", "with-node = true", "--with-node"),
            ("server", "with-node = false", ""),
            ("server", "cluster-cidr = '10.0.0.0/8'", "--cluster-cidr=10.0.0.0/8"),
            ("server", "node-eviction-rate = 0.5", "--node-eviction-rate=0.5"),
            ("server", "name = '--init'", "--name=--init"),
            ("server", "node-label = ['a=b', 'c=d']", "--node-label=a=b --node-label=c=d"),
            ("server", "[node-label]\nrack = 7", "--node-label=rack=7"),
        ] {
            assert_eq!(arguments(line, file), expected);
        }
    }

    #[test]
    fn unknown_keys_and_values_of_the_wrong_type_are_named() {
        for (file, expected) in [
            ("data_dir = 'x'", r#"unknown key "data_dir"; the nearest is "data-dir""#),
            ("lisen = 'x'", r#"the nearest is "listen""#),
            ("config = 'x'", "unknown key"),
            ("init = true", "on the command line, once"),
            ("force-new-cluster = true", "on the command line, once"),
            ("with-node = 'yes'", r#"invalid value of "with-node": expected true or false"#),
            ("listen = ['a']", "found array"),
        ] {
            let error = arguments("server", file);
            assert!(error.contains(expected), "{error}");
        }
    }
}
