//! The Ingress of `isopod run --host`, and its URLs.

use isopod_routes::annotations::{ACME, HTTP_LISTEN, HTTPS_LISTEN};
use isopod_routes::{CLASS, host};
use kube::Client;
use serde_json::{Value, json};

use crate::{client, output};

/// The flags that configure the Ingress.
#[derive(clap::Args, Clone)]
#[group(skip)]
pub(super) struct Flags {
    /// Serve the workload under this public host name, through an Ingress; repeatable
    #[arg(long, value_name = "NAME", value_parser = host_name)]
    host: Vec<String>,
    /// Serve the hosts over HTTPS, with a certificate from the cluster's ACME server
    #[arg(long, requires = "host")]
    acme: bool,
    /// Serve the hosts over HTTPS, with the certificate in this Secret [default with --acme: NAME-tls]
    #[arg(long, value_name = "SECRET", requires = "host")]
    tls_secret: Option<String>,
}

fn host_name(text: &str) -> Result<String, String> {
    host::check(text).map(|()| text.to_owned())
}

impl Flags {
    /// The Ingress for the Service `name`, if the flags request one.
    pub(super) fn ingress(&self, name: &str, has_service: bool) -> anyhow::Result<Option<Value>> {
        if self.host.is_empty() {
            return Ok(None);
        }
        anyhow::ensure!(
            has_service,
            "--host needs a Service: pass --port with the port that the workload listens on"
        );
        let backend = json!({ "service": { "name": name, "port": { "number": 80 } } });
        let http = json!({ "paths": [{ "path": "/", "pathType": "Prefix", "backend": backend }] });
        let rules: Vec<Value> = self.host.iter().map(|host| json!({ "host": host, "http": http })).collect();
        let mut ingress = json!({
            "apiVersion": "networking.k8s.io/v1",
            "kind": "Ingress",
            "metadata": { "name": name, "labels": { "app": name } },
            "spec": { "ingressClassName": CLASS, "rules": rules },
        });
        if self.acme {
            ingress["metadata"]["annotations"] = json!({ ACME: "true" });
        }
        if let Some(secret) = self.tls_secret.clone().or_else(|| self.acme.then(|| format!("{name}-tls"))) {
            ingress["spec"]["tls"] = json!([{ "hosts": self.host, "secretName": secret }]);
        }
        Ok(Some(ingress))
    }

    /// Prints the public URLs, with the port of a node's listener if the user may list nodes.
    pub(super) async fn print_urls(&self, client: &Client) -> anyhow::Result<()> {
        if self.host.is_empty() {
            return Ok(());
        }
        let (scheme, annotation, default) = match self.acme || self.tls_secret.is_some() {
            true => ("https", HTTPS_LISTEN, "443"),
            false => ("http", HTTP_LISTEN, "80"),
        };
        let nodes = client::list(client, "/api/v1/nodes").await;
        let mut addresses =
            nodes.iter().flatten().filter_map(|node| node["metadata"]["annotations"][annotation].as_str());
        let port = addresses.find_map(|address| address.rsplit(':').next());
        if port.is_none() && nodes.is_ok() {
            output::note(format_args!(
                "warning: no node serves the Ingress: start one with --{scheme}-listen"
            ));
        }
        let port = port.filter(|port| *port != default).map(|port| format!(":{port}")).unwrap_or_default();
        self.host
            .iter()
            .try_for_each(|host| output::line(format_args!("Public URL: {scheme}://{host}{port}/")))
    }
}
