//! Tests of CronJob schedules, concurrency policies and history limits.

use std::sync::Arc;
use std::time::Duration;

use isopod_spec::helpers;
use isopod_storage::time_zones::Zones;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use k8s_openapi::api::batch::v1::{
    CronJob, CronJobSpec, CronJobStatus, Job, JobCondition, JobSpec, JobStatus, JobTemplateSpec,
};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use proptest::prelude::*;

use super::{Action, INSTANTIATED, Level, Plan, SCHEDULED, is_finished, plan};

/// 2026-01-01T00:00:30Z.
const CREATED: i64 = 1_767_225_630;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

/// A simulated cluster with a CronJob and its Jobs.
struct World {
    cron_job: CronJob,
    jobs: Vec<Arc<Job>>,
    created: usize,
    now: i64,
    events: Vec<&'static str>,
    missed: Option<Timestamp>,
}

fn every_minute(change: impl FnOnce(&mut CronJobSpec)) -> World {
    let mut spec = CronJobSpec {
        schedule: "* * * * *".into(),
        successful_jobs_history_limit: Some(3),
        failed_jobs_history_limit: Some(1),
        job_template: JobTemplateSpec { spec: Some(JobSpec::default()), metadata: None },
        ..CronJobSpec::default()
    };
    change(&mut spec);
    let metadata = ObjectMeta {
        name: Some("report".into()),
        namespace: Some("default".into()),
        uid: Some("cj".into()),
        creation_timestamp: Some(Time(at(CREATED))),
        ..ObjectMeta::default()
    };
    let cron_job = CronJob { metadata, spec, status: Some(CronJobStatus::default()) };
    World { cron_job, jobs: Vec::new(), created: 0, now: CREATED, events: Vec::new(), missed: None }
}

impl World {
    fn plan(&self) -> Plan {
        plan(&self.cron_job, &self.jobs, Some(&TimeZone::UTC), self.missed, at(self.now))
    }

    /// Advances the clock, then plans and applies until there is nothing to write.
    fn pass(&mut self, seconds: i64) -> Option<Duration> {
        self.now += seconds;
        for _ in 0..10 {
            let plan = self.plan();
            self.events.extend(plan.happened.iter().map(|what| what.reason));
            self.missed = plan.missed;
            if plan.actions.is_empty() && plan.status.is_none() {
                return plan.again_after;
            }
            self.cron_job.status = plan.status.or(self.cron_job.status.take());
            for action in plan.actions {
                match action {
                    Action::Create { job } => self.create(*job),
                    Action::Delete { job } => self.jobs.retain(|own| own.metadata.uid != job.metadata.uid),
                }
            }
        }
        panic!("no fixed point: {:?}", self.plan());
    }

    fn create(&mut self, mut job: Job) {
        self.created += 1;
        job.metadata.uid = Some(format!("j{}", self.created));
        job.metadata.creation_timestamp = Some(Time(at(self.now)));
        self.jobs.push(Arc::new(job));
    }

    /// Finishes the oldest running Job.
    fn end(&mut self, condition: &str) {
        let time = Time(at(self.now));
        let job = self.jobs.iter_mut().find(|job| !is_finished(job)).expect("a job runs");
        let condition =
            JobCondition { type_: condition.into(), status: "True".into(), ..JobCondition::default() };
        Arc::make_mut(job).status = Some(JobStatus {
            conditions: Some(vec![condition]),
            completion_time: Some(time),
            ..JobStatus::default()
        });
    }

    fn names(&self) -> Vec<&str> {
        self.jobs.iter().map(|job| helpers::name(&job.metadata)).collect()
    }

    fn active(&self) -> usize {
        self.cron_job.status.as_ref().unwrap().active.as_ref().map_or(0, Vec::len)
    }
}

