//! `isopod kv`: read and change the built-in key-value stores.

use std::io::{IsTerminal as _, Read as _, Write as _};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use http::{Method, Request, StatusCode, header};
use http_body_util::BodyExt as _;
use isopod_spec::key_value::{
    self, MAX_VALUE_BYTES, Read, ReadRequest, ReadResponse, ReadResult, RecoverRequest, RecoverResponse,
    StoreList, Write, WriteRequest, WriteResponse, WriteResult,
};
use k8s_openapi::ByteString;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Status;
use kube::Client;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::Connection;
use crate::output;
use crate::target::Scope;

/// How long a request is retried while the member rejects it as unavailable or overloaded.
const RETRY_FOR: Duration = Duration::from_secs(6);
const RETRY_DELAY: Duration = Duration::from_millis(250);
const RECOVERY_HINT: &str =
    "; run `isopod doctor`, and `isopod kv recover` if a majority of the copies is lost for good";

/// Arguments of `kv`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    verb: Verb,
    #[command(flatten)]
    connection: Connection,
}

#[derive(clap::Subcommand)]
enum Verb {
    /// List the stores of a namespace, or the keys of a store
    List {
        /// NAME, or KIND/NAME for the default store of a workload, such as deployment/web
        #[arg(value_parser = store_name)]
        store: Option<String>,
        #[command(flatten)]
        scope: Scope,
    },
    /// Print a value: escaped on a terminal, otherwise its exact bytes
    Get(Key),
    /// Set a value
    Set {
        #[command(flatten)]
        key: Key,
        /// The value
        #[arg(required_unless_present = "file", allow_negative_numbers = true)]
        value: Option<String>,
        /// Read the value from this file, or from standard input with -
        #[arg(short, long, conflicts_with = "value")]
        file: Option<PathBuf>,
    },
    /// Delete keys
    Delete {
        /// NAME, or KIND/NAME for the default store of a workload, such as deployment/web
        #[arg(value_parser = store_name)]
        store: String,
        /// The keys
        #[arg(required_unless_present = "all")]
        keys: Vec<String>,
        /// Delete every key of the store
        #[arg(long, conflicts_with = "keys")]
        all: bool,
        #[command(flatten)]
        scope: Scope,
    },
    /// Restart key-value from one member's copy after its quorum is lost for good; writes that the copy lacks are lost
    Recover {
        /// Start with no data at all
        #[arg(long)]
        empty: bool,
    },
}

#[derive(clap::Args)]
struct Key {
    /// NAME, or KIND/NAME for the default store of a workload, such as deployment/web
    #[arg(value_parser = store_name)]
    store: String,
    /// The key
    key: String,
    #[command(flatten)]
    scope: Scope,
}

/// One store of a cluster.
struct Store<'a> {
    client: &'a Client,
    namespace: &'a str,
    name: &'a str,
}

/// Runs the subcommand.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let mut config = args.connection.config().await?;
    // The client library would retry a 503 for minutes, even for a write that may have been applied.
    config.default_retry = false;
    let client = &args.connection.connect(config)?;
    match args.verb {
        Verb::List { store: None, scope } => list_stores(client, namespace(client, &scope)?).await,
        Verb::List { store: Some(store), scope } => Store::new(client, &scope, &store)?.list().await,
        Verb::Get(Key { store, key, scope }) => Store::new(client, &scope, &store)?.get(key).await,
        Verb::Set { key: Key { store, key, scope }, value, file } => {
            let value = match file {
                Some(file) => read_value(&file).with_context(|| format!("cannot read {}", file.display()))?,
                None => value.unwrap_or_default().into_bytes(),
            };
            Store::new(client, &scope, &store)?.write(Write::Set(vec![(key, ByteString(value))])).await
        }
        Verb::Delete { store, all: true, scope, .. } => Store::new(client, &scope, &store)?.clear().await,
        Verb::Delete { store, keys, scope, .. } => {
            Store::new(client, &scope, &store)?.write(Write::Delete(keys)).await
        }
        Verb::Recover { empty } => {
            let RecoverResponse { member } =
                post(client, key_value::RECOVER_PATH, &RecoverRequest { empty }).await?;
            output::line(format_args!(
                "member {member} founded a new key-value group; the other members are joining it"
            ))
        }
    }
}

