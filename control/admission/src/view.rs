//! A request as one webhook or policy sees it: in the version that its rule names, and as the inputs of CEL expressions.

use std::borrow::Cow;
use std::sync::OnceLock;

use isopod_auth::{Access, Attributes, Identity, ResourceAttributes};
use isopod_spec::apiextensions::expressions::{Authorizer, Environment, Evaluator, Expression, Input};
use isopod_spec::registry;
use isopod_spec::resource::Kind;
use isopod_spec::status::Status;
use isopod_storage::admission::Requester;
use isopod_storage::objects::Commit;
use isopod_storage::objects::chain::{Review, to_json};
use k8s_openapi::api::core::v1::Namespace;
use serde_json::{Value, json};

use crate::matcher::Match;

pub(crate) struct View<'a> {
    pub(crate) review: &'a Review<'a>,
    access: &'a Access,
    /// The resource in the matched version.
    pub(crate) kind: &'a Kind,
    pub(crate) object: Cow<'a, Value>,
    pub(crate) old: Cow<'a, Value>,
    /// `object`, `oldObject`, `request`, `namespaceObject` and `authorizer`, converted on first use.
    inputs: [OnceLock<Input>; 5],
}

impl<'a> View<'a> {
    /// The request in its own version.
    pub(crate) fn exact(review: &'a Review<'a>, access: &'a Access) -> View<'a> {
        let (object, old) = (Cow::Borrowed(&review.object), Cow::Borrowed(&review.old));
        View { review, access, kind: review.attributes.kind, object, old, inputs: Default::default() }
    }

    pub(crate) async fn new(
        review: &'a Review<'a>,
        access: &'a Access,
        found: &'a Match,
    ) -> Result<View<'a>, Status> {
        let mut view = View::exact(review, access);
        let Match::Equivalent(kind) = found else { return Ok(view) };
        view.kind = kind;
        if view.body_is_object() {
            for object in [&mut view.object, &mut view.old] {
                if !object.is_null() {
                    let own = Value::clone(object);
                    *object = Cow::Owned(
                        Box::pin(review.objects.translate(review.attributes.kind, kind, own)).await?,
                    );
                }
            }
        }
        Ok(view)
    }

    /// The same request with another object, in the same version.
    pub(crate) fn with_object<'b>(&'b self, object: Cow<'b, Value>) -> View<'b> {
        let old = Cow::Borrowed(&*self.old);
        View { kind: self.kind, object, old, ..View::exact(self.review, self.access) }
    }

    /// False for subresources with a body of their own, such as `scale`.
    pub(crate) fn body_is_object(&self) -> bool {
        self.body(self.review.attributes.kind).is_none()
    }

    /// The group, version and kind of a subresource's own body.
    pub(crate) fn body(&self, kind: &Kind) -> Option<(&'static str, &'static str, &'static str)> {
        kind.subresource(self.review.attributes.subresource)?.body
    }

    /// The `AdmissionRequest` without its uid and objects. As in Go, empty strings are left out.
    pub(crate) fn request(&self) -> Value {
        let (attributes, requester) = (&self.review.attributes, self.review.objects.requester());
        let kind_of = |kind: &Kind| match self.body(kind) {
            Some((group, version, name)) => json!({"group": group, "version": version, "kind": name}),
            None => json!({"group": kind.group, "version": kind.version, "kind": kind.kind}),
        };
        let resource_of =
            |kind: &Kind| json!({"group": kind.group, "version": kind.version, "resource": kind.plural});
        let mut request = json!({
            "kind": kind_of(self.kind),
            "resource": resource_of(self.kind),
            "requestKind": kind_of(attributes.kind),
            "requestResource": resource_of(attributes.kind),
            "operation": attributes.operation.as_str(),
            "userInfo": {"username": requester.user, "groups": requester.groups},
            "dryRun": attributes.commit == Commit::DryRun,
            "options": self.review.options,
        });
        let is_namespace = attributes.kind.root() == registry::kind_of::<Namespace>().root();
        for (field, value) in [
            ("subResource", attributes.subresource),
            ("requestSubResource", attributes.subresource),
            ("name", attributes.name),
            ("namespace", if is_namespace { attributes.name } else { attributes.namespace }),
        ] {
            if !value.is_empty() {
                request[field] = value.into();
            }
        }
        if !requester.uid.is_empty() {
            request["userInfo"]["uid"] = json!(requester.uid);
        }
        if !requester.extra.is_empty() {
            request["userInfo"]["extra"] = json!(requester.extra);
        }
        request
    }

