//! The objects that routing reads: their kinds, identities and contents.

use std::fmt;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The API group of the Gateway API.
pub const GATEWAY_GROUP: &str = "gateway.networking.k8s.io";

/// A kind that routing reads or refers to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant is the kind of that name")]
pub enum Kind {
    Ingress,
    HttpRoute,
    Gateway,
    IngressClass,
    GatewayClass,
    ReferenceGrant,
    Namespace,
    Service,
    Secret,
}

impl Kind {
    /// The kinds that a [`crate::Router`] must be given.
    pub const WATCHED: [Kind; 7] = [
        Kind::Ingress,
        Kind::HttpRoute,
        Kind::Gateway,
        Kind::IngressClass,
        Kind::GatewayClass,
        Kind::ReferenceGrant,
        Kind::Namespace,
    ];

    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Kind::Ingress => ("Ingress", "ingresses"),
            Kind::HttpRoute => ("HTTPRoute", "httproutes"),
            Kind::Gateway => ("Gateway", "gateways"),
            Kind::IngressClass => ("IngressClass", "ingressclasses"),
            Kind::GatewayClass => ("GatewayClass", "gatewayclasses"),
            Kind::ReferenceGrant => ("ReferenceGrant", "referencegrants"),
            Kind::Namespace => ("Namespace", "namespaces"),
            Kind::Service => ("Service", "services"),
            Kind::Secret => ("Secret", "secrets"),
        }
    }

    /// The name, as in a manifest's `kind`.
    pub const fn name(self) -> &'static str {
        self.names().0
    }

    /// The resource name in API paths.
    pub const fn plural(self) -> &'static str {
        self.names().1
    }

    /// The API group.
    pub const fn group(self) -> &'static str {
        match self {
            Kind::Ingress | Kind::IngressClass => "networking.k8s.io",
            Kind::Namespace | Kind::Service | Kind::Secret => "",
            _ => GATEWAY_GROUP,
        }
    }

    /// A version that every release of the kind's definition since Gateway API 1.0 serves.
    pub const fn version(self) -> &'static str {
        if matches!(self, Kind::ReferenceGrant) { "v1beta1" } else { "v1" }
    }

    /// The group and the version, as in a manifest's `apiVersion`.
    pub const fn api_version(self) -> &'static str {
        match self {
            Kind::Ingress | Kind::IngressClass => "networking.k8s.io/v1",
            Kind::Namespace | Kind::Service | Kind::Secret => "v1",
            Kind::ReferenceGrant => "gateway.networking.k8s.io/v1beta1",
            _ => "gateway.networking.k8s.io/v1",
        }
    }

    /// The API path of the objects of a namespace, or of all.
    pub fn collection(self, namespace: Option<&str>) -> String {
        let root = if self.group().is_empty() { "api" } else { "apis" };
        let scope = namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
        format!("/{root}/{}{scope}/{}", self.api_version(), self.plural())
    }

    /// The store key prefix of the kind's objects; `[NAMESPACE/]NAME` follows.
    pub fn store_prefix(self) -> String {
        let group = if self.group().is_empty() { "core" } else { self.group() };
        format!("/registry/{group}/{}/", self.plural())
    }

    /// The kind of this group and name.
    pub fn find(group: &str, name: &str) -> Option<Kind> {
        Kind::named(name).filter(|kind| kind.group() == group)
    }

    fn named(name: &str) -> Option<Kind> {
        Kind::WATCHED.into_iter().chain([Kind::Service, Kind::Secret]).find(|kind| kind.name() == name)
    }
}

/// Identifies an object, as `Kind/namespace/name`. Cheap to clone.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Id(Arc<str>);

impl Id {
    /// `namespace` is empty for a cluster-scoped object.
    pub fn new(kind: Kind, namespace: &str, name: &str) -> Id {
        Id(format!("{}/{namespace}/{name}", kind.name()).into())
    }

    /// The object of this kind with this metadata.
    pub fn of(kind: Kind, metadata: &ObjectMeta) -> Id {
        Id::new(kind, isopod_spec::helpers::namespace(metadata), isopod_spec::helpers::name(metadata))
    }

    /// The inverse of [`Id::as_str`].
    pub fn parse(text: &str) -> Option<Id> {
        let (kind, rest) = text.split_once('/')?;
        let (namespace, name) = rest.split_once('/')?;
        Some(Id::new(Kind::named(kind)?, namespace, name))
    }

    /// The object whose store key continues with `rest` after [`Kind::store_prefix`].
    pub fn from_store(kind: Kind, rest: &[u8]) -> Id {
        let rest = String::from_utf8_lossy(rest);
        let (namespace, name) = rest.split_once('/').unwrap_or(("", &*rest));
        Id::new(kind, namespace, name)
    }

    /// Sorts before every object.
    pub(crate) fn first() -> Id {
        Id(Arc::default())
    }

    /// `Kind/namespace/name`.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    fn part(&self, index: usize) -> &str {
        self.0.splitn(3, '/').nth(index).unwrap_or_default()
    }

    /// The object's kind.
    pub fn kind(&self) -> Kind {
        Kind::named(self.part(0)).expect("an id is built from a kind")
    }

    /// The object's namespace.
    pub fn namespace(&self) -> &str {
        self.part(1)
    }

    /// The object's name.
    pub fn name(&self) -> &str {
        self.part(2)
    }
}

/// `Ingress shop/web`.
impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let slash = if self.namespace().is_empty() { "" } else { "/" };
        write!(f, "{} {}{slash}{}", self.part(0), self.namespace(), self.name())
    }
}

impl fmt::Debug for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An object of any watched kind. The spec is untyped, so that one malformed object cannot fail the list that it is in.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Document {
    /// Its metadata.
    pub metadata: ObjectMeta,
    /// Its spec.
    #[serde(default)]
    pub spec: Value,
}

impl Document {
    /// Changes with everything that routing reads, but not with the status.
    pub(crate) fn fingerprint(&self) -> u64 {
        let (mut hasher, ObjectMeta { uid, labels, annotations, .. }) =
            (DefaultHasher::new(), &self.metadata);
        (uid, labels, annotations, &self.spec).hash(&mut hasher);
        hasher.finish()
    }

    pub(crate) fn annotation(&self, key: &str) -> Option<&str> {
        isopod_spec::helpers::annotation(&self.metadata, key)
    }
}

/// The elements of an array; none for any other value.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}
