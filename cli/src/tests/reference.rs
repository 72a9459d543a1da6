//! Generates `docs/reference.md` from the definition of the command line. `UPDATE_EXPECT=1` rewrites the page.

use clap::{Arg, ArgAction, Command};

use super::{built, commands, product_source};
use crate::admin::is_configuration_key;

/// The text of the page that is not derived. Names in braces are replaced.
const TEMPLATE: &str = include_str!("reference.md.in");
const TABLE_HEAD: &str = "| Argument | Default | Variable | Description |\n|---|---|---|---|\n";
/// Flags get a shared section if they would otherwise take more rows than this.
const REPEATED_ROWS_MAX: usize = 4;
/// A shared section for more commands than this is named after its flags.
const NAMED_COMMANDS_MAX: usize = 4;

/// The flags that exactly these commands have in common.
struct Shared<'a> {
    commands: Vec<&'a str>,
    flags: Vec<&'a Arg>,
}

impl Shared<'_> {
    fn title(&self) -> String {
        if self.commands.len() <= NAMED_COMMANDS_MAX {
            return format!("Flags of {}", code_list(self.commands.iter().copied()));
        }
        code_list(self.flags.iter().filter_map(|flag| flag.get_long()).map(|long| format!("--{long}")))
    }

    fn link(&self) -> String {
        let title = self.title().replace("Flags of", "flags of");
        format!("[{title}](#{})", title.replace(['`', ','], "").replace(' ', "-"))
    }
}

fn code_list(names: impl Iterator<Item = impl std::fmt::Display>) -> String {
    names.map(|name| format!("`{name}`")).collect::<Vec<_>>().join(", ")
}

fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    let is_shown = |flag: &&Arg| !flag.is_hide_set() && !matches!(flag.get_long(), Some("help" | "version"));
    command.get_arguments().filter(is_shown)
}

