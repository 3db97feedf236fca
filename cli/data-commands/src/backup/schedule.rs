//! `trierarch backup schedule`: creates or changes a BackupSchedule.

use anyhow::{Context as _, anyhow, bail, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::backups::{self, KEEP_DEFAULT, KEEP_FIELDS};
use trierarch_api::json::{members, number, str_field};
use trierarch_api::schedule::{Schedule, zone};
use trierarch_client::PatchKind;
use trierarch_console::clock;
use trierarch_console::output::note;
use trierarch_session::{Session, escape};

use super::routes::{self, collection, find};
use super::selection::Selection;
use crate::output::say;

/// Arguments of `backup schedule`.
#[derive(clap::Args, Debug)]
#[command(after_help = "If the schedule exists, the settings that you leave out stay as they are.")]
pub(super) struct Args {
    /// Name of the schedule
    #[arg(default_value = "default")]
    name: String,
    /// When to back up, as in a CronJob, such as '0 3 * * *'. A new schedule needs it
    #[arg(long, value_name = "EXPRESSION")]
    cron: Option<String>,
    /// Time zone of the expression, such as Europe/Berlin
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Keep this many of the newest backups
    #[arg(long, value_name = "COUNT")]
    keep_last: Option<u32>,
    /// Keep the last backup of this many days
    #[arg(long, value_name = "COUNT")]
    keep_daily: Option<u32>,
    /// Keep the last backup of this many weeks
    #[arg(long, value_name = "COUNT")]
    keep_weekly: Option<u32>,
    /// Keep the last backup of this many months
    #[arg(long, value_name = "COUNT")]
    keep_monthly: Option<u32>,
    #[command(flatten)]
    selection: Selection,
}

pub(super) async fn run(session: &Session, args: &Args) -> anyhow::Result<()> {
    ensure!(!args.name.is_empty(), "the name of the schedule is empty");
    let mut spec = json!({
        "schedule": args.cron, "timeZone": args.time_zone, "target": args.selection.target,
        "keepLast": args.keep_last, "keepDaily": args.keep_daily,
        "keepWeekly": args.keep_weekly, "keepMonthly": args.keep_monthly,
    });
    if let Some(fields) = spec.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    let schedules = collection(Some(&session.namespace), &backups::SCHEDULES.resource);
    let path = format!("{schedules}/{}", escape(&args.name));
    let former = find(session, &path).await?;
    add_default_retention(former.as_ref(), &mut spec);
    let merged = merge(former.as_ref().unwrap_or(&Value::Null), &spec, clock::now())?;
    ensure!(
        former.is_some() || find(session, &schedules).await?.is_some(),
        "the cluster has no backup target: an administrator adds one with `trierarch backup target add`"
    );
    if str_field(&merged, "target").is_empty() {
        let listing = routes::list(session, Some(&session.namespace), None).await?;
        spec["target"] = json!(only_target(&listing.targets)?);
    }
    let object = json!({
        "apiVersion": format!("{}/{}", backups::GROUP, backups::VERSION), "kind": "BackupSchedule",
        "metadata": {"name": args.name}, "spec": spec,
    });
    let (stored, outcome): (Value, _) = if former.is_some() {
        (
            session.client.patch(&path, PatchKind::Merge, &object).await?,
            "configured",
        )
    } else {
        (session.client.create(&schedules, &object).await?, "created")
    };
    say(format!("backupschedule/{} {outcome}", args.name))?;
    let [last, daily, weekly, monthly] = KEEP_FIELDS.map(|field| number(&stored["spec"], field));
    if [last, daily, weekly, monthly] != [0; 4] {
        note(format!(
            "It keeps the last {last}, {daily} daily, {weekly} weekly and {monthly} monthly backups."
        ));
    }
    if stored["spec"]["suspend"] == true {
        note("Warning: The schedule is suspended. To start it, set its spec.suspend to false.");
    }
    Ok(())
}

/// Adds the default numbers that `given` lacks, if the schedule has the default retention without storing it. A new
/// schedule has it unless the user gives a number.
fn add_default_retention(former: Option<&Value>, given: &mut Value) {
    let has_default = KEEP_FIELDS.iter().all(|field| match former {
        Some(former) => number(&former["spec"], field) == 0,
        None => given.get(field).is_none(),
    });

    for (field, count) in KEEP_FIELDS.into_iter().zip(KEEP_DEFAULT) {
        if has_default && count > 0 && given.get(field).is_none() {
            given[field] = count.into();
        }
    }
}

/// Returns the spec that results from the `given` settings, or an error if it cannot work. `former` is the existing
/// schedule or null.
fn merge(former: &Value, given: &Value, now: Timestamp) -> anyhow::Result<Value> {
    let mut spec = given.clone();
    for (field, value) in members(former, "spec") {
        if given.get(field).is_none() {
            spec[field] = value.clone();
        }
    }
    let cron = spec["schedule"].as_str().context("a new schedule needs --cron")?;
    let schedule = zone(spec["timeZone"].as_str())
        .and_then(|zone| Schedule::parse(cron, zone))
        .map_err(|problem| anyhow!("invalid schedule: {problem}"))?;
    ensure!(
        schedule.around(now, now).1.is_some(),
        "invalid schedule: {cron:?} is never due"
    );
    ensure!(
        KEEP_FIELDS.iter().all(|field| given.get(*field).is_none())
            || KEEP_FIELDS.iter().any(|field| number(&spec, field) > 0),
        "the schedule would keep no backups: to keep only the newest one, pass --keep-last 1"
    );
    Ok(spec)
}

fn only_target(targets: &[String]) -> anyhow::Result<&str> {
    match targets {
        [only] => Ok(only.as_str()),
        [] => bail!("the namespace may use no backup target: see `trierarch backup target list`"),
        _ => bail!(
            "the namespace can use several backup targets: choose one of {} with --target",
            targets.join(", ")
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_given_settings_are_checked_together_with_the_stored_ones() {
        let stored = json!({"spec": {"schedule": "@daily", "keepDaily": 7}});
        for (former, given, problem) in [
            (&Value::Null, json!({"schedule": "@daily"}), None),
            (&Value::Null, json!({"keepLast": 1}), Some("needs --cron")),
            (&Value::Null, json!({"schedule": "0 3 31 2 *"}), Some("never due")),
            (
                &Value::Null,
                json!({"schedule": "@daily", "keepLast": 0}),
                Some("keep no backups"),
            ),
            (&stored, json!({"keepLast": 0}), None),
            (&stored, json!({"keepDaily": 0}), Some("keep no backups")),
        ] {
            let result = merge(former, &given, Timestamp::UNIX_EPOCH);
            match problem {
                Some(problem) => assert!(result.unwrap_err().to_string().contains(problem), "{given}"),
                None => assert_eq!(result.unwrap()["schedule"], "@daily"),
            }
        }
    }

    #[test]
    fn the_target_must_be_unambiguous() {
        let targets = ["a", "b"].map(str::to_owned);
        assert_eq!(only_target(&targets[..1]).unwrap(), "a");
        assert!(
            only_target(&targets)
                .unwrap_err()
                .to_string()
                .ends_with("a, b with --target")
        );
    }

    #[test]
    fn a_number_that_is_left_out_stays_as_it_was_even_if_it_is_a_default() {
        let implicit = json!({"spec": {}});
        let explicit = json!({"spec": {"keepLast": 1}});

        for (former, mut given, expected) in [
            (None, json!({}), [3, 7, 4, 0]),
            (None, json!({"keepLast": 1}), [1, 0, 0, 0]),
            (Some(&implicit), json!({"keepMonthly": 6}), [3, 7, 4, 6]),
            (Some(&implicit), json!({"keepDaily": 0}), [3, 0, 4, 0]),
            (Some(&explicit), json!({"keepMonthly": 6}), [1, 0, 0, 6]),
        ] {
            given["schedule"] = "@daily".into();
            add_default_retention(former, &mut given);
            let spec = merge(former.unwrap_or(&Value::Null), &given, Timestamp::UNIX_EPOCH).unwrap();
            assert_eq!(KEEP_FIELDS.map(|field| number(&spec, field)), expected);
        }
    }
}
