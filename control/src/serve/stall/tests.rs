//! Tests of stall detection on a real HTTP/2 connection.

use std::convert::Infallible;

use futures::{StreamExt as _, stream};
use http::{Request, Response};
use http_body::Frame;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use isopod_kubelet_client::body::ResponseBody;

use super::*;
use crate::serve::activity::{Activity, TrackedBody};

static MUCH: [u8; 64 << 10] = [0; 64 << 10];

fn whole() -> ResponseBody {
    Full::new(Bytes::from_static(&MUCH)).map_err(Into::into).boxed_unsync()
}

/// A body that sends a lot of data and then stays open forever.
fn watch() -> ResponseBody {
    let said = stream::iter([Ok(Frame::data(Bytes::from_static(&MUCH)))]);
    StreamBody::new(said.chain(stream::pending())).boxed_unsync()
}

/// Requests `body` over HTTP/2, with this stream window.
async fn asked(body: fn() -> ResponseBody, window: u32) -> (Arc<Activity>, Incoming) {
    let (near, far) = tokio::io::duplex(4096);
    let activity = Activity::new();
    let own = Arc::clone(&activity);
    let service = service_fn(move |_| {
        std::future::ready(Ok::<_, Infallible>(Response::new(TrackedBody::new(body(), own.begin()))))
    });
    let server = server::conn::http2::Builder::new(TokioExecutor::new());
    tokio::spawn(server.serve_connection(TokioIo::new(far), service));
    let mut client = client::conn::http2::Builder::new(TokioExecutor::new());
    let shaken = client.initial_stream_window_size(window).handshake(TokioIo::new(near));
    let (mut sender, connection) = shaken.await.unwrap();
    tokio::spawn(connection);
    let request = Request::get("https://isopod/").body(Empty::<Bytes>::new()).unwrap();
    (activity, sender.send_request(request).await.unwrap().into_body())
}

#[tokio::test(start_paused = true)]
async fn an_answer_whose_stream_has_no_room_is_found() {
    // With a window of one byte, HTTP/2 takes a whole chunk, then drops the body or polls it for more.
    for (body, window) in [(whole as fn() -> ResponseBody, 0), (whole, 1), (watch, 0), (watch, 1)] {
        let (activity, _unread) = asked(body, window).await;
        let stalled = activity.answers.stalled(Duration::from_millis(20));
        tokio::time::timeout(Duration::from_secs(60), stalled).await.expect("it is found");
    }
}

#[tokio::test(start_paused = true)]
async fn neither_a_slow_reader_nor_a_watch_with_nothing_to_say_counts() {
    let (activity, mut body) = asked(watch, 1024).await;
    let mut read = 0;
    while read < MUCH.len() {
        read += body.frame().await.unwrap().unwrap().into_data().unwrap().len();
        assert!(!activity.answers.check(), "after {read} bytes");
    }
    assert!((0..4 * CHECKS).all(|_| !activity.answers.check()));
}

#[test]
fn an_answer_that_moves_does_not_hide_one_that_stands_still() {
    let answers = Responses::default();
    let [mut moving, still] = [(); 2].map(|()| Chunk::new(Bytes::from_static(&MUCH), &answers.begin()));
    for check in 0..=CHECKS {
        moving.advance(1);
        assert_eq!(answers.check(), check == CHECKS);
    }
    drop(still);
    assert!(!answers.check(), "its client has taken the request back");
    (0..1000).for_each(|_| drop(answers.begin()));
    assert!(answers.lock().len() < 10, "answers that have ended are forgotten");
}
