//! Tests that watchers get every change once and in order, from memory and from the history.

use super::*;

#[tokio::test]
async fn a_lagging_watcher_reads_the_history() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    let mut slow = store.watch(b"g/", 0).await.unwrap();
    let (transactions, keys) = (60_u64, 100);
    for number in 0..transactions {
        let ops = (0..keys)
            .flat_map(|key| put(&format!("g/k{key:03}"), &number.to_string()).ops)
            .collect();
        store.txn(Txn { ops, ..put("", "") }, TIMEOUT).await.unwrap();
    }
    // These are more events than a ring buffer holds.
    let mut seen = Vec::new();
    while seen.len() < usize::try_from(transactions * keys).unwrap() {
        let events = tokio::time::timeout(TIMEOUT, slow.next()).await.unwrap().unwrap();
        let (first, last) = (events.first().unwrap().revision, events.last().unwrap().revision);
        let is_complete =
            events.iter().filter(|event| event.revision == first).count() == usize::try_from(keys).unwrap();
        assert!(
            is_complete && events.len() % usize::try_from(keys).unwrap() == 0,
            "{first}..{last} is cut"
        );
        assert_eq!(slow.progress(), last);
        seen.extend(events.iter().map(|event| (event.revision, event.record.key.clone())));
    }
    assert!(seen.windows(2).all(|pair| pair[0] < pair[1]));
    assert_eq!(seen.last().unwrap().0, transactions);
    cluster.close_all().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watchers_miss_nothing_and_see_nothing_twice() {
    let cluster = Cluster::start(3).await;
    let writers = (1..=3_u64).map(|id| {
        let store = cluster.store(id).clone();
        tokio::spawn(async move {
            for number in 0..150 {
                let key = format!("g/p{}/n{}/k{}", number % 2, id % 2, number % 7);
                let txn = if number % 5 == 4 {
                    delete(&key)
                } else {
                    put(&key, &format!("{id}-{number}"))
                };
                store.txn(txn, TIMEOUT).await.unwrap();
            }
        })
    });
    let prefixes = ["", "g/", "g/p0/", "g/p1/n1/", "g/p1/n0/k3"];
    let watchers = cluster
        .stores
        .values()
        .flat_map(|store| prefixes.map(|prefix| (store.clone(), prefix)));
    let end = Arc::new(tokio::sync::watch::Sender::new(None::<Revision>));
    let watchers: Vec<_> = watchers
        .map(|(store, prefix)| {
            let end = end.subscribe();
            tokio::spawn(async move {
                // The state that a watcher builds from events must equal the result of a list.
                let mut model: BTreeMap<Bytes, (Bytes, Revision)> = BTreeMap::new();
                let mut last = 0;
                let mut watcher = store.watch(prefix.as_bytes(), 0).await.unwrap();
                loop {
                    if end.borrow().is_some_and(|end| watcher.progress() >= end) {
                        break;
                    }
                    // Cancelling and retrying `next` many times must not lose events.
                    let next = tokio::time::timeout(Duration::from_millis(5), watcher.next()).await;
                    let events = next.map_or_else(|_elapsed| Vec::new(), Result::unwrap);
                    for event in events {
                        assert!(event.revision >= last, "{} after {last}", event.revision);
                        last = event.revision;
                        let known = model.get(&event.record.key).map(|(_, revision)| *revision);
                        assert_eq!(
                            event.previous.as_ref().map(|record| record.revision),
                            known,
                            "an event was lost"
                        );
                        match event.kind {
                            EventKind::Put => {
                                model.insert(event.record.key.clone(), (event.record.value.clone(), event.revision));
                            }
                            EventKind::Delete => {
                                model.remove(&event.record.key).unwrap();
                            }
                        }
                    }
                }
                (store, prefix, model)
            })
        })
        .collect();
    for writer in writers.collect::<Vec<_>>() {
        writer.await.unwrap();
    }
    let last = cluster.store(1).linearizable_view(TIMEOUT).await.unwrap().revision();
    end.send_replace(Some(last));
    for watcher in watchers {
        let (store, prefix, model) = tokio::time::timeout(TIMEOUT, watcher).await.unwrap().unwrap();
        let view = store.view();
        let listed: BTreeMap<_, _> = view
            .range(prefix.as_bytes(), None)
            .map(|record| (record.key.clone(), (record.value.clone(), record.revision)))
            .collect();
        assert_eq!(model, listed, "prefix {prefix:?}");
    }
    cluster.close_all().await;
}

#[tokio::test]
async fn a_watch_of_a_term_gets_the_same_changes_from_memory_and_from_disk() {
    let mut cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    let watch = async |store: &Store| store.watch(b"g/things/", 0).await.unwrap().with_term("mine".into());
    let early = watch(store).await;
    for (key, term) in [("g/things/a", ""), ("g/things/a", "mine"), ("g/things/b", "other")] {
        let mut txn = put(key, term);
        if let Op::Put { terms, .. } = &mut txn.ops[0] {
            terms.push(term.into());
        }
        store.txn(txn, TIMEOUT).await.unwrap();
    }
    for key in ["g/things/b", "g/things/a"] {
        store.txn(delete(key), TIMEOUT).await.unwrap();
    }
    let check = async |mut watcher: crate::Watcher| {
        let mut seen = Vec::new();
        while seen.last() != Some(&5) {
            let events = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap();
            seen.extend(events.iter().map(|event| event.revision));
        }
        assert_eq!(seen, [2, 5]);
    };
    check(early).await;
    check(watch(store).await).await;

    // After a restart, the first watcher indexes the history for all later ones.
    cluster.close(1).await;
    cluster.open(1).await;
    let store = cluster.store(1);
    store.linearizable_view(TIMEOUT).await.unwrap();
    let indexed = |term: &[u8]| store.core().shared.hub().missed_revisions(b"", Some(term), 0, 5);
    assert_eq!(indexed(b"other"), None);
    check(watch(store).await).await;
    assert_eq!(indexed(b"other"), Some(vec![3, 4]));
}

#[tokio::test]
async fn a_resumed_watch_reads_its_scattered_changes_in_several_batches() {
    let cluster = Cluster::start(1).await;
    let store = cluster.store(1);
    let keys = (0..1800).map(|number| format!("g/{}/{number}", if number % 3 == 0 { "others" } else { "things" }));
    for keys in Vec::from_iter(keys).chunks(100) {
        let writes = keys.iter().map(|key| store.txn(put(key, "v"), TIMEOUT));
        futures::future::try_join_all(writes).await.unwrap();
    }
    let mut expected = Vec::from_iter(store.view().range(b"g/things/", None).map(|record| record.revision));
    expected.sort_unstable();
    let (mut watcher, mut seen) = (store.watch(b"g/things/", 0).await.unwrap(), Vec::new());
    while seen.last() != expected.last() {
        let events = tokio::time::timeout(TIMEOUT, watcher.next()).await.unwrap().unwrap();
        seen.extend(events.iter().map(|event| event.revision));
    }
    assert_eq!(seen, expected);
}
