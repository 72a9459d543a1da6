//! The application under test: the hello sample, or the user's manifests and artifacts.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use http::Uri;
use kube::Client;
use serde_json::{Value, json};

use crate::admin::demo;
use crate::artifact::Artifact;
use crate::manifest::{self, Manifest};
use crate::registry::{self, Reference};
use crate::source::Source;
use crate::{apply, client};

/// The namespace of objects that do not specify one.
pub(super) const DEFAULT_NAMESPACE: &str = "default";
/// The Service that the drill adds in front of the same pods, on a port that needs no privileges.
const SERVICE: &str = "isopod-drill";
pub(super) const PORT: u16 = 8080;
/// The name and the namespace of the application that scales to zero.
const SLEEPER: &str = "isopod-drill-sleeper";

/// The flags that select the application.
#[derive(clap::Args)]
#[group(skip)]
pub(super) struct Args {
    /// Drill these manifests instead of the sample: a file, a directory or -; repeatable
    #[arg(short, long, value_name = "FILE")]
    filename: Vec<PathBuf>,
    /// Push a .wasm file or a project before applying the manifests, as `isopod push` does; repeatable
    #[arg(long, value_name = "PATH[=IMAGE]", requires = "filename")]
    artifact: Vec<String>,
    /// URL to request, as http://SERVICE[.NAMESPACE][:PORT]/PATH [default: / of the manifests' only Service]
    #[arg(long, value_name = "URL", requires = "filename")]
    url: Option<Uri>,
}

pub(super) struct Application {
    pub(super) is_sample: bool,
    artifacts: Vec<(Artifact, Reference)>,
    manifests: Vec<Manifest>,
    pub(super) target: Target,
}

/// The target of the load generator's requests.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Target {
    pub(super) host: String,
    /// Includes the query string.
    pub(super) path: String,
    namespace: String,
    selector: Value,
    target_port: Value,
}

impl Application {
    /// Reads and checks everything, so that a mistake is reported before a cluster starts.
    pub(super) async fn load(args: &Args, nodes: u8) -> anyhow::Result<Application> {
        let (is_sample, mut artifacts) = (args.filename.is_empty(), Vec::new());
        let manifests = if is_sample {
            artifacts.push((Artifact::from_wasm(demo::COMPONENT.to_vec())?, Reference::parse(demo::IMAGE)?));
            manifest::parse(
                "the sample",
                &demo::MANIFESTS.replace("replicas: 3", &format!("replicas: {}", 2 * nodes)),
            )?
        } else {
            manifest::read(&args.filename)?
        };
        let target = Target::find(&manifests, args.url.as_ref())?;
        for argument in &args.artifact {
            let (path, image) = argument.rsplit_once('=').unwrap_or((argument.as_str(), ""));
            let source = Source::open(Path::new(path))?;
            let reference =
                Reference::parse(&if image.is_empty() { source.name() } else { image.to_owned() })?;
            artifacts.push((Box::pin(source.build()).await?, reference));
        }
        let application = Application { is_sample, artifacts, manifests, target };
        ensure!(
            application.workloads().next().is_some(),
            "the manifests have no Deployment or StatefulSet to drill"
        );
        Ok(application)
    }

    /// A copy of the sample, in a namespace of its own, that scales to zero after one idle second.
    pub(super) fn sleeper() -> anyhow::Result<Application> {
        let renamed = |text: &str| text.replace(demo::NAME, SLEEPER);
        let mut manifests = manifest::parse("the sleeping application", &renamed(demo::MANIFESTS))?;
        for deployment in manifests.iter_mut().filter(|manifest| manifest.kind == "Deployment") {
            deployment.object["spec"]["replicas"] = 1.into();
            deployment.object["metadata"]["annotations"] = json!({"isopod.dev/scale-to-zero-after": "1s"});
        }
        let artifact =
            (Artifact::from_wasm(demo::COMPONENT.to_vec())?, Reference::parse(&renamed(demo::IMAGE))?);
        let target = Target::find(&manifests, None)?;
        Ok(Application { is_sample: true, artifacts: vec![artifact], manifests, target })
    }

    /// The Deployments and StatefulSets.
    pub(super) fn workloads(&self) -> impl Iterator<Item = &Manifest> {
        self.manifests
            .iter()
            .filter(|manifest| matches!(manifest.kind.as_str(), "Deployment" | "StatefulSet"))
    }

    pub(super) async fn push(&self, client: &Client) -> anyhow::Result<()> {
        for (artifact, reference) in &self.artifacts {
            Box::pin(registry::push(client, artifact, reference)).await?;
        }
        Ok(())
    }

