//! Tests of counting and replacing terminating Job pods.

use super::*;

#[test]
fn a_deleted_pod_is_a_failure_and_replaced_while_it_leaves_or_when_it_has_ended() {
    for (policy, replaced) in [("TerminatingOrFailed", true), ("Failed", false)] {
        let mut world = job(|spec| spec.pod_replacement_policy = Some(policy.into()));
        world.settle();
        let pod = world.pods[0].clone();
        world.delete(&pod);
        world.settle();
        world.now += 10;
        world.settle();
        assert_eq!(world.created == 2, replaced, "{policy}");
        assert_eq!(world.status().terminating, Some(1), "{policy}");
        world.reap();
        world.settle();
        world.now += 10;
        world.settle();
        assert_eq!((world.created, world.counts()), (2, (1, 0, 1)), "{policy}");
    }
}

#[test]
fn the_wait_doubles_for_pods_that_are_gone_until_one_succeeds() {
    let ignored = PodFailurePolicy { rules: vec![policy::on_code("Ignore", 3)] };
    for code in [None, Some(3)] {
        let mut world =
            job(|spec| (spec.completions, spec.pod_failure_policy) = (Some(2), Some(ignored.clone())));
        let lose = |world: &mut World| {
            let pod = world.pods.last().unwrap().clone();
            if let Some(code) = code {
                world.end(code);
            }
            world.delete(&pod);
            world.reap();
            world.settle()
        };
        world.settle();
        for wait in [10, 20, 40] {
            assert_eq!(lose(&mut world), Some(Duration::from_secs(wait)), "{code:?}");
            assert!(world.pods.is_empty());
            world.now += 40;
            world.settle();
        }
        world.end(0);
        world.settle();
        world.now += 1;
        assert_eq!(lose(&mut world), Some(Duration::from_secs(10)), "{code:?}");
    }
}

#[test]
fn a_number_whose_pod_has_to_end_first_does_not_run_twice() {
    let mut world = job(|spec| {
        (spec.completions, spec.parallelism) = (Some(4), Some(2));
        (spec.completion_mode, spec.pod_replacement_policy) = (Some("Indexed".into()), Some("Failed".into()));
    });
    world.settle();
    let first = world.pods[0].clone();
    world.delete(&first);
    world.end(0);
    world.settle();
    let names: Vec<_> = world.pods.iter().map(|pod| pod.metadata.generate_name.clone().unwrap()).collect();
    assert_eq!(names, ["pi-0-", "pi-1-", "pi-2-"]);
}

#[test]
fn a_pod_that_was_dismissed_costs_neither_a_try_nor_a_wait() {
    for (limit, phase) in [(Some(1), "Running"), (Some(1), "Failed"), (None, "Failed")] {
        let mut world = job(|spec| {
            (spec.completion_mode, spec.backoff_limit_per_index) = (Some("Indexed".into()), limit)
        });
        world.settle();
        world.job.spec.as_mut().unwrap().suspend = Some(true);
        world.settle();
        world.pods[0].status.as_mut().unwrap().phase = Some(phase.into());
        world.job.spec.as_mut().unwrap().suspend = Some(false);
        assert_eq!((world.settle(), world.active()), (None, 1), "{limit:?} {phase}");
        world.end(1);
        assert_eq!(world.settle(), Some(Duration::from_secs(10)), "{limit:?} {phase}");
        assert!(world.conditions().is_empty());
    }
}
