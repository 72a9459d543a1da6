//! Timeouts of API requests.

use std::time::Duration;

use futures::stream;
use http::{Response, Uri};
use http_body_util::{BodyExt as _, StreamBody};
use tokio::time::timeout;
use tower::BoxError;

use crate::ResponseBody;

const API_TIMEOUT: Duration = Duration::from_secs(15);
/// A member may first have to fetch a blob from another member.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(300);

/// How long a request waits for the response's header, and then for each part of its body.
pub(crate) struct Deadline {
    limit: Duration,
    /// The body may be silent for long. Pings check its connection, and watches have their own timeout.
    is_stream: bool,
}

impl Deadline {
    pub(crate) fn of(uri: &Uri) -> Deadline {
        let is_watch = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "watch=true"));
        let is_presence = uri.path().starts_with("/isopod/") && uri.path().ends_with("/connection");
        let limit = if is_registry(uri) { REGISTRY_TIMEOUT } else { API_TIMEOUT };
        Deadline { limit, is_stream: is_watch || is_presence }
    }

    pub(crate) async fn apply(
        self,
        response: impl Future<Output = Result<Response<ResponseBody>, BoxError>>,
    ) -> Result<Response<ResponseBody>, BoxError> {
        let limit = self.limit;
        let response =
            timeout(limit, response).await.map_err(|_| format!("no response within {limit:?}"))??;
        Ok(if self.is_stream { response } else { response.map(|body| limited(body, limit)) })
    }
}

pub(crate) fn is_registry(uri: &Uri) -> bool {
    uri.path().starts_with("/v2/")
}

fn limited(body: ResponseBody, limit: Duration) -> ResponseBody {
    let frames = stream::try_unfold(body, move |mut body| async move {
        let frame =
            timeout(limit, body.frame()).await.map_err(|_| format!("the response stalled for {limit:?}"))?;
        Ok::<_, BoxError>(frame.transpose()?.map(|frame| (frame, body)))
    });
    StreamBody::new(frames).boxed_unsync()
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_the_body_of_a_stream_may_stall() {
        let limit = Duration::from_millis(5);
        for (path, may_stall) in [
            ("/api/v1/nodes/connection", false),
            ("/v2/a/blobs/b", false),
            ("/api/v1/pods?&watch=true", true),
            ("/isopod/v1/nodes/n/connection", true),
        ] {
            let deadline = || Deadline { limit, ..Deadline::of(&path.parse().unwrap()) };
            assert_eq!(deadline().apply(pending()).await.unwrap_err().to_string(), "no response within 5ms");
            let silent = Response::new(ResponseBody::new(StreamBody::new(stream::pending())));
            let body = deadline().apply(ready(Ok(silent))).await.unwrap().into_body();
            assert_eq!(timeout(limit * 40, body.collect()).await.is_err(), may_stall, "{path}");
        }
    }
}
