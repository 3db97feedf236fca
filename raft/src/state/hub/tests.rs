//! Tests of routes and ring buffers. The store's tests cover watches end to end.

use std::sync::OnceLock;

use bytes::Bytes;

use super::*;

fn event(key: &str, revision: Revision) -> Arc<Event> {
    event_with_size(key, revision, 1)
}

fn event_with_size(key: &str, revision: Revision, bytes: usize) -> Arc<Event> {
    let record = Record {
        key: Bytes::from(key.to_owned()),
        value: Bytes::from(vec![b'v'; bytes]),
        split: 0,
        terms: Vec::new(),
        revision,
        create_revision: revision,
        parsed: OnceLock::new(),
    };
    Arc::new(Event {
        kind: EventKind::Put,
        revision,
        record: Arc::new(record),
        previous: None,
        encoded: Mutex::default(),
    })
}

fn revisions(read: RingRead) -> Option<Vec<Revision>> {
    match read {
        RingRead::Events(events) => Some(events.iter().map(|event| event.revision).collect()),
        RingRead::Nothing => Some(Vec::new()),
        RingRead::Behind { .. } => None,
    }
}

#[test]
fn a_change_reaches_exactly_the_routes_above_it() {
    for (prefix, route) in [
        ("", ""),
        ("apps/", ""),
        ("apps/deployments", ""),
        ("apps/deployments/", "apps/deployments/"),
        ("apps/deployments/ns", "apps/deployments/"),
        ("apps/deployments/ns/", "apps/deployments/ns/"),
        ("apps/deployments/ns/name", "apps/deployments/ns/"),
        ("/pods/", "/pods/"),
    ] {
        assert_eq!(route_of_prefix(prefix.as_bytes()), route.as_bytes(), "{prefix:?}");
        // Every key that starts with the prefix is published on the route.
        let key = [prefix.as_bytes(), b"x/y/z/w"].concat();
        assert!(routes_of_key(&key).any(|name| name == route.as_bytes()), "{prefix:?}");
    }
}

#[test]
fn watchers_of_other_prefixes_get_no_events_or_wakeups() {
    let hub = Hub::new(0);
    let (pods, secrets) = (
        hub.get_or_create_route(b"/pods/"),
        hub.get_or_create_route(b"/secrets/"),
    );
    let woken = secrets.notify.notified();
    let mut woken = std::pin::pin!(woken);
    assert!(!woken.as_mut().enable());
    hub.publish(&[event("/pods/ns/a", 1)], 1);
    assert_eq!(revisions(pods.read(b"/pods/", 0, 1)), Some(vec![1]));
    assert!(secrets.ring.lock().events.is_empty());
    assert!(
        futures::FutureExt::now_or_never(woken).is_none(),
        "nothing happened to secrets"
    );
}

#[test]
fn a_transaction_becomes_visible_atomically() {
    let hub = Hub::new(0);
    let route = hub.get_or_create_route(b"");
    route.ring.lock().push(event("a", 1), RING_BYTES_MAX);
    // the rest of revision 1 is still to come
    assert_eq!(revisions(route.read(b"", 0, hub.published())), Some(Vec::new()));
    hub.publish(&[event("b", 1)], 1);
    assert_eq!(revisions(route.read(b"", 0, hub.published())), Some(vec![1, 1]));
}

#[test]
fn a_read_from_before_the_ring_returns_behind() {
    let hub = Hub::new(0);
    let route = hub.get_or_create_route(b"");
    for revision in 1..=RING_EVENTS_MAX as u64 + 10 {
        hub.publish(&[event("a", revision)], revision);
    }
    let published = hub.published();
    assert!(matches!(route.read(b"", 9, published), RingRead::Behind { floor: 10 }));
    assert_eq!(
        revisions(route.read(b"", published - 2, published)),
        Some(vec![published - 1, published])
    );
    // Evicting the first event of a transaction evicts all of its events.
    let last = published + 1;
    let large: Vec<_> = (0..RING_EVENTS_MAX + 5).map(|_| event("a", last)).collect();
    hub.publish(&large, last);
    assert!(matches!(route.read(b"", published, last), RingRead::Behind { floor } if floor == last));
    assert_eq!(revisions(route.read(b"", last, last)), Some(Vec::new()));
    hub.publish(&[event("a", last + 1)], last + 1);
    assert_eq!(revisions(route.read(b"", last, last + 1)), Some(vec![last + 1]));
}