/// `deployment/web` is the store `deployment.web`. Kinds may be abbreviated as with kubectl.
fn store_name(text: &str) -> Result<String, key_value::Invalid> {
    let name = match text.to_lowercase().split_once('/') {
        None => text.to_owned(),
        Some((kind, name)) => {
            let kind = match kind {
                "deploy" | "deployments" => "deployment",
                "sts" | "statefulsets" => "statefulset",
                "ds" | "daemonsets" => "daemonset",
                "rs" | "replicasets" => "replicaset",
                "rc" | "replicationcontrollers" => "replicationcontroller",
                "cj" | "cronjobs" => "cronjob",
                "jobs" => "job",
                "po" | "pods" => "pod",
                kind => kind,
            };
            format!("{kind}.{name}")
        }
    };
    key_value::check_name(&name).map(|()| name)
}

/// The namespace, if it can be used in a URL path without escaping.
fn namespace<'a>(client: &'a Client, scope: &'a Scope) -> anyhow::Result<&'a str> {
    let namespace = scope.resolve(client);
    ensure!(key_value::check_name(namespace).is_ok(), "invalid namespace {namespace:?}");
    Ok(namespace)
}

fn read_value(file: &Path) -> anyhow::Result<Vec<u8>> {
    let source: Box<dyn std::io::Read> = if file == Path::new("-") {
        Box::new(std::io::stdin())
    } else {
        Box::new(std::fs::File::open(file)?)
    };
    let mut value = Vec::new();
    source.take(MAX_VALUE_BYTES as u64 + 1).read_to_end(&mut value)?;
    ensure!(value.len() <= MAX_VALUE_BYTES, "a value may have at most {MAX_VALUE_BYTES} bytes");
    Ok(value)
}

async fn list_stores(client: &Client, namespace: &str) -> anyhow::Result<()> {
    let (path, mut stores) = (key_value::stores_path(namespace), Vec::new());
    let mut query = String::new();
    let (used, quota) = loop {
        let page: StoreList = send(client, Method::GET, &format!("{path}{query}"), Vec::new()).await?;
        stores.extend(page.stores);
        match stores.last().filter(|_| page.more) {
            Some(last) => query = format!("?after={}", last.name),
            None => break (page.used_bytes, page.quota_bytes),
        }
    };
    if !stores.is_empty() {
        let mut rows = vec![["STORE", "KEYS", "BYTES"].map(str::to_owned).to_vec()];
        rows.extend(stores.iter().map(|store| {
            vec![store.name.replacen('.', "/", 1), store.keys.to_string(), store.used_bytes.to_string()]
        }));
        output::line(output::align(&rows, &mut Vec::new()).join("\n"))?;
    }
    output::note(format_args!("namespace {namespace} uses {used} of {quota} bytes"));
    Ok(())
}