    /// Applies the manifests and the drill's own Service, and returns that Service's `spec`.
    pub(super) async fn apply(&self, client: &Client, service_type: &str) -> anyhow::Result<Value> {
        let Target { namespace, selector, target_port, .. } = &self.target;
        let service = json!({
            "apiVersion": "v1",
            "kind": "Service",
            "metadata": { "name": SERVICE, "namespace": namespace },
            "spec": { "type": service_type, "selector": selector, "ports": [{ "port": PORT, "targetPort": target_port }] },
        });
        let service = Manifest::new("the drill's Service".to_owned(), service)?;
        for manifest in self.manifests.iter().chain([&service]) {
            Box::pin(apply::one(client, DEFAULT_NAMESPACE, false, manifest)).await?;
        }
        let created =
            client::get(client, &format!("/api/v1/namespaces/{namespace}/services/{SERVICE}")).await?;
        Ok(created["spec"].clone())
    }
}

impl Target {
    fn find(manifests: &[Manifest], url: Option<&Uri>) -> anyhow::Result<Target> {
        let mut services: Vec<&Manifest> =
            manifests.iter().filter(|manifest| manifest.kind == "Service").collect();
        let host_of =
            |service: &Manifest| format!("{}.{}", service.name, service.namespace(DEFAULT_NAMESPACE));
        let known: Vec<String> = services.iter().map(|service| host_of(service)).collect();
        ensure!(!known.is_empty(), "the manifests have no Service to send requests to");
        let host = url.and_then(Uri::host).unwrap_or_default();
        if let Some(url) = url {
            ensure!(
                url.scheme_str() == Some("http"),
                "--url must begin with http://, as in http://{}/",
                known[0]
            );
            let mut labels = host.split('.');
            let (name, namespace) = (labels.next().unwrap_or_default(), labels.next());
            services.retain(|service| {
                service.name == name
                    && namespace.is_none_or(|namespace| service.namespace(DEFAULT_NAMESPACE) == namespace)
            });
        }
        let [service] = services[..] else {
            bail!(
                "--url must name one Service of the manifests, as in http://{}/; they have {}",
                known[0],
                known.join(", ")
            );
        };
        let spec = &service.object["spec"];
        ensure!(
            spec["selector"].is_object(),
            "Service {} has no selector, so it has no pods to drill",
            service.name
        );
        // The port of a URL under .localhost is that of `isopod dev`, not the Service's.
        let wanted = url.and_then(Uri::port_u16).filter(|_| !host.ends_with(".localhost"));
        let ports = spec["ports"].as_array().map(Vec::as_slice).unwrap_or_default();
        let port = ports.iter().find(|port| port["port"] == wanted.unwrap_or(80));
        let port = port.or(ports.first().filter(|_| wanted.is_none()));
        let port =
            port.with_context(|| format!("Service {} has no port {}", service.name, wanted.unwrap_or(80)))?;
        Ok(Target {
            host: url.and_then(Uri::authority).map_or_else(|| host_of(service), ToString::to_string),
            path: url.and_then(Uri::path_and_query).map_or("/", |path| path.as_str()).to_owned(),
            namespace: service.namespace(DEFAULT_NAMESPACE).to_owned(),
            selector: spec["selector"].clone(),
            target_port: port.get("targetPort").unwrap_or(&port["port"]).clone(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SERVICES: &str = "
{apiVersion: v1, kind: Service, metadata: {name: web, namespace: shop}, spec: {selector: {a: b}, ports: [{port: 81}, {port: 80, targetPort: http}]}}
---
{apiVersion: v1, kind: Service, metadata: {name: mail}, spec: {ports: [{port: 25}]}}";

    #[test]
    fn a_url_selects_a_service_and_its_port() {
        let manifests = manifest::parse("test", SERVICES).unwrap();
        for (url, expected) in [
            (Some("http://web/a?b"), "shop \"http\" /a?b"),
            (Some("http://web.shop.svc.cluster.local:81"), "shop 81 /"),
            (Some("http://web.shop.localhost:8080/"), "shop \"http\" /"),
            (Some("http://web:82/"), "Service web has no port 82"),
            (Some("http://web.other/"), "they have web.shop, mail.default"),
            (Some("https://web/"), "must begin with http://"),
            (Some("http://mail/"), "has no selector"),
            (None, "--url must name one Service"),
        ] {
            let found = match Target::find(&manifests, url.map(Uri::from_static).as_ref()) {
                Ok(target) => format!("{} {} {}", target.namespace, target.target_port, target.path),
                Err(error) => error.to_string(),
            };
            assert!(found.contains(expected), "{url:?}: {found}");
        }
    }
}
