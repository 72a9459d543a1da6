//! The static properties of a kind.

use k8s_openapi::{ClusterResourceScope, ListableResource, NamespaceResourceScope, Resource, ResourceScope};

use super::Target;

pub use crate::meta::{NameRule, Scope};

/// Where the objects of a kind come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The store, where clients and controllers write them.
    Stored,
    /// They are requests, such as reviews: processed immediately and never stored.
    Asked(Question),
    /// They are measured on each read.
    Measured,
    /// They report the health of the member that serves the request.
    Checked,
}

/// The kind of request that an unstored object represents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Question {
    /// SelfSubjectReview: the caller's identity.
    OwnIdentity,
    /// TokenReview: the identity behind a token.
    Token,
    /// SelfSubjectAccessReview: whether the caller may perform an action.
    OwnAccess,
    /// SubjectAccessReview: whether another subject may perform an action.
    Access,
    /// LocalSubjectAccessReview: the same within one namespace.
    LocalAccess,
    /// SelfSubjectRulesReview: the caller's permissions in a namespace.
    OwnRules,
    /// Binding: assigns a pod to a node.
    Binding,
}

/// The verbs of a fully writable resource, sorted as discovery lists them.
pub const VERBS: &[&str] =
    &["create", "delete", "deletecollection", "get", "list", "patch", "update", "watch"];

/// The handler of a subresource.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handler {
    /// The object's own verbs, with writes limited to this part.
    Part(Target),
    /// Shows and sets the number of replicas.
    Scale,
    /// Binds a pod to a node.
    Binding,
    /// Deletes a pod if its disruption budget allows it.
    Eviction,
    /// Issues a token.
    Token,
    /// Fetches the output of a container.
    Log,
    /// Proxies the request to a node.
    NodeProxy,
    /// Proxies the request to a pod: the named one, or one of a Service.
    PodProxy,
    /// Connects the client's stream to a pod.
    Connect,
}

/// A path below an object: `pods/x/status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subresource {
    /// The path segment.
    pub name: &'static str,
    /// Its handler.
    pub handler: Handler,
    /// Verbs, sorted.
    pub verbs: &'static [&'static str],
    /// Group, version and kind of its bodies, where they differ from the object's.
    pub body: Option<(&'static str, &'static str, &'static str)>,
    /// It responds with text or upgrades the connection, instead of returning an object.
    pub streams: bool,
}

impl Subresource {
    /// The observed state, written by controllers and agents.
    pub const STATUS: Subresource = Subresource {
        name: "status",
        handler: Handler::Part(Target::Status),
        verbs: &["get", "patch", "update"],
        body: None,
        streams: false,
    };

    /// The number of replicas of a workload.
    pub const SCALE: Subresource = Subresource {
        name: "scale",
        handler: Handler::Scale,
        verbs: &["get", "patch", "update"],
        body: Some(("autoscaling", "v1", "Scale")),
        streams: false,
    };

    /// A bearer token for a ServiceAccount.
    pub const TOKEN: Subresource = Subresource {
        name: "token",
        handler: Handler::Token,
        verbs: &["create"],
        body: Some(("authentication.k8s.io", "v1", "TokenRequest")),
        streams: false,
    };

    /// A proxy to the node's own server.
    pub const NODE_PROXY: Subresource = Subresource {
        name: "proxy",
        handler: Handler::NodeProxy,
        verbs: &["get"],
        body: Some(("", "v1", "NodeProxyOptions")),
        streams: true,
    };

    /// An HTTP proxy to a pod.
    pub const POD_PROXY: Subresource = Subresource {
        handler: Handler::PodProxy,
        verbs: &["create", "delete", "get", "patch", "update"],
        body: Some(("", "v1", "PodProxyOptions")),
        ..Subresource::NODE_PROXY
    };

    /// An HTTP proxy to the pods of a Service.
    pub const SERVICE_PROXY: Subresource =
        Subresource { body: Some(("", "v1", "ServiceProxyOptions")), ..Subresource::POD_PROXY };

    /// Output of a container.
    pub const LOG: Subresource =
        Subresource { name: "log", handler: Handler::Log, verbs: &["get"], body: None, streams: true };

