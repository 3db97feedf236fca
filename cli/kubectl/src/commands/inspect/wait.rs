//! `wait`: waits until objects meet a condition.

use std::time::Duration;

use anyhow::bail;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_console::jsonpath::{self, JsonPath};
use trierarch_console::{clock, duration};
use trierarch_session::Session;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::FileArgs;

use crate::errors;
use crate::mutate::{DryRun, LocalArgs, Report};
use crate::print::OutputArgs;
use crate::select::{self, DEFAULT_PAGE_SIZE, ListFilter, Selector, Targets};
use crate::waiting::{self, CheckOutcome};

/// The timeout if `--timeout` is negative: one week.
const MAX_TIMEOUT: Duration = Duration::from_secs(7 * 24 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Arguments of `wait`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl wait --for=condition=Ready pod/a
  kubectl wait --for=condition=Available deploy --all --timeout=2m
  kubectl wait --for=delete pod/a
  kubectl wait --for=create cm/conf
  kubectl wait --for=jsonpath='{.status.phase}'=Running pod -l app=web")]
pub struct Args {
    /// Objects to wait for: TYPE NAME..., TYPE/NAME..., or TYPE with -l or --all
    #[arg(value_name = "WHAT")]
    pub what: Vec<String>,
    #[command(flatten)]
    pub files: FileArgs,
    #[command(flatten)]
    pub output: OutputArgs,
    #[command(flatten)]
    pub local: LocalArgs,
    /// Condition to wait for: delete, create, condition=NAME[=VALUE], or jsonpath='{PATH}'[=VALUE] (may be repeated, to
    /// wait for each in turn)
    #[arg(long = "for", value_name = "WHAT")]
    pub condition: Vec<String>,
    /// Maximum time to wait, such as 30s or 5m; 0 checks once, and a negative value means one week
    #[arg(long, default_value = "30s", allow_hyphen_values = true)]
    pub timeout: String,
    /// Label selector to filter on, such as app=shop
    #[arg(short = 'l', long)]
    pub selector: Option<String>,
    /// Field selector to filter on, such as status.phase=Running
    #[arg(long)]
    pub field_selector: Option<String>,
    /// Select all objects of the given type
    #[arg(long, bool_flag(false))]
    pub all: bool,
    /// Select objects in all namespaces
    #[arg(short = 'A', long, bool_flag(false))]
    pub all_namespaces: bool,
}

/// The condition specified by `--for`.
#[derive(Debug)]
enum Condition {
    Deleted,
    Created,
    Status { name: String, value: String },
    Path { path: JsonPath, value: Option<String> },
}

impl Condition {
    fn parse(text: &str) -> anyhow::Result<Self> {
        let lower = text.to_lowercase();
        if lower == "delete" {
            return Ok(Self::Deleted);
        }
        if lower == "create" {
            return Ok(Self::Created);
        }
        if let Some(rest) = text.strip_prefix("condition=") {
            let (name, value) = rest.split_once('=').unwrap_or((rest, "true"));
            return Ok(Self::Status {
                name: name.to_owned(),
                value: value.to_owned(),
            });
        }
        if let Some(rest) = text.strip_prefix("jsonpath=") {
            let (path, after) = rest.split_at(path_length(rest));
            // Strip any quotes that the shell did not remove.
            let value = match after.strip_prefix('=') {
                Some("") => bail!("jsonpath wait value cannot be empty"),
                value => value.map(|value| value.trim_matches(['\'', '"']).to_owned()),
            };
            return Ok(Self::Path {
                path: JsonPath::parse(&jsonpath::relaxed(path.trim_matches('\''))?)?,
                value,
            });
        }
        bail!("unrecognized condition: {text:?}")
    }

    fn evaluate(&self, current: Option<&Value>, uid: Option<&Value>) -> anyhow::Result<CheckOutcome> {
        let met = match (self, current) {
            (Self::Deleted, None) => true,
            (Self::Deleted, Some(object)) => uid.is_some_and(|uid| object["metadata"]["uid"] != *uid),
            (_, None) => false,
            (Self::Created, Some(_)) => true,
            (Self::Status { name, value }, Some(object)) => has_condition(object, name, value),
            (Self::Path { path, value }, Some(object)) => {
                let found = path.values(object).unwrap_or_default();
                match (found.as_slice(), value) {
                    ([], _) => false,
                    ([_, _, ..], _) => {
                        bail!("given jsonpath expression matches more than one value")
                    }
                    ([Value::Object(_) | Value::Array(_)], Some(_)) => {
                        bail!("jsonpath leads to a nested object or list which is not supported")
                    }
                    ([one], Some(value)) => jsonpath::json_text(one).trim() == value.trim(),
                    ([_], None) => true,
                }
            }
        };
        Ok(if met { CheckOutcome::Done } else { CheckOutcome::Wait })
    }
}

/// Returns the position of the equals sign before the value. One inside braces or a filter belongs to the path.
fn path_length(text: &str) -> usize {
    let mut depth = 0_usize;
    let end = text.find(|letter: char| {
        match letter {
            '{' | '[' => depth += 1,
            '}' | ']' => depth = depth.saturating_sub(1),
            _ => {}
        }
        letter == '=' && depth == 0
    });
    end.unwrap_or(text.len())
}

/// Returns whether the status condition `name` has `value`. A condition observed for an older generation does not
/// count.
fn has_condition(object: &Value, name: &str, value: &str) -> bool {
    let Some(condition) = object["status"]["conditions"]
        .as_array()
        .into_iter()
        .flatten()
        .find(|condition| {
            condition["type"]
                .as_str()
                .is_some_and(|kind| kind.eq_ignore_ascii_case(name))
        })
    else {
        return false;
    };
    let generation = object["metadata"]["generation"].as_i64();
    let observed = condition["observedGeneration"]
        .as_i64()
        .or_else(|| object["status"]["observedGeneration"].as_i64());
    if let (Some(generation), Some(observed)) = (generation, observed)
        && observed < generation
    {
        return false;
    }
    condition["status"]
        .as_str()
        .is_some_and(|status| status.eq_ignore_ascii_case(value))
}

/// Runs `kubectl wait`.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the arguments are invalid, an object is not found, or the wait times out.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if args.condition.is_empty() {
        bail!("required flag(s) \"for\" not set");
    }
    let conditions: Vec<Condition> = args
        .condition
        .iter()
        .map(|text| Condition::parse(text))
        .collect::<anyhow::Result<_>>()?;
    let awaits_creation = conditions
        .iter()
        .any(|condition| matches!(condition, Condition::Created));
    let awaits_deletion = conditions
        .iter()
        .any(|condition| matches!(condition, Condition::Deleted));
    let report = Report::new(&args.output, DryRun::No)?;
    let timeout = match args.timeout.strip_prefix('-') {
        Some(_) => MAX_TIMEOUT,
        None => duration::parse(&args.timeout)?,
    };
    let start = clock::instant();
    let filter = ListFilter {
        labels: args.selector.as_deref().and_then(Selector::labels),
        fields: args.field_selector.as_deref().and_then(Selector::fields),
        all_namespaces: args.all_namespaces,
        all: args.all,
        chunk: DEFAULT_PAGE_SIZE,
    };
    let targets = Targets::new(&args.what, &args.files, &filter).local(args.local.local);
    let wanted = if args.local.local {
        None
    } else {
        Some(Box::pin(targets.resolve(session)).await?)
    };
    let found = loop {
        let (found, failures) = match &wanted {
            Some(wanted) => select::fetch(session, wanted.clone(), &filter).await,
            None => Box::pin(targets.find(session)).await?,
        };
        let missing = failures.iter().all(|error| errors::has_reason(error, Reason::NotFound));
        if awaits_creation && missing && (found.is_empty() || !failures.is_empty()) {
            if start.elapsed() >= timeout {
                bail!("timed out waiting for the condition on {}", args.what.join(" "));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        if awaits_deletion && missing {
            break found;
        }
        errors::aggregate(failures)?;
        break found;
    };
    if found.is_empty() && !awaits_deletion {
        bail!("no matching resources found");
    }
    let mut failures = Vec::new();
    for target in &found {
        for condition in &conditions {
            let remaining = timeout.saturating_sub(start.elapsed()).max(Duration::from_millis(1));
            let remaining = if timeout.is_zero() {
                Duration::from_secs(1)
            } else {
                remaining
            };
            let uid = target.object["metadata"].get("uid");
            match waiting::until(session, target, remaining, |seen| condition.evaluate(seen, uid)).await {
                Ok(object) => {
                    let shown = if object.is_null() {
                        target.object.clone()
                    } else {
                        object
                    };
                    report.show(&shown, "condition met")?;
                }
                Err(error) => {
                    failures.push(error);
                    break;
                }
            }
        }
    }
    errors::aggregate(failures)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn met(condition: &str, object: &Value) -> bool {
        Condition::parse(condition)
            .expect("a condition")
            .evaluate(Some(object), None)
            .expect("the condition can be evaluated")
            == CheckOutcome::Done
    }

    #[test]
    fn conditions() {
        let pod = json!({"metadata": {"uid": "u", "generation": 2}, "status": {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}});
        assert!(
            met("condition=Ready", &pod)
                && met("condition=ready=True", &pod)
                && !met("condition=Ready=False", &pod)
                && !met("condition=X", &pod)
        );
        assert!(
            met("jsonpath={.status.phase}=Running", &pod)
                && met("jsonpath={.status.phase}", &pod)
                && !met("jsonpath='{.status.phase}'=Failed", &pod)
        );
        assert!(met(
            "jsonpath={.status.conditions[?(@.type==\"Ready\")].status}=True",
            &pod
        ));
        assert!(met(
            "jsonpath=status.conditions[?(@.type==\"Ready\")].status=True",
            &pod
        ));
        assert!(met("create", &pod) && !met("delete", &pod));
        let gone = Condition::parse("delete").expect("a condition");
        assert_eq!(gone.evaluate(None, None).expect("an outcome"), CheckOutcome::Done);
        assert_eq!(
            gone.evaluate(Some(&pod), Some(&json!("other"))).expect("an outcome"),
            CheckOutcome::Done
        );
        assert!(Condition::parse("nope").is_err() && Condition::parse("jsonpath={.a}=").is_err());
    }

    #[test]
    fn conditions_from_an_older_generation_are_ignored() {
        let mut object = json!({"metadata": {"generation": 3}, "status": {"observedGeneration": 2, "conditions": [{"type": "Available", "status": "True"}]}});
        assert!(!has_condition(&object, "Available", "true"));
        object["status"]["observedGeneration"] = json!(3);
        assert!(has_condition(&object, "Available", "true"));
    }
}
