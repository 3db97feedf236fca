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
fn overlapping_runs_follow_the_concurrency_policy() {
    for (policy, count, first_stays) in [("Allow", 2, true), ("Forbid", 1, true), ("Replace", 1, false)] {
        let world = world(json!({"concurrencyPolicy": policy}));
        world.wait(3600);
        let first = world.names(&JOBS);
        world.wait(3600);
        assert_eq!(
            (world.cluster.list(&JOBS).len(), world.names(&JOBS).contains(&first)),
            (count, first_stays),
            "{policy}"
        );
    }
}

#[test]
fn only_the_last_missed_run_starts_and_only_within_its_deadline() {
    for (spec, count) in [
        (json!({}), 1),
        (json!({"startingDeadlineSeconds": 99}), 0),
        (json!({"suspend": true}), 0),
    ] {
        let world = world(spec);
        world.wait(3_600_100);
        assert_eq!(world.cluster.list(&JOBS).len(), count);
    }
}

#[test]
fn a_job_pruned_from_the_history_is_not_recreated() {
    let world = world(json!({"successfulJobsHistoryLimit": 0}));
    world.wait(3600);
    world.edit(
        &world.cluster.list(&JOBS)[0].key(),
        json!({"status": {"conditions": [{"type": "Complete", "status": "True"}]}}),
    );
    assert_eq!(world.names(&JOBS), "");
}

#[test]
fn a_job_that_a_user_started_neither_blocks_a_run_nor_is_replaced() {
    for policy in ["Forbid", "Replace"] {
        let world = world(json!({"concurrencyPolicy": policy}));
        let cron = Arc::clone(&world.cluster.list(&CRON_JOBS)[0]);
        let mut job = children::from_template(&cron, &cron.value()["spec"]["jobTemplate"], "manual");
        world.put("batch/v1 Job manual", job.clone());
        job["metadata"]["annotations"][SCHEDULED_TIME_ANNOTATION] = "2000-01-01T00:00:00Z".into();
        world.put("batch/v1 Job a-copy", job);
        world.wait(3600);
        let (names, status) = (world.names(&JOBS), world.status(&cron.key()));
        assert_eq!(
            names,
            format!("a-copy {} manual", str_field(&status["active"][0], "name")),
            "{policy}"
        );
        assert_eq!(status["active"].as_array().unwrap().len(), 1);
    }
}

#[test]
fn events_report_finished_and_deleted_jobs_but_not_replaced_ones() {
    let world = world(json!({"concurrencyPolicy": "Replace"}));
    let job = || world.cluster.list(&JOBS)[0].key();
    world.wait(3600);
    world.wait(3600);
    assert!(!world.take_events().contains("MissingJob"));
    let deleted = job();
    world.remove(&deleted);
    assert_eq!(
        world.take_events(),
        format!("MissingJob: Active job went missing: {}\n", deleted.name)
    );
    world.wait(3600);
    world.take_events();
    world.edit(
        &job(),
        json!({"status": {"conditions": [{"type": "Failed", "status": "True"}]}}),
    );
    assert_eq!(
        world.take_events(),
        format!(
            "SawCompletedJob: Saw completed job: {}, condition: Failed\n",
            job().name
        )
    );
}

#[test]
fn a_date_that_never_comes_is_reported() {
    for (schedule, is_reported) in [("0 6 31 4 *", true), ("0 6 29 2 *", false)] {
        let world = world(json!({}));
        world.edit(
            &world.cluster.list(&CRON_JOBS)[0].key(),
            json!({"spec": {"schedule": schedule}}),
        );
        assert_eq!(
            world.take_events().contains("InvalidSchedule"),
            is_reported,
            "{schedule}"
        );
    }
}
