//! Tests of the client against scripted members.

use futures::FutureExt as _;
use futures::future::join_all;
use http::Response;
use isopod_spec::key_value::{ReadRequest, ReadResponse, VERSION_HEADER, WriteRequest, WriteResponse};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::*;

type Reply = Result<Response<Bytes>, String>;
type Log<T> = Arc<Mutex<Vec<(usize, T)>>>;

/// `script` gets the number of the request and its body. The log has each request with its member.
fn store<T: DeserializeOwned + Send + 'static>(script: fn(usize, &T) -> Reply) -> (Arc<dyn Store>, Log<T>) {
    let log = Log::default();
    let shared = Arc::clone(&log);
    let client = Client::new(Box::new(move |member, request| {
        let (body, mut log) = (serde_json::from_slice(request.body()).unwrap(), shared.lock().unwrap());
        let reply = script(log.len(), &body);
        log.push((member, body));
        std::future::ready(reply).boxed()
    }));
    (client.open("shop", "carts"), log)
}

fn ok(body: &impl Serialize) -> Reply {
    Ok(Response::builder()
        .header(VERSION_HEADER, "1")
        .body(serde_json::to_vec(body).unwrap().into())
        .unwrap())
}

/// Each increment's result is its delta.
fn applied(request: &WriteRequest) -> Reply {
    let result = |write: &Write| match write {
        Write::Increment { delta, .. } => WriteResult::Counter(*delta),
        _ => WriteResult::Done,
    };
    ok(&WriteResponse { revision: 7, results: Some(request.writes.iter().map(result).collect()) })
}

fn forgotten() -> Reply {
    ok(&WriteResponse { revision: 7, results: None })
}

#[tokio::test(start_paused = true)]
async fn a_write_is_retried_on_the_next_member_under_the_same_id() {
    let (store, log) = store(|number, request| match number {
        0 => Err("connection reset".to_owned()),
        // A member of an earlier release.
        1 => Ok(Response::builder().status(403).body(Bytes::new()).unwrap()),
        _ => applied(request),
    });
    assert_eq!(store.increment("n", 3).await, Ok(3));
    assert_eq!(store.increment("n", 4).await, Ok(4));
    let log = log.lock().unwrap();
    let (first, id) = (log[0].0, log[0].1.id.unwrap());
    let seen: Vec<_> = log.iter().map(|(member, request)| (member - first, request.id.unwrap())).collect();
    let next = key_value::RequestId { sequence: id.sequence + 1, since: 7, ..id };
    assert_eq!(seen, [(0, id), (1, id), (2, id), (2, next)]);
}

#[tokio::test(start_paused = true)]
async fn a_forgotten_session_is_renewed_only_if_no_attempt_can_have_been_applied() {
    let (fresh, log) = store(|number, request| if number == 0 { forgotten() } else { applied(request) });
    assert_eq!(fresh.increment("n", 1).await, Ok(1));
    assert_eq!(log.lock().unwrap()[1].1.id.unwrap().since, 7);

    let (retried, log) =
        store(|number, _: &WriteRequest| if number == 0 { Err("reset".into()) } else { forgotten() });
    assert!(matches!(retried.increment("n", 1).await, Err(Error::Unavailable(_))));
    assert_eq!(log.lock().unwrap().len(), 2);
}

#[tokio::test(start_paused = true)]
async fn concurrent_calls_share_requests_within_the_limits() {
    let (store, log) = store(|_, request| applied(request));
    let results = join_all((0..1500).map(|delta| store.increment("n", delta))).await;
    assert!(results.into_iter().eq((0..1500).map(Ok)));
    let sizes: Vec<_> = log.lock().unwrap().iter().map(|(_, request)| request.writes.len()).collect();
    assert!(sizes.len() < 100 && sizes.iter().all(|size| *size <= key_value::MAX_BATCH_KEYS), "{sizes:?}");

    log.lock().unwrap().clear();
    let value = Bytes::from(vec![0; 600 << 10]);
    assert!(join_all((0..3).map(|_| store.set("k", value.clone()))).await.iter().all(Result::is_ok));
    assert_eq!(log.lock().unwrap().len(), 3);
}

#[tokio::test(start_paused = true)]
async fn reads_that_a_response_left_out_are_sent_again() {
    let (store, _) = store(|_, request: &ReadRequest| {
        ok(&ReadResponse { results: vec![ReadResult::Exists(request.reads[0] == Read::Exists("b".into()))] })
    });
    assert_eq!(
        join_all(["a", "b", "c"].map(|key| store.exists(key))).await,
        [Ok(false), Ok(true), Ok(false)]
    );
}

#[tokio::test(start_paused = true)]
async fn errors_name_their_cause() {
    let (store, log) = store(|_, _: &WriteRequest| Err("connection refused".to_owned()));
    let too_large = store.set("k", vec![0; key_value::MAX_VALUE_BYTES + 1].into()).await;
    assert!(matches!(too_large, Err(Error::Invalid(message)) if message.contains("the limit is 1048576")));
    assert!(log.lock().unwrap().is_empty());
    assert_eq!(store.delete("k").await, Err(Error::Unavailable("connection refused".to_owned())));
}