    /// Connections into the pod, over an upgraded connection of the client.
    pub const PORT_FORWARD: Subresource = Subresource {
        name: "portforward",
        handler: Handler::Connect,
        verbs: &["create", "get"],
        body: Some(("", "v1", "PodPortForwardOptions")),
        streams: true,
    };

    /// A command that is run in a container, over an upgraded connection of the client.
    pub const EXEC: Subresource = Subresource {
        name: "exec",
        handler: Handler::Connect,
        verbs: &["create", "get"],
        body: Some(("", "v1", "PodExecOptions")),
        streams: true,
    };

    /// The standard streams of a container, over an upgraded connection of the client.
    pub const ATTACH: Subresource = Subresource {
        name: "attach",
        handler: Handler::Connect,
        verbs: &["create", "get"],
        body: Some(("", "v1", "PodAttachOptions")),
        streams: true,
    };

    /// The scheduler's decision.
    pub const BINDING: Subresource = Subresource {
        name: "binding",
        handler: Handler::Binding,
        verbs: &["create"],
        body: Some(("", "v1", "Binding")),
        streams: false,
    };

    /// Deletes the pod if its disruption budget allows it.
    pub const EVICTION: Subresource = Subresource {
        name: "eviction",
        handler: Handler::Eviction,
        verbs: &["create"],
        body: Some(("policy", "v1", "Eviction")),
        streams: false,
    };

    /// Containers that are added to the running pod.
    pub const EPHEMERAL_CONTAINERS: Subresource = Subresource {
        name: "ephemeralcontainers",
        handler: Handler::Part(Target::EphemeralContainers),
        verbs: &["get", "patch", "update"],
        body: None,
        streams: false,
    };

    /// The CPU and memory of a running pod.
    pub const RESIZE: Subresource =
        Subresource { name: "resize", handler: Handler::Part(Target::RESIZE), ..Subresource::STATUS };

    /// Whether a certificate is to be signed.
    pub const APPROVAL: Subresource = Subresource {
        name: "approval",
        handler: Handler::Part(Target::Approval),
        verbs: &["get", "patch", "update"],
        body: None,
        streams: false,
    };

    /// The finalizers that block deletion of a namespace until it is empty.
    pub const FINALIZE: Subresource = Subresource {
        name: "finalize",
        handler: Handler::Part(Target::Finalize),
        verbs: &["update"],
        body: None,
        streams: false,
    };
}

/// Names and capabilities of a kind. Built by [`Declaration::of`] and the builder methods.
#[derive(Clone, Debug)]
pub struct Declaration {
    /// API group; empty for core.
    pub group: String,
    /// Version in the group.
    pub version: String,
    /// `Pod`.
    pub kind: String,
    /// `PodList`.
    pub list_kind: String,
    /// `pods`: the path segment and the resource's name everywhere.
    pub plural: String,
    /// `pod`.
    pub singular: String,
    /// Abbreviations that users may type: `po`.
    pub short_names: Vec<String>,
    /// Sets of kinds this one belongs to: `all`.
    pub categories: Vec<String>,
    /// Whether its objects are namespaced.
    pub scope: Scope,
    /// Verbs of the resource itself, sorted.
    pub verbs: &'static [&'static str],
    /// Paths below an object.
    pub subresources: Vec<Subresource>,
    /// The syntax of its objects' names.
    pub name_rule: NameRule,
    /// `metadata.generation` counts changes of the desired state.
    pub has_generation: bool,
    /// Finalizers must have a domain and a slash before their names.
    pub qualified_finalizers: bool,
    /// PUT without resourceVersion overwrites whatever is stored.
    pub unconditional_update: bool,
    /// PUT creates when nothing is stored.
    pub create_on_update: bool,
    /// An update may allocate values that the client did not send, such as addresses and ports. No field manager owns
    /// those.
    pub is_given_values: bool,
    /// DELETE returns the object even if it is removed immediately.
    pub delete_returns_object: bool,
    /// DELETE keeps the object for a grace period (pods).
    pub graceful_delete: bool,
    /// A DELETE without a propagation policy orphans the object's dependents (the oldest workload kinds).
    pub orphans_by_default: bool,
    /// The garbage collector tracks its objects. Otherwise propagation policies have no effect, because nothing would
    /// remove the finalizer.
    pub is_collected: bool,
    /// Names of the permanent objects, which cannot be deleted.
    pub undeletable: &'static [&'static str],
    /// Warning for clients that objects are stored but have no effect yet.
    pub inert: Option<&'static str>,
    /// Deprecation warning for every response.
    pub deprecation: Option<String>,
    /// Where its objects come from.
    pub origin: Origin,
    /// The CustomResourceDefinition that defines the kind; `None` for built-in kinds.
    pub defined_by: Option<String>,
    /// The uid and generation of that definition when the kind was built from it.
    pub defined_at: Option<(String, i64)>,
    /// The definition's resourceVersion at that time. It also changes with labels and status.
    pub defined_in: Option<u64>,
    /// The storage version, if a conversion webhook produces this version from it.
    pub converted_from: Option<String>,
}

