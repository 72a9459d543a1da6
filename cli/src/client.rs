//! Connects to the cluster from a kubeconfig, and sends requests for objects of any kind.

mod kubeconfig;

use std::path::PathBuf;

use anyhow::{Context as _, bail};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use http::header::WARNING;
use http::{Request, StatusCode, request};
use http_body_util::BodyExt as _;
use isopod_spec::decode::from_json;
use isopod_spec::resource::Resource;
use kube::client::ClientBuilder;
use kube::config::{Kubeconfig, KubeconfigError};
use kube::core::Status;
use kube::{Client, Config};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tower::BoxError;
use tower::util::MapErrLayer;

use crate::kinds::{Kind, escape};
use crate::{output, paths};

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
}

impl Connection {
    /// Connects to the cluster of this kubeconfig.
    #[cfg(all(feature = "server", target_os = "linux"))]
    pub(crate) fn at(kubeconfig: &std::path::Path) -> Connection {
        Connection { kubeconfig: Some(kubeconfig.to_owned()), context: None }
    }

    /// A client whose default namespace is the context's.
    pub(crate) async fn client(&self) -> anyhow::Result<Client> {
        connect(self.config().await?)
    }

    /// The cluster's address and CA, and the user's credentials.
    pub(crate) async fn config(&self) -> anyhow::Result<Config> {
        let (read, origin) = self.read()?;
        let config = Box::pin(kubeconfig::config(read, self.context.as_deref())).await;
        config.with_context(|| format!("cannot use the kubeconfig {origin}"))
    }

    fn read(&self) -> anyhow::Result<(Kubeconfig, String)> {
        if let Some(file) = &self.kubeconfig {
            let read = Kubeconfig::read_from(file)
                .with_context(|| format!("cannot read the kubeconfig {}", file.display()))?;
            return Ok((read, file.display().to_string()));
        }
        if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
            return Ok((kubeconfig::read_list(&list)?, "in $KUBECONFIG".into()));
        }
        let own = paths::data_dir().join(paths::KUBECONFIG_FILE);
        if own.exists() {
            let read =
                Kubeconfig::read_from(&own).with_context(|| format!("cannot read {}", own.display()))?;
            return Ok((read, own.display().to_string()));
        }
        let service = std::path::Path::new(paths::SERVICE_DATA_DIR).join(paths::KUBECONFIG_FILE);
        let read =
            Kubeconfig::read().map(|read| (read, "~/.kube/config".into())).or_else(|error| match &error {
                KubeconfigError::ReadConfig(cause, _) if cause.kind() == std::io::ErrorKind::NotFound => {
                    Kubeconfig::read_from(&service)
                        .map(|read| (read, service.display().to_string()))
                        .or(Err(error))
                }
                _ => Err(error),
            });
        read.context("no cluster found: start one with `isopod dev`, or pass --kubeconfig")
    }
}

/// A client whose connection errors name the server and the proxy.
pub(crate) fn connect(config: Config) -> anyhow::Result<Client> {
    let proxy = config.proxy_url.as_ref().and_then(|url| url.authority()?.as_str().rsplit('@').next());
    let proxy = proxy.map(|proxy| format!(" through the proxy {proxy}")).unwrap_or_default();
    let failed =
        format!("the request to {}{proxy} failed", config.cluster_url.to_string().trim_end_matches('/'));
    let explain =
        move |error: BoxError| -> BoxError { anyhow::Error::from_boxed(error).context(failed).into() };
    let builder = ClientBuilder::try_from(config).context("cannot create an API client")?;
    Ok(builder.with_layer(&MapErrLayer::new(explain)).build())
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
