//! Connects to the cluster from a kubeconfig, and sends requests for objects of any kind.

mod kubeconfig;
mod not_running;

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use http::header::WARNING;
use http::{Request, StatusCode, request};
use http_body_util::BodyExt as _;
use isopod_spec::decode::from_json;
use isopod_spec::resource::Resource;
use kube::client::ClientBuilder;
use kube::core::Status;
use kube::{Client, Config};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tower::BoxError;
use tower::util::MapErrLayer;

pub(crate) use self::not_running::NotRunning;
use crate::kinds::{Kind, escape};
use crate::output;

/// Flags that select the cluster.
#[derive(clap::Args, Clone, Default)]
pub(crate) struct Connection {
    /// Kubeconfig file [default: $KUBECONFIG, else that of `isopod dev` on this machine, else ~/.kube/config, else that of
    /// the isopod-server service]
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) kubeconfig: Option<PathBuf>,
    /// Kubeconfig context to use
    #[arg(long, value_name = "NAME", global = true)]
    pub(crate) context: Option<String>,
    /// Whether this process has started the cluster, so that the user cannot.
    #[arg(skip)]
    is_own: bool,
}

impl Connection {
    /// Connects to a cluster that this process has started.
    #[cfg(all(feature = "server", target_os = "linux"))]
    pub(crate) fn at(kubeconfig: &std::path::Path) -> Connection {
        Connection { kubeconfig: Some(kubeconfig.to_owned()), context: None, is_own: true }
    }

    /// A client whose default namespace is the context's.
    pub(crate) async fn client(&self) -> anyhow::Result<Client> {
        self.connect(self.config().await?)
    }

    /// The cluster's address and CA, and the user's credentials.
    pub(crate) async fn config(&self) -> anyhow::Result<Config> {
        let files = kubeconfig::find(self.kubeconfig.as_deref())?;
        let config = Box::pin(kubeconfig::config(kubeconfig::read(&files)?, self.context.as_deref())).await;
        let names: Vec<_> = files.iter().map(|file| file.to_string_lossy()).collect();
        config.with_context(|| format!("cannot use the kubeconfig {}", names.join(":")))
    }

    /// A client whose connection errors name the server and the proxy, or say how to start a local cluster.
    pub(crate) fn connect(&self, config: Config) -> anyhow::Result<Client> {
        let proxy = config.proxy_url.as_ref().and_then(|url| url.authority()?.as_str().rsplit('@').next());
        let not_running = NotRunning::of(&kubeconfig::find(self.kubeconfig.as_deref())?, &config.cluster_url);
        let not_running = not_running.filter(|_| proxy.is_none() && !self.is_own);
        let proxy = proxy.map(|proxy| format!(" through the proxy {proxy}")).unwrap_or_default();
        let failed =
            format!("the request to {}{proxy} failed", config.cluster_url.to_string().trim_end_matches('/'));
        let explain = move |error: BoxError| -> BoxError {
            let error = anyhow::Error::from_boxed(error);
            match not_running {
                Some(not_running) if not_running::is_refused(&error) => Box::new(not_running),
                _ => error.context(failed).into(),
            }
        };
        let builder = ClientBuilder::try_from(config).context("cannot create an API client")?;
        Ok(builder.with_layer(&MapErrLayer::new(explain)).build())
    }
}

/// The object at an API path.
pub(crate) async fn get(client: &Client, path: &str) -> anyhow::Result<Value> {
    Ok(client.request(Request::get(path).body(Vec::new())?).await?)
}

/// The object at an API path, or `None` if there is none.
pub(crate) async fn find(client: &Client, path: &str) -> anyhow::Result<Option<Value>> {
    match get(client, path).await {
        Err(error) if is_not_found(&error) => Ok(None),
        found => found.map(Some),
    }
}

/// The items of the collection at an API path.
pub(crate) async fn list(client: &Client, path: &str) -> anyhow::Result<Vec<Value>> {
    match get(client, path).await?.get_mut("items").map(Value::take) {
        Some(Value::Array(items)) => Ok(items),
        _ => Ok(Vec::new()),
    }
}

/// The objects that match a label selector. kube's `Api::list` would add another decoder for the type to the binary.
pub(crate) async fn select<T: Resource + DeserializeOwned>(
    client: &Client,
    namespace: Option<&str>,
    selector: &str,
) -> anyhow::Result<Vec<T>> {
    let path = format!("{}?labelSelector={}", Kind::of::<T>().collection(namespace), escape(selector));
    let items = list(client, &path).await?;
    items
        .iter()
        .map(|item| from_json(item.to_string().as_bytes()).context("cannot decode an object"))
        .collect()
}

/// Waits until the object `name` of the collection at an API path meets a condition.
pub(crate) async fn wait(
    client: &Client,
    collection: &str,
    name: &str,
    is_met: fn(&Value) -> bool,
) -> anyhow::Result<()> {
    // A watch without a resourceVersion begins with the current state.
    let path = format!("{collection}?watch=true&fieldSelector=metadata.name%3D{}", escape(name));
    let mut lines = Box::pin(client.request_stream(Request::get(path).body(Vec::new())?).await?).lines();
    while let Some(line) = lines.try_next().await? {
        let event: Value = serde_json::from_str(&line).context("a watch event is not JSON")?;
        if event["type"] != "DELETED" && is_met(&event["object"]) {
            return Ok(());
        }
    }
    bail!("the server ended the watch")
}

/// Sends a request with a JSON body and returns the response. Its warnings, which kube ignores, go to
/// standard error.
pub(crate) async fn write(client: &Client, request: request::Builder, body: &Value) -> anyhow::Result<Value> {
    let (head, response) = client.send(request.body(serde_json::to_vec(body)?.into())?).await?.into_parts();
    for warning in head.headers.get_all(WARNING) {
        // `299 - "text"` (RFC 7234 §5.5), whose quotes and backslashes are escaped as in JSON.
        let warning = String::from_utf8_lossy(warning.as_bytes());
        let text = warning.find('"').and_then(|at| serde_json::from_str::<String>(&warning[at..]).ok());
        output::note(format_args!("warning: {}", text.as_deref().unwrap_or(&warning)));
    }
    let response = response.collect().await?.to_bytes();
    if head.status.is_success() {
        return serde_json::from_slice(&response).context("the API's response is not JSON");
    }
    let status = serde_json::from_slice(&response)
        .unwrap_or_else(|_| Status::failure(&head.status.to_string(), "").with_code(head.status.as_u16()));
    Err(kube::Error::Api(status.boxed()).into())
}

/// Whether the error is the API's 404.
pub(crate) fn is_not_found(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == StatusCode::NOT_FOUND)
}
