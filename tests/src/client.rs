//! A `kube` client for one member, without the retries that would hide the member's response.

use std::path::Path;
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use kube::{Client, Config};

/// A killed member refuses connections immediately; a paused one does not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// Creates a client from the kubeconfig. Call it in the runtime that the client is used in.
pub async fn client(kubeconfig: &Path) -> Client {
    build(config(kubeconfig).await)
}

/// Like [`client()`], but impersonates `user`, which an administrator may do.
pub async fn client_as(kubeconfig: &Path, user: &str) -> Client {
    let mut config = config(kubeconfig).await;
    config.auth_info.impersonate = Some(user.to_owned());
    build(config)
}

async fn config(kubeconfig: &Path) -> Config {
    let read = Kubeconfig::read_from(kubeconfig).expect("the kubeconfig can be read");
    let config = Config::from_custom_kubeconfig(read, &KubeConfigOptions::default()).await;
    let mut config = config.expect("the kubeconfig names a cluster and a user");
    config.default_retry = false;
    config.proxy_url = None;
    config.connect_timeout = Some(CONNECT_TIMEOUT);
    config
}

fn build(config: Config) -> Client {
    Client::try_from(config).expect("a client can be made of the kubeconfig")
}
