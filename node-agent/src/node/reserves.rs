//! What a node withholds from its pods: reserved resources and hard eviction thresholds.
//!
//! Spec: Kubernetes "Reserve Compute Resources for System Daemons" and "Node-pressure Eviction".

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;
use trierarch_images::to_remove::DiskUse;

use crate::pod::quantity::{ResourceList, get_millis, get_units, nanos, units};

const RESOURCES: [&str; 4] = ["cpu", "memory", "ephemeral-storage", "pid"];
const MEMORY: &str = "memory.available";
/// Both are measured on the file system of the data directory, which holds the containers' writable layers.
const DISK: [&str; 2] = ["nodefs.available", "imagefs.available"];
const DEFAULT_MEMORY: &str = "100Mi";
const DEFAULT_DISK_PERCENT: u64 = 10;
const HUNDRED_PERCENT_NANOS: i128 = 100_000_000_000;

/// The kubelet's `systemReserved`, `kubeReserved` and `evictionHard`.
#[derive(Clone, Debug, Default)]
pub struct Reserves {
    pub system: ResourceList,
    pub kube: ResourceList,
    /// A quantity or a percentage for each signal. Other signals keep their defaults.
    pub eviction_hard: BTreeMap<String, String>,
}

impl Reserves {
    /// Returns the reserved amount of a resource, with CPU in millicores.
    pub(crate) fn reserved(&self, resource: &str) -> i64 {
        let get = if resource == "cpu" { get_millis } else { get_units };
        let [system, kube] = [&self.system, &self.kube].map(|list| get(Some(list), resource).unwrap_or(0));
        system.saturating_add(kube)
    }

    /// Returns the part of `capacity` that is not allocatable. A resource that no option names is allocatable in full.
    pub(crate) fn withheld(&self, resource: &str, capacity: i64) -> i64 {
        let reserved = self.reserved(resource);
        let is_set = |signal: &str| reserved > 0 || self.eviction_hard.contains_key(signal);
        reserved.saturating_add(match resource {
            "memory" if is_set(MEMORY) => self.memory_threshold(capacity),
            "ephemeral-storage" if DISK.into_iter().any(is_set) => self.disk_threshold(capacity),
            _ => 0,
        })
    }

    /// Returns the available memory below which the node is under pressure.
    pub(crate) fn memory_threshold(&self, capacity: i64) -> i64 {
        let text = self.eviction_hard.get(MEMORY).map_or(DEFAULT_MEMORY, String::as_str);
        threshold_bytes(text, capacity)
    }

    /// Returns the free disk space below which the node is under pressure.
    pub(crate) fn disk_threshold(&self, capacity: i64) -> i64 {
        let [node, image] = DISK.map(|signal| Some(threshold_bytes(self.eviction_hard.get(signal)?, capacity)));
        node.unwrap_or(default_disk_threshold(capacity)).max(image.unwrap_or(0))
    }

    /// Returns `disk` without the free space that a raised threshold claims, so that images go before pods do.
    pub(crate) fn disk_for_images(&self, mut disk: DiskUse) -> DiskUse {
        let capacity = i64::try_from(disk.capacity_bytes).unwrap_or(i64::MAX);
        let raised = (self.disk_threshold(capacity) - default_disk_threshold(capacity)).max(0);
        disk.available_bytes = disk.available_bytes.saturating_sub(raised.unsigned_abs());
        disk
    }

    /// Returns the thresholds in effect, including the defaults.
    pub(crate) fn thresholds(&self, disk_bytes: i64) -> BTreeMap<String, String> {
        let defaults = [
            (MEMORY.to_owned(), DEFAULT_MEMORY.to_owned()),
            (DISK[0].to_owned(), default_disk_threshold(disk_bytes).to_string()),
        ];
        defaults.into_iter().chain(self.eviction_hard.clone()).collect()
    }

    /// Checks that pods get a part of `capacity`, with CPU in millicores.
    ///
    /// # Errors
    /// Returns a message with both amounts.
    pub fn check(&self, resource: &str, capacity: i64) -> Result<(), String> {
        let withheld = self.withheld(resource, capacity);
        if withheld == 0 || withheld < capacity {
            return Ok(());
        }
        let [withheld, capacity] = [withheld, capacity].map(|amount| match resource {
            "cpu" => format!("{amount}m"),
            "pid" => amount.to_string(),
            _ => format!("{}Mi", amount >> 20),
        });
        Err(format!(
            "system-reserved, kube-reserved and eviction-hard leave no {resource} for pods: \
             they add up to {withheld}, and the node has {capacity}"
        ))
    }
}

/// Parses `RESOURCE=QUANTITY`.
///
/// # Errors
/// Returns a message that says what was expected.
pub fn parse_reserved(text: &str) -> Result<(String, Quantity), String> {
    let (name, amount) = text
        .split_once('=')
        .ok_or("expected RESOURCE=QUANTITY, such as memory=512Mi")?;
    let (name, amount) = (name.trim(), amount.trim());
    if !RESOURCES.contains(&name) {
        return Err(format!("cannot reserve {name:?}: choose from {}", RESOURCES.join(", ")));
    }
    check_quantity(amount, name == "cpu")?;
    Ok((name.to_owned(), Quantity(amount.to_owned())))
}

