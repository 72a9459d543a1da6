//! Semantic versions.

use cel::common::types::{CelBool, CelInt, CelString};
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use semver::Version;

use super::quantity::order;
use super::value::{Own, content, read};

content!(Version, "kubernetes.Semver");

type Semver = Own<Version>;

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    add_overload!(env, fn semver: (CelString) -> Result<Semver>)?;
    add_overload!(env, fn semver_lenient: (CelString, CelBool) -> Result<Semver>, name = "semver")?;
    add_overload!(env, fn is_semver: (CelString) -> CelBool)?;
    add_overload!(env, fn is_semver_lenient: (CelString, CelBool) -> CelBool, name = "isSemver")?;
    add_overload!(env, fn semver_string: (Semver) -> CelString, name = "string")?;
    add_member_overload!(env, fn major: (Semver) -> CelInt)?;
    add_member_overload!(env, fn minor: (Semver) -> CelInt)?;
    add_member_overload!(env, fn patch: (Semver) -> CelInt)?;
    add_member_overload!(env, fn is_greater_than: (Semver, Semver) -> CelBool)?;
    add_member_overload!(env, fn is_less_than: (Semver, Semver) -> CelBool)?;
    add_member_overload!(env, fn compare_to: (Semver, Semver) -> CelInt)
}

fn parse(text: &str) -> Option<Version> {
    Version::parse(text).ok()
}

/// Lenient parsing: also accepts `v1.2` and `01.2.3`. Missing components are zero.
fn parse_lenient(text: &str) -> Option<Version> {
    let text = text.strip_prefix('v').unwrap_or(text);
    let (numbers, rest) = text.split_at(text.find(['-', '+']).unwrap_or(text.len()));
    let mut parts: Vec<&str> = numbers.split('.').collect();
    parts.resize(parts.len().max(3), "0");
    let plain = |part: &&str| match part.trim_start_matches('0') {
        "" if !part.is_empty() => "0".to_owned(),
        part => part.to_owned(),
    };
    let numbers: Vec<String> = parts.iter().map(plain).collect();
    parse(&format!("{}{rest}", numbers.join(".")))
}

fn reader(normalize: &CelBool) -> fn(&str) -> Option<Version> {
    if *normalize.inner() { parse_lenient } else { parse }
}

fn semver(text: &CelString<'_>) -> Result<Semver, ExecutionError> {
    read("semver", text, parse)
}

fn semver_lenient(text: &CelString<'_>, normalize: &CelBool) -> Result<Semver, ExecutionError> {
    read("semver", text, reader(normalize))
}

fn is_semver(text: &CelString<'_>) -> CelBool {
    parse(text.inner()).is_some().into()
}

fn is_semver_lenient(text: &CelString<'_>, normalize: &CelBool) -> CelBool {
    reader(normalize)(text.inner()).is_some().into()
}

fn semver_string(this: &Semver) -> CelString<'static> {
    this.0.to_string().into()
}

fn number(number: u64) -> CelInt {
    CelInt::from(i64::try_from(number).unwrap_or(i64::MAX))
}

fn major(this: &Semver) -> CelInt {
    number(this.0.major)
}

fn minor(this: &Semver) -> CelInt {
    number(this.0.minor)
}

fn patch(this: &Semver) -> CelInt {
    number(this.0.patch)
}

fn is_greater_than(this: &Semver, other: &Semver) -> CelBool {
    this.0.cmp_precedence(&other.0).is_gt().into()
}

fn is_less_than(this: &Semver, other: &Semver) -> CelBool {
    this.0.cmp_precedence(&other.0).is_lt().into()
}

fn compare_to(this: &Semver, other: &Semver) -> CelInt {
    order(this.0.cmp_precedence(&other.0))
}