#[test]
fn a_route_lives_as_long_as_it_is_watched() {
    let hub = Hub::new(5);
    drop(hub.get_or_create_route(b"/pods/"));
    let kept = hub.get_or_create_route(b"/secrets/");
    assert_eq!(hub.routes.read().len(), 1);
    // A route created later reports that it lacks the earlier events.
    assert!(matches!(kept.read(b"/secrets/", 4, 5), RingRead::Behind { floor: 5 }));
}

#[test]
fn large_changes_are_limited_by_ring_and_batch_size() {
    let hub = Hub::new(0);
    let route = hub.get_or_create_route(b"");
    for revision in 1..=20 {
        hub.publish(&[event_with_size("a", revision, 1 << 20)], revision);
    }
    assert!(
        matches!(route.read(b"", 11, 20), RingRead::Behind { floor: 12 }),
        "eight 1 MiB events fill a ring"
    );
    assert_eq!(
        revisions(route.read(b"", 12, 20)),
        Some(vec![13]),
        "one 1 MiB event fills a batch"
    );
    // With many rings each one is smaller, but it always keeps its last change.
    let _others: Vec<_> = (0..RINGS_BYTES_MAX / (1 << 19))
        .map(|other| hub.get_or_create_route(format!("/kind-{other}/").as_bytes()))
        .collect();
    hub.publish(&[event_with_size("a", 21, 1 << 20)], 21);
    assert!(matches!(route.read(b"", 19, 21), RingRead::Behind { floor: 20 }));
    assert_eq!(revisions(route.read(b"", 20, 21)), Some(vec![21]));
}

#[tokio::test]
async fn history_held_by_slow_watchers_is_bounded() {
    let hub = Hub::new(0);
    let readers = &hub.history;
    let mut held = Vec::new();
    // Each watcher has read an event of half the batch size.
    let half = [event_with_size("a", 1, READ_BYTES as usize / 2)];
    while !hub.is_history_budget_exhausted() {
        held.push(shrink_permit(readers.reserve_budget().await.unwrap(), &half));
    }
    assert_eq!(held.len(), READ_BYTES_MAX / READ_BYTES as usize * 2 - 1);
    let mut next = std::pin::pin!(readers.reserve_budget());
    assert!(futures::poll!(next.as_mut()).is_pending());
    // Waiting for the budget does not block other readers.
    let _read_slots = (
        readers.acquire_read_slot().await.unwrap(),
        readers.acquire_read_slot().await.unwrap(),
    );
    held.pop();
    let _held = next.await.unwrap();
    let mut last = std::pin::pin!(readers.reserve_budget());
    assert!(futures::poll!(last.as_mut()).is_pending());
    readers.close();
    assert!(
        matches!(last.await, Err(WatchError::Closed)),
        "closing the store wakes waiting watchers"
    );
}

#[test]
fn a_term_route_gets_only_its_changes_and_knows_whether_any_were_missed() {
    let hub = Hub::new(3);
    let publish = |term: &'static str, revision| {
        let mut event = event("/pods/n/p", revision);
        let record = &mut Arc::get_mut(&mut event).unwrap().record;
        Arc::get_mut(record).unwrap().terms = vec![term.into()];
        hub.publish(&[event], revision);
    };
    let read = |route: &Route, after| revisions(route.read(b"/pods/", after, hub.published()));
    let early = hub.create_term_route(b"a");
    assert_eq!(read(&early, 2), None);
    publish("a", 4);
    publish("b", 5);
    assert_eq!(read(&early, 3), Some(vec![4]));
    let late = hub.create_term_route(b"a");
    assert_eq!((read(&late, 4), read(&late, 5)), (None, Some(Vec::new())));
    let missed = |after| hub.missed_revisions(b"/pods/", Some(b"a"), after, hub.published());
    assert_eq!([2, 3, 4].map(missed), [None, Some(vec![4]), Some(Vec::new())]);
    hub.skip_to(9);
    assert_eq!(missed(5), None);
    assert_eq!((read(&late, 5), read(&hub.create_term_route(b"a"), 5)), (None, None));
}
