//! Descriptions of ResourceQuotas and LimitRanges, alone and as parts of their Namespace.

use std::collections::BTreeSet;

use serde_json::Value;
use trierarch_api::json::{items, members, texts};
use trierarch_api::{Quantity, pod_resources};

use super::parts::{self, display_text, list, text};
use super::sheet::Sheet;

const LIMIT_COLUMNS: [&str; 5] = ["min", "max", "defaultRequest", "default", "maxLimitRequestRatio"];

/// Describes a Namespace with its quotas and limit ranges, which are `None` if they could not be read.
pub(super) fn namespace(object: &Value, quotas: Option<&Value>, limits: Option<&Value>) -> String {
    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);
    out.value("Status", &object["status"]["phase"]);
    out.section(&parts::timed_conditions(object));

    match quotas.map(|quotas| list(&quotas["items"])) {
        None => {}
        Some([]) => out.line("\nNo resource quota."),
        Some(quotas) => {
            out.line("\nResource Quotas");
            for quota in quotas {
                out.value("  Name", &quota["metadata"]["name"]);
                scopes(&mut out, quota, "  Scopes", "  *");
                out.line("  Resource\tUsed\tHard\n  --------\t---\t---");
                for (name, used, hard) in usage(quota) {
                    out.line(format!("  {name}\t{used}\t{hard}"));
                }
            }
        }
    }

    match limits.map(|limits| list(&limits["items"])) {
        None => {}
        Some([]) => out.line("\nNo LimitRange resource."),
        Some(ranges) => {
            out.line("\nResource Limits");
            limit_table(&mut out, ranges, " ");
        }
    }
    out.finish()
}

pub(super) fn resource_quota(quota: &Value) -> String {
    let mut out = Sheet::named(quota);
    scopes(&mut out, quota, "Scopes", " *");

    out.line("Resource\tUsed\tHard\n--------\t----\t----");
    for (name, mut used, hard) in usage(quota) {
        if used.format() != hard.format() {
            used = Quantity::from_units(used.units(), hard.format());
        }
        out.line(format!("{name}\t{used}\t{hard}"));
    }
    out.finish()
}

pub(super) fn limit_range(range: &Value) -> String {
    let mut out = Sheet::named(range);
    limit_table(&mut out, std::slice::from_ref(range), "");
    out.finish()
}

/// Returns the name, the used amount and the limit of each resource.
fn usage(quota: &Value) -> impl Iterator<Item = (&str, Quantity, Quantity)> {
    pod_resources::amounts(&quota["status"]["hard"]).map(move |(name, hard)| {
        let used = pod_resources::quantity(&quota["status"]["used"][name]);
        (name, used.unwrap_or(Quantity::ZERO), hard)
    })
}

fn scopes(out: &mut Sheet, quota: &Value, title: &str, bullet: &str) {
    let mut scopes: Vec<&str> = texts(&quota["spec"], "scopes").collect();
    scopes.sort_unstable();
    if !scopes.is_empty() {
        out.field(title, scopes.join(", "));
    }

    for scope in scopes {
        let counted = match scope {
            "Terminating" => "with activeDeadlineSeconds",
            "NotTerminating" => "without activeDeadlineSeconds",
            "BestEffort" => "of the QoS class BestEffort",
            "NotBestEffort" => "of the QoS classes Burstable and Guaranteed",
            _ => continue,
        };
        out.line(format!("{bullet} Counts only pods {counted}."));
    }
}

fn limit_table(out: &mut Sheet, ranges: &[Value], indent: &str) {
    out.section(indent);
    out.line("Type\tResource\tMin\tMax\tDefault Request\tDefault Limit\tMax Limit/Request Ratio");
    out.section(indent);
    out.line("----\t--------\t---\t---\t---------------\t-------------\t-----------------------");

    for limit in ranges.iter().flat_map(|range| items(&range["spec"], "limits")) {
        let amounts = LIMIT_COLUMNS.into_iter().flat_map(|column| members(limit, column));
        let names: BTreeSet<&String> = amounts.map(|(name, _)| name).collect();
        for name in names {
            let cells =
                LIMIT_COLUMNS.map(|column| limit[column].get(name).map_or_else(|| "-".to_owned(), display_text));
            out.line(format!(
                "{indent}{}\t{name}\t{}",
                text(&limit["type"]),
                cells.join("\t")
            ));
        }
    }
}
