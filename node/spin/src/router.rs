//! Dispatches requests to the components of an application, with Spin's `spin-*` headers.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock, Weak};

use futures::future::{BoxFuture, ready};
use http::header::HOST;
use http::{HeaderName, HeaderValue, Request, Response, StatusCode};
use isopod_node_net::body::{Body, full_body};
use isopod_node_net::local::{CallError, Caller, HttpHandler};
use isopod_spin::routes::{Match, Routes};
use isopod_spin::{Application, StaticResponse};

/// The path that SpinKube's probes request.
const HEALTH: &str = "/.well-known/spin/health";
const PARAMETER_PREFIX: &str = "spin-path-match-";

type Responding = BoxFuture<'static, Result<Response<Body>, CallError>>;

/// The HTTP handler of an application.
pub struct Router {
    application: Arc<Application>,
    routes: Routes,
    /// By component. Weak, because components hold the router to call each other.
    handlers: OnceLock<Vec<Weak<dyn HttpHandler>>>,
}

impl Router {
    /// A router that refuses requests until [`Router::connect`].
    pub fn new(application: Arc<Application>) -> Self {
        Self { routes: Routes::new(&application), application, handlers: OnceLock::new() }
    }

    /// Sets the handlers, in the order of the application's components. The caller keeps them alive.
    pub fn connect(&self, handlers: &[Arc<dyn HttpHandler>]) {
        self.handlers.get_or_init(|| handlers.iter().map(Arc::downgrade).collect());
    }

    /// Calls a component by its id, whatever its route. `None` if there is no such component.
    pub(crate) fn call_component(
        &self,
        id: &str,
        caller: Caller,
        request: Request<Body>,
    ) -> Option<Responding> {
        let index = self.application.index_of(id)?;
        let path = request.uri().path().to_owned();
        let whole = Match {
            trigger: 0,
            route: "/...",
            route_with_base: "/...",
            path_info: &path,
            parameters: vec![],
        };
        Some(self.dispatch(index, &whole, caller, request))
    }

    fn dispatch(
        &self,
        index: usize,
        found: &Match<'_>,
        caller: Caller,
        mut request: Request<Body>,
    ) -> Responding {
        let Some(handler) = self.handlers.get().and_then(|handlers| handlers.get(index)?.upgrade()) else {
            return Box::pin(ready(Err(CallError::Refused(Box::new(request)))));
        };
        self.set_headers(found, caller, &mut request);
        handler.call(caller, request)
    }

    /// Sets the `spin-*` headers, replacing any that the client sent.
    fn set_headers(&self, found: &Match<'_>, caller: Caller, request: &mut Request<Body>) {
        let (uri, headers) = (request.uri(), request.headers());
        let host = headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = uri.authority().map(|authority| authority.as_str()).or(host).unwrap_or("localhost");
        let path = uri.path_and_query().map_or("/", |path| path.as_str());
        let url = format!("{}://{host}{path}", uri.scheme_str().unwrap_or("http"));
        let sent: Vec<_> =
            headers.keys().filter(|name| name.as_str().starts_with(PARAMETER_PREFIX)).cloned().collect();
        let headers = request.headers_mut();
        for name in sent {
            headers.remove(name);
        }
        let mut set = |name: &str, value: &str| {
            let Ok(name) = HeaderName::try_from(name) else { return };
            match HeaderValue::try_from(value) {
                // Fails only if the map is full, which is far beyond any request that a server accepts.
                Ok(value) => drop(headers.try_insert(name, value)),
                Err(_) => drop(headers.remove(name)),
            }
        };
        let base = self.application.base();
        set("spin-full-url", &url);
        set("spin-path-info", found.path_info);
        set("spin-matched-route", found.route_with_base);
        set("spin-raw-component-route", found.route);
        set("spin-component-route", found.prefix());
        set("spin-base-path", if base.is_empty() { "/" } else { base });
        set("spin-client-addr", &SocketAddr::new(caller.addr, 0).to_string());
        for (name, value) in &found.parameters {
            set(&format!("{PARAMETER_PREFIX}{}", name.replace('_', "-")), value);
        }
    }
}

impl HttpHandler for Router {
    fn call(&self, caller: Caller, request: Request<Body>) -> Responding {
        let uri = request.uri().clone();
        if uri.path() == HEALTH {
            return respond(text(StatusCode::OK, "OK"));
        }
        let Some(found) = self.routes.find(uri.path()) else {
            return respond(text(StatusCode::NOT_FOUND, "no route of this application matches the path\n"));
        };
        let trigger = &self.application.triggers[found.trigger].trigger_config;
        match trigger.component.as_ref().and_then(|id| self.application.index_of(id)) {
            Some(index) => self.dispatch(index, &found, caller, request),
            None => respond(fixed(&trigger.static_response.clone().unwrap_or_default())),
        }
    }
}

fn respond(response: Response<Body>) -> Responding {
    Box::pin(ready(Ok(response)))
}

pub(crate) fn text(status: StatusCode, body: impl Into<String>) -> Response<Body> {
    let mut response = Response::new(full_body(body.into()));
    *response.status_mut() = status;
    response
}

fn fixed(response: &StaticResponse) -> Response<Body> {
    let head = Response::builder().status(response.status_code.unwrap_or(200));
    let head = response.headers.iter().fold(head, |head, (name, value)| head.header(name, value));
    head.body(full_body(response.body.clone().unwrap_or_default())).unwrap_or_else(|error| {
        text(StatusCode::INTERNAL_SERVER_ERROR, format!("invalid static_response in the manifest: {error}\n"))
    })
}