impl<'a> Store<'a> {
    fn new(client: &'a Client, scope: &'a Scope, name: &'a str) -> anyhow::Result<Store<'a>> {
        Ok(Store { client, namespace: namespace(client, scope)?, name })
    }

    async fn get(&self, key: String) -> anyhow::Result<()> {
        let ReadResult::Values(mut values) = self.read(Read::Get(vec![key.clone()])).await? else {
            bail!("the member sent a result of the wrong type");
        };
        let Some(ByteString(value)) = values.pop().flatten() else {
            bail!("key {key:?} not found in store {} of namespace {}", self.name, self.namespace);
        };
        let mut out = output::Stdout;
        if std::io::stdout().is_terminal() {
            let text = printable(&value, true);
            writeln!(out, "{}", text.strip_suffix('\n').unwrap_or(&text))?;
        } else {
            out.write_all(&value)?;
        }
        Ok(out.flush()?)
    }

    async fn list(&self) -> anyhow::Result<()> {
        let mut after = None;
        loop {
            let (mut keys, more) = self.page(after).await?;
            let lines: String = keys.iter().map(|key| printable(key.as_bytes(), false) + "\n").collect();
            output::Stdout.write_all(lines.as_bytes())?;
            after = keys.pop();
            if !more || output::is_closed() {
                return Ok(());
            }
        }
    }

    async fn clear(&self) -> anyhow::Result<()> {
        let mut after = None;
        loop {
            let (keys, more) = self.page(after).await?;
            after = keys.last().cloned();
            if !keys.is_empty() {
                self.write(Write::Delete(keys)).await?;
            }
            if !more {
                return Ok(());
            }
        }
    }

    async fn page(&self, after: Option<String>) -> anyhow::Result<(Vec<String>, bool)> {
        match self.read(Read::List { after }).await? {
            ReadResult::Page { keys, more } => Ok((keys, more)),
            _ => bail!("the member sent a result of the wrong type"),
        }
    }

    async fn read(&self, read: Read) -> anyhow::Result<ReadResult> {
        let path = key_value::read_path(self.namespace, self.name);
        let ReadResponse { mut results } =
            post(self.client, &path, &ReadRequest { reads: vec![read] }).await?;
        results.pop().context("the member sent no result")
    }

    async fn write(&self, write: Write) -> anyhow::Result<()> {
        write.size()?;
        let path = key_value::write_path(self.namespace, self.name);
        let response: WriteResponse =
            post(self.client, &path, &WriteRequest { id: None, writes: vec![write] }).await?;
        match response.results.as_deref() {
            Some([WriteResult::Done]) => Ok(()),
            Some([WriteResult::Full(message)]) => bail!("{message}"),
            _ => bail!("the write was not applied: try again"),
        }
    }
}

async fn post<T: DeserializeOwned>(client: &Client, path: &str, body: &impl Serialize) -> anyhow::Result<T> {
    send(client, Method::POST, path, serde_json::to_vec(body)?).await
}

async fn send<T: DeserializeOwned>(
    client: &Client,
    method: Method,
    path: &str,
    body: Vec<u8>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + RETRY_FOR;
    loop {
        let request =
            Request::builder().method(&method).uri(path).header(header::CONTENT_TYPE, "application/json");
        let (head, response) = client.send(request.body(body.clone().into())?).await?.into_parts();
        let response = response.collect().await?.to_bytes();
        if head.status.is_success() {
            return serde_json::from_slice(&response).context("cannot decode the member's response");
        }
        if head.status == StatusCode::NOT_FOUND && !head.headers.contains_key(key_value::VERSION_HEADER) {
            bail!("this member runs release 0.1.0, which has no key-value store: upgrade it");
        }
        let status: Status = serde_json::from_slice(&response).unwrap_or_default();
        let may_retry = status.details.is_some_and(|details| details.retry_after_seconds.is_some());
        if !may_retry || Instant::now() >= deadline {
            let message =
                printable(status.message.unwrap_or_else(|| head.status.to_string()).as_bytes(), false);
            let needs_hint =
                message.starts_with("key-value is unavailable") && !message.contains("kv recover");
            bail!("{message}{}", if needs_hint { RECOVERY_HINT } else { "" });
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
}

/// Escapes invalid UTF-8 and every character that could control a terminal or reorder its text.
fn printable(bytes: &[u8], keep_lines: bool) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' if keep_lines => text.push(character),
                '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' => text.extend(character.escape_unicode()),
                _ if character.is_control() => text.extend(character.escape_default()),
                _ => text.push(character),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workloads_name_their_default_store() {
        for (text, name) in
            [("Carts", "Carts"), ("Deployment/web", "deployment.web"), ("sts/db", "statefulset.db")]
        {
            assert_eq!(store_name(text).as_deref(), Ok(name));
        }
        assert!(store_name("a/b/c").is_err());
    }

    #[test]
    fn control_characters_and_invalid_bytes_are_escaped() {
        let value = ["é\x1b[2J\r\n\u{9b}\u{202e}".as_bytes(), b"\xff"].concat();
        assert_eq!(printable(&value, true), "é\\u{1b}[2J\\r\n\\u{9b}\\u{202e}\\xff");
        assert_eq!(printable(b"a\nb", false), "a\\nb");
    }
}
