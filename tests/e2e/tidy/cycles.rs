//! Finds import cycles between the top-level modules of a crate, from the text of its files.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

type Imports = BTreeMap<String, BTreeSet<String>>;

/// One cycle, as `a -> b -> a`. Paths are relative to `src`. Tests and comments do not count.
pub(super) fn find(files: impl Iterator<Item = (PathBuf, String)>) -> Option<String> {
    let mut imports = Imports::new();
    for (path, text) in files {
        let path = path.with_extension("");
        let parts: Vec<_> = path.iter().map(|part| part.to_string_lossy()).collect();
        if parts.iter().any(|part| part == "tests" || part == "testing") {
            continue;
        }
        let code = text.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
        let code: String = code.lines().map(|line| line.split("//").next().unwrap_or_default()).collect();
        // From a file `a/b.rs`, the root is also `super::super::`.
        let code = code.replace(&"super::".repeat(parts.len()), "crate::");
        let used = code.split("crate::").skip(1).flat_map(first_segments).filter(|used| *used != parts[0]);
        imports.entry(parts[0].to_string()).or_default().extend(used);
    }
    let mut checked = BTreeSet::new();
    imports.keys().find_map(|module| visit(module, &imports, &mut Vec::new(), &mut checked))
}

/// `a` of `a::b…`, and `a` and `c` of `{a::{b, d}, c}…`.
fn first_segments(path: &str) -> Vec<String> {
    let name =
        |text: &str| text.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
    if !path.starts_with('{') {
        return vec![name(path)];
    }
    let (mut names, mut depth) = (Vec::new(), 0);
    for (at, character) in path.char_indices() {
        depth += i32::from(character == '{') - i32::from(character == '}');
        match (depth, character) {
            (0, _) => break,
            (1, '{' | ',') => names.push(name(&path[at + 1..])),
            _ => {}
        }
    }
    names
}

fn visit<'a>(
    module: &'a str,
    imports: &'a Imports,
    path: &mut Vec<&'a str>,
    checked: &mut BTreeSet<&'a str>,
) -> Option<String> {
    if let Some(start) = path.iter().position(|earlier| *earlier == module) {
        return Some(format!("{} -> {module}", path[start..].join(" -> ")));
    }
    if !checked.insert(module) {
        return None;
    }
    path.push(module);
    let cycle =
        imports.get(module).into_iter().flatten().find_map(|used| visit(used, imports, path, checked));
    path.pop();
    cycle
}

#[test]
fn finds_a_cycle_through_submodules_and_groups() {
    let find = |last: &str| {
        let files =
            [("a.rs", "use super::b::B;"), ("b/inner.rs", "use crate::{d::{a, e}, c};"), ("c.rs", last)];
        find(files.into_iter().map(|(path, text)| (path.into(), text.to_owned())))
    };
    assert_eq!(find("fn f() { crate::a::g() }").as_deref(), Some("a -> b -> c -> a"));
    assert_eq!(find("// See crate::a.\n#[cfg(test)]\nmod tests { use crate::a; }"), None);
}