/// Help text as a table cell, with links to the pages that it names.
fn markdown(help: &str) -> String {
    let escape = |(index, part): (usize, &str)| match index % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*").replace('$', "\\$"),
        _ => part.to_owned(),
    };
    let mut text = help.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`");
    while let Some((before, page, after)) = between(&text, "(docs/", ".md)") {
        text = format!("{before}([{page}]({page}.md)){after}");
    }
    text.replace('|', "\\|").replace('\n', " ")
}

fn between<'a>(text: &'a str, open: &str, close: &str) -> Option<(&'a str, &'a str, &'a str)> {
    let (before, rest) = text.split_once(open)?;
    rest.split_once(close).map(|(inside, after)| (before, inside, after))
}

fn row(flag: &Arg) -> String {
    let help =
        flag.get_long_help().or(flag.get_help()).unwrap_or_else(|| panic!("{flag} has no help")).to_string();
    let takes_values = flag.get_action().takes_values();
    let defaults: Vec<_> = flag.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let (help, default) = match between(&help, " [default: ", "]") {
        Some((before, default, after)) => (format!("{before}{after}"), markdown(default)),
        None if flag.is_required_set() => (help.clone(), "required".to_owned()),
        None if takes_values && !defaults.is_empty() => (help.clone(), format!("`{}`", defaults.join(","))),
        None => (help.clone(), String::new()),
    };
    let mut sentences = vec![markdown(help.trim_end_matches("; repeatable"))];
    let values = flag.get_possible_values();
    if takes_values && !values.is_empty() {
        sentences.push(format!("Values: {}", code_list(values.iter().map(|value| value.get_name()))));
    }
    if flag.get_value_delimiter().is_some() {
        sentences.push("Repeatable, or separated by commas".to_owned());
    } else if matches!(flag.get_action(), ArgAction::Append) {
        sentences.push("Repeatable".to_owned());
    }
    sentences.extend(flag.get_all_aliases().into_iter().flatten().map(|alias| format!("Also `--{alias}`")));
    let short = flag.get_short().map(|short| format!("-{short}, ")).unwrap_or_default();
    let variable = code_list(flag.get_env().map(|name| name.to_string_lossy()).into_iter());
    let name = flag.to_string().replace('|', "\\|");
    format!("| `{short}{name}` | {default} | {variable} | {} |\n", sentences.join(". "))
}

fn shared<'a>(leaves: &'a [(String, &'a Command)]) -> Vec<Shared<'a>> {
    let rows: Vec<Vec<String>> =
        leaves.iter().map(|(_, command)| arguments(command).map(row).collect()).collect();
    let mut groups: Vec<Shared<'a>> = Vec::new();
    for (words, command) in leaves {
        for flag in arguments(command).filter(|flag| !flag.is_positional()) {
            let own = row(flag);
            let users = leaves.iter().zip(&rows).filter(|(_, rows)| rows.contains(&own));
            let commands: Vec<&str> = users.map(|((words, _), _)| words.as_str()).collect();
            if commands.len() == 1 || commands[0] != words.as_str() {
                continue;
            }
            match groups.iter_mut().find(|group| group.commands == commands) {
                Some(group) => group.flags.push(flag),
                None => groups.push(Shared { commands, flags: vec![flag] }),
            }
        }
    }
    groups.retain(|group| group.commands.len() * group.flags.len() > REPEATED_ROWS_MAX);
    groups
}

fn command_section(words: &str, command: &Command, shared: &[Shared<'_>]) -> String {
    let groups: Vec<_> = shared.iter().filter(|group| group.commands.contains(&words)).collect();
    let elsewhere: Vec<String> =
        groups.iter().flat_map(|group| group.flags.iter().copied().map(row)).collect();
    let about = command.get_about().unwrap_or_else(|| panic!("{words} has no help")).to_string();
    let mut text = format!("### isopod {words}\n\n{}.", markdown(&about));
    if !groups.is_empty() {
        let links: Vec<String> = groups.iter().map(|group| group.link()).collect();
        text += &format!(" Shared: {}.", links.join("; "));
    }
    let rows: String = arguments(command).map(row).filter(|row| !elsewhere.contains(row)).collect();
    if rows.is_empty() { text + "\n" } else { format!("{text}\n\n{TABLE_HEAD}{rows}") }
}

fn page() -> String {
    let root = built();
    let (parents, leaves): (Vec<_>, Vec<_>) =
        commands(&root).into_iter().partition(|(_, command)| command.has_subcommands());
    for (words, parent) in parents {
        assert!(arguments(parent).all(Arg::is_global_set), "the page would omit a flag of {words}");
    }
    let shared = shared(&leaves);
    let sections: Vec<_> =
        leaves.iter().map(|(words, command)| command_section(words, command, &shared)).collect();
    let section = |group: &Shared<'_>| {
        let rows: String = group.flags.iter().copied().map(row).collect();
        format!("### {}\n\n{TABLE_HEAD}{rows}", group.title())
    };
    let not_keys = |name: &str| {
        let command = root.find_subcommand(name).unwrap();
        let flags = arguments(command).filter_map(Arg::get_long);
        code_list(flags.filter(|long| !is_configuration_key(command, long)))
    };
    TEMPLATE
        .replace("{commands}\n", &sections.join("\n"))
        .replace("{shared}\n", &shared.iter().map(section).collect::<Vec<_>>().join("\n"))
        .replace("{not keys of server}", &not_keys("server"))
        .replace("{not keys of node}", &not_keys("node"))
}

#[test]
fn the_reference_page_is_current() {
    expect_test::expect_file![concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference.md")]
        .assert_eq(&page());
}

#[test]
fn the_reference_names_the_variables_that_the_code_reads() {
    let (source, page) = (product_source(), page());
    let reads = ["env::var(\"", "env::var_os(\""].into_iter().flat_map(|call| source.split(call).skip(1));
    let names: Vec<&str> = reads.filter_map(|rest| rest.split('"').next()).collect();
    assert!(names.contains(&"ISOPOD_LOG"), "{names:?}");
    for name in names {
        assert!(page.contains(&format!("`{name}`")), "add {name} to cli/src/tests/reference.md.in");
    }
}