/// Parses `SIGNAL<QUANTITY` or `SIGNAL<PERCENT%`.
///
/// # Errors
/// Returns a message that says what was expected.
pub fn parse_threshold(text: &str) -> Result<(String, String), String> {
    let (signal, amount) = text
        .split_once('<')
        .ok_or("expected SIGNAL<AMOUNT, such as 'memory.available<200Mi'")?;
    let (signal, amount) = (signal.trim(), amount.trim());
    if signal != MEMORY && !DISK.contains(&signal) {
        return Err(format!(
            "the signal {signal:?} is not supported: choose from {MEMORY}, {}",
            DISK.join(", ")
        ));
    }
    let is_percentage = |number: &str| {
        number.parse::<f64>().is_ok() && nanos(number).is_some_and(|part| (0..=HUNDRED_PERCENT_NANOS).contains(&part))
    };
    match amount.strip_suffix('%') {
        Some(number) if is_percentage(number) => {}
        Some(_) => return Err(format!("{amount:?} is not a percentage from 0% to 100%")),
        None => check_quantity(amount, false)?,
    }
    Ok((signal.to_owned(), amount.to_owned()))
}

fn check_quantity(text: &str, is_cpu: bool) -> Result<(), String> {
    match nanos(text) {
        Some(0..) if !is_cpu && text.ends_with('m') => Err(format!("the m in {text:?} means thousandths: use Mi")),
        Some(0..) => Ok(()),
        _ => Err(format!(
            "{text:?} is not a quantity such as {}",
            if is_cpu { "250m" } else { "512Mi" }
        )),
    }
}

fn threshold_bytes(text: &str, capacity: i64) -> i64 {
    match text.strip_suffix('%').and_then(nanos) {
        // As in the kubelet, both 0% and 100% turn a threshold off.
        Some(part @ 1..HUNDRED_PERCENT_NANOS) => {
            i64::try_from(i128::from(capacity) * part / HUNDRED_PERCENT_NANOS).unwrap_or(capacity)
        }
        Some(_) => 0,
        None => units(&Quantity(text.to_owned())),
    }
}

fn default_disk_threshold(capacity: i64) -> i64 {
    let disk = DiskUse {
        capacity_bytes: capacity.unsigned_abs(),
        available_bytes: 0,
    };
    i64::try_from((disk.with_capped_capacity().capacity_bytes * DEFAULT_DISK_PERCENT).div_ceil(100)).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Reserves `reserved` twice: for the system and for Kubernetes.
    fn reserves(reserved: &str, thresholds: &str) -> Reserves {
        let system: ResourceList = reserved
            .split_whitespace()
            .map(|text| parse_reserved(text).unwrap())
            .collect();
        let eviction_hard = thresholds
            .split_whitespace()
            .map(|text| parse_threshold(text).unwrap())
            .collect();
        Reserves {
            kube: system.clone(),
            system,
            eviction_hard,
        }
    }

    #[test]
    fn reservations_and_thresholds_add_up() {
        for (reserved, thresholds, expected) in [
            ("", "", [0, 0, 0, 0]),
            ("cpu=0.25 memory=50Mi pid=5", "", [500, 200 << 20, 0, 10]),
            (
                "ephemeral-storage=1Gi",
                "memory.available<12.5%",
                [0, 5 << 30, 4 << 30, 0],
            ),
            ("", "nodefs.available<1Gi imagefs.available<25%", [0, 0, 10 << 30, 0]),
            ("", "memory.available<100% nodefs.available<0%", [0, 0, 0, 0]),
        ] {
            let reserves = reserves(reserved, thresholds);
            assert_eq!(RESOURCES.map(|name| reserves.withheld(name, 40 << 30)), expected);
        }
        assert!(reserves("memory=7Ei", "").check("memory", 1 << 30).is_err());
    }

    #[test]
    fn images_are_removed_before_a_raised_threshold() {
        let disk = DiskUse {
            capacity_bytes: 100,
            available_bytes: 34,
        };
        assert_eq!(
            reserves("", "nodefs.available<30%")
                .disk_for_images(disk)
                .available_bytes,
            14
        );
        assert_eq!(reserves("", "").disk_for_images(disk), disk);
    }

    #[test]
    fn mistakes_are_refused() {
        for text in ["cpu", "gpu=1", "cpu=-1", "memory=1GB", "memory=500m", "memory="] {
            assert!(parse_reserved(text).is_err(), "{text}");
        }
        for rest in [">1Gi", "<101%", "<-1%", "<5m%", "<NaN%", "<", "s<1Gi"] {
            assert!(parse_threshold(&format!("{MEMORY}{rest}")).is_err(), "{rest}");
        }
    }
}
