//! Computes the desired replica count for one metric. Amounts are in milli-units, so that rounding happens only at the
//! end.

use std::collections::HashMap;
use std::sync::Arc;

use jiff::Timestamp;
use serde_json::{Value, json};
use trierarch_api::json::{at, items, or, str_field, unset};
use trierarch_api::kinds::autoscaler::source;
use trierarch_api::pod_resources::is_sidecar;
use trierarch_api::resources::API_SERVICES;
use trierarch_api::{LabelSelector, Object, Quantity, Registry, Snapshot};

use super::AUTOSCALERS;
use super::responses::Responses;
use super::startup::is_startup_usage;
use crate::index::{self, Tag};
use crate::pod_facts::{is_active, phase};
use crate::resources::NODES;
use crate::scalable::Scalable;

/// Up to this many nodes, the autoscalers of a namespace always share one query for all its pods.
const SHARED_QUERY_NODES_MAX: usize = 100;

pub(super) struct Workload<'a> {
    pub(super) namespace: &'a str,
    pub(super) target: &'a Scalable,
    pub(super) pods: &'a [Arc<Object>],
    pub(super) behavior: &'a Value,
    pub(super) registry: &'a Registry,
    pub(super) view: &'a dyn Snapshot,
    pub(super) now: Timestamp,
}

pub(super) struct Proposal {
    pub(super) replicas: usize,
    pub(super) name: String,
    /// The entry for `status.currentMetrics`.
    pub(super) status: Value,
}

/// The total usage of a group of pods, and their total usage at the target.
#[derive(Clone, Copy, Default)]
struct Load {
    pods: u128,
    used: u128,
    target_usage: u128,
}

fn millis(quantity: &Value) -> Option<u128> {
    quantity
        .as_str()?
        .parse::<Quantity>()
        .ok()?
        .millis()
        .max(0)
        .try_into()
        .ok()
}

fn quantity(millis: u128) -> String {
    Quantity::from_millis(millis.try_into().unwrap_or(i64::MAX)).to_string()
}

/// Percent-encodes a user-supplied name as a single URL path segment.
fn segment(name: &str) -> String {
    name.bytes()
        .map(|byte| {
            if byte.is_ascii_alphanumeric() || b"_-".contains(&byte) {
                char::from(byte).to_string()
            } else {
                format!("%{byte:02X}")
            }
        })
        .collect()
}

/// Returns the newest version of the custom metrics API that an adapter has registered. The fields that are read here
/// are the same in both.
pub(super) fn custom_metrics_version(view: &dyn Snapshot) -> &'static str {
    let is_registered = |version: &&str| {
        view.get(&API_SERVICES, "", &format!("{version}.custom.metrics.k8s.io"))
            .is_some()
    };
    ["v1beta2", "v1beta1"]
        .into_iter()
        .find(is_registered)
        .unwrap_or("v1beta2")
}

