//! `isopod get`: prints objects as server-side tables, JSON or YAML.

mod images;

use std::io::Write as _;
use std::time::Duration;

use anyhow::{Context as _, bail};
use futures::{AsyncBufReadExt as _, StreamExt as _};
use http::Request;
use kube::Client;
use serde_json::{Value, json};

use crate::client::Connection;
use crate::kinds::escape;
use crate::output::{self, Stdout, align};
use crate::target::{self, Scope, Target};

/// The Accept header that requests a Table.
const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json";
/// The delay before resuming a watch that the server closed.
const REWATCH_PAUSE: Duration = Duration::from_millis(200);

/// Arguments of `get`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// KIND[,KIND…], KIND NAME…, KIND/NAME…, "all", or "images" for the cluster's registry
    #[arg(required = true, value_name = "OBJECT")]
    objects: Vec<String>,
    #[command(flatten)]
    scope: Scope,
    /// List across all namespaces
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    all_namespaces: bool,
    /// Label selector, e.g. app=web,tier!=cache
    #[arg(short = 'l', long, value_name = "SELECTOR")]
    selector: Option<String>,
    /// Field selector, e.g. status.phase=Running
    #[arg(long, value_name = "SELECTOR")]
    field_selector: Option<String>,
    /// Output format
    #[arg(short, long, value_enum, default_value_t = Output::Table)]
    output: Output,
    /// Omit the column headers
    #[arg(long)]
    no_headers: bool,
    /// Keep printing changes until interrupted
    #[arg(short, long)]
    watch: bool,
    #[command(flatten)]
    connection: Connection,
}

/// Values of `--output`.
#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    /// The default columns
    Table,
    /// All columns
    Wide,
    /// KIND/NAME, one per line
    Name,
    /// The objects as JSON
    Json,
    /// The objects as YAML
    Yaml,
}

/// Prints the objects.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = args.connection.client().await?;
    let targets = match target::parse(&client, &args.objects).await {
        // A custom resource of that name takes precedence.
        Err(_) if args.objects == ["images"] => return images::list(&client, &args).await,
        targets => targets?,
    };
    let is_named = targets.iter().any(|target| !target.names.is_empty());
    if is_named && (args.all_namespaces || args.selector.is_some() || args.field_selector.is_some()) {
        bail!("names cannot be combined with -A or a selector");
    }
    let one = targets.first().filter(|target| targets.len() == 1 && target.names.len() <= 1);
    if args.watch && one.is_none() {
        bail!("--watch takes one kind or one object");
    }
    let mut printer =
        Printer { args: &args, with_kinds: targets.len() > 1, widths: Vec::new(), is_empty: true };
    let (mut objects, mut revision) = (Vec::new(), String::new());
    for target in &targets {
        let mut responses = Vec::new();
        for path in paths(&args, &client, target) {
            let response: Value = client.request(request(&args, &path)?).await?;
            revision = revision_of(&response).to_owned();
            responses.push(response);
        }
        match args.output {
            Output::Json | Output::Yaml => {
                objects.extend(responses.into_iter().flat_map(|all| items(target, all)))
            }
            _ => printer.table(target, &responses)?,
        }
    }
    match args.output {
        Output::Json | Output::Yaml if args.watch || (is_named && one.is_some()) => {
            objects.iter().try_for_each(|object| printer.object(object))?;
        }
        Output::Json | Output::Yaml => {
            printer.object(&json!({ "apiVersion": "v1", "kind": "List", "items": objects }))?
        }
        _ if printer.is_empty && !args.watch => output::note("No resources found"),
        _ => {}
    }
    match one {
        Some(target) if args.watch && !output::is_closed() => {
            watch(&mut printer, &client, target, revision).await
        }
        _ => Ok(()),
    }
}

/// One path for each name, or one for the whole collection. A watched name uses a field selector,
/// because the list's revision is current however old the object is.
fn paths(args: &Args, client: &Client, target: &Target) -> Vec<String> {
    let namespace = args.scope.resolve(client);
    if !target.names.is_empty() && !args.watch {
        return target.names.iter().map(|name| target.kind.object(namespace, name)).collect();
    }
    let by_name = target.names.first().map(|name| format!("metadata.name={name}"));
    let fields = by_name.as_deref().or(args.field_selector.as_deref());
    let [labels, fields] = [args.selector.as_deref(), fields].map(|text| escape(text.unwrap_or_default()));
    let collection = target.kind.collection((!args.all_namespaces).then_some(namespace));
    vec![format!("{collection}?labelSelector={labels}&fieldSelector={fields}")]
}

fn request(args: &Args, path: &str) -> http::Result<Request<Vec<u8>>> {
    let accept = if matches!(args.output, Output::Json | Output::Yaml) { "application/json" } else { TABLE };
    Request::get(path).header("Accept", accept).body(Vec::new())
}

fn revision_of(response: &Value) -> &str {
    response["metadata"]["resourceVersion"].as_str().unwrap_or_default()
}

/// The object of a response, or the items of its list with their kind filled in.
fn items(target: &Target, mut response: Value) -> Vec<Value> {
    if response["kind"] == target.kind.kind {
        return vec![response];
    }
    let Some(Value::Array(mut items)) = response.get_mut("items").map(Value::take) else { return Vec::new() };
    for item in items.iter_mut().filter(|item| item.is_object()) {
        item["apiVersion"] = target.kind.api_version.as_str().into();
        item["kind"] = target.kind.kind.as_str().into();
    }
    items
}

