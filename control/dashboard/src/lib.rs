//! The web dashboard of a member: the page at `/ui/`, and the routes under `/isopod/v1/dashboard/` that it reads in
//! addition to the Kubernetes API. The page's source is in `web/`; `assets/` holds its build.

mod assets;
mod history;
mod pods;
mod recorder;
mod routes;
mod state;
pub mod timeline;
mod why;

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use http::{Request, Response};
use http_body_util::BodyExt as _;
use isopod_apiserver::api::Authenticated;
use isopod_auth::Identity;
use isopod_auth::identity::ANONYMOUS;
use isopod_kubelet_client::body::ResponseBody;
use isopod_spec::status::Status;
use tokio_util::sync::CancellationToken;
use tower::ServiceExt as _;

pub use self::assets::report_page;
pub use self::state::Config;
use self::state::State;

/// The prefix of the dashboard's API routes.
pub const API_PREFIX: &str = "/isopod/v1/dashboard/";

/// The dashboard of one member. Clones share their state.
#[derive(Clone)]
pub struct Dashboard {
    state: Arc<State>,
    router: Router,
}

impl Dashboard {
    /// A dashboard with an empty history, which [`Dashboard::run`] fills.
    pub fn new(config: Config) -> Dashboard {
        let state = Arc::new(State::new(config));
        Dashboard { router: routes::router(Arc::clone(&state)).merge(assets::router()), state }
    }

    /// Whether requests for this path go to [`Dashboard::handle`].
    pub fn serves(path: &str) -> bool {
        path == "/ui" || path.starts_with("/ui/") || path.starts_with(API_PREFIX)
    }

    /// Responds to a request on a connection from `peer`. The page is public; the API routes need authentication, and
    /// each checks the caller's permissions for the data it returns.
    pub fn handle<B>(
        &self,
        peer: Arc<Identity>,
        request: Request<B>,
    ) -> BoxFuture<'static, Response<ResponseBody>> {
        let (Dashboard { state, router }, mut request) = (self.clone(), request.map(|_| Body::empty()));
        async move {
            let is_api = request.uri().path().starts_with(API_PREFIX);
            if is_api {
                let headers = request.headers().clone();
                match state.config.access.identify(&peer, &headers).await {
                    Ok(caller) if caller.user != ANONYMOUS => drop(request.extensions_mut().insert(caller)),
                    Ok(_) => return boxed(routes::error(&Status::unauthorized())),
                    Err(status) => return boxed(routes::error(&status)),
                }
            }
            let Ok(mut response) = router.oneshot(request).await;
            if is_api {
                response.extensions_mut().insert(Authenticated);
            }
            boxed(response)
        }
        .boxed()
    }

    /// Records traffic and failover events until `shutdown`.
    pub fn run(self, shutdown: CancellationToken) -> BoxFuture<'static, ()> {
        async move {
            shutdown.run_until_cancelled(recorder::run(&self.state)).await;
        }
        .boxed()
    }
}

fn boxed(response: Response<Body>) -> Response<ResponseBody> {
    response.map(|body| body.map_err(axum::Error::into_inner).boxed_unsync())
}