    /// A mutated object with defaults applied, in the version of the request.
    pub(crate) async fn restore(&self, mutated: Value) -> Result<Value, Status> {
        let (objects, kind) = (self.review.objects, self.review.attributes.kind);
        if mutated == *self.object {
            return Ok(self.review.object.clone());
        }
        if !self.body_is_object() {
            return Ok(mutated);
        }
        let mutated = with_defaults(self.kind, &mutated)?;
        if self.kind.serial() == kind.serial() {
            return Ok(mutated);
        }
        let after = Box::pin(objects.translate(self.kind, kind, mutated)).await?;
        if kind.defined_by.is_some() {
            return Ok(after);
        }
        // The matched version may lack fields of the request's, so only the difference is carried over.
        let before = with_defaults(self.kind, &self.object)?;
        let before = Box::pin(objects.translate(self.kind, kind, before)).await?;
        let mut object = self.review.object.clone();
        json_patch::patch(&mut object, &json_patch::diff(&before, &after)).map_err(Status::internal)?;
        Ok(object)
    }

    /// A 403 about the request's object.
    pub(crate) fn forbidden(&self, why: &str) -> Status {
        let attributes = &self.review.attributes;
        let base = self.object["metadata"]["generateName"].as_str().filter(|_| attributes.name.is_empty());
        Status::forbidden(attributes.kind, base.unwrap_or(attributes.name), why)
    }

    fn namespace(&self) -> Value {
        let kind = registry::kind_of::<Namespace>();
        let entry = self.review.snapshot.get(&kind.key("", self.review.attributes.namespace));
        let json = entry.map(|entry| kind.object_json(&entry.value, entry.modified.0));
        json.and_then(|json| serde_json::from_slice(&json).ok()).unwrap_or_default()
    }

    fn request_resource(&self) -> Value {
        let attributes = &self.review.attributes;
        json!({"requestResource": {
            "group": attributes.kind.group,
            "resource": attributes.kind.plural,
            "subresource": attributes.subresource,
            "namespace": attributes.namespace,
            "name": attributes.name,
        }})
    }
}

/// The object pruned, in canonical form and with its defaults.
pub(crate) fn with_defaults(kind: &Kind, object: &Value) -> Result<Value, Status> {
    let mut object = kind.decode_value(object)?;
    object.set_defaults();
    to_json(kind, object.as_ref())
}

/// The inputs of one evaluation.
pub(crate) struct Inputs<'a> {
    pub(crate) view: &'a View<'a>,
    /// Null without parameters.
    pub(crate) params: &'a Value,
}

impl Environment for Inputs<'_> {
    fn input(&self, name: &str) -> Input {
        let view = self.view;
        let input = match name {
            "object" => view.inputs[0].get_or_init(|| Input::from(&*view.object)),
            "oldObject" => view.inputs[1].get_or_init(|| Input::from(&*view.old)),
            "request" => view.inputs[2].get_or_init(|| Input::from(&view.request())),
            "namespaceObject" => view.inputs[3].get_or_init(|| Input::from(&view.namespace())),
            "authorizer" => view.inputs[4].get_or_init(|| Input::from(&view.request_resource())),
            _ => return Input::from(self.params),
        };
        input.clone()
    }

    fn authorizer(&self) -> Authorizer {
        let Requester { user, groups, uid, extra } = self.view.review.objects.requester().clone();
        let (access, requester) = (self.view.access.clone(), Identity { user, groups, uid, extra });
        Box::new(move |check| {
            let text = |field: &str| check[field].as_str().unwrap_or_default();
            let attributes = match check["path"].as_str() {
                Some(path) => Attributes::Path { verb: text("verb"), path },
                None => Attributes::Resource(ResourceAttributes {
                    verb: text("verb"),
                    group: text("group"),
                    resource: text("resource"),
                    subresource: text("subresource"),
                    namespace: text("namespace"),
                    name: text("name"),
                    ..ResourceAttributes::default()
                }),
            };
            match check["serviceAccount"][0].as_str().zip(check["serviceAccount"][1].as_str()) {
                Some((namespace, name)) => {
                    access.allows(&Identity::service_account(namespace, name), &attributes)
                }
                None => access.allows(&requester, &attributes),
            }
        })
    }
}

/// Whether all match conditions hold. One that is false takes precedence over the errors of others.
pub(crate) fn conditions_hold(
    conditions: &[Expression],
    evaluator: &mut Evaluator<'_>,
) -> Result<bool, String> {
    let mut failure = None;
    for condition in conditions {
        match evaluator.test(condition) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) => failure = failure.or(Some(error)),
        }
    }
    failure.map_or(Ok(true), Err)
}