/// Prints every change after `revision`. Resumes the watch whenever the server closes it.
async fn watch(
    printer: &mut Printer<'_>,
    client: &Client,
    target: &Target,
    mut revision: String,
) -> anyhow::Result<()> {
    let args = printer.args;
    let path = paths(args, client, target).concat();
    loop {
        let path = format!("{path}&watch=1&allowWatchBookmarks=true&resourceVersion={revision}");
        let mut lines = std::pin::pin!(client.request_stream(request(args, &path)?).await?.lines());
        while let Some(line) = lines.next().await {
            let line = line.context("the watch was interrupted")?;
            let event: Value = serde_json::from_str(&line).context("a watch event is not JSON")?;
            let object = &event["object"];
            match (event["type"].as_str(), args.output) {
                (Some("ERROR"), _) => bail!("the watch ended: {}", text(&object["message"])),
                (Some("BOOKMARK"), _) => {}
                (_, Output::Json | Output::Yaml) => printer.object(object)?,
                _ => printer.rows(target, std::slice::from_ref(object))?,
            }
            if output::is_closed() {
                return Ok(());
            }
            revision_of(object).clone_into(&mut revision);
        }
        tokio::time::sleep(REWATCH_PAUSE).await;
    }
}

/// Prints objects and tables, keeping columns aligned across watch events.
struct Printer<'a> {
    args: &'a Args,
    /// Whether names are printed as KIND/NAME, because there are several kinds.
    with_kinds: bool,
    /// Column widths of the current table; empty before its first row.
    widths: Vec<usize>,
    is_empty: bool,
}

impl Printer<'_> {
    fn object(&self, object: &Value) -> anyhow::Result<()> {
        match self.args.output {
            Output::Yaml => write!(Stdout, "---\n{}", serde_saphyr::to_string(object)?)?,
            _ => writeln!(Stdout, "{}", output::json(object))?,
        }
        Ok(())
    }

    /// Begins a table with the rows of the server's `tables`, which are of one kind.
    fn table(&mut self, target: &Target, tables: &[Value]) -> anyhow::Result<()> {
        self.widths.clear();
        self.rows(target, tables)
    }

    /// Adds rows to the current table. The header is printed with the first row.
    fn rows(&mut self, target: &Target, tables: &[Value]) -> anyhow::Result<()> {
        let Some(first) = tables.iter().find(|table| !array(&table["rows"]).is_empty()) else {
            return Ok(());
        };
        let rows = tables.iter().flat_map(|table| array(&table["rows"]));
        let prefix = format!("{}/", target.kind.singular);
        let mut out = Stdout;
        let was_empty = std::mem::take(&mut self.is_empty);
        if self.args.output == Output::Name {
            for row in rows {
                writeln!(out, "{prefix}{}", text(&row["object"]["metadata"]["name"]))?;
            }
            return Ok(());
        }
        let layout = Layout {
            wide: self.args.output == Output::Wide,
            with_namespace: self.args.all_namespaces && target.kind.namespaced,
            name_prefix: if self.with_kinds { &prefix } else { "" },
        };
        let mut lines = layout.cells(array(&first["columnDefinitions"]), rows);
        if !self.widths.is_empty() || self.args.no_headers {
            lines.remove(0);
        } else if !was_empty {
            writeln!(out)?;
        }
        for line in align(&lines, &mut self.widths) {
            writeln!(out, "{line}")?;
        }
        Ok(())
    }
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

fn text(cell: &Value) -> String {
    match cell {
        Value::String(text) => output::escape(text, &[]),
        Value::Null => "<none>".to_owned(),
        other => other.to_string(),
    }
}

/// Which cells a table has.
struct Layout<'a> {
    wide: bool,
    with_namespace: bool,
    name_prefix: &'a str,
}

impl Layout<'_> {
    /// The header and the rows as text.
    fn cells<'v>(&self, columns: &[Value], rows: impl Iterator<Item = &'v Value>) -> Vec<Vec<String>> {
        let is_shown =
            |(_, column): &(usize, &Value)| self.wide || column["priority"].as_i64().unwrap_or(0) == 0;
        let shown = || columns.iter().enumerate().filter(is_shown);
        let header = shown().map(|(_, column)| text(&column["name"]).to_uppercase());
        let header = self.with_namespace.then(|| "NAMESPACE".to_owned()).into_iter().chain(header).collect();
        let body = rows.map(|row| {
            let namespace = self.with_namespace.then(|| text(&row["object"]["metadata"]["namespace"]));
            let cells = shown().map(|(index, column)| {
                let prefix = if column["format"] == "name" { self.name_prefix } else { "" };
                format!("{prefix}{}", text(&row["cells"][index]))
            });
            namespace.into_iter().chain(cells).collect()
        });
        std::iter::once(header).chain(body).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tables_drop_wide_columns_and_line_up() {
        let columns = [
            json!({ "name": "Name", "format": "name" }),
            json!({ "name": "Age", "priority": 0 }),
            json!({ "name": "IP", "priority": 1 }),
        ];
        let rows = [
            json!({ "cells": ["a-long-name", "5s", "127.0.0.1"], "object": { "metadata": { "namespace": "x" } } }),
            json!({ "cells": ["b", 3, null], "object": { "metadata": { "namespace": "yy" } } }),
        ];
        let lines = |wide, with_namespace, name_prefix| {
            align(&Layout { wide, with_namespace, name_prefix }.cells(&columns, rows.iter()), &mut Vec::new())
        };
        assert_eq!(lines(false, false, ""), ["NAME          AGE", "a-long-name   5s", "b             3"]);
        assert_eq!(lines(false, true, "pod/")[1], "x           pod/a-long-name   5s");
        assert_eq!(lines(true, false, "")[2], "b             3     <none>");
    }
}
