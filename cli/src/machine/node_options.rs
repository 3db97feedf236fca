//! The options of `agent` that shape its Node: labels, taints, reserved resources and eviction thresholds.

use std::path::Path;

use anyhow::ensure;
use k8s_openapi::api::core::v1::Taint;
use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use trierarch_agent::node::reserves::{Reserves, parse_reserved, parse_threshold};
use trierarch_agent::node::status;
use trierarch_api::names;

/// The number of addresses in a node's /24 of the pod network.
const POD_ADDRESSES: i64 = 254;
/// The labels in Kubernetes' own domains that a node may set, besides those in [`NODE_DOMAINS`].
const NODE_LABELS: &str = "kubernetes.io/hostname kubernetes.io/os kubernetes.io/arch beta.kubernetes.io/os \
    beta.kubernetes.io/arch beta.kubernetes.io/instance-type topology.kubernetes.io/zone topology.kubernetes.io/region \
    failure-domain.beta.kubernetes.io/zone failure-domain.beta.kubernetes.io/region";
const NODE_DOMAINS: [&str; 2] = [".node.kubernetes.io", ".kubelet.kubernetes.io"];

#[derive(clap::Args, Debug)]
#[command(next_help_heading = "Node")]
pub struct NodeOptions {
    /// Label to set when the node first registers (repeatable)
    #[arg(long, visible_alias = "node-labels", value_name = "KEY=VALUE")]
    #[arg(value_delimiter = ',', value_parser = parse_label)]
    pub node_label: Vec<(String, String)>,
    /// Taint to set when the node first registers (repeatable)
    #[arg(long, visible_alias = "register-with-taints", value_name = "KEY[=VALUE]:EFFECT")]
    #[arg(value_delimiter = ',', value_parser = parse_taint)]
    pub node_taint: Vec<Taint>,
    /// Resources to reserve for the operating system, such as cpu=250m,memory=512Mi; also ephemeral-storage and pid
    #[arg(long, value_name = "RESOURCE=QUANTITY", value_delimiter = ',', value_parser = parse_reserved)]
    system_reserved: Vec<(String, Quantity)>,
    /// Resources to reserve for the agent and for a master on this machine, in addition to --system-reserved
    #[arg(long, value_name = "RESOURCE=QUANTITY", value_delimiter = ',', value_parser = parse_reserved)]
    kube_reserved: Vec<(String, Quantity)>,
    /// Maximum number of pods on this node, up to 254
    #[arg(long, value_name = "PODS", default_value_t = 110, value_parser = parse_max_pods)]
    pub max_pods: i64,
    /// Quantity or percentage of memory.available, nodefs.available or imagefs.available below which pods are evicted
    /// (repeatable) [default: 100Mi of memory, and the lesser of 10% and 2Gi of the disk]
    #[arg(long, value_name = "SIGNAL<AMOUNT", value_delimiter = ',', value_parser = parse_threshold)]
    eviction_hard: Vec<(String, String)>,
}

impl NodeOptions {
    /// Checks the options against each other and against this machine, whose capacity the arguments can override.
    ///
    /// # Errors
    /// Fails if a taint is repeated, or nothing of a resource is left for pods.
    pub fn check(&self, data_dir: &Path, cpu_millis: Option<u64>, memory_bytes: Option<u64>) -> anyhow::Result<()> {
        let mut seen = std::collections::BTreeSet::new();
        for Taint { key, effect, .. } in &self.node_taint {
            ensure!(
                seen.insert((key, effect)),
                "node-taint has {key}:{effect} more than once"
            );
        }
        let machine = status::read_machine(data_dir.ancestors().find(|path| path.exists()).unwrap_or(data_dir));
        let [cpu, memory] = [cpu_millis, memory_bytes].map(|amount| i64::try_from(amount?).ok());
        for (resource, capacity) in [
            ("cpu", cpu.unwrap_or(machine.cpu_millis)),
            ("memory", status::ordinary_memory_bytes(memory, &machine)),
            ("ephemeral-storage", machine.disk_bytes),
            ("pid", status::pids_max()),
        ] {
            self.reserves().check(resource, capacity).map_err(anyhow::Error::msg)?;
        }
        Ok(())
    }

    pub fn reserves(&self) -> Reserves {
        Reserves {
            system: self.system_reserved.iter().cloned().collect(),
            kube: self.kube_reserved.iter().cloned().collect(),
            eviction_hard: self.eviction_hard.iter().cloned().collect(),
        }
    }
}

fn parse_pair(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').unwrap_or((text, ""));
    let (key, value) = (key.trim(), value.trim());
    match (names::qualified_name(key).first(), names::label_value(value).first()) {
        (Some(problem), _) => Err(format!("invalid key {key:?}: {problem}")),
        (_, Some(problem)) => Err(format!("invalid value of {key}: {problem}")),
        _ => Ok((key.to_owned(), value.to_owned())),
    }
}

fn parse_label(text: &str) -> Result<(String, String), String> {
    if !text.contains('=') {
        return Err("expected KEY=VALUE".to_owned());
    }
    let (key, value) = parse_pair(text)?;
    let domain = format!(".{}", key.split_once('/').unwrap_or_default().0);
    let is_in = |domains: [&str; 2]| domains.iter().any(|suffix| domain.ends_with(suffix));
    if is_in([".kubernetes.io", ".k8s.io"]) && !is_in(NODE_DOMAINS) && !NODE_LABELS.split(' ').any(|own| own == key) {
        return Err(format!(
            "a node may not give itself the label {key}: use your own prefix or node.kubernetes.io/, \
             or run as an administrator: kubectl label node NAME {key}={value}"
        ));
    }
    Ok((key, value))
}

fn parse_taint(text: &str) -> Result<Taint, String> {
    let Some((pair, effect @ ("NoSchedule" | "PreferNoSchedule" | "NoExecute"))) = text.trim().rsplit_once(':') else {
        return Err(
            "expected KEY[=VALUE]:EFFECT, with the effect NoSchedule, PreferNoSchedule or NoExecute".to_owned(),
        );
    };
    let (key, value) = parse_pair(pair)?;
    Ok(Taint {
        key,
        value: Some(value).filter(|value| !value.is_empty()),
        effect: effect.to_owned(),
        time_added: None,
    })
}

fn parse_max_pods(text: &str) -> Result<i64, String> {
    let count = text.parse().ok().filter(|count| (1..=POD_ADDRESSES).contains(count));
    count.ok_or_else(|| format!("expected 1 to {POD_ADDRESSES}, the addresses in a node's /24 of the pod network"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_the_masters_accept_is_parsed() {
        for text in [
            "a=",
            "k8s.io=b",
            "mykubernetes.io/a=b",
            "x.node.kubernetes.io/a=b",
            "kubernetes.io/os=b",
        ] {
            assert!(parse_label(text).is_ok(), "{text}");
        }
        for text in ["a", "=b", "a=b c", "node-role.kubernetes.io/worker=", "k8s.io/a=b"] {
            assert!(parse_label(text).is_err(), "{text}");
        }
        assert_eq!(parse_taint("a:NoExecute").unwrap().value, None);
        assert!(parse_taint("a=b").is_err() && parse_taint("a=b:c:NoSchedule").is_err());
        assert!(parse_max_pods("254").is_ok() && parse_max_pods("255").is_err());
    }
}
