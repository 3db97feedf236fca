//! Pods whose requests fit on no node. The amounts come from the scheduler's event, which a tenant may read too.

use serde_json::{Value, json};
use trierarch_api::Quantity;
use trierarch_api::failures::{CLOSEST_NODE, SHORT_OF};
use trierarch_api::quantity::Format;

use super::container::Container;
use crate::checks::quota::quantity;
use crate::checks::rollout;
use crate::checks::rollout::scale_to_fit;
use crate::finding::{Cause, Finding, Fix};
use crate::fixes::container_patches;
use crate::snapshot::item::Item;
use crate::text::{self, between};
use crate::view::View;

struct Shortfall<'a> {
    resource: &'a str,
    missing: Quantity,
    requested: Quantity,
    free: Quantity,
}

pub(super) fn check<'a>(view: &View<'a>, pod: &'a Item, verdict: &str) -> Finding {
    let workload = view.workload(pod);
    let closest = view.events(pod, "FailedScheduling").find_map(|event| {
        CLOSEST_NODE
            .text_after(event.message)?
            .split_once(&format!(" {SHORT_OF} "))
    });
    let Some((node, amounts)) = closest else {
        let resources = verdict
            .trim_end_matches('.')
            .split(", ")
            .filter_map(|reason| between(reason, "Insufficient ", ",").or(between(reason, "Too many ", ",")));
        let summary = format!("no node has enough free {}", text::list(resources));
        return Finding::new(Cause::InsufficientResource, workload.reference(), summary)
            .fixed_by(scale_to_fit(view, workload));
    };
    let shortfalls: Vec<Shortfall<'_>> = amounts.split("), ").filter_map(Shortfall::parse).collect();
    let missing = shortfalls
        .iter()
        .map(|short| format!("{} by {}", short.resource, short.show(short.missing)));
    let summary = format!(
        "no node has room: the closest, {node}, is short of {}",
        text::list(missing)
    );
    let evidence = shortfalls.iter().map(|short| {
        format!(
            "A pod requests {} of {}, and {node} has {} free.",
            short.requested,
            short.resource,
            short.show(short.free)
        )
    });
    let frees_enough = |old: &&Item| {
        old.node == node
            && shortfalls
                .iter()
                .all(|short| request(old, short.resource) >= short.missing)
    };
    let fix = rollout::stop_old_pod_first(view, workload)
        .filter(|_| rollout::old_ready_pods(view, workload).iter().any(frees_enough))
        .or_else(|| scale_to_fit(view, workload))
        .or_else(|| lower_requests(view, pod, &shortfalls));
    Finding::new(Cause::InsufficientResource, workload.reference(), summary)
        .because_all(evidence)
        .fixed_by(fix)
}

fn request(pod: &Item, resource: &str) -> Quantity {
    if let Some(own) = quantity(&pod.spec()["resources"]["requests"][resource]) {
        return own;
    }
    let running = Container::all(pod).filter(|container| !container.runs_once());
    running
        .filter_map(|container| quantity(&container.spec["resources"]["requests"][resource]))
        .fold(Quantity::ZERO, Quantity::plus)
}

fn lower_requests<'a>(view: &View<'a>, pod: &'a Item, shortfalls: &[Shortfall<'_>]) -> Option<Fix> {
    // A rollout needs room for one more pod.
    let pods = rollout::desired(view.workload(pod)).max(1) + 1;
    let lower = |holder: &Value| {
        let mut resources = Value::Null;
        for short in shortfalls {
            let Some(current) = quantity(&holder["resources"]["requests"][short.resource]) else {
                continue;
            };
            let lowered = short.share(current, pods).to_string();
            // Other resources cannot be overcommitted, so their limit must equal their request.
            if !matches!(short.resource, "cpu" | "memory" | "ephemeral-storage") {
                resources["limits"][short.resource] = lowered.as_str().into();
            }
            resources["requests"][short.resource] = lowered.into();
        }
        resources.is_object().then(|| json!({"resources": resources}))
    };
    let mut patch = container_patches(&view.workload(pod).template()["spec"], &|template| {
        lower(
            Container::all(pod)
                .find(|container| template["name"] == container.name)?
                .spec,
        )
    });
    if let Some(own) = lower(pod.spec()) {
        patch["resources"] = own["resources"].clone();
    }
    patch.as_object()?;
    let description = "Add a node with more room, or lower the requests so that all replicas fit.";
    let fix = view.change_spec(pod, description, patch);
    fix.map(|fix| fix.warn("The program may be slow or fail if it needs what it requested."))
}

impl<'a> Shortfall<'a> {
    /// Parses `cpu by 1500m (requested 2, free 500m`.
    fn parse(text: &'a str) -> Option<Self> {
        let amount = |start, end| between(text, start, end)?.parse().ok();
        Some(Self {
            resource: text.split(' ').next()?,
            missing: amount(" by ", " ")?,
            requested: amount("requested ", ",")?,
            free: amount("free ", ")")?,
        })
    }

    fn is_bytes(&self) -> bool {
        matches!(self.resource, "memory" | "ephemeral-storage")
    }

    /// Rounds amounts of bytes, because a node's memory is rarely a round number.
    fn show(&self, amount: Quantity) -> String {
        match amount.units() {
            bytes if self.is_bytes() && bytes >= 1 << 30 => {
                format!("{:.1}Gi", bytes as f64 / f64::from(1 << 30)).replace(".0", "")
            }
            bytes if self.is_bytes() && bytes >= 1 << 20 => format!("{}Mi", bytes >> 20),
            _ => amount.to_string(),
        }
    }

    /// Scales a container's request down so that `pods` pods fit into what is free.
    fn share(&self, current: Quantity, pods: i64) -> Quantity {
        let [current, free, requested] = [current, self.free, self.requested].map(|amount| i128::from(amount.millis()));
        let millis = i64::try_from(current * free / requested.max(1)).unwrap_or(0);
        match self.resource {
            "cpu" => Quantity::from_millis(millis / pods / 10 * 10),
            _ if self.is_bytes() => Quantity::from_units(((millis / pods / 1000) >> 20) << 20, Format::BinarySi),
            _ => Quantity::from_units(millis / 1000, Format::DecimalSi),
        }
    }
}
