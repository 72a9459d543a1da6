//! Reports facts about the request that the current task is serving. Arguments are closures, so that a member without
//! an audit log does not compute them.

use bytes::Bytes;

use crate::event::{Target, User};
use crate::policy::Level;
use crate::recording::with_current;

/// The caller was authenticated.
pub fn authenticated(user: impl FnOnce() -> User) {
    with_current(|record| {
        record.user.get_or_insert_with(user);
    });
}

/// The caller acts as another user.
pub fn impersonates(user: impl FnOnce() -> User) {
    with_current(|record| record.impersonated = Some(user()));
}

/// The request was authorized, or denied for a reason. Only the first decision describes the request.
pub fn authorized(target: impl FnOnce() -> Target, denial: Option<&str>) {
    with_current(|record| {
        if record.target.is_none() {
            record.authorized(target(), denial);
        }
    });
}

/// The request's body was read.
pub fn request_body(body: &Bytes) {
    with_current(|record| {
        record.request = Some(body.clone()).filter(|_| record.selection.level > Level::None)
    });
}

/// The response has this JSON body.
pub fn response_body(body: &Bytes) {
    with_current(|record| record.response = Some(body.clone()));
}
