//! The JSONPath of printer columns, the scale subresource and selectable fields: fields, indices, slices, `[*]`, and
//! filters that compare a field with a value, as in `.status.conditions[?(@.type=="Ready")].status`.

use std::cmp::Ordering;

use serde_json::Value;

/// Longer paths are refused.
const PATH_BYTES_MAX: usize = 1024;

/// A parsed path.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Path(Vec<Step>);

#[derive(Clone, Debug, PartialEq)]
enum Step {
    /// A field of an object.
    Field(String),
    /// An item of a list; from the end when negative.
    Index(i64),
    /// All items or values.
    All,
    /// The items in a half-open index range.
    Slice(i64, i64),
    /// The items that have `field`. With a comparison, only those where its ordering against the value is one of these.
    Where { field: Vec<String>, comparison: Option<(&'static [Ordering], Value)> },
}

/// Longer operators come first.
const COMPARISONS: [(&str, &[Ordering]); 6] = {
    use Ordering::{Equal, Greater, Less};
    [
        ("==", &[Equal]),
        ("!=", &[Less, Greater]),
        ("<=", &[Less, Equal]),
        (">=", &[Greater, Equal]),
        ("<", &[Less]),
        (">", &[Greater]),
    ]
};

impl Path {
    /// Parses a path that begins with a dot or a bracket, optionally in braces; `None` if it is invalid.
    pub(super) fn parse(text: &str) -> Option<Path> {
        if text.len() > PATH_BYTES_MAX {
            return None;
        }
        let inner = text.strip_prefix('{').and_then(|text| text.strip_suffix('}')).unwrap_or(text);
        let mut rest = inner.strip_prefix('$').unwrap_or(inner);
        let mut steps = Vec::new();
        while !rest.is_empty() {
            if let Some(after) = rest.strip_prefix('.') {
                if after.is_empty() && steps.is_empty() {
                    break;
                }
                let (name, after) = field(after)?;
                steps.push(if name == "*" { Step::All } else { Step::Field(name) });
                rest = after;
            } else {
                let (step, after) = bracket(rest.strip_prefix('[')?)?;
                steps.push(step);
                rest = after;
            }
        }
        Some(Path(steps))
    }

    /// Whether the path consists only of field names.
    pub(super) fn is_plain(&self) -> bool {
        !self.0.is_empty() && self.0.iter().all(|step| matches!(step, Step::Field(_)))
    }

    /// The fields of a plain path.
    pub(super) fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|step| match step {
            Step::Field(name) => Some(name.as_str()),
            _ => None,
        })
    }

    /// The fields of a plain path, joined with dots.
    pub(super) fn dotted(&self) -> String {
        self.fields().collect::<Vec<_>>().join(".")
    }

    /// All values that the path selects.
    pub(super) fn find<'v>(&self, root: &'v Value) -> Vec<&'v Value> {
        let mut found = vec![root];
        for step in &self.0 {
            found = found.into_iter().flat_map(|value| step.follow(value)).collect();
        }
        found
    }

    /// The value of a plain path.
    pub(super) fn first_in<'v>(&self, root: &'v serde_json::Map<String, Value>) -> Option<&'v Value> {
        let (first, rest) = self.0.split_first()?;
        let Step::Field(name) = first else { return None };
        rest.iter().try_fold(root.get(name)?, |at, step| step.follow(at).first().copied())
    }

    /// Sets the value of a plain path, creating intermediate objects and replacing intermediate values of other types.
    pub(super) fn set(&self, root: &mut serde_json::Map<String, Value>, value: Value) {
        let Some((last, way)) = self.0.split_last() else { return };
        let mut at = root;
        for step in way {
            let Step::Field(name) = step else { return };
            let next = at.entry(name.clone()).or_insert_with(|| Value::Object(serde_json::Map::new()));
            if !next.is_object() {
                *next = Value::Object(serde_json::Map::new());
            }
            let Value::Object(next) = next else { return };
            at = next;
        }
        if let Step::Field(name) = last {
            at.insert(name.clone(), value);
        }
    }
}

impl Step {
    fn follow<'v>(&self, value: &'v Value) -> Vec<&'v Value> {
        match (self, value) {
            (Step::Field(name), Value::Object(fields)) => fields.get(name).into_iter().collect(),
            (Step::Index(index), Value::Array(items)) => {
                let length = i64::try_from(items.len()).unwrap_or(i64::MAX);
                let index = if *index < 0 { index + length } else { *index };
                usize::try_from(index).ok().and_then(|index| items.get(index)).into_iter().collect()
            }
            (Step::Slice(from, to), Value::Array(items)) => {
                let length = items.len() as i64;
                let [from, to] =
                    [from, to].map(|at| (if *at < 0 { at + length } else { *at }).clamp(0, length) as usize);
                items.iter().take(to).skip(from).collect()
            }
            (Step::All, Value::Array(items)) => items.iter().collect(),
            (Step::All, Value::Object(fields)) => fields.values().collect(),
            (Step::Where { field, comparison }, Value::Array(items)) => {
                let selected = |item: &&Value| {
                    let found = field.iter().try_fold(*item, |at, name| at.get(name));
                    found.is_some_and(|found| {
                        comparison.as_ref().is_none_or(|(ways, value)| ways.contains(&compare(found, value)))
                    })
                };
                items.iter().filter(selected).collect()
            }
            _ => Vec::new(),
        }
    }
}

/// Values of different types are unequal.
fn compare(one: &Value, other: &Value) -> Ordering {
    match (one, other) {
        (Value::String(one), Value::String(other)) => one.cmp(other),
        (Value::Number(one), Value::Number(other)) => {
            one.as_f64().partial_cmp(&other.as_f64()).unwrap_or(Ordering::Less)
        }
        _ if one == other => Ordering::Equal,
        _ => Ordering::Less,
    }
}

