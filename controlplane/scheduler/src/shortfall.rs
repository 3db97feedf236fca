//! Finds the node that comes closest to having room for a pod, and describes what it lacks.

use trierarch_api::failures::{CLOSEST_NODE, SHORT_OF};
use trierarch_api::quantity::{Format, Quantity};

use crate::resources::Resources;
use crate::snapshot::NodeRow;

/// A resource of which a node has less than a pod requests. CPU is counted in millicores.
struct Shortfall<'a> {
    resource: &'a str,
    requested: i64,
    /// Negative if the node is overcommitted.
    free: i64,
}

/// Returns a sentence about the node that lacks the smallest share of the request, summed over the resources. The name
/// breaks ties, so that the result does not depend on the order of `rows`.
pub(crate) fn on_closest<'a>(request: &Resources, rows: impl Iterator<Item = &'a NodeRow>) -> Option<String> {
    let share = |shortfall: Shortfall<'_>| shortfall.missing() as f64 / shortfall.requested as f64;
    let (_, row) = rows
        .map(|row| (shortfalls(request, row).map(share).sum::<f64>(), row))
        .min_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.name.cmp(&b.1.name)))?;
    let parts: Vec<String> = shortfalls(request, row).map(|shortfall| shortfall.describe()).collect();
    Some(format!("{CLOSEST_NODE} {} {SHORT_OF} {}.", row.name, parts.join(", ")))
}

impl Shortfall<'_> {
    fn missing(&self) -> i64 {
        self.requested.saturating_sub(self.free)
    }

    fn describe(&self) -> String {
        let resource = self.resource;
        let is_bytes = matches!(resource, "memory" | "ephemeral-storage") || resource.starts_with("hugepages-");
        let [missing, requested, free] =
            [self.missing(), self.requested, self.free.max(0)].map(|amount| match resource {
                "cpu" => Quantity::from_millis(amount),
                _ if is_bytes && amount % 1024 == 0 => Quantity::from_units(amount, Format::BinarySi),
                _ => Quantity::from_units(amount, Format::DecimalSi),
            });
        format!("{resource} by {missing} (requested {requested}, free {free})")
    }
}

fn shortfalls<'a>(request: &'a Resources, row: &'a NodeRow) -> impl Iterator<Item = Shortfall<'a>> {
    let (total, used) = (&row.allocatable, &row.requested);
    let standard = [
        ("cpu", request.cpu_millis, total.cpu_millis - used.cpu_millis),
        ("memory", request.memory_bytes, total.memory_bytes - used.memory_bytes),
        (
            "ephemeral-storage",
            request.storage_bytes,
            total.storage_bytes - used.storage_bytes,
        ),
        ("pods", request.pods, total.pods - used.pods),
    ];
    let extended = request.others.iter().map(move |(name, requested)| {
        let amount = |resources: &Resources| resources.others.get(name).copied().unwrap_or(0);
        (name.as_str(), *requested, amount(total) - amount(used))
    });
    standard
        .into_iter()
        .chain(extended)
        .filter(|(_, requested, free)| *requested != 0 && requested > free)
        .map(|(resource, requested, free)| Shortfall {
            resource,
            requested,
            free,
        })
}
