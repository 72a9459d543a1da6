//! URLs and their parts: absolute ones, and paths that begin with a slash.

use std::collections::HashMap;

use cel::common::types::{CelBool, CelList, CelMap, CelMapKey, CelString};
use cel::common::value::Val;
use cel::{DeclarationError, Env, ExecutionError, add_member_overload, add_overload};
use http::Uri;
use percent_encoding::percent_decode_str;

use super::value::{Own, content, read};

content!(Uri, "kubernetes.URL");

type Url = Own<Uri>;

pub(super) fn add(env: &mut Env) -> Result<(), DeclarationError> {
    add_overload!(env, fn url: (CelString) -> Result<Url>)?;
    add_overload!(env, fn is_url: (CelString) -> CelBool, name = "isURL")?;
    add_overload!(env, fn url_string: (Url) -> CelString, name = "string")?;
    add_member_overload!(env, fn get_scheme: (Url) -> CelString)?;
    add_member_overload!(env, fn get_host: (Url) -> CelString)?;
    add_member_overload!(env, fn get_hostname: (Url) -> CelString)?;
    add_member_overload!(env, fn get_port: (Url) -> CelString)?;
    add_member_overload!(env, fn get_escaped_path: (Url) -> CelString)?;
    add_member_overload!(env, fn get_query: (Url) -> CelMap)
}

fn parse(text: &str) -> Option<Uri> {
    text.parse::<Uri>().ok().filter(|url| url.scheme().is_some() || text.starts_with('/'))
}

fn url(text: &CelString<'_>) -> Result<Url, ExecutionError> {
    read("url", text, parse)
}

fn is_url(text: &CelString<'_>) -> CelBool {
    parse(text.inner()).is_some().into()
}

fn url_string(this: &Url) -> CelString<'static> {
    this.0.to_string().into()
}

fn get_scheme(this: &Url) -> CelString<'static> {
    this.0.scheme_str().unwrap_or_default().to_owned().into()
}

/// With the port, if there is one.
fn get_host(this: &Url) -> CelString<'static> {
    let authority = this.0.authority().map_or("", |own| own.as_str());
    authority.rsplit('@').next().unwrap_or_default().to_owned().into()
}

fn get_hostname(this: &Url) -> CelString<'static> {
    this.0.host().unwrap_or_default().trim_matches(['[', ']']).to_owned().into()
}

fn get_port(this: &Url) -> CelString<'static> {
    this.0.port().map(|port| port.as_str().to_owned()).unwrap_or_default().into()
}

fn get_escaped_path(this: &Url) -> CelString<'static> {
    this.0.path().to_owned().into()
}

/// The values of each query parameter, in order.
fn get_query(this: &Url) -> CelMap<'static> {
    let mut values: HashMap<String, Vec<Box<dyn Val>>> = HashMap::new();
    for pair in this.0.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let plain = |text: &str| percent_decode_str(&text.replace('+', " ")).decode_utf8_lossy().into_owned();
        values.entry(plain(name)).or_default().push(Box::new(CelString::from(plain(value))));
    }
    let boxed = |values: Vec<Box<dyn Val>>| -> Box<dyn Val> { Box::new(CelList::from(values)) };
    let entries: HashMap<CelMapKey<'static>, Box<dyn Val>> =
        values.into_iter().map(|(name, values)| (CelMapKey::from(name), boxed(values))).collect();
    CelMap::from(entries)
}
