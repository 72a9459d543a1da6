//! Turns kubeconfig files into a client configuration as kubectl does, where kube's own rules differ: lists of files,
//! token files and proxies.

use std::ffi::OsStr;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use isopod_tls::pem;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};

/// Merges the files of a `$KUBECONFIG` list. The first file that sets a value wins, and missing files are skipped.
pub(super) fn read_list(list: &OsStr) -> anyhow::Result<Kubeconfig> {
    let files: Vec<_> =
        std::env::split_paths(list).filter(|file| file.try_exists().unwrap_or(true)).collect();
    ensure!(!files.is_empty(), "no file in $KUBECONFIG exists: {}", list.display());
    files.iter().try_fold(Kubeconfig::default(), |merged, file| {
        let next = Kubeconfig::read_from(file).and_then(|mut next| {
            next.current_context.take_if(|name| name.is_empty());
            merged.merge(next)
        });
        next.with_context(|| format!("cannot read the kubeconfig {} in $KUBECONFIG", file.display()))
    })
}

/// The configuration of a context, or of the current one.
pub(super) async fn config(kubeconfig: Kubeconfig, context: Option<&str>) -> anyhow::Result<Config> {
    let options = KubeConfigOptions { context: context.map(str::to_owned), ..KubeConfigOptions::default() };
    let loaded = Config::from_custom_kubeconfig(kubeconfig.clone(), &options).await;
    let name = context.or(kubeconfig.current_context.as_deref());
    let context = kubeconfig.contexts.iter().find(|own| Some(own.name.as_str()) == name);
    let context = context.and_then(|own| own.context.clone()).unwrap_or_default();
    let cluster = kubeconfig.clusters.iter().find(|own| own.name == context.cluster);
    let cluster = cluster.and_then(|own| own.cluster.clone()).unwrap_or_default();
    let mut config = match loaded {
        // kube fails on proxy variables that kubectl accepts, or that do not apply to this server.
        Err(KubeconfigError::ParseNoProxy(_) | KubeconfigError::ParseProxyUrl(_)) => {
            let mut config = of_cluster(&cluster)?;
            let user = kubeconfig.auth_infos.iter().find(|own| Some(&own.name) == context.user.as_ref());
            config.auth_info = user.and_then(|own| own.auth_info.clone()).unwrap_or_default();
            if let Some(exec) = config.auth_info.exec.as_mut().filter(|exec| exec.provide_cluster_info) {
                exec.cluster = Some((&cluster).try_into()?);
            }
            config.default_namespace = context.namespace.unwrap_or(config.default_namespace);
            config
        }
        loaded => loaded?,
    };
    let server = &config.cluster_url;
    let proxies = isopod_http::proxies();
    let of_environment = proxies.select(
        server.scheme_str().unwrap_or("https"),
        server.host().unwrap_or_default(),
        server.port_u16(),
    );
    let proxy = cluster.proxy_url.as_deref().filter(|url| !url.is_empty()).or(of_environment);
    config.proxy_url = proxy.map(str::parse).transpose().context("proxy-url or HTTPS_PROXY is not a URL")?;
    if let Some(file) = config.auth_info.token_file.clone() {
        // The file wins over an inline token. kube would send its trailing newline; without one, kube rereads the file.
        match std::fs::read_to_string(&file) {
            Ok(token) => {
                config.auth_info.token = (token.trim() != token).then(|| token.trim().to_owned().into())
            }
            Err(_) if config.auth_info.token.is_some() => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read the tokenFile {file}")),
        }
    }
    Ok(config)
}

/// A configuration without a user and a proxy.
fn of_cluster(cluster: &kube::config::Cluster) -> anyhow::Result<Config> {
    let mut config = Config::new(cluster.server.as_deref().unwrap_or_default().parse()?);
    let authority = match (&cluster.certificate_authority_data, &cluster.certificate_authority) {
        (Some(data), _) => Some(base64::engine::general_purpose::STANDARD.decode(data)?),
        (None, file) => file.as_ref().map(std::fs::read).transpose()?,
    };
    let certificates =
        |text: Vec<u8>| pem::readable_certificates(text).iter().map(|der| der.to_vec()).collect();
    config.root_cert = authority.map(certificates);
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or(false);
    config.tls_server_name.clone_from(&cluster.tls_server_name);
    Ok(config)
}
