use serde_json::{Value, json};
use trierarch_api::{Kind, Object};

use super::*;
use crate::action::Action;
use crate::fake::FakeCluster;
use crate::framework::locked::Locked;
use crate::namespace::Namespaces;
use crate::resources::{CONFIG_MAPS, NAMESPACES};
use crate::world::World;

fn collector() -> (World, Arc<ExtensionObjects>) {
    let (cluster, extensions) = (FakeCluster::new(), Arc::default());
    let collector = Locked::new(Collector::new(cluster.registry(), Arc::clone(&extensions)));
    (World::with_cluster(cluster, collector), extensions)
}

fn kind() -> Arc<Kind> {
    Arc::new(Kind::namespaced("a.b", "v1", "Thing", "things", "thing"))
}

/// Publishes a round that found a thing for each list of owners, or that failed.
fn round(world: &World, extensions: &ExtensionObjects, things: Option<&[&Value]>) {
    let thing = |owners| {
        let value = json!({"metadata": {"namespace": "default", "name": "t", "uid": "t", "ownerReferences": owners}});
        (Object::from_value(kind(), &value, 0).unwrap(), "opaque".to_owned())
    };
    let found = things.map(|things| vec![(kind(), things.iter().map(thing).collect())]);
    let found = vec![("a.b/v1".to_owned(), found.ok_or("away".to_owned()))];
    extensions.publish(&*world.cluster, world.cluster.snapshot().revision(), found);
}

#[test]
fn only_a_later_and_successful_round_proves_that_an_owner_is_gone() {
    let (world, extensions) = collector();
    let mut alarms = extensions.alarms();
    round(&world, &extensions, Some(&[]));
    let owners = json!([{"apiVersion": "a.b/v1", "kind": "Thing", "name": "t", "uid": "t"}]);
    let key = world.put("v1 ConfigMap c", json!({"metadata": {"ownerReferences": owners}}));
    assert!(extensions.take_request());
    for (things, left) in [(None, "c"), (Some(&[&Value::Null][..]), "c"), (Some(&[]), "")] {
        round(&world, &extensions, things);
        assert_eq!(alarms.try_recv().as_ref(), Ok(&key));
        world.settle();
        assert_eq!(world.names(&CONFIG_MAPS), left);
    }
}

#[test]
fn a_dependent_on_a_server_is_deleted_after_its_owner() {
    let (world, extensions) = collector();
    let (owner, thing) = (
        world.put("v1 ConfigMap c", json!({})),
        ObjectKey::new(kind().storage(), "default", "t"),
    );
    let owners = json!([{"apiVersion": "v1", "kind": "ConfigMap", "name": "c", "uid": world.object(&owner).uid.0}]);
    for _ in 0..2 {
        round(&world, &extensions, Some(&[&owners]));
        assert!(world.decide(&thing).is_empty());
    }
    world.delete(&owner);
    assert!(matches!(world.decide(&thing).actions[..], [Action::Delete { .. }]));
    round(&world, &extensions, None);
    assert!(world.decide(&thing).is_empty(), "the server is away");
}

#[test]
fn an_owner_whose_kind_has_two_resources_is_assumed_to_exist() {
    let (world, extensions) = collector();
    let owners = json!([{"apiVersion": "a.b/v1", "kind": "Thing", "name": "t", "uid": "t"}]);
    let key = world.put("v1 ConfigMap c", json!({"metadata": {"ownerReferences": owners}}));
    let drafts = Arc::new(Kind::namespaced("a.b", "v1", "Thing", "drafts", "draft"));
    let found = vec![(
        "a.b/v1".to_owned(),
        Ok(vec![(drafts, Vec::new()), (kind(), Vec::new())]),
    )];
    extensions.publish(&*world.cluster, world.cluster.snapshot().revision(), found);
    assert!(world.decide(&key).is_empty());
}

#[test]
fn an_owner_orphans_its_dependents_first_even_if_their_server_is_away() {
    let (world, extensions) = collector();
    extensions.set_has_servers(true);
    let owner = world.put("v1 ConfigMap c", json!({"metadata": {"finalizers": ["orphan"]}}));
    world.delete(&owner);
    round(
        &world,
        &extensions,
        Some(&[&json!([{"uid": world.object(&owner).uid.0}])]),
    );
    round(&world, &extensions, None);
    assert!(matches!(&world.decide(&owner).actions[..], [Action::Patch { key, .. }, _] if key.name == "t"));
}

#[test]
fn a_namespace_stays_until_every_server_has_shown_it_to_be_empty() {
    let (cluster, extensions) = (FakeCluster::new(), Arc::default());
    let controller = Namespaces::new(cluster.registry()).with_extensions(Arc::clone(&extensions));
    let world = World::with_cluster(cluster, controller);
    let key = world.put("v1 Namespace default", json!({"spec": {"finalizers": ["kubernetes"]}}));
    round(&world, &extensions, Some(&[]));
    world.delete(&key);
    world.wait(10);
    round(&world, &extensions, None);
    world.settle();
    assert!(world.status(&key).to_string().contains("a.b/v1: away"));
    round(&world, &extensions, Some(&[&Value::Null]));
    assert!(matches!(&world.decide(&key).actions[..], [Action::Delete { key, .. }] if key.name == "t"));
    round(&world, &extensions, Some(&[]));
    world.settle();
    assert_eq!(world.names(&NAMESPACES), "");
}
