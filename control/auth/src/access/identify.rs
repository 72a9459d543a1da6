//! Authenticates a caller by client certificate or bearer token, and applies impersonation.
//!
//! As in Kubernetes, each impersonated attribute (user, group, UID, extra) is authorized separately.

use std::sync::Arc;

use http::HeaderMap;
use isopod_audit::current;
use isopod_spec::status::{GroupResource, Status};
use jiff::Timestamp;

use super::{Access, audit};
use crate::attributes::{Attributes, ResourceAttributes};
use crate::authorize::Decision;
use crate::identity::{ANONYMOUS, AUTHENTICATED, Identity, UNAUTHENTICATED};
use crate::tokens::{Accepted, ISSUER, Refused};

const USER: &str = "impersonate-user";
const GROUP: &str = "impersonate-group";
const UID: &str = "impersonate-uid";
const EXTRA: &str = "impersonate-extra-";
const AUTHENTICATION: &str = "authentication.k8s.io";

impl Access {
    /// The identity of a request: the authenticated caller, or the one that its headers impersonate.
    pub async fn identify(
        &self,
        connection: &Arc<Identity>,
        headers: &HeaderMap,
    ) -> Result<Arc<Identity>, Status> {
        let own = self.own(connection, headers).await?;
        current::authenticated(|| audit::user(&own));
        let Some(wanted) = wanted(headers)? else { return Ok(own) };
        let impersonated = self.impersonate(&own, wanted).await?;
        current::impersonates(|| audit::user(&impersonated));
        Ok(Arc::new(impersonated))
    }

    /// A client certificate takes precedence over a token, as upstream.
    async fn own(&self, connection: &Arc<Identity>, headers: &HeaderMap) -> Result<Arc<Identity>, Status> {
        let Some(token) = bearer(headers).filter(|_| **connection == Identity::anonymous()) else {
            return Ok(Arc::clone(connection));
        };
        let checked = self.try_check_token(token, &[ISSUER]).await?;
        checked.map(|accepted| Arc::new(accepted.identity)).map_err(|why| {
            tracing::debug!(%why, "rejected a bearer token");
            Status::unauthorized()
        })
    }

    /// Authenticates `token`. Rechecks on a confirmed state if a bound object is missing, since it may have just been
    /// created on another member.
    pub async fn check_token(&self, token: &str, audiences: &[&str]) -> Result<Accepted, Refused> {
        match self.check_token_here(token, audiences).await {
            Err(Refused::Gone(_)) if self.confirm().await.is_ok() => {
                self.check_token_here(token, audiences).await
            }
            checked => checked,
        }
    }

    /// Like [`Access::check_token`], but fails with 503 if a bound object is missing and the state may be stale.
    #[doc(hidden)]
    pub async fn try_check_token(
        &self,
        token: &str,
        audiences: &[&str],
    ) -> Result<Result<Accepted, Refused>, Status> {
        let checked = self.check_token_here(token, audiences).await;
        if !matches!(checked, Err(Refused::Gone(_))) {
            return Ok(checked);
        }
        Box::pin(self.confirm()).await?;
        Ok(self.check_token_here(token, audiences).await)
    }

    async fn check_token_here(&self, token: &str, audiences: &[&str]) -> Result<Accepted, Refused> {
        if let Some(oidc) = self.shared.oidc.get()
            && let Some(token) = oidc.recognize(token)
        {
            // As in Kubernetes, an ID token is valid for the API's own audience only.
            let (identity, own) = (Box::pin(oidc.verify(&token)).await?, vec![ISSUER.to_owned()]);
            let is_wanted = audiences.contains(&ISSUER);
            return if is_wanted {
                Ok(Accepted { identity, audiences: own })
            } else {
                Err(Refused::Audience(own))
            };
        }
        self.shared.tokens.check(token, audiences, &self.shared.store.snapshot(), Timestamp::now())
    }

    async fn impersonate(&self, caller: &Identity, mut wanted: Identity) -> Result<Identity, Status> {
        match wanted.as_service_account() {
            Some((namespace, name)) => {
                self.may_take(caller, on("", "serviceaccounts", namespace, name)).await?;
            }
            None => self.may_take(caller, on("", "users", "", &wanted.user)).await?,
        }
        for group in &wanted.groups {
            self.may_take(caller, on("", "groups", "", group)).await?;
        }
        if !wanted.uid.is_empty() {
            self.may_take(caller, on(AUTHENTICATION, "uids", "", &wanted.uid)).await?;
        }
        for (key, values) in &wanted.extra {
            for value in values {
                let extra =
                    ResourceAttributes { subresource: key, ..on(AUTHENTICATION, "userextras", "", value) };
                self.may_take(caller, extra).await?;
            }
        }
        if let (Some((namespace, name)), true) = (wanted.as_service_account(), wanted.groups.is_empty()) {
            wanted.groups = Identity::service_account(namespace, name).groups;
        }
        let own = if wanted.user == ANONYMOUS { UNAUTHENTICATED } else { AUTHENTICATED };
        if !wanted.is_in(AUTHENTICATED) && !wanted.is_in(UNAUTHENTICATED) {
            wanted.groups.push(own.to_owned());
        }
        tracing::debug!(caller = caller.user, user = wanted.user, "impersonated request");
        Ok(wanted)
    }

    async fn may_take(&self, caller: &Identity, on: ResourceAttributes<'_>) -> Result<(), Status> {
        match self.try_authorize(caller, &Attributes::Resource(on)).await? {
            Decision::Allow => Ok(()),
            Decision::Deny(why) => {
                let what = GroupResource { group: on.group, resource: on.resource };
                Err(Status::forbidden(what, on.name, &why))
            }
        }
    }
}

fn on<'a>(group: &'a str, resource: &'a str, namespace: &'a str, name: &'a str) -> ResourceAttributes<'a> {
    ResourceAttributes {
        verb: "impersonate",
        group,
        resource,
        namespace,
        name,
        ..ResourceAttributes::default()
    }
}

/// The token of an `Authorization` header.
fn bearer(headers: &HeaderMap) -> Option<&str> {
    let text = headers.get(http::header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = text.trim().split_once(' ')?;
    Some(token.trim()).filter(|token| scheme.eq_ignore_ascii_case("bearer") && !token.is_empty())
}

/// The identity that the impersonation headers request; `None` if there are none.
fn wanted(headers: &HeaderMap) -> Result<Option<Identity>, Status> {
    let text = |value: &http::HeaderValue| {
        let text = std::str::from_utf8(value.as_bytes()).map(str::to_owned);
        text.map_err(|_| Status::bad_request("an Impersonate header is not UTF-8 text"))
    };
    let mut wanted = Identity::default();
    for (name, value) in headers {
        match name.as_str() {
            USER => wanted.user = text(value)?,
            UID => wanted.uid = text(value)?,
            GROUP => wanted.groups.push(text(value)?),
            name => {
                let Some(key) = name.strip_prefix(EXTRA) else { continue };
                let key = percent_encoding::percent_decode_str(key).decode_utf8_lossy().into_owned();
                wanted.extra.entry(key).or_default().push(text(value)?);
            }
        }
    }
    match wanted.user.is_empty() {
        true if wanted == Identity::default() => Ok(None),
        true => Err(Status::bad_request("an Impersonate header requires Impersonate-User")),
        false => Ok(Some(wanted)),
    }
}
