//! How many volumes each CSI driver can attach to each node (NodeVolumeLimits).

use std::collections::{BTreeMap, BTreeSet};

use trierarch_api::Object;
use trierarch_api::json::{at, items};
use trierarch_api::volumes::{ATTACHMENTS, CSI_NODES};

use crate::pod::PodInfo;
use crate::snapshot::{NodeRow, Nodes};

#[derive(Clone)]
pub(crate) struct CsiVolume {
    pub(crate) driver: String,
    /// The name of the PersistentVolume, or `NAMESPACE/NAME` of a claim that has none yet.
    pub(crate) name: String,
}

/// An index of the CSINodes and VolumeAttachments.
#[derive(Default)]
pub(crate) struct VolumeLimits {
    /// The limit, if there is one, by driver and node.
    drivers: Index<Option<usize>>,
    /// The volumes by node and VolumeAttachment. A volume counts until it is detached, which is after its pod has gone.
    attached: Index<CsiVolume>,
}

type Index<T> = BTreeMap<String, BTreeMap<String, T>>;

/// Sets or removes an entry, and leaves no empty map behind.
fn set<T>(index: &mut Index<T>, outer: &str, inner: &str, value: Option<T>) {
    let entries = index.entry(outer.to_owned()).or_default();
    match value {
        Some(value) => entries.insert(inner.to_owned(), value),
        None => entries.remove(inner),
    };
    if entries.is_empty() {
        index.remove(outer);
    }
}

impl VolumeLimits {
    /// Applies the change of an object. Other kinds are ignored.
    pub(crate) fn update(&mut self, old: Option<&Object>, new: Option<&Object>) {
        old.into_iter().for_each(|object| self.record(object, false));
        new.into_iter().for_each(|object| self.record(object, true));
    }

    fn record(&mut self, object: &Object, exists: bool) {
        if object.kind.is(&CSI_NODES) {
            for driver in items(&object.spec_and_status()["spec"], "drivers") {
                let limit = driver["allocatable"]["count"]
                    .as_u64()
                    .and_then(|count| count.try_into().ok());
                set(
                    &mut self.drivers,
                    at(driver, "/name"),
                    &object.name,
                    exists.then_some(limit),
                );
            }
        } else if object.kind.is(&ATTACHMENTS) {
            let spec = &object.spec_and_status()["spec"];
            let volume = exists.then(|| CsiVolume {
                driver: at(spec, "/attacher").to_owned(),
                name: at(spec, "/source/persistentVolumeName").to_owned(),
            });
            set(&mut self.attached, at(spec, "/nodeName"), &object.name, volume);
        }
    }

    pub(crate) fn nodes_without<'a>(&self, driver: &str, nodes: &'a Nodes) -> Vec<&'a str> {
        let installed = self.drivers.get(driver);
        let names = nodes.rows().iter().map(|row| row.name.as_str());
        names
            .filter(|name| installed.is_none_or(|nodes| !nodes.contains_key(*name)))
            .collect()
    }

    /// Returns the nodes on which the `wanted` volumes would exceed the driver's limit.
    pub(crate) fn full_nodes<'a>(
        &self,
        driver: &str,
        wanted: &[CsiVolume],
        nodes: &'a Nodes,
        volumes_of: &dyn Fn(&PodInfo) -> Vec<CsiVolume>,
    ) -> Vec<&'a str> {
        let Some(limits) = self.drivers.get(driver) else {
            return Vec::new();
        };
        let name_of = |volume: CsiVolume| (volume.driver == driver).then_some(volume.name);
        let is_full = |(index, row): &(usize, &NodeRow)| {
            let Some(&Some(limit)) = limits.get(&row.name) else {
                return false;
            };
            let attached = self.attached.get(&row.name).map(BTreeMap::values).unwrap_or_default();
            // Most nodes are so far from the limit that their claims need not be looked up.
            if nodes.totals(*index).claims + attached.len() + wanted.len() <= limit {
                return false;
            }
            let present = row
                .visit_pods()
                .flat_map(|pod| volumes_of(pod))
                .chain(attached.cloned());
            let mut names: BTreeSet<String> = present.filter_map(name_of).collect();
            let count_before = names.len();
            names.extend(wanted.iter().cloned().filter_map(name_of));
            names.len() > limit.max(count_before)
        };
        nodes
            .rows()
            .iter()
            .enumerate()
            .filter(is_full)
            .map(|(_, row)| row.name.as_str())
            .collect()
    }
}
