//! Reports identities and decisions to the audit log.

use isopod_audit::{Target, User, current};

use crate::attributes::Attributes;
use crate::authorize::Decision;
use crate::identity::Identity;

pub(super) fn user(identity: &Identity) -> User {
    let Identity { user, groups, uid, extra } = identity.clone();
    User { username: user, uid, groups, extra }
}

pub(super) fn decided(attributes: &Attributes<'_>, decision: &Decision) {
    let denial = match (decision, attributes) {
        // The request itself is authorized next.
        (Decision::Allow, Attributes::Resource(on)) if on.verb == "impersonate" => return,
        (Decision::Allow, _) => None,
        (Decision::Deny(reason), _) => Some(reason.as_str()),
    };
    let target = || match *attributes {
        Attributes::Path { verb, .. } => Target { verb: verb.to_owned(), ..Target::default() },
        Attributes::Resource(on) => Target {
            verb: on.verb.to_owned(),
            group: on.group.to_owned(),
            resource: on.resource.to_owned(),
            subresource: on.subresource.to_owned(),
            namespace: on.namespace.to_owned(),
            name: on.name.to_owned(),
        },
    };
    current::authorized(target, denial);
}