#[test]
fn a_job_is_made_at_each_time_and_named_after_its_minute() {
    let mut world = every_minute(|_| {});
    assert_eq!(world.pass(0), Some(Duration::from_secs(30)));
    assert!(world.jobs.is_empty(), "nothing is due yet");
    assert_eq!(world.pass(31), Some(Duration::from_secs(59)));
    assert_eq!(world.names(), ["report-29453761"]);
    let job = &world.jobs[0];
    let scheduled = helpers::annotation(&job.metadata, "batch.kubernetes.io/cronjob-scheduled-timestamp");
    assert_eq!(scheduled, Some("2026-01-01T00:01:00Z"));
    assert_eq!(helpers::controller_of(&job.metadata).unwrap().kind, "CronJob");
    assert_eq!(world.active(), 1);
    world.pass(60);
    assert_eq!((world.names().len(), world.active()), (2, 2));
    let status = world.cron_job.status.clone().unwrap();
    assert_eq!(status.last_schedule_time, Some(Time("2026-01-01T00:02:00Z".parse().unwrap())));
}

#[test]
fn a_schedule_that_never_matches_is_reported() {
    let mut world = every_minute(|spec| spec.schedule = "0 0 30 2 *".into());
    assert_eq!(world.pass(0), None);
    assert_eq!(world.events, ["InvalidSchedule"]);
}

#[test]
fn the_periods_of_every_count_from_the_creation_and_then_from_the_last_run() {
    let mut world = every_minute(|spec| {
        spec.schedule = "@every 5m".into();
        spec.starting_deadline_seconds = Some(20);
    });
    assert_eq!(world.pass(299), Some(Duration::from_secs(1)));
    assert!(world.jobs.is_empty(), "nothing is due yet");
    assert_eq!(world.pass(11), Some(Duration::from_secs(290)));
    assert_eq!(world.names(), ["report-29453765"]);
    world.pass(350);
    assert_eq!(world.names().len(), 1, "too late for the second");
    assert!(world.events.contains(&"MissSchedule"));
    assert_eq!(world.pass(240), Some(Duration::from_secs(300)));
    assert_eq!(world.names(), ["report-29453765", "report-29453775"]);
}

#[test]
fn missed_times_are_made_up_for_by_one_job_unless_it_is_too_late() {
    for (deadline, wait, expected) in
        [(None, 600, Some("report-29453770")), (Some(20), 40, Some("report-29453761")), (Some(5), 40, None)]
    {
        let mut world = every_minute(|spec| spec.starting_deadline_seconds = deadline);
        world.pass(wait);
        assert_eq!(world.names().first().copied(), expected, "{deadline:?} {wait}");
        assert!(world.names().len() <= 1);
    }
    let mut world = every_minute(|_| {});
    world.pass(101 * 60);
    assert_eq!((world.names().len(), world.events[0]), (1, "TooManyMissedTimes"));
}

#[test]
fn a_missed_start_is_reported_once() {
    let mut world = every_minute(|spec| spec.starting_deadline_seconds = Some(5));
    world.now += 40;
    let event = world.plan().happened.remove(0);
    assert_eq!((event.level, event.reason), (Level::Warning, "MissSchedule"));
    assert_eq!(event.message, "Missed scheduled time to start a job: Thu, 01 Jan 2026 00:01:00 +0000");
    for (seconds, times) in [(0, 1), (10, 1), (60, 2)] {
        world.pass(seconds);
        assert_eq!(world.events, vec!["MissSchedule"; times], "{seconds} s later");
    }
}

#[test]
fn jobs_are_due_by_the_clock_of_the_zone() {
    let zone = Zones::default().get(Some("America/New_York")).expect("the machine has zoneinfo");
    for (schedule, now, due, wait_hours) in [
        ("0 3 * * *", "2026-03-07T08:00:00Z", "2026-03-07T03:00:00-05:00", 23),
        ("0 3 * * *", "2026-03-08T07:00:00Z", "2026-03-08T03:00:00-04:00", 24),
        // This local time does not exist on the 8th (daylight saving).
        ("30 2 * * *", "2026-03-08T06:30:00Z", "2026-03-07T02:30:00-05:00", 24),
    ] {
        let world = every_minute(|spec| spec.schedule = schedule.into());
        let plan = plan(&world.cron_job, &[], Some(&zone), None, now.parse().unwrap());
        let [Action::Create { job }] = plan.actions.as_slice() else { panic!("{now}: {plan:?}") };
        assert_eq!(helpers::annotation(&job.metadata, SCHEDULED), Some(due), "{now}");
        assert_eq!(plan.again_after, Some(Duration::from_secs(wait_hours * 3600)), "{now}");
    }
}

