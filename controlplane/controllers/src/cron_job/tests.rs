//! Concurrency, missed runs and history.

use super::*;
use crate::world::{World, owner};

fn world(mut spec: Value) -> World {
    let world = World::new(CronJobs);
    spec["schedule"] = "@every 1h".into();
    spec["jobTemplate"] = owner("Never", json!({}));
    world.put("batch/v1 CronJob c", json!({"spec": spec}));
    world
}

#[test]
fn a_run_meets_the_one_before_as_the_policy_says() {
    for (policy, count, first_stays) in [("Allow", 2, true), ("Forbid", 1, true), ("Replace", 1, false)] {
        let world = world(json!({"concurrencyPolicy": policy}));
        world.wait(3600);
        let first = world.names(&JOBS);
        world.wait(3600);
        assert_eq!((world.cluster.list(&JOBS).len(), world.names(&JOBS).contains(&first)), (count, first_stays), "{policy}");
    }
}

#[test]
fn of_a_thousand_missed_runs_the_last_is_made_up_if_it_is_in_time() {
    for (spec, count) in [(json!({}), 1), (json!({"startingDeadlineSeconds": 99}), 0), (json!({"suspend": true}), 0)] {
        let world = world(spec);
        world.wait(3_600_100);
        assert_eq!(world.cluster.list(&JOBS).len(), count);
    }
}

#[test]
fn a_job_that_has_left_the_history_is_not_made_again() {
    let world = world(json!({"successfulJobsHistoryLimit": 0}));
    world.wait(3600);
    world.edit(&world.cluster.list(&JOBS)[0].key(), json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}));
    assert_eq!(world.names(&JOBS), "");
}
