//! The description of a HorizontalPodAutoscaler of version `v2`.

use serde_json::Value;
use trierarch_api::json::{items, or};

use crate::describe::parts::{kind_and_name, list, number, text};
use crate::describe::sheet::Sheet;

pub(crate) fn describe(object: &Value) -> String {
    let spec = &object["spec"];
    let status = &object["status"];

    let mut out = Sheet::named(object);
    out.labels_and_annotations(object);
    out.creation_time(object);
    out.field("Reference", kind_and_name(&spec["scaleTargetRef"]));
    out.field("Metrics", "( current / target )");
    for (at, metric) in items(spec, "metrics").enumerate() {
        out.line(metric_line(metric, &status["currentMetrics"][at]));
    }
    out.value_or("Min replicas", &spec["minReplicas"], "<unset>");
    out.value("Max replicas", &spec["maxReplicas"]);

    if spec["behavior"].is_object() {
        out.line("Behavior:");
        scaling_rules(&mut out, "  Scale Up:", &spec["behavior"]["scaleUp"]);
        scaling_rules(&mut out, "  Scale Down:", &spec["behavior"]["scaleDown"]);
    }
    out.line(format!(
        "{} pods:\t{} current / {} desired",
        text(&spec["scaleTargetRef"]["kind"]),
        number(&status["currentReplicas"]),
        number(&status["desiredReplicas"])
    ));

    if !list(&status["conditions"]).is_empty() {
        out.line("Conditions:\n  Type\tStatus\tReason\tMessage\n  ----\t------\t------\t-------");
    }
    for condition in items(status, "conditions") {
        let cells = ["type", "status", "reason", "message"].map(|field| text(&condition[field]));
        out.line(format!("  {}", cells.join("\t")));
    }
    out.finish()
}

fn metric_line(metric: &Value, observed: &Value) -> String {
    let keys = ["external", "object", "pods", "resource", "containerResource"];
    let Some(key) = keys
        .into_iter()
        .find(|key| key.eq_ignore_ascii_case(text(&metric["type"])))
    else {
        return format!("  <unknown metric type {}>", metric["type"]);
    };
    let source = &metric[key];
    let target = &source["target"];
    let current = &observed[key]["current"];

    let name = &source["metric"]["name"];
    let subject = match key {
        "external" => name.to_string(),
        "object" => format!("{name} on {}", kind_and_name(&source["describedObject"])),
        "pods" => format!("{name} on pods"),
        "resource" => format!("resource {} on pods", text(&source["name"])),
        _ => format!(
            "resource {} of container {} on pods",
            text(&source["name"]),
            source["container"]
        ),
    };

    let is_average = match key {
        "object" => target["type"] == "AverageValue",
        _ => !target["averageValue"].is_null(),
    };
    let amounts = |field: &str| format!("{} / {}", or(text(&current[field]), "<unknown>"), text(&target[field]));
    match (key, is_average) {
        ("external" | "object", true) => format!("  {subject} (target average value):\t{}", amounts("averageValue")),
        ("external" | "object", false) => format!("  {subject} (target value):\t{}", amounts("value")),
        (_, true) => format!("  {subject}:\t{}", amounts("averageValue")),
        (_, false) => format!(
            "  {subject}  (as a percentage of request):\t{}",
            utilization(current, target)
        ),
    }
}

fn utilization(current: &Value, target: &Value) -> String {
    let observed = match current["averageUtilization"].as_i64() {
        Some(percent) => format!("{percent}% ({})", text(&current["averageValue"])),
        None => "<unknown>".to_owned(),
    };
    match target["averageUtilization"].as_i64() {
        Some(percent) => format!("{observed} / {percent}%"),
        None => format!("{observed} / <auto>"),
    }
}

fn scaling_rules(out: &mut Sheet, heading: &str, rules: &Value) {
    if rules.is_object() {
        out.line(heading);
    }
    if let Some(seconds) = rules["stabilizationWindowSeconds"].as_i64() {
        out.line(format!("    Stabilization Window: {seconds} seconds"));
    }

    if !list(&rules["policies"]).is_empty() {
        let choice = or(text(&rules["selectPolicy"]), "Max");
        out.line(format!("    Select Policy: {choice}\n    Policies:"));
    }
    for policy in items(rules, "policies") {
        out.line(format!(
            "      - Type: {}\tValue: {}\tPeriod: {} seconds",
            text(&policy["type"]),
            number(&policy["value"]),
            number(&policy["periodSeconds"])
        ));
    }
}
