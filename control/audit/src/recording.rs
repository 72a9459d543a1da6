//! Collects the details of one request, and emits an event at each stage.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use http::{HeaderValue, Request, StatusCode, Uri, header};
use jiff::Timestamp;
use serde_json::json;

use crate::event::{self, Target, User};
use crate::log::AuditLog;
use crate::policy::{Level, Selection, Stage};

/// Longer values are truncated, since anonymous callers control them.
const USER_AGENT_CHARS_MAX: usize = 1024;
const URI_CHARS_MAX: usize = 8192;
const FORWARDED_MAX: usize = 16;

tokio::task_local! {
    static CURRENT: Arc<Mutex<Record>>;
}

pub(crate) fn with_current(change: impl FnOnce(&mut Record)) {
    // Outside a scope there is nothing to record.
    let _ = CURRENT.try_with(|record| change(&mut lock(record)));
}

fn lock(record: &Mutex<Record>) -> MutexGuard<'_, Record> {
    record.lock().unwrap_or_else(PoisonError::into_inner)
}

pub(crate) struct Record {
    log: AuditLog,
    id: String,
    uri: Uri,
    method: String,
    sources: Vec<IpAddr>,
    user_agent: String,
    received: Timestamp,
    annotations: BTreeMap<String, String>,
    code: Option<StatusCode>,
    pub(crate) user: Option<User>,
    pub(crate) impersonated: Option<User>,
    pub(crate) target: Option<Target>,
    pub(crate) selection: Selection,
    pub(crate) request: Option<Bytes>,
    pub(crate) response: Option<Bytes>,
}

/// One request in progress. Dropping it emits the last event, so a cancelled request is recorded too.
pub struct Recording(Arc<Mutex<Record>>);

impl Recording {
    /// Starts to record a request from `peer`, and gives it an `Audit-ID` header unless it has a usable one.
    pub fn begin<B>(log: &AuditLog, request: &mut Request<B>, peer: IpAddr) -> Recording {
        let text = |name: &str| request.headers().get(name).and_then(|value| value.to_str().ok());
        let id = text("audit-id").filter(|id| (1..=64).contains(&id.len()));
        let id = id.map_or_else(|| uuid::Uuid::new_v4().to_string(), str::to_owned);
        let forwarded = text("x-forwarded-for").unwrap_or_default().split(',').take(FORWARDED_MAX);
        let forwarded = forwarded.chain(text("x-real-ip")).filter_map(|ip| ip.trim().parse().ok());
        let mut sources: Vec<IpAddr> = forwarded.chain([peer.to_canonical()]).collect();
        sources.dedup();
        let user_agent = text(header::USER_AGENT.as_str()).unwrap_or_default();
        let user_agent = user_agent.chars().take(USER_AGENT_CHARS_MAX).collect();
        if let Ok(value) = HeaderValue::try_from(&id) {
            request.headers_mut().insert("audit-id", value);
        }
        Recording(Arc::new(Mutex::new(Record {
            log: log.clone(),
            id,
            uri: request.uri().clone(),
            method: request.method().as_str().to_ascii_lowercase(),
            sources,
            user_agent,
            received: Timestamp::now(),
            annotations: BTreeMap::new(),
            code: None,
            user: None,
            impersonated: None,
            target: None,
            selection: Selection::default(),
            request: None,
            response: None,
        })))
    }

    /// Runs the request's handler, which reports through the module `current`.
    pub async fn scope<F: Future>(&self, handler: F) -> F::Output {
        CURRENT.scope(Arc::clone(&self.0), handler).await
    }

    /// Records the response. Returns whether it is a stream, for whose duration the caller should hold the recording.
    pub fn responded(&self, code: StatusCode, annotations: BTreeMap<String, String>) -> bool {
        let mut record = lock(&self.0);
        record.code = Some(code);
        record.annotations.extend(annotations);
        let is_long_running = record.target.as_ref().is_some_and(Target::is_long_running);
        if is_long_running {
            record.emit(Stage::ResponseStarted);
        }
        is_long_running && code.is_success() && record.selection.level > Level::None
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        let mut record = lock(&self.0);
        if record.target.is_none() {
            let target = Target { verb: record.method.clone(), ..Target::default() };
            record.select(target);
        }
        record.emit(if std::thread::panicking() { Stage::Panic } else { Stage::ResponseComplete });
    }
}

impl Record {
    pub(crate) fn authorized(&mut self, target: Target, denial: Option<&str>) {
        self.select(target);
        self.emit(Stage::RequestReceived);
        let decision = if denial.is_some() { "forbid" } else { "allow" };
        self.annotations.insert("authorization.k8s.io/decision".to_owned(), decision.to_owned());
        self.annotations
            .extend(denial.map(|reason| ("authorization.k8s.io/reason".to_owned(), reason.to_owned())));
    }

    fn select(&mut self, target: Target) {
        self.selection =
            self.log.policy().select(self.user.get_or_insert_default(), &target, self.uri.path());
        self.target = Some(target);
    }

    fn emit(&self, stage: Stage) {
        let Selection { level, omit_stages, omit_managed_fields } = &self.selection;
        let Some(target) =
            self.target.as_ref().filter(|_| *level > Level::None && !omit_stages.contains(&stage))
        else {
            return;
        };
        let uri = self.uri.path_and_query().map_or("", |uri| uri.as_str());
        let mut event = json!({
            "kind": "Event",
            "apiVersion": "audit.k8s.io/v1",
            "level": level,
            "auditID": self.id,
            "stage": stage,
            "requestURI": uri.chars().take(URI_CHARS_MAX).collect::<String>(),
            "verb": target.verb,
            "user": self.user,
            "sourceIPs": self.sources,
            "userAgent": self.user_agent,
            "requestReceivedTimestamp": format!("{:.6}", self.received),
            "stageTimestamp": format!("{:.6}", Timestamp::now()),
        });
        let body = |body: Option<&[u8]>, needed: Level| {
            event::decode(body.filter(|_| *level >= needed && target.is_resource())?, *omit_managed_fields)
        };
        let optional = [
            ("impersonatedUser", self.impersonated.as_ref().map(|user| json!(user))),
            ("objectRef", target.is_resource().then(|| self.named(target).object_ref(self.uri.path()))),
            (
                "responseStatus",
                self.code.map(|code| event::response_status(code.as_u16(), self.response.as_deref())),
            ),
            ("requestObject", body(self.request.as_deref(), Level::Request)),
            ("responseObject", body(self.response.as_deref(), Level::RequestResponse)),
            ("annotations", (!self.annotations.is_empty()).then(|| json!(self.annotations))),
        ];
        for (key, value) in optional {
            if let Some(value) = value {
                event[key] = value;
            }
        }
        self.log.push(event.to_string() + "\n");
    }

    /// A create names its object in the body, and a generated name is only in the response.
    fn named(&self, target: &Target) -> Target {
        let name = |body: &Option<Bytes>| {
            let object = event::decode(body.as_deref()?, false)?;
            Some(object["metadata"]["name"].as_str()?.chars().take(253).collect::<String>())
        };
        let mut target = target.clone();
        if target.verb == "create" && target.name.is_empty() {
            target.name = name(&self.response).or_else(|| name(&self.request)).unwrap_or_default();
        }
        target
    }
}
