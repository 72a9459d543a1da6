//! Parses the objects that a command names: `deployment/web`, `deploy web`, `pods,services` and `-n NAMESPACE`.

use anyhow::{Context as _, bail};
use isopod_spec::selector::Selector;
use kube::Client;
use serde::Deserialize as _;
use serde_json::Value;

use crate::kinds::Kind;

/// The `--namespace` flag.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct Scope {
    /// Namespace [default: the context's]
    #[arg(short, long, value_name = "NAMESPACE")]
    pub(crate) namespace: Option<String>,
}

impl Scope {
    /// The namespace to use.
    pub(crate) fn resolve<'a>(&'a self, client: &'a Client) -> &'a str {
        self.namespace.as_deref().unwrap_or(client.default_namespace())
    }
}

/// A kind and object names; no names means all objects.
pub(crate) struct Target {
    pub(crate) kind: Kind,
    pub(crate) names: Vec<String>,
}

/// Reads `KIND[,KIND…]`, `KIND NAME…` or `KIND/NAME…`: one target for each kind.
pub(crate) async fn parse(client: &Client, words: &[String]) -> anyhow::Result<Vec<Target>> {
    let (first, rest) =
        words.split_first().context("expected a kind, such as pods, or an object, such as deployment/web")?;
    let mut targets: Vec<Target> = Vec::new();
    if first.contains('/') {
        for word in words {
            let (kind, name) = one(client, word).await?;
            match targets.iter_mut().find(|target| target.kind == kind) {
                Some(target) => target.names.push(name),
                None => targets.push(Target { kind, names: vec![name] }),
            }
        }
        return Ok(targets);
    }
    if rest.iter().any(String::is_empty) {
        bail!("a name after {first} is empty");
    }
    for word in first.split(',') {
        let kinds = Kind::typed(client, word).await?;
        targets.extend(kinds.into_iter().map(|kind| Target { kind, names: rest.to_vec() }));
    }
    Ok(targets)
}

/// Reads exactly one object, `KIND/NAME`.
pub(crate) async fn one(client: &Client, word: &str) -> anyhow::Result<(Kind, String)> {
    // Without a name the path would be that of all objects of the kind.
    let Some((typed, name)) = word.split_once('/').filter(|(_, name)| !name.is_empty()) else {
        bail!("{word:?} is not an object: expected KIND/NAME, such as deployment/web");
    };
    let Ok([kind]) = <[Kind; 1]>::try_from(Kind::typed(client, typed).await?) else {
        bail!("{typed:?} is a category of several kinds: name one kind before the slash");
    };
    Ok((kind, name.to_owned()))
}

/// `spec.selector` of a workload or a Service as the text of a label selector; `None` if it is missing or empty.
pub(crate) fn pod_selector(owner: &Value) -> Option<String> {
    let written = &owner["spec"]["selector"];
    let selector = match Option::deserialize(written) {
        Ok(labels) => Selector::of_map(Some(&labels?)),
        Err(_) => Selector::of(Some(&serde_json::from_value(written.clone()).ok()?)),
    };
    (!selector.requirements().is_empty()).then(|| selector.to_string())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn selectors_of_services_and_of_workloads_are_read_whole() {
        let expression = json!({ "key": "tier", "operator": "In", "values": ["a", "b"] });
        for (selector, text) in [
            (json!({ "app": "web" }), Some("app=web")),
            (json!({ "matchLabels": { "app": "web" } }), Some("app=web")),
            (json!({ "matchExpressions": [expression] }), Some("tier in (a,b)")),
            (json!({}), None),
            (json!("app=web"), None),
            (Value::Null, None),
        ] {
            assert_eq!(pod_selector(&json!({ "spec": { "selector": selector } })).as_deref(), text);
        }
    }
}
