//! Tests of rate-limited failure reports.

use std::time::Duration;

use isopod_reconcile::cache::ObjectKey;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use tokio::time::Instant;

use crate::fit_error::{ClusterEvents, FitError};
use crate::reporting::FailureReporter;

fn key(number: usize) -> ObjectKey {
    let name = Some(format!("pod-{number}"));
    ObjectKey::of(&ObjectMeta { name, namespace: Some("default".into()), ..ObjectMeta::default() })
}

fn fit_error(message: &str) -> FitError {
    FitError { message: message.into(), retry_on: ClusterEvents::ANY }
}

fn take_count(reporter: &mut FailureReporter, now: Instant) -> usize {
    reporter.take(now, |_| Some(())).len()
}

#[test]
fn one_failure_is_reported_at_once_and_thousands_are_rate_limited() {
    let now = Instant::now();
    let mut reporter = FailureReporter::new(now);
    assert_eq!(reporter.due(), None);
    reporter.push(key(0), (fit_error("no room"), None));
    assert!(reporter.due().is_some_and(|due| due <= now));
    assert_eq!(take_count(&mut reporter, now), 1);

    (0..3000).for_each(|number| reporter.push(key(number), (fit_error("no room"), None)));
    assert_eq!(take_count(&mut reporter, now), 255, "the rest of what may be told at once");
    assert_eq!(take_count(&mut reporter, now), 0);
    let due = reporter.due().expect("some wait");
    assert!(due > now && due < now + Duration::from_millis(100), "soon, and several together");
    assert_eq!(take_count(&mut reporter, now + Duration::from_millis(100)), 100);
    let later = (2..=60).map(|second| take_count(&mut reporter, now + Duration::from_secs(second)));
    assert_eq!(later.sum::<usize>(), 3000 - 255 - 100);
    assert_eq!(reporter.due(), None);
}

#[test]
fn only_the_last_reason_is_reported_and_only_for_pending_pods() {
    let now = Instant::now();
    let mut reporter = FailureReporter::new(now);
    reporter.push(key(1), (fit_error("first"), None));
    reporter.push(key(2), (fit_error("gone"), None));
    reporter.push(key(1), (fit_error("second"), Some("node".into())));
    let taken = reporter.take(now, |waiting| (*waiting == key(1)).then_some("pod"));
    assert_eq!(taken, [("pod", (fit_error("second"), Some("node".into())))]);
}

#[test]
fn slower_reports_lengthen_the_pause() {
    let now = Instant::now();
    let mut reporter = FailureReporter::new(now);
    (0..1000).for_each(|number| reporter.push(key(number), (fit_error("no room"), None)));
    assert_eq!(take_count(&mut reporter, now), 256);
    reporter.rest(Duration::from_millis(100), now);
    assert_eq!(reporter.due(), Some(now + Duration::from_millis(900)));
    assert_eq!(take_count(&mut reporter, now + Duration::from_millis(899)), 0);
    assert_eq!(
        take_count(&mut reporter, now + Duration::from_millis(900)),
        32,
        "no more than usual afterwards"
    );
}
