//! `isopod why URL`: follows a GET request from a node's listener to a pod, with the routing table that nodes compile.

use anyhow::Context as _;
use http::{HeaderMap, Method, Uri};
use isopod_routes::annotations::{HTTP_LISTEN, HTTPS_LISTEN};
use isopod_routes::rule::{Backend, Port, Rule};
use isopod_routes::{
    CLASS, CONTROLLER, Compiled, Document, Id, Kind, Miss, Query, Router, certificate, host,
};
use isopod_spec::core::service::expects_tls;
use isopod_spec::decode::from_json;
use isopod_spec::networking::ingress_class::DEFAULT_CLASS;
use kube::Client;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::client;

/// The explanation, in the order in which a request passes through the components.
pub(super) async fn sentences(client: &Client, namespace: &str, url: &str) -> anyhow::Result<Vec<String>> {
    let invalid = || format!("{url:?} is not a URL such as https://shop.example.com/cart");
    let uri: Uri = url.parse().with_context(invalid)?;
    let https = uri.scheme_str() == Some("https");
    let authority = uri.authority().filter(|_| https || uri.scheme_str() == Some("http"));
    let (host, _) = authority.and_then(|authority| host::split(authority.as_str())).with_context(invalid)?;
    let mut lines = Vec::new();
    let (router, named) = read(client, namespace, &host, &mut lines).await?;
    let (headers, method) = (HeaderMap::new(), Method::GET);
    let query = Query {
        host: &host,
        https,
        method: &method,
        path: uri.path(),
        query: uri.query().unwrap_or_default(),
        headers: &headers,
    };
    let found = router.table().find(&query);
    if let (Err(Miss::UnknownHost), Some(id)) = (&found, local_service(&host)) {
        lines.push(format!("No route names {host}; an --ingress address sends it to {id}."));
        lines.extend(Box::pin(service(client, &id, None)).await?);
        return Ok(lines);
    }
    lines.extend(listeners(client, https).await);
    if https && !matches!(found, Err(Miss::UnknownHost)) {
        lines.push(tls(client, router.table().certificates(&host), &host).await);
    }
    let mut served = None;
    match found {
        Err(Miss::BadPath(why)) => lines.push(format!("It stops here with status 400: the path {why}.")),
        Err(Miss::UnknownHost) => {
            lines.push(format!("It stops here: no served Ingress or HTTPRoute names the host {host}."))
        }
        Err(Miss::NoRule) => {
            lines.push(format!("It stops here with status 404: no rule of {host} matches {}.", uri.path()))
        }
        Ok(found) => {
            lines.push(format!("It matches {}: {}.", found.rule.source, found.rule.matcher));
            lines.extend(
                found.requires_https.then(|| "Nodes with an HTTPS listener redirect it to HTTPS.".to_owned()),
            );
            let compiled = router.compiled(&found.rule.source).expect("a rule has a compiled source");
            lines.extend(Box::pin(action(client, compiled, found.rule, uri.path())).await?);
            served = Some(found.rule.source.clone()).filter(|source| !named.contains(source));
        }
    }
    lines.extend(named.iter().chain(&served).flat_map(|id| problems(&router, id)));
    Ok(lines)
}

/// The router, built from all objects that the user may read, and the objects that name the host.
async fn read(
    client: &Client,
    namespace: &str,
    host: &str,
    lines: &mut Vec<String>,
) -> anyhow::Result<(Router, Vec<Id>)> {
    let (mut router, mut named, mut is_partial) = (Router::default(), Vec::new(), false);
    for kind in Kind::WATCHED {
        let objects = match client::list(client, &kind.collection(None)).await {
            Err(error) if is_forbidden(&error) => {
                is_partial = true;
                own_objects(client, namespace, kind).await
            }
            Err(error) if client::is_not_found(&error) => Vec::new(),
            listed => listed?,
        };
        for document in objects.iter().filter_map(|object| Document::deserialize(object).ok()) {
            let id = Id::of(kind, &document.metadata);
            router.set(&id, Some(&document));
            named.extend(isopod_routes::claimed_at::names(kind, &document.spec, host).then_some(id));
        }
    }
    router.compile();
    lines.extend(is_partial.then(|| {
        format!(
            "You may not list all routes and Gateways; only those in namespace {namespace} are considered."
        )
    }));
    Ok((router, named))
}

/// The objects of a kind that are visible to a user who is confined to a namespace.
async fn own_objects(client: &Client, namespace: &str, kind: Kind) -> Vec<Value> {
    match kind {
        Kind::IngressClass | Kind::GatewayClass => vec![json!({
            "metadata": { "name": CLASS, "annotations": { DEFAULT_CLASS: "true" } },
            "spec": { "controller": CONTROLLER, "controllerName": CONTROLLER },
        })],
        Kind::Namespace => {
            client::get(client, &format!("/api/v1/namespaces/{namespace}")).await.into_iter().collect()
        }
        _ => client::list(client, &kind.collection(Some(namespace))).await.unwrap_or_default(),
    }
}

fn is_forbidden(error: &anyhow::Error) -> bool {
    matches!(error.downcast_ref(), Some(kube::Error::Api(status)) if status.code == 403)
}

