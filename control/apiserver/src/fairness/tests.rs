//! Tests of fair queuing, queue overflow and quotas.

use std::task::{Context, Waker};
use std::time::Duration;

use bytes::Bytes;
use isopod_auth::identity::{AUTHENTICATED, UNAUTHENTICATED};
use isopod_spec::status::Status;

use super::pool::{Counts, Pool, Rejected, Seat};
use super::quota::{Bounds, Quotas};
use super::*;

const TIMEOUT: Duration = Duration::from_secs(3600);
const BOUNDS: Bounds =
    Bounds { bytes: 100, bytes_per_caller: 60, long_running: 10, long_running_per_caller: 6 };

fn pool(seats: usize, waiting_max: usize) -> Arc<Pool> {
    Arc::new(Pool::new(seats, waiting_max))
}

/// Spawns a request for a seat, and returns once it is queued.
async fn queued(pool: &Arc<Pool>, caller: u64) -> tokio::task::JoinHandle<Result<Seat, Rejected>> {
    let before = pool.stats().waiting;
    let own = Arc::clone(pool);
    let waiter = tokio::spawn(async move { own.seat(caller, TIMEOUT).await });
    while pool.stats().waiting == before {
        tokio::task::yield_now().await;
    }
    waiter
}

#[test]
fn callers_have_the_level_of_what_they_are() {
    let member = Identity::named("system:member:1", &[MEMBERS, AUTHENTICATED]);
    for (caller, level) in [
        (Identity::named("system:node:n1", &[NODES, AUTHENTICATED]), Level::System),
        (member, Level::System),
        (Identity::service_account("kube-system", "gc"), Level::System),
        (Identity::named("root", &[MASTERS, AUTHENTICATED]), Level::Administrators),
        (Identity::service_account("shop", "operator"), Level::Workloads),
        // The user name alone does not raise the level.
        (Identity::named("system:serviceaccount:kube-system:gc", &[AUTHENTICATED]), Level::Users),
        (Identity::named("jane", &[AUTHENTICATED]), Level::Users),
        (Identity::anonymous(), Level::CatchAll),
        (Identity::named("", &[UNAUTHENTICATED]), Level::Users),
    ] {
        assert_eq!(Level::of(&caller), level, "{}", caller.user);
    }
    assert_eq!(Level::ALL.iter().map(|level| level.percent()).sum::<usize>(), 100);
}

#[tokio::test(start_paused = true)]
async fn turns_go_round_so_that_a_flood_delays_others_by_one() {
    let pool = pool(1, 100);
    let first = pool.seat(1, TIMEOUT).await.expect("it is free");
    let mut flood = Vec::new();
    for _ in 0..20 {
        flood.push(queued(&pool, 1).await);
    }
    let other = queued(&pool, 2).await;
    drop(first);
    let one_of_the_flood = flood.remove(0).await.unwrap().expect("first in the line");
    assert!(!other.is_finished());
    drop(one_of_the_flood);
    let seat = other.await.unwrap().expect("the second turn is the other's");
    assert_eq!(pool.stats().waiting, 19);
    drop(seat);
    for waiter in flood {
        waiter.await.unwrap().expect("everybody's turn comes");
    }
    let stats = pool.stats();
    assert_eq!((stats.taken, stats.waiting), (0, 0));
    assert_eq!(stats.counts, Counts { dispatched: 22, ..Counts::default() });
}

#[tokio::test(start_paused = true)]
async fn full_queues_turn_away_whoever_has_most_waiting() {
    let pool = pool(1, 4);
    let seat = pool.seat(1, TIMEOUT).await.expect("it is free");
    let mut flood = Vec::new();
    for _ in 0..4 {
        flood.push(queued(&pool, 1).await);
    }
    assert_eq!(pool.seat(1, TIMEOUT).await.expect_err("full"), Rejected::Full);
    // Another caller evicts the flooding caller's last request.
    let own = Arc::clone(&pool);
    let other = tokio::spawn(async move { own.seat(2, TIMEOUT).await });
    let last = flood.pop().expect("four wait");
    assert_eq!(last.await.unwrap().expect_err("its place was taken"), Rejected::Full);
    assert_eq!(pool.stats().waiting, 4);
    drop(seat);
    drop(flood.remove(0).await.unwrap().expect("first in the line"));
    other.await.unwrap().expect("it has its turn");
    assert_eq!(pool.stats().counts.full, 2);
}