/// Parses a field name up to the next unescaped dot or bracket. Also returns the remaining input.
fn field(text: &str) -> Option<(String, &str)> {
    let (mut name, mut chars) = (String::new(), text.char_indices());
    let mut end = text.len();
    while let Some((at, char)) = chars.next() {
        match char {
            '\\' => name.push(chars.next()?.1),
            '.' | '[' => {
                end = at;
                break;
            }
            ' ' | ']' | '{' | '}' | '(' | ')' | '"' | '\'' => return None,
            char => name.push(char),
        }
    }
    (!name.is_empty()).then_some((name, &text[end..]))
}

/// Parses the content of a bracket. Also returns the remaining input.
fn bracket(text: &str) -> Option<(Step, &str)> {
    if let Some(rest) = text.strip_prefix("?(") {
        let (condition, rest) = rest.split_once(")]")?;
        return Some((filter(condition)?, rest));
    }
    if let Some((name, rest)) = quoted(text) {
        return Some((Step::Field(name.replace("\\.", ".")), rest.strip_prefix(']')?));
    }
    let (inside, rest) = text.split_once(']')?;
    let index =
        |text: &str, unsaid| if text.trim().is_empty() { Some(unsaid) } else { text.trim().parse().ok() };
    let step = match inside.split_once(':') {
        _ if inside.trim() == "*" => Step::All,
        Some((from, to)) => Step::Slice(index(from, 0)?, index(to, i64::MAX)?),
        None => Step::Index(index(inside, 0)?),
    };
    Some((step, rest))
}

/// Parses `@.a.b=="text"`, with any comparison and a string, number or boolean; or `@.a.b` alone.
fn filter(condition: &str) -> Option<Step> {
    let (left, compared) =
        condition.split_at(condition.find(['=', '!', '<', '>']).unwrap_or(condition.len()));
    let mut rest = left.trim().strip_prefix('@')?;
    let mut names = Vec::new();
    while let Some(after) = rest.strip_prefix('.') {
        let (name, after) = field(after)?;
        names.push(name);
        rest = after;
    }
    let comparison = if compared.is_empty() { None } else { Some(comparison(compared)?) };
    rest.is_empty().then_some(Step::Where { field: names, comparison })
}

fn comparison(text: &str) -> Option<(&'static [Ordering], Value)> {
    let (ways, value) =
        COMPARISONS.iter().find_map(|(sign, ways)| Some((*ways, text.strip_prefix(sign)?.trim())))?;
    match quoted(value) {
        Some((text, "")) => Some((ways, Value::String(text))),
        _ => Some((ways, serde_json::from_str(value).ok()?)),
    }
}

/// Parses a string in single or double quotes. Also returns the remaining input.
fn quoted(text: &str) -> Option<(String, &str)> {
    let quote = text.chars().next().filter(|char| matches!(char, '"' | '\''))?;
    let (inside, rest) = text[1..].split_once(quote)?;
    Some((inside.to_owned(), rest))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn paths_lead_where_kubectl_users_expect() {
        let object =
            json!({"spec": {"a.b": 1, "list": [{"t": "x", "v": 1}, {"t": "y", "v": 2}], "n": {"m": "k"}}});
        for (path, found) in [
            (".spec.n.m", json!(["k"])),
            ("{.spec.n.m}", json!(["k"])),
            ("$.spec.n.m", json!(["k"])),
            (r".spec.a\.b", json!([1])),
            (".spec['a.b']", json!([1])),
            (".spec.list[0].v", json!([1])),
            (".spec.list[-1].v", json!([2])),
            (".spec.list[*].v", json!([1, 2])),
            (r#".spec.list[?(@.t=="y")].v"#, json!([2])),
            (r".spec.list[?(@.t!='y')].v", json!([1])),
            (".spec.list[?(@.v==2)].t", json!(["y"])),
            (".spec.list[?(@.v > 1)].t", json!(["y"])),
            (".spec.list[?(@.v)].t", json!(["x", "y"])),
            (".spec.list[-1:].v", json!([2])),
            (".spec.list[:1].v", json!([1])),
            (".spec.list[].v", json!([1])),
            (r".spec['a\.b']", json!([1])),
            (".spec.absent.m", json!([])),
            (".spec.list[9].v", json!([])),
            (".spec.n.m.o", json!([])),
        ] {
            let parsed = Path::parse(path).unwrap_or_else(|| panic!("{path}"));
            assert_eq!(json!(parsed.find(&object)), found, "{path}");
        }
    }

    #[test]
    fn what_is_no_path_is_refused() {
        for text in
            ["spec", ".spec.[", ".a..b", ".a[", ".a[x]", ".a[?(@.b=1)]", ".a[?(b=='c')]", ".a b", ".a['b"]
        {
            assert_eq!(Path::parse(text), None, "{text}");
        }
        assert_eq!(Path::parse(&format!(".{}", "a".repeat(PATH_BYTES_MAX))), None);
    }

    #[test]
    fn a_plain_path_can_be_written_to() {
        let mut fields = serde_json::Map::new();
        let path = Path::parse(".spec.size.replicas").unwrap();
        path.set(&mut fields, json!(3));
        assert_eq!(Value::Object(fields), json!({"spec": {"size": {"replicas": 3}}}));
        assert_eq!((path.is_plain(), path.dotted()), (true, "spec.size.replicas".to_owned()));
        assert!(!Path::parse(".a[0]").unwrap().is_plain());
    }
}
