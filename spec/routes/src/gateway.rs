//! Compiles a Gateway. All Gateways share the nodes' listeners, so a Gateway opens no port.

use std::sync::Arc;

use isopod_spec::core::service::balancer::asks_for_internal;
use isopod_spec::selector::Selector;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::LabelSelector;
use serde::Deserialize;
use serde_json::Value;

use crate::claim::{Claim, Compiled, ListenerState, Problem};
use crate::claimed_at::Ages;
use crate::context::Context;
use crate::object::{Document, GATEWAY_GROUP, Id, Kind, items};
use crate::{annotations, host};

/// The listeners of one Gateway that overlap an older one's, by name.
pub(crate) type Overlaps = Vec<(Arc<str>, Problem)>;

pub(crate) struct Gateway {
    pub(crate) id: Id,
    pub(crate) class: String,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) ages: Ages,
    pub(crate) refusal: Option<Problem>,
    /// Kept up to date by the router.
    pub(crate) overlaps: Overlaps,
    ignored: Vec<Problem>,
    acme: bool,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Listener {
    pub(crate) name: Arc<str>,
    pub(crate) port: u16,
    hostname: Option<String>,
    protocol: String,
    #[serde(default)]
    tls: Value,
    #[serde(default)]
    allowed_routes: AllowedRoutes,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct AllowedRoutes {
    namespaces: Namespaces,
    kinds: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Namespaces {
    from: Option<String>,
    selector: Option<LabelSelector>,
}

impl Gateway {
    pub(crate) fn parse(id: &Id, document: &Document) -> Gateway {
        let spec = &document.spec;
        let listeners = Vec::<Listener>::deserialize(&spec["listeners"]);
        let mut annotated = spec["infrastructure"]["annotations"].as_object().into_iter().flatten();
        let internal =
            annotated.find(|(key, value)| asks_for_internal(key, value.as_str().unwrap_or_default()));
        let refusal = if let Err(error) = &listeners {
            Some(Problem::new("Invalid", format!("spec.listeners is invalid: {error}")))
        } else if !items(&spec["addresses"]).is_empty() {
            Some(Problem::new(
                "UnsupportedAddress",
                "remove spec.addresses: every node with a listener serves the Gateway",
            ))
        } else if !spec["tls"].is_null() {
            Some(Problem::new("Invalid", "remove spec.tls: client certificates are not supported"))
        } else if !spec["infrastructure"]["parametersRef"].is_null() {
            let message = "remove spec.infrastructure.parametersRef: Isopod has no parameters";
            Some(Problem::new("InvalidParameters", message))
        } else {
            let why = "of spec.infrastructure: nodes have no separate internal address";
            internal.map(|(key, _)| Problem::new("Invalid", format!("remove the annotation {key} {why}")))
        };
        let ignored = ["infrastructure", "allowedListeners", "defaultScope"].into_iter();
        let ignored = ignored.filter(|field| !spec[*field].is_null());
        Gateway {
            id: id.clone(),
            class: spec["gatewayClassName"].as_str().unwrap_or_default().to_owned(),
            listeners: listeners.unwrap_or_default(),
            ages: Ages::of(&document.metadata),
            refusal,
            overlaps: Overlaps::new(),
            ignored: ignored
                .map(|field| Problem::new("UnsupportedValue", format!("spec.{field} has no effect")))
                .collect(),
            acme: document.annotation(annotations::ACME) == Some("true"),
        }
    }

    /// `None` if it belongs to another controller.
    pub(crate) fn compile(&self, context: &Context, reads: &mut Vec<Id>) -> Option<Compiled> {
        if !context.serves_gateway(&self.class) {
            return None;
        }
        let (refusal, problems) = (self.refusal.clone(), self.ignored.clone());
        let mut compiled = Compiled { refusal, problems, ..Compiled::default() };
        for listener in &self.listeners {
            let state = self.state(listener, context, reads);
            let key = listener.host();
            // A listener for any host does not take that host away from others by itself.
            let is_claim = state.refusal.is_none() && (listener.is_https() || !key.is_empty());
            if is_claim && context.may_claim(self.id.namespace(), None, key).is_ok() {
                let is_own = |secret: &Id| secret.namespace() == self.id.namespace();
                let acme = self.acme && state.secrets.first().is_some_and(is_own);
                compiled.claims.push(Arc::new(Claim { acme, ..self.claim(listener, &state) }));
            }
            compiled.secrets.extend(state.secrets.iter().cloned());
            compiled.listeners.push(state);
        }
        Some(compiled)
    }

    /// The listener's own claim, without rules.
    pub(crate) fn claim(&self, listener: &Listener, state: &ListenerState) -> Claim {
        // A refused listener still reserves its hosts: it may have required client certificates.
        let others = self.listeners.iter().filter(|other| other.port == listener.port).map(Listener::host);
        let narrower =
            others.filter(|other| *other != listener.host() && host::covers(listener.host(), other));
        Claim {
            source: self.id.clone(),
            host: listener.host().into(),
            owner: self.id.namespace().into(),
            age: self.ages.get(listener.host()),
            rules: Vec::new(),
            http: !listener.is_https(),
            https: listener.is_https(),
            any_depth: true,
            redirects: false,
            forbids_http: false,
            closes_host: false,
            excluded: narrower.map(Into::into).collect(),
            certificates: state.secrets.clone(),
            acme: false,
        }
    }

    /// Why a listener is refused, independently of other Gateways.
    pub(crate) fn check(&self, listener: &Listener, context: &Context) -> Result<(), Problem> {
        self.refusal.clone().map_or_else(|| listener.check(), Err)?;
        match listener.host() {
            "" => Ok(()),
            key => context.may_claim(self.id.namespace(), None, key),
        }
    }

    pub(crate) fn state(&self, listener: &Listener, context: &Context, reads: &mut Vec<Id>) -> ListenerState {
        let overlap = self.overlaps.iter().find(|(name, _)| *name == listener.name);
        let refusal = self.check(listener, context).err().or_else(|| overlap.map(|(_, why)| why.clone()));
        let (mut secrets, mut unresolved) = (Vec::new(), None);
        let references = items(&listener.tls["certificateRefs"]);
        for reference in references.iter().filter(|_| refusal.is_none() && listener.is_https()) {
            match self.secret(reference, context, reads) {
                Ok(secret) => secrets.push(secret),
                Err(problem) => unresolved = Some(problem),
            }
        }
        let kinds = &listener.allowed_routes.kinds;
        if !kinds.iter().all(is_http_route) {
            unresolved
                .get_or_insert_with(|| Problem::new("InvalidRouteKinds", "only HTTPRoute is supported"));
        }
        let takes_routes =
            listener.is_http_or_https() && (kinds.is_empty() || kinds.iter().any(is_http_route));
        ListenerState { name: Arc::clone(&listener.name), refusal, unresolved, takes_routes, secrets }
    }

    fn secret(&self, reference: &Value, context: &Context, reads: &mut Vec<Id>) -> Result<Id, Problem> {
        let text = |field: &str| reference[field].as_str();
        if Kind::find(text("group").unwrap_or_default(), text("kind").unwrap_or("Secret"))
            != Some(Kind::Secret)
        {
            return Err(Problem::new("InvalidCertificateRef", "a certificate must be a Secret"));
        }
        let namespace = text("namespace").unwrap_or(self.id.namespace());
        let secret = checked_id(Kind::Secret, namespace, text("name").unwrap_or_default())
            .map_err(|message| Problem::new("InvalidCertificateRef", message))?;
        context.may_refer(&self.id, &secret, reads).map(|()| secret)
    }

    /// Whether the listener admits routes of this namespace.
    pub(crate) fn admits(&self, listener: &Listener, namespace: &str, context: &Context) -> bool {
        let Namespaces { from, selector } = &listener.allowed_routes.namespaces;
        match (from.as_deref(), selector) {
            (None | Some("Same"), _) => namespace == self.id.namespace(),
            (Some("All"), _) => true,
            (Some("Selector"), Some(selector)) => context.selects(&Selector::of(Some(selector)), namespace),
            _ => false,
        }
    }
}

/// The id in a reference. A slash in a name would make it the id of an object in another namespace.
pub(crate) fn checked_id(kind: Kind, namespace: &str, name: &str) -> Result<Id, String> {
    match [namespace, name]
        .into_iter()
        .find(|part| !isopod_spec::meta::dns_1123_subdomain_faults(part).is_empty())
    {
        Some(invalid) => Err(format!("the reference to a {} has the invalid name {invalid:?}", kind.name())),
        None => Ok(Id::new(kind, namespace, name)),
    }
}

fn is_http_route(kind: &Value) -> bool {
    kind["group"].as_str().is_none_or(|group| group == GATEWAY_GROUP)
        && kind["kind"] == Kind::HttpRoute.name()
}

impl Listener {
    /// The key of its host.
    pub(crate) fn host(&self) -> &str {
        host::key(self.hostname.as_deref().unwrap_or_default())
    }

    fn is_https(&self) -> bool {
        self.protocol == "HTTPS"
    }

    fn is_http_or_https(&self) -> bool {
        self.protocol == "HTTP" || self.is_https()
    }

    fn check(&self) -> Result<(), Problem> {
        let Listener { protocol, tls, .. } = self;
        if !self.is_http_or_https() {
            let message = format!("protocol {protocol:?} is not supported: use HTTP or HTTPS");
            return Err(Problem::new("UnsupportedProtocol", message));
        }
        // Serving another port on the same socket would publish what was meant to be separate.
        let (port, flag) = if self.is_https() { (443, "--https-listen") } else { (80, "--http-listen") };
        if self.port != port {
            let message = format!(
                "use port {port}, which stands for the {flag} address of each node, whatever its port"
            );
            return Err(Problem::new("PortUnavailable", message));
        }
        let unsupported = |message: String| Problem::new("UnsupportedValue", message);
        self.hostname.as_deref().map_or(Ok(()), host::check).map_err(unsupported)?;
        let is_set = |field: &&str| tls[*field].as_object().is_some_and(|value| !value.is_empty());
        if let Some(field) = ["options", "frontendValidation"].into_iter().find(is_set) {
            return Err(unsupported(format!("tls.{field} is not supported")));
        }
        if !self.is_https() && !items(&tls["certificateRefs"]).is_empty() {
            return Err(unsupported(
                "an HTTP listener has no TLS: use protocol HTTPS, or remove tls".to_owned(),
            ));
        }
        let terminates = tls["mode"].as_str().is_none_or(|mode| mode == "Terminate");
        if self.is_https() && (!terminates || items(&tls["certificateRefs"]).is_empty()) {
            return Err(unsupported(
                "an HTTPS listener needs tls.mode Terminate and tls.certificateRefs".to_owned(),
            ));
        }
        Ok(())
    }
}