impl Declaration {
    /// Names from the upstream type, with the capabilities of most built-in kinds.
    pub fn of<T>(singular: &str) -> Declaration
    where
        T: ListableResource,
        T::Scope: KnownScope,
    {
        Declaration {
            list_kind: T::LIST_KIND.to_owned(),
            verbs: VERBS,
            ..Declaration::named::<T>(singular.to_owned())
        }
    }

    /// The declaration of an unstored review kind, from the upstream type.
    pub fn of_review<T>(question: Question) -> Declaration
    where
        T: Resource,
        T::Scope: KnownScope,
    {
        Declaration {
            verbs: &["create"],
            origin: Origin::Asked(question),
            ..Declaration::named::<T>(T::KIND.to_lowercase())
        }
    }

    fn named<T>(singular: String) -> Declaration
    where
        T: Resource,
        T::Scope: KnownScope,
    {
        Declaration {
            group: T::GROUP.to_owned(),
            version: T::VERSION.to_owned(),
            kind: T::KIND.to_owned(),
            list_kind: String::new(),
            plural: T::URL_PATH_SEGMENT.to_owned(),
            singular,
            short_names: Vec::new(),
            categories: Vec::new(),
            scope: T::Scope::SCOPE,
            verbs: &[],
            subresources: Vec::new(),
            name_rule: NameRule::Dns1123Subdomain,
            has_generation: false,
            qualified_finalizers: true,
            unconditional_update: true,
            create_on_update: false,
            is_given_values: false,
            delete_returns_object: false,
            graceful_delete: false,
            orphans_by_default: false,
            is_collected: true,
            undeletable: &[],
            inert: None,
            deprecation: None,
            origin: Origin::Stored,
            defined_by: None,
            defined_at: None,
            defined_in: None,
            converted_from: None,
        }
    }

    /// Sets the short names.
    #[must_use]
    pub fn short_names(mut self, names: &[&str]) -> Declaration {
        self.short_names = names.iter().map(|name| (*name).to_owned()).collect();
        self
    }

    /// Makes the kind a part of `kubectl get all`.
    #[must_use]
    pub fn in_category_all(mut self) -> Declaration {
        self.categories = vec!["all".to_owned()];
        self
    }

    /// Sets the subresources.
    #[must_use]
    pub fn subresources(mut self, subresources: &[Subresource]) -> Declaration {
        self.subresources = subresources.to_vec();
        self
    }

    /// The subresource of that name.
    pub fn subresource(&self, name: &str) -> Option<&Subresource> {
        self.subresources.iter().find(|subresource| subresource.name == name)
    }

    /// True when `/status` is a subresource, so that a create drops the status.
    pub fn has_status(&self) -> bool {
        self.subresource("status").is_some()
    }
}

/// A scope of the upstream types that objects can have.
pub trait KnownScope: ResourceScope {
    /// The scope as a value.
    const SCOPE: Scope;
}

impl KnownScope for NamespaceResourceScope {
    const SCOPE: Scope = Scope::Namespaced;
}

impl KnownScope for ClusterResourceScope {
    const SCOPE: Scope = Scope::Cluster;
}