#[tokio::test(start_paused = true)]
async fn clients_who_have_gone_hold_no_place_and_no_seat() {
    let pool = pool(1, 3);
    let seat = pool.seat(1, TIMEOUT).await.expect("it is free");
    let timed_out = pool.seat(2, Duration::from_millis(1)).await;
    assert_eq!(timed_out.expect_err("nobody left"), Rejected::TimedOut);
    for _ in 0..2 {
        let gone = queued(&pool, 3).await;
        gone.abort();
        gone.await.expect_err("it was aborted");
    }
    // The queue is full of cancelled requests, which are removed.
    let waits = Arc::clone(&pool);
    let waits = tokio::spawn(async move { waits.seat(4, TIMEOUT).await });
    while pool.stats().waiting != 1 {
        tokio::task::yield_now().await;
    }
    drop(seat);
    drop(waits.await.unwrap().expect("its turn comes"));
    // A seat that is granted just as the request is cancelled is not lost.
    for _ in 0..100 {
        let seat = pool.seat(1, TIMEOUT).await.expect("it is free");
        let leaving = queued(&pool, 2).await;
        drop(seat);
        leaving.abort();
        drop(leaving.await);
        assert_eq!(pool.stats().taken, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn seats_are_never_more_than_there_are_whoever_comes_and_goes() {
    let pool = pool(4, 64);
    let mut workers = Vec::new();
    for caller in 0..16_u64 {
        let pool = Arc::clone(&pool);
        workers.push(tokio::spawn(async move {
            for round in 0..200_u64 {
                let max_wait = if (caller + round) % 3 == 0 { Duration::ZERO } else { TIMEOUT };
                let seat = pool.seat(caller % 5, max_wait).await;
                assert!(pool.stats().taken <= 4);
                tokio::task::yield_now().await;
                drop(seat);
            }
        }));
    }
    for worker in workers {
        worker.await.unwrap();
    }
    let stats = pool.stats();
    assert_eq!(stats.taken, 0, "{stats:?}");
}

#[test]
fn bytes_are_held_until_the_answer_is_taken() {
    let quotas = Quotas::new(Bounds { bytes: 4000, bytes_per_caller: 2000, ..BOUNDS });
    let quota = quotas.of("jane", Level::Users);
    let answer = quota.counted(Bytes::from(vec![b'a'; 2000]));
    assert!(!quota.has_room());
    assert!(quotas.of("john", Level::Users).has_room());
    let rest = answer.slice(1990..);
    drop(answer);
    assert_eq!(quotas.held().0, 2000, "a part of it is still to be sent");
    drop(rest);
    assert_eq!(quotas.held().0, 0);
    let small = quota.counted(Bytes::from_static(b"small"));
    assert_eq!((quotas.held().0, small.len()), (0, 5));
}

#[test]
fn answers_that_nobody_takes_lock_out_no_others() {
    let quotas = Quotas::new(BOUNDS);
    let [jane, john] = ["jane", "john"].map(|user| quotas.of(user, Level::Users));
    let root = quotas.of("root", Level::Administrators);
    let first = [jane.hold(50), jane.hold(1000)];
    assert!(jane.is_overdrawn() && john.has_room());
    let second = john.hold(1000);
    assert!(!quotas.of("jim", Level::Users).has_room() && root.has_room());
    drop((first, second));
    assert!(!jane.is_overdrawn() && jane.hold(0).grow(59));
}

#[test]
fn one_caller_has_a_part_and_administrators_find_some_left() {
    let quotas = Quotas::new(BOUNDS);
    let [jane, john, root] =
        [("jane", Level::Users), ("john", Level::Users), ("root", Level::Administrators)]
            .map(|(user, level)| quotas.of(user, level));
    let mut held = jane.hold(50);
    assert!(jane.has_room());
    assert!(!held.grow(10));
    assert!(john.has_room());
    let other = john.hold(35);
    assert!(!john.has_room() && root.has_room());
    let watches: Vec<_> = (0..6).map(|_| jane.long_running().expect("room")).collect();
    assert!(jane.long_running().is_none());
    let more: Vec<_> = (0..3).map(|_| john.long_running().expect("room")).collect();
    assert!(john.long_running().is_none());
    let last = root.long_running().expect("kept back for them");
    assert!(root.long_running().is_none());
    drop((held, other, watches, more, last));
    assert_eq!(quotas.held(), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_writes_leaves_reads_and_other_levels_alone() {
    let fairness = Fairness { queue_timeout: Duration::from_millis(5), ..Fairness::new(Limits::default()) };
    let (user, node) = (
        fairness.quota(&Identity::named("jane", &[AUTHENTICATED])),
        fairness.quota(&Identity::named("system:node:n1", &[NODES, AUTHENTICATED])),
    );
    let mut flood = Vec::new();
    let pool = fairness.pool(Level::Users, RequestClass::Write);
    for _ in 0..pool.stats().seats {
        flood.push(pool.seat(user.key(), TIMEOUT).await.expect("free"));
    }
    let run = async |quota: &Quota, share| fairness.run(quota, share, TIMEOUT, async { Ok(1) }).await;
    let refused = run(&user, RequestClass::Write).await.expect_err("no seat");
    assert_eq!((refused.code, refused.retry_after_seconds()), (429, Some(1)));
    assert_eq!(run(&user, RequestClass::Read).await, Ok(1));
    assert_eq!(run(&node, RequestClass::Write).await, Ok(1));
    let stuck = std::future::pending::<Result<(), Status>>();
    let late = fairness.run(&node, RequestClass::Read, Duration::from_millis(5), stuck).await;
    assert_eq!(late.expect_err("too slow").code, 504);
    let held = user.hold(Bounds::default().bytes_per_caller);
    assert_eq!(run(&user, RequestClass::Read).await.expect_err("too much is held").code, 429);
    drop(held);
    assert_eq!(run(&user, RequestClass::Read).await, Ok(1));
}

#[tokio::test(start_paused = true)]
async fn rejection_for_full_queues_is_delayed_and_holds_no_queue_slot() {
    let fairness = Fairness::new(Limits { reads: 1, writes: 1 });
    let user = fairness.quota(&Identity::named("jane", &[AUTHENTICATED]));
    let pool = fairness.pool(Level::Users, RequestClass::Write);
    let _seat = pool.seat(user.key(), TIMEOUT).await.expect("free");
    for _ in 0..WAITING_PER_SEAT {
        queued(pool, user.key()).await;
    }
    let mut refused = std::pin::pin!(fairness.run(&user, RequestClass::Write, TIMEOUT, async { Ok(()) }));
    assert!(refused.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending());
    assert_eq!((pool.stats().counts.full, pool.stats().waiting), (1, WAITING_PER_SEAT));
    assert_eq!(refused.await.expect_err("full").code, 429);
}