#[test]
fn a_job_that_still_runs_is_joined_waited_for_or_replaced() {
    for (policy, names, first_event) in [
        ("Allow", &["report-29453761", "report-29453762"][..], None),
        ("Forbid", &["report-29453761"], Some("JobAlreadyActive")),
        ("Replace", &["report-29453762"], None),
    ] {
        let mut world = every_minute(|spec| spec.concurrency_policy = Some(policy.into()));
        world.pass(31);
        world.pass(60);
        assert_eq!((world.names(), world.events.first().copied()), (names.to_vec(), first_event), "{policy}");
    }
    let mut world = every_minute(|spec| spec.concurrency_policy = Some("Forbid".into()));
    world.pass(31);
    world.pass(60);
    world.end("Complete");
    world.pass(0);
    assert_eq!(
        world.names(),
        ["report-29453761", "report-29453762"],
        "it is made up for when the way is free"
    );
}

#[test]
fn a_few_finished_jobs_are_remembered() {
    let mut world = every_minute(|_| {});
    world.pass(30);
    for condition in ["Complete", "Failed", "Complete", "Failed", "Complete", "Complete"] {
        world.end(condition);
        world.pass(60);
    }
    let ended = |condition| world.jobs.iter().filter(|job| super::holds(job, condition)).count();
    assert_eq!((ended("Complete"), ended("Failed"), world.active()), (3, 1, 1));
    assert!(world.events.contains(&"SawCompletedJob"));
    assert!(world.cron_job.status.as_ref().unwrap().last_successful_time.is_some());
}

#[test]
fn jobs_that_people_made_from_it_do_not_stand_in_the_way() {
    let mut world = every_minute(|spec| spec.concurrency_policy = Some("Forbid".into()));
    let mut manual = super::new_job(&world.cron_job, at(0), &TimeZone::UTC);
    manual.metadata.annotations = Some([(INSTANTIATED.to_owned(), "manual".to_owned())].into());
    world.create(manual);
    world.pass(31);
    assert_eq!((world.jobs.len(), world.active()), (2, 1));
}

#[test]
fn nothing_is_made_while_suspended_or_without_a_known_zone() {
    let mut world = every_minute(|spec| spec.suspend = Some(true));
    assert_eq!((world.pass(600), world.names().len()), (None, 0));
    let world = every_minute(|spec| spec.time_zone = Some("Mars/Olympus".into()));
    let plan = plan(&world.cron_job, &[], None, None, at(CREATED + 600));
    assert_eq!((plan.happened[0].reason, plan.actions.len()), ("UnknownTimeZone", 0));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 32, failure_persistence: None, ..ProptestConfig::default() })]

    /// For any timing of passes and Jobs, every pass reaches a fixed point, no minute gets two Jobs, and the history
    /// stays within its limits.
    #[test]
    fn every_pass_comes_to_rest(
        policy in prop::sample::select(vec!["Allow", "Forbid", "Replace"]),
        steps in proptest::collection::vec((0..200_i64, 0..3_u8), 0..40),
    ) {
        let mut world = every_minute(|spec| spec.concurrency_policy = Some(policy.into()));
        for (seconds, ending) in steps {
            world.pass(seconds);
            if world.active() > 0 && ending > 0 {
                world.end(if ending == 1 { "Complete" } else { "Failed" });
                world.pass(0);
            }
            let mut names = world.names();
            names.sort_unstable();
            names.dedup();
            prop_assert_eq!(names.len(), world.jobs.len());
            let ended = |condition| world.jobs.iter().filter(|job| super::holds(job, condition)).count();
            prop_assert!(ended("Complete") <= 3 && ended("Failed") <= 1);
            prop_assert!(policy == "Allow" || world.active() <= 1);
        }
    }
}
