//! Parses the objects that a command names: `deployment/web`, `deploy web`, `pods,services` and `-n NAMESPACE`.

use anyhow::{Context as _, bail};
pub(crate) use isopod_explain::pod_selector;
use kube::Client;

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
        let kinds = Kind::resolve(client, word).await?;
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
    let Ok([kind]) = <[Kind; 1]>::try_from(Kind::resolve(client, typed).await?) else {
        bail!("{typed:?} is a category of several kinds: name one kind before the slash");
    };
    Ok((kind, name.to_owned()))
}
