//! `autoscale`: creates a HorizontalPodAutoscaler for a workload.

use anyhow::{Context as _, anyhow, ensure};
use serde_json::{Value, json};
use trierarch_api::Quantity;
use trierarch_api::json::push;
use trierarch_console::output::note;
use trierarch_session::manifest::FileArgs;
use trierarch_session::{Session, escape};

use super::generated;
use crate::commands::create::values::non_empty;
use crate::commands::create::{Common, Creation};
use crate::errors;
use crate::mutate::{DryRun, RecordArgs};

/// Arguments of `autoscale`.
#[derive(clap::Args, Debug)]
#[command(after_help = "\
Examples:
  kubectl autoscale deploy/web --min=2 --max=10 --cpu=70%
  kubectl autoscale -f web.yaml --max=5 --memory=300Mi")]
#[command(mut_arg("field_manager", |flag| flag.default_value("kubectl-autoscale")))]
pub struct Args {
    /// Workloads to scale automatically: TYPE NAME... or TYPE/NAME...
    #[arg(value_name = "WHAT")]
    what: Vec<String>,
    #[command(flatten)]
    files: FileArgs,
    /// Name of the autoscaler [default: the name of the workload]
    #[arg(long)]
    name: Option<String>,
    /// Lowest number of replicas; a value below 1 uses the server's default
    #[arg(long, default_value_t = -1, allow_negative_numbers = true)]
    min: i32,
    /// Highest number of replicas
    #[arg(long, allow_negative_numbers = true)]
    max: i32,
    /// Average CPU usage to aim for: a share of the request (70%) or an amount (500m). A plain number means millicores
    #[arg(long)]
    cpu: Option<String>,
    /// Average memory usage to aim for: a share of the request (70%) or an amount (1Gi). A plain number means MiB
    #[arg(long)]
    memory: Option<String>,
    /// Deprecated form of --cpu with a percentage
    #[arg(long, hide = true, allow_negative_numbers = true)]
    cpu_percent: Option<i32>,
    #[command(flatten)]
    record: RecordArgs,
    #[command(flatten)]
    common: Common,
}

/// Runs `kubectl autoscale`.
///
/// # Errors
/// Returns the errors for all objects, worded as in kubectl.
pub async fn run(session: &Session, args: Args) -> anyhow::Result<()> {
    if args.cpu_percent.is_some() {
        note("Flag --cpu-percent has been deprecated, use --cpu with a percentage such as 70%");
    }
    let mut spec = limits_and_metrics(&args)?;
    let creation = Creation::new(&args.common)?;
    let operation = if creation.dry_run == DryRun::Client {
        "created"
    } else {
        "autoscaled"
    };

    let (found, mut failures) = generated::sources(session, &args.what, &args.files).await?;
    ensure!(
        !found.is_empty() || !failures.is_empty(),
        "no objects passed to autoscale"
    );

    for workload in found {
        let resource = &workload.resource;
        if !resource.subresources.iter().any(|name| name == "scale") {
            failures.push(anyhow!(
                "cannot autoscale a {}: it has no scale subresource",
                resource.kind
            ));
            continue;
        }

        let name: &str = &workload.name;
        spec["scaleTargetRef"] = json!({"apiVersion": resource.api_version(), "kind": resource.kind, "name": name});
        let object = json!({
            "apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler",
            "metadata": {"name": non_empty(&args.name).unwrap_or(name)},
            "spec": spec, "status": {"currentMetrics": null, "desiredReplicas": 0},
        });
        let object = generated::complete(session, &args.record, object);

        let namespace = escape(workload.namespace.as_deref().unwrap_or(&session.namespace));
        let collection = format!("/apis/autoscaling/v2/namespaces/{namespace}/horizontalpodautoscalers");
        match creation.send(session, &collection, object).await {
            Ok(stored) => creation.report.show(&stored, operation)?,
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)
}

/// Returns the part of the spec that is the same for all workloads.
fn limits_and_metrics(args: &Args) -> anyhow::Result<Value> {
    let Args { min, max, .. } = *args;
    ensure!(max >= 1, "--max=MAXPODS is required and must be at least 1, max: {max}");
    ensure!(
        max >= min,
        "--max=MAXPODS must be larger or equal to --min=MINPODS, max: {max}, min: {min}"
    );

    let percentage = args
        .cpu_percent
        .filter(|percent| *percent > 0)
        .map(|percent| format!("{percent}%"));
    let cpu = non_empty(&args.cpu);
    ensure!(
        percentage.is_none() || cpu.is_none(),
        "--cpu-percent and --cpu are mutually exclusive"
    );

    let mut spec = json!({"maxReplicas": max});
    if min > 0 {
        spec["minReplicas"] = json!(min);
    }
    for (name, text, unit) in [
        ("cpu", cpu.or(percentage.as_deref()), "m"),
        ("memory", non_empty(&args.memory), "Mi"),
    ] {
        if let Some(text) = text {
            let target =
                parse_target(text.trim(), unit).with_context(|| format!("invalid resource {name} value: {text}"))?;
            push(
                &mut spec,
                "metrics",
                json!({"type": "Resource", "resource": {"name": name, "target": target}}),
            );
        }
    }
    Ok(spec)
}

fn parse_target(text: &str, default_unit: &str) -> anyhow::Result<Value> {
    if let Some(percent) = text.strip_suffix('%') {
        let percent: u32 = percent.parse()?;
        return Ok(json!({"type": "Utilization", "averageUtilization": percent}));
    }

    let amount = match text.parse::<f64>() {
        Ok(number) => Quantity::canonical(&format!("{number}{default_unit}"))?,
        Err(_) => Quantity::canonical(text)?,
    };
    Ok(json!({"type": "AverageValue", "averageValue": amount}))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_target_is_a_percentage_or_an_amount() {
        assert_eq!(parse_target("70%", "m").unwrap()["averageUtilization"], 70);
        for (text, unit, expected) in [("500", "m", "500m"), ("300", "Mi", "300Mi"), ("2Gi", "Mi", "2Gi")] {
            assert_eq!(parse_target(text, unit).unwrap()["averageValue"], expected);
        }
        for invalid in ["%", "-1%", "1.5%", "lots"] {
            assert!(parse_target(invalid, "m").is_err(), "{invalid}");
        }
    }
}
