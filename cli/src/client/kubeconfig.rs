//! Turns kubeconfig files into a client configuration as kubectl does, where kube's own rules differ: lists of files,
//! credentials and proxies.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use isopod_tls::pem;
use kube::Config;
use kube::config::{AuthInfo, Cluster, KubeConfigOptions, Kubeconfig, KubeconfigError};
use serde_json::Value;

use crate::paths::{self, KUBECONFIG_FILE, SERVICE_DATA_DIR};

/// The file of `--kubeconfig`, else the existing ones of `$KUBECONFIG`, else the first default file that exists.
pub(super) fn find(flag: Option<&Path>) -> anyhow::Result<Vec<PathBuf>> {
    if let Some(file) = flag {
        return Ok(vec![file.to_owned()]);
    }
    let may_exist = |file: &PathBuf| file.try_exists().unwrap_or(true);
    if let Some(list) = std::env::var_os("KUBECONFIG").filter(|list| !list.is_empty()) {
        let files: Vec<_> = std::env::split_paths(&list).filter(may_exist).collect();
        ensure!(!files.is_empty(), "no file in $KUBECONFIG exists: {}", list.display());
        return Ok(files);
    }
    let defaults = [
        Some(paths::data_dir().join(KUBECONFIG_FILE)),
        std::env::home_dir().map(|home| home.join(".kube/config")),
        Some(Path::new(SERVICE_DATA_DIR).join(KUBECONFIG_FILE)),
    ];
    let file = defaults.into_iter().flatten().find(may_exist);
    Ok(vec![file.context("no cluster found: start one with `isopod dev`, or pass --kubeconfig")?])
}

/// Merges the files. The first one that sets a value wins.
pub(super) fn read(files: &[PathBuf]) -> anyhow::Result<Kubeconfig> {
    files.iter().try_fold(Kubeconfig::default(), |merged, file| {
        let next = Kubeconfig::read_from(file).and_then(|mut next| {
            next.current_context.take_if(|name| name.is_empty());
            merged.merge(next)
        });
        next.with_context(|| format!("cannot read the kubeconfig {}", file.display()))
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
    load_credentials(&mut config.auth_info)?;
    Ok(config)
}

/// Reads the user's certificate, key and token, because kube cannot handle byte order marks or a token's line ending.
fn load_credentials(user: &mut AuthInfo) -> anyhow::Result<()> {
    // Serializing is the only way that kube offers to read a secret field.
    let fields = serde_json::to_value(&*user)?;
    if let Some(text) = read_pem(&fields, "client-certificate")? {
        let is_old = pem::certificate(&text).is_ok_and(|der| pem::is_before_version_3(&der));
        ensure!(!is_old, "client-certificate {}", pem::NEEDS_VERSION_3);
        user.client_certificate_data = Some(STANDARD.encode(text));
    }
    if let Some(text) = read_pem(&fields, "client-key")? {
        let keys = isopod_tls::provider().key_provider;
        ensure!(
            pem::private_key(&text).is_ok_and(|key| keys.load_private_key(key).is_ok()),
            "client-key is not supported: use an unencrypted PEM key that is {}",
            pem::SUPPORTED_KEYS
        );
        user.client_key_data = Some(STANDARD.encode(text).into());
    }
    if let Some(file) = &user.token_file {
        // The file wins over an inline token. kube rereads a file that holds nothing but the token.
        match std::fs::read_to_string(file) {
            Ok(text) => {
                let token = text.trim_start_matches('\u{feff}').trim();
                user.token = (token != text).then(|| token.to_owned().into());
            }
            Err(_) if user.token.is_some() => {}
            Err(error) => return Err(error).with_context(|| format!("cannot read the tokenFile {file}")),
        }
    }
    Ok(())
}

/// The text in the field `NAME-data`, else in the file that the field `NAME` names.
fn read_pem(fields: &Value, name: &str) -> anyhow::Result<Option<String>> {
    let bytes = match (fields[format!("{name}-data")].as_str(), fields[name].as_str()) {
        (Some(data), _) => STANDARD.decode(data).with_context(|| format!("{name}-data is not base64"))?,
        (None, Some(file)) => {
            std::fs::read(file).with_context(|| format!("cannot read the {name} {file}"))?
        }
        (None, None) => return Ok(None),
    };
    Ok(Some(pem::normalize(&bytes)))
}

/// A configuration without a user and a proxy.
fn of_cluster(cluster: &Cluster) -> anyhow::Result<Config> {
    let mut config = Config::new(cluster.server.as_deref().unwrap_or_default().parse()?);
    let authority = read_pem(&serde_json::to_value(cluster)?, "certificate-authority")?;
    config.root_cert =
        authority.map(|text| pem::readable_certificates(text).iter().map(|der| der.to_vec()).collect());
    config.accept_invalid_certs = cluster.insecure_skip_tls_verify.unwrap_or(false);
    config.tls_server_name.clone_from(&cluster.tls_server_name);
    Ok(config)
}