impl Workload<'_> {
    /// Returns whether to query the metrics of only this workload's pods. A query contacts every node that runs one of
    /// its pods, so separate queries are used while they add up to fewer requests than there are nodes.
    fn has_own_query(&self) -> bool {
        let nodes = index::count(self.view, &NODES, Tag::Node).unwrap_or(0);
        let autoscalers = || self.view.list(&AUTOSCALERS, Some(self.namespace)).len();
        let pods = || index::pods_matching(self.view, self.namespace, &self.target.selector).len();
        nodes > SHARED_QUERY_NODES_MAX && autoscalers() * pods() < nodes
    }

    /// Returns the proposal for a metric, or the reason and message for why there is none. Returns `None` while the
    /// metrics request is pending.
    pub(super) fn propose(
        &self,
        metric: &Value,
        responses: &mut Responses,
    ) -> Option<Result<Proposal, (&'static str, String)>> {
        let (metric_type, metric_spec, namespace) =
            (str_field(metric, "type"), &metric[source(metric)], self.namespace);
        let name = or(str_field(metric_spec, "name"), at(metric_spec, "/metric/name"));
        let metric_selector = metric_spec["metric"]
            .get("selector")
            .and_then(|selector| LabelSelector::from_json(selector).ok())
            .map(|selector| selector.to_string())
            .unwrap_or_default();
        let custom_metric_path = |object_path: &str| {
            format!(
                "/apis/custom.metrics.k8s.io/{}/namespaces/{namespace}/{object_path}/{}",
                custom_metrics_version(self.view),
                segment(name)
            )
        };
        let mut pod_metrics = || {
            let selector = self
                .has_own_query()
                .then(|| ("labelSelector", self.target.selector.to_string()));
            responses.read(
                &format!("/apis/metrics.k8s.io/v1beta1/namespaces/{namespace}/pods"),
                selector.as_slice(),
            )
        };
        let (reason, reading) = match metric_type {
            "Resource" => ("FailedGetResourceMetric", pod_metrics()),
            "ContainerResource" => ("FailedGetContainerResourceMetric", pod_metrics()),
            "Pods" => (
                "FailedGetPodsMetric",
                responses.read(
                    &custom_metric_path("pods/*"),
                    &[
                        ("labelSelector", self.target.selector.to_string()),
                        ("metricLabelSelector", metric_selector),
                    ],
                ),
            ),
            "Object" => (
                "FailedGetObjectMetric",
                responses.read(
                    &custom_metric_path(&self.described_object_path(&metric_spec["describedObject"])),
                    &[("metricLabelSelector", metric_selector)],
                ),
            ),
            _ => (
                "FailedGetExternalMetric",
                responses.read(
                    &format!(
                        "/apis/external.metrics.k8s.io/v1beta1/namespaces/{namespace}/{}",
                        segment(name)
                    ),
                    &[("labelSelector", metric_selector)],
                ),
            ),
        };
        let outcome = reading?.and_then(|list| {
            if matches!(metric_type, "Object" | "External") {
                self.replicas_from_total(metric_spec, &list)
            } else {
                self.replicas_from_pod_metrics(metric_spec, &list)
            }
        });
        Some(
            outcome
                .map_err(|error| (reason, format!("failed to get {name}: {error}")))
                .map(|(replicas, current)| {
                    let mut status = metric.clone();
                    unset(&mut status[source(metric)], "target");
                    status[source(metric)]["current"] = current;
                    Proposal {
                        replicas,
                        name: name.to_owned(),
                        status,
                    }
                }),
        )
    }

    fn described_object_path(&self, reference: &Value) -> String {
        match self
            .registry
            .by_kind(
                or(str_field(reference, "apiVersion"), "v1"),
                str_field(reference, "kind"),
            )
            .map(|kind| kind.group_resource().to_string())
        {
            Some(resource) if resource == "namespaces" => "metrics".to_owned(),
            resource => format!(
                "{}/{}",
                resource.unwrap_or_else(|| segment(str_field(reference, "kind"))),
                segment(str_field(reference, "name"))
            ),
        }
    }

    /// Returns the replica count that would meet the target. Returns the current count if usage is within the
    /// tolerance, or if the result would scale in the opposite direction to `is_up`.
    fn replicas(
        &self,
        Load {
            pods,
            used,
            target_usage: usage_at_target,
        }: Load,
        is_up: bool,
    ) -> usize {
        let (current, tolerance) = (
            self.target.replicas,
            millis(&self.behavior[if is_up { "scaleUp" } else { "scaleDown" }]["tolerance"]).unwrap_or(100),
        );
        let needed = used
            .saturating_mul(pods)
            .div_ceil(usage_at_target.max(1))
            .try_into()
            .unwrap_or(usize::MAX);
        match () {
            () if current == 0 => needed,
            () if (used > usage_at_target) != is_up
                || used.abs_diff(usage_at_target) <= usage_at_target.saturating_mul(tolerance) / 1000 =>
            {
                current
            }
            () if is_up => current.max(needed),
            () => current.min(needed),
        }
    }

    fn replicas_from_total(&self, metric_spec: &Value, list: &Value) -> Result<(usize, Value), String> {
        let used = items(list, "items")
            .filter_map(|item| millis(&item["value"]))
            .reduce(|sum, value| sum + value)
            .ok_or("no metrics returned")?;
        let (pods, usage_at_target, current) = match (
            millis(&metric_spec["target"]["averageValue"]),
            self.target.replicas.max(1) as u128,
        ) {
            (Some(target_per_pod), pods) => (
                pods,
                target_per_pod * pods,
                json!({"averageValue": quantity(used / pods)}),
            ),
            (None, _) => {
                let ready = self
                    .pods
                    .iter()
                    .filter(|pod| is_active(pod) && pod.pod().is_ready)
                    .count();
                (
                    ready.max(1) as u128,
                    millis(&metric_spec["target"]["value"]).ok_or("the metric has no target")?,
                    json!({"value": quantity(used)}),
                )
            }
        };
        Ok((
            self.replicas(
                Load {
                    pods,
                    used,
                    target_usage: usage_at_target,
                },
                used > usage_at_target,
            ),
            current,
        ))
    }

    fn replicas_from_pod_metrics(&self, metric_spec: &Value, list: &Value) -> Result<(usize, Value), String> {
        let (resource, percent) = (
            str_field(metric_spec, "name"),
            metric_spec["target"]["averageUtilization"].as_u64().map(u128::from),
        );
        let is_measured_container = |container: &&Value| {
            metric_spec
                .get("container")
                .is_none_or(|name| container["name"] == *name)
        };
        let sum_container_usage = |item: &Value| {
            items(item, "containers")
                .filter(is_measured_container)
                .filter_map(|container| millis(&container["usage"][resource]))
                .reduce(|sum, usage| sum + usage)
        };
        let used: HashMap<&str, (u128, &Value)> = items(list, "items")
            .filter_map(|item| {
                Some((
                    or(at(item, "/metadata/name"), at(item, "/describedObject/name")),
                    (millis(&item["value"]).or_else(|| sum_container_usage(item))?, item),
                ))
            })
            .collect();
        let request = |pod_or_container: &Value| millis(&pod_or_container["resources"]["requests"][resource]);
        // These totals are in hundredths of a milli-unit, so that a percentage target needs no rounding.
        let [mut measured, mut missing, mut starting] = [Load::default(); 3];
        for pod in self.pods.iter().filter(|pod| is_active(pod)) {
            let value = pod.value();
            let sidecars = items(&value["spec"], "initContainers").filter(|container| is_sidecar(container));
            let requested = request(&value["spec"])
                .filter(|_| metric_spec.get("container").is_none())
                .or_else(|| {
                    items(&value["spec"], "containers")
                        .chain(sidecars)
                        .filter(is_measured_container)
                        .map(request)
                        .sum()
                });
            let usage_at_target = match percent {
                Some(percent) => {
                    requested
                        .filter(|sum| *sum > 0)
                        .ok_or_else(|| format!("missing request for {resource} in Pod {}", pod.name))?
                        * percent
                }
                None => millis(&metric_spec["target"]["averageValue"]).ok_or("the metric has no target")? * 100,
            };
            let (load, used) = match used.get(pod.name.as_str()) {
                // The usage of a pod that is starting does not count as load.
                _ if phase(&value) == "Pending" => (&mut starting, 0),
                Some((_, sample)) if resource == "cpu" && is_startup_usage(&value, sample, self.now) => {
                    (&mut starting, 0)
                }
                Some((used, _)) => (&mut measured, used * 100),
                None => (
                    &mut missing,
                    usage_at_target.max(percent.and(requested).unwrap_or(0) * 100),
                ),
            };
            *load = Load {
                pods: load.pods + 1,
                used: load.used + used,
                target_usage: load.target_usage + usage_at_target,
            };
        }
        let average = measured
            .used
            .checked_div(measured.pods * 100)
            .ok_or("did not receive metrics for targeted pods (pods might be unready)")?;
        let utilization = percent.map(|percent| {
            i32::try_from(measured.used.saturating_mul(percent) / measured.target_usage.max(1)).unwrap_or(i32::MAX)
        });
        // For pods without metrics, assume a usage that dampens the change.
        let is_up = measured.used > measured.target_usage;
        let assumed = if is_up {
            Load {
                pods: missing.pods + starting.pods,
                used: 0,
                target_usage: missing.target_usage + starting.target_usage,
            }
        } else {
            missing
        };
        let all = Load {
            pods: measured.pods + assumed.pods,
            used: measured.used + assumed.used,
            target_usage: measured.target_usage + assumed.target_usage,
        };
        Ok((
            self.replicas(all, is_up),
            json!({"averageValue": quantity(average), "averageUtilization": utilization}),
        ))
    }
}