/// The Service of `[PORT.]SERVICE.NAMESPACE.localhost`.
fn local_service(host: &str) -> Option<Id> {
    let mut labels = host.strip_suffix(".localhost")?.rsplit('.');
    let (namespace, name) = (labels.next()?, labels.next()?);
    Some(Id::new(Kind::Service, namespace, name))
}

/// `None` if the user may not list nodes.
async fn listeners(client: &Client, https: bool) -> Option<String> {
    let (annotation, flag) =
        if https { (HTTPS_LISTEN, "--https-listen") } else { (HTTP_LISTEN, "--http-listen") };
    let nodes = client::list(client, "/api/v1/nodes").await.ok()?;
    let listener = |node: &Value| {
        let metadata = &node["metadata"];
        Some(format!(
            "node/{} at {}",
            metadata["name"].as_str()?,
            metadata["annotations"][annotation].as_str()?
        ))
    };
    let found: Vec<String> = nodes.iter().filter_map(listener).take(8).collect();
    Some(match found.is_empty() {
        true => format!("It stops before any route: no node was started with {flag}."),
        false => format!("The request can enter through {}.", found.join(", ")),
    })
}

async fn tls(client: &Client, secrets: &[Id], host: &str) -> String {
    let mut verdict =
        format!("It stops at the TLS handshake: no Ingress or Gateway names a certificate for {host}.");
    for id in secrets {
        let Ok(found) = client::find(client, &path(id)).await else {
            return format!("TLS uses {id}, which you may not read.");
        };
        let secret = found.and_then(|secret| from_json(secret.to_string().as_bytes()).ok());
        verdict = match secret.as_ref().map(certificate::load) {
            None => format!("It stops at the TLS handshake: {id} does not exist."),
            Some(Err(why)) => format!(
                "It stops at the TLS handshake unless a node has an earlier certificate: {id} cannot be used: {why}."
            ),
            Some(Ok(loaded)) if certificate::covers(&loaded, host) => return format!("TLS uses {id}."),
            Some(Ok(_)) => format!("Clients will reject the certificate: {id} is not valid for {host}."),
        };
    }
    verdict
}

async fn action(
    client: &Client,
    compiled: &Compiled,
    rule: &Rule,
    path: &str,
) -> anyhow::Result<Vec<String>> {
    if compiled.refusal.is_some() {
        return Ok(vec!["It stops here with status 503: the route is closed.".to_owned()]);
    }
    if let Some(redirect) = rule.action.redirect {
        return Ok(vec![format!("The rule responds with a redirect, status {}.", redirect.status.as_u16())]);
    }
    let mut lines =
        Vec::from_iter(rule.rewritten_path(path).map(|path| format!("Its path is rewritten to {path}.")));
    let total: u64 = rule.action.backends.iter().map(|weighted| u64::from(weighted.weight)).sum();
    if total == 0 {
        lines.push("It stops here with status 500: the rule has no backend.".to_owned());
    }
    for weighted in rule.action.backends.iter().filter(|weighted| weighted.weight > 0) {
        let share = match u64::from(weighted.weight) {
            weight if weight == total => "It".to_owned(),
            weight => format!("A share of {weight} in {total}"),
        };
        match weighted.backend.as_ref().filter(|backend| compiled.backends.contains(backend)) {
            None => lines.push(format!("{share} stops here with status 500: the backend is invalid.")),
            Some(Backend { service: id, port }) => {
                lines.push(format!("{share} goes to port {port} of {id}."));
                lines.extend(Box::pin(service(client, id, Some(port))).await?);
            }
        }
    }
    Ok(lines)
}

async fn service(client: &Client, id: &Id, port: Option<&Port>) -> anyhow::Result<Vec<String>> {
    let service = match client::find(client, &path(id)).await {
        Ok(Some(service)) => service,
        Ok(None) => return Ok(vec![format!("It stops here: {id} does not exist.")]),
        Err(error) if is_forbidden(&error) => return Ok(vec![format!("You may not read {id}.")]),
        Err(error) => return Err(error),
    };
    if let Some(port) = port {
        let found = isopod_explain::items(&service["spec"]["ports"]).iter().find(|own| match port {
            Port::Number(number) => own["port"] == *number,
            Port::Name(name) => own["name"] == **name,
        });
        let Some(found) = found else { return Ok(vec![format!("It stops here: {id} has no port {port}.")]) };
        if let Some(protocol) = found["appProtocol"].as_str().filter(|protocol| expects_tls(protocol)) {
            let why = "and TLS to backends is not supported";
            return Ok(vec![format!(
                "It stops here with status 503: the port has appProtocol {protocol}, {why}."
            )]);
        }
    }
    super::sentences(client, id.namespace(), &format!("service/{}", id.name())).await
}

fn path(id: &Id) -> String {
    format!("{}/{}", id.kind().collection(Some(id.namespace())), id.name())
}

fn problems(router: &Router, id: &Id) -> Vec<String> {
    let Some(compiled) = router.compiled(id) else {
        return vec![format!("{id} names the host, but its class is not served by Isopod.")];
    };
    let conflicts = router.conflicts(id);
    compiled.all_problems().chain(&conflicts).map(|problem| format!("{id}: {}.", problem.message)).collect()
}
