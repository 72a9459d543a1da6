//! Parses the rules of an HTTPRoute.
//!
//! A match or a field that cannot be honoured makes the route invalid. A filter that cannot be applied makes its rule
//! respond with 500, since skipping it could expose what it protects.

use std::sync::Arc;
use std::time::Duration;

use http::uri::PathAndQuery;
use http::{HeaderName, HeaderValue, Method, StatusCode};
use serde::Deserialize;
use serde_json::Value;

use crate::claim::Problem;
use crate::gateway::checked_id;
use crate::host;
use crate::object::{Id, Kind, items};
use crate::rule::{
    Action, Backend, Edit, Match, PathMatch, PathRewrite, Port, Redirect, Rewrite, Rule, Weighted,
};

/// Headers that frame or address a message, which filters may not change.
const PROTECTED: &[&str] =
    &["connection", "content-length", "host", "keep-alive", "te", "trailer", "transfer-encoding", "upgrade"];

pub(super) struct Parsed {
    pub(super) rules: Vec<Arc<Rule>>,
    pub(super) unresolved: Vec<Problem>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct RuleSpec {
    #[serde(rename = "name")]
    _name: String,
    matches: Vec<MatchSpec>,
    filters: Vec<Value>,
    backend_refs: Vec<BackendSpec>,
    timeouts: Timeouts,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct MatchSpec {
    path: Condition,
    method: Option<String>,
    headers: Vec<Condition>,
    query_params: Vec<Condition>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: Option<String>,
    name: String,
    value: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct BackendSpec {
    group: String,
    kind: Option<String>,
    namespace: Option<String>,
    name: String,
    port: Option<u16>,
    weight: Option<u32>,
    filters: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields, rename_all = "camelCase")]
struct Timeouts {
    request: Option<String>,
    backend_request: Option<String>,
}

pub(super) fn parse(id: &Id, rules: &[Value]) -> Result<Parsed, String> {
    let mut parsed = Parsed { rules: Vec::new(), unresolved: Vec::new() };
    if rules.is_empty() {
        add(id, &RuleSpec::default(), &mut parsed)?;
    }
    for (index, rule) in rules.iter().enumerate() {
        let spec = RuleSpec::deserialize(rule).map_err(|error| error.to_string());
        spec.and_then(|spec| add(id, &spec, &mut parsed))
            .map_err(|why| format!("spec.rules[{index}]: {why}"))?;
    }
    Ok(parsed)
}

fn add(id: &Id, spec: &RuleSpec, parsed: &mut Parsed) -> Result<(), String> {
    let mut matchers = spec.matches.iter().map(matcher).collect::<Result<Vec<_>, _>>()?;
    if matchers.is_empty() {
        matchers.push(Match::of_path(PathMatch::Prefix("".into())));
    }
    // Nothing is retried, so the two timeouts limit the same time.
    let timeouts = [&spec.timeouts.request, &spec.timeouts.backend_request].into_iter().flatten();
    let timeouts = timeouts.map(|text| duration(text)).collect::<Result<Vec<_>, _>>()?;
    let action = match filters(&spec.filters) {
        Ok(action) => Action {
            backends: spec
                .backend_refs
                .iter()
                .map(|spec| weighted(id, spec, &mut parsed.unresolved))
                .collect(),
            timeout: timeouts.into_iter().filter(|timeout| !timeout.is_zero()).min(),
            ..action
        },
        Err(why) => {
            parsed
                .unresolved
                .push(Problem::new("UnsupportedValue", format!("a rule responds with status 500: {why}")));
            Action::default()
        }
    };
    let replaces_prefix = matches!(action.rewrite.path, Some(PathRewrite::Prefix(_)));
    if replaces_prefix && matchers.iter().any(|matcher| matches!(matcher.path, PathMatch::Exact(_))) {
        return Err("ReplacePrefixMatch needs a PathPrefix match".to_owned());
    }
    let action = Arc::new(action);
    let rule = |matcher| Arc::new(Rule { source: id.clone(), matcher, action: Arc::clone(&action) });
    parsed.rules.extend(matchers.into_iter().map(rule));
    Ok(())
}

fn matcher(spec: &MatchSpec) -> Result<Match, String> {
    let unsupported = |kind: &str| format!("matches of type {kind} are not supported");
    let is_exact = match spec.path.r#type.as_deref() {
        None | Some("PathPrefix") => false,
        Some("Exact") => true,
        Some(other) => return Err(unsupported(other)),
    };
    let mut types = spec.headers.iter().chain(&spec.query_params).filter_map(|own| own.r#type.as_deref());
    if let Some(other) = types.find(|kind| *kind != "Exact") {
        return Err(unsupported(other));
    }
    let method =
        |name: &String| Method::from_bytes(name.as_bytes()).map_err(|_| format!("{name:?} is not a method"));
    let mut matcher = Match::of_path(PathMatch::new(spec.path.value.as_deref().unwrap_or("/"), is_exact)?);
    matcher.method = spec.method.as_ref().map(method).transpose()?;
    for Condition { name, value, .. } in &spec.headers {
        let (name, value) = header(name, value.as_deref().unwrap_or_default())?;
        // Only the first condition on a header counts.
        if matcher.headers.iter().all(|(known, _)| *known != name) {
            matcher.headers.push((name, value));
        }
    }
    let parameter = |own: &Condition| (own.name.clone(), own.value.clone().unwrap_or_default());
    matcher.query = spec.query_params.iter().map(parameter).collect();
    Ok(matcher)
}

fn header(name: &str, value: &str) -> Result<(HeaderName, HeaderValue), String> {
    let parsed = HeaderName::try_from(name).map_err(|_| format!("{name:?} is not a header name"))?;
    Ok((parsed, HeaderValue::try_from(value).map_err(|_| format!("the value of header {name} is invalid"))?))
}

fn weighted(id: &Id, spec: &BackendSpec, unresolved: &mut Vec<Problem>) -> Weighted {
    let resolve = || {
        if Kind::find(&spec.group, spec.kind.as_deref().unwrap_or("Service")) != Some(Kind::Service) {
            return Err(Problem::new("InvalidKind", format!("backend {:?} is not a Service", spec.name)));
        }
        let service =
            checked_id(Kind::Service, spec.namespace.as_deref().unwrap_or(id.namespace()), &spec.name);
        let service = service.map_err(|why| Problem::new("BackendNotFound", why))?;
        let unsupported = |why: &str| Problem::new("UnsupportedValue", format!("backend {service}: {why}"));
        let port = spec.port.ok_or_else(|| unsupported("port is required"))?;
        let is_header_filter =
            |filter: &Value| filter["type"].as_str().is_some_and(|kind| kind.ends_with("HeaderModifier"));
        if !spec.filters.iter().all(is_header_filter) {
            return Err(unsupported("only header filters are supported on a backend"));
        }
        let edits = filters(&spec.filters).map_err(|why| unsupported(&why))?.edits;
        Ok((Backend { service, port: Port::Number(port) }, edits))
    };
    let (backend, edits) = resolve().map_err(|problem| unresolved.push(problem)).ok().unzip();
    Weighted { backend, weight: spec.weight.unwrap_or(1), edits: edits.unwrap_or_default() }
}

/// An action with these filters and no backends.
fn filters(filters: &[Value]) -> Result<Action, String> {
    let (mut action, mut changes_url) = (Action::default(), false);
    for filter in filters {
        let kind = filter["type"].as_str().unwrap_or_default();
        let settings =
            |field: &str| filter.get(field).ok_or_else(|| format!("a filter of type {kind} needs {field}"));
        match kind {
            "RequestHeaderModifier" => {
                action.edits.request.extend(edits(settings("requestHeaderModifier")?)?)
            }
            "ResponseHeaderModifier" => {
                action.edits.response.extend(edits(settings("responseHeaderModifier")?)?)
            }
            "RequestRedirect" | "URLRewrite" if changes_url => {
                return Err("a rule may have only one RequestRedirect or URLRewrite filter".to_owned());
            }
            "RequestRedirect" => {
                let settings = settings("requestRedirect")?;
                (action.redirect, action.rewrite, changes_url) =
                    (Some(redirect(settings)?), rewrite(settings)?, true);
            }
            "URLRewrite" => (action.rewrite, changes_url) = (rewrite(settings("urlRewrite")?)?, true),
            other => return Err(format!("filters of type {other} are not supported")),
        }
    }
    Ok(action)
}

fn edits(settings: &Value) -> Result<Vec<Edit>, String> {
    let checked = |name: &Value, value: &Value| {
        let (name, value) = header(name.as_str().unwrap_or_default(), value.as_str().unwrap_or_default())?;
        match PROTECTED.contains(&name.as_str()) {
            true => Err(format!("a filter may not change the header {name}")),
            false => Ok((name, value)),
        }
    };
    let pairs =
        |field: &str| items(&settings[field]).iter().map(|pair| checked(&pair["name"], &pair["value"]));
    let removed = items(&settings["remove"]).iter().map(|name| checked(name, &Value::Null));
    let removed = removed.map(|pair| pair.map(|(name, _)| Edit::Remove(name)));
    let set = pairs("set").map(|pair| pair.map(|(name, value)| Edit::Set(name, value)));
    let added = pairs("add").map(|pair| pair.map(|(name, value)| Edit::Add(name, value)));
    removed.chain(set).chain(added).collect()
}

fn redirect(settings: &Value) -> Result<Redirect, String> {
    let number = |field: &str| {
        Option::<u16>::deserialize(&settings[field]).map_err(|_| format!("{field} is out of range"))
    };
    let status = match number("statusCode")?.unwrap_or(302) {
        code @ (301..=303 | 307 | 308) => StatusCode::from_u16(code).expect("these are status codes"),
        code => return Err(format!("status {code} is not a redirect")),
    };
    let https = match settings["scheme"].as_str() {
        None => None,
        Some(scheme @ ("http" | "https")) => Some(scheme == "https"),
        Some(other) => return Err(format!("the scheme {other:?} is not http or https")),
    };
    Ok(Redirect { status, https, port: number("port")? })
}

fn rewrite(settings: &Value) -> Result<Rewrite, String> {
    let name = settings["hostname"].as_str();
    if let Some(name) = name.filter(|name| name.starts_with('*') || host::check(name).is_err()) {
        return Err(format!("{name:?} is not a host name"));
    }
    let replacement = |field: &str| {
        let text = settings["path"][field].as_str().ok_or_else(|| format!("path.{field} is required"))?;
        let is_path =
            text.starts_with('/') && !text.contains(['?', '#']) && PathAndQuery::try_from(text).is_ok();
        if is_path || text.is_empty() {
            Ok(Box::<str>::from(text))
        } else {
            Err(format!("{text:?} is not a path"))
        }
    };
    let path = match settings["path"]["type"].as_str() {
        None => None,
        Some("ReplaceFullPath") => Some(PathRewrite::Full(replacement("replaceFullPath")?)),
        Some("ReplacePrefixMatch") => Some(PathRewrite::Prefix(replacement("replacePrefixMatch")?)),
        Some(other) => return Err(format!("path modifiers of type {other} are not supported")),
    };
    Ok(Rewrite { host: name.map(Into::into), path })
}

/// A duration of the Gateway API, such as `1m30s` (GEP-2257).
fn duration(text: &str) -> Result<Duration, String> {
    let parse = || {
        let (mut rest, mut total) = (text, Duration::ZERO);
        for _ in 0..4 {
            let digits =
                rest.find(|char: char| !char.is_ascii_digit()).filter(|count| (1..=5).contains(count))?;
            let (number, after) = rest.split_at(digits);
            let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000)];
            let (unit, milliseconds) = units.into_iter().find(|(unit, _)| after.starts_with(unit))?;
            total += Duration::from_millis(number.parse::<u64>().ok()? * milliseconds);
            rest = &after[unit.len()..];
            if rest.is_empty() {
                return Some(total);
            }
        }
        None
    };
    parse().ok_or_else(|| format!("{text:?} is not a duration such as 500ms or 1m30s"))
}
