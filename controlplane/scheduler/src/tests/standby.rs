//! Compares a core that a follower has prepared with one that reads the whole snapshot.

use std::collections::{BTreeMap, BTreeSet};

use super::*;
use crate::{Standby, visits};

/// Writes or deletes a node or a pod.
fn write(world: &mut World, objects: &mut BTreeMap<String, Arc<Object>>, (kind, number, variant): (u8, u8, u8)) {
    let name = format!("{}{number}", if kind < 2 { "n" } else { "p" });
    let mut value = pod(&name, json!({"nodeName": format!("n{variant}")}));
    // A pod that is created again under its old name has another UID.
    value["metadata"]["uid"] = json!(format!("{name}-{variant}"));
    match kind {
        0 | 2 => return drop(objects.remove(&name)),
        1 => value = node(&name, &variant.to_string()),
        3 => value["spec"]["nodeName"] = json!(""),
        4 => value["spec"] = json!({"schedulingGates": [{"name": "gate"}]}),
        5 => value["status"] = json!({"phase": "Succeeded"}),
        _ => {}
    }
    let resource = if kind < 2 { NODES } else { PODS };
    objects.insert(name, world.object(&resource, &value));
}

/// Describes the nodes with their pods, and the pods that the core tries to schedule.
fn describe(mut core: Core, now: Timestamp) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([format!("{:?}", core.live_objects())]);
    for row in core.nodes().rows() {
        let pods = BTreeSet::from_iter(row.pods.iter().map(|pod| &pod.id.uid));
        let capacity = row.present.then_some(&row.allocatable);
        lines.insert(format!("{} {capacity:?} {:?} {pods:?}", row.name, row.requested));
    }
    lines.extend(std::iter::from_fn(|| core.next(now)).map(|effect| match effect {
        Effect::Bind { pod, .. } | Effect::Refuse { pod, .. } => format!("tried {}", pod.id.uid),
        Effect::Gate { pod } => format!("gated {}", pod.id.uid),
        Effect::SelectNode { .. } => panic!("no pod has a claim"),
    }));
    lines
}

proptest! {
    #[test]
    fn a_prepared_core_equals_one_that_reads_everything(
        intervals in prop::collection::vec(prop::collection::vec((0_u8..9, 0_u8..4, 0_u8..4), 0..12), 2..5),
    ) {
        let (mut world, mut objects, mut standby) = (World::new(), BTreeMap::new(), None);
        for writes in intervals {
            let view = Listed(objects.values().cloned().collect());
            standby = Some(Standby::prepare(standby, Arc::new(view), Config::default()));
            writes.into_iter().for_each(|one| write(&mut world, &mut objects, one));
        }
        let view = Listed(objects.into_values().collect());
        let prepared = standby.unwrap().into_core(&view, world.now).unwrap();
        world.core.resync(&view, world.now);
        prop_assert_eq!(describe(prepared, world.now), describe(world.core, world.now));
    }
}

#[test]
fn a_new_leader_parses_only_the_pods_that_it_has_not_prepared() {
    let mut world = World::new();
    let mut placed = |number: usize| {
        let value = pod(&format!("p{number}"), json!({"nodeName": "n", "priority": number}));
        world.object(&PODS, &value)
    };
    let mut pods = Vec::from_iter((0..20).map(&mut placed));
    let standby = Standby::prepare(None, Arc::new(Listed(pods.clone())), Config::default());
    pods.push(placed(20));
    visits::take();
    let core = standby.into_core(&Listed(pods), world.now).unwrap();
    assert_eq!((visits::take(), core.nodes().rows()[0].pods.len()), (1, 21));
}
