//! Watches and paged lists that continue from an earlier revision.

use super::*;

const SECRETS: &str = "/api/v1/namespaces/default/secrets";

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn revision_of(object: &Value) -> u64 {
    let version = object["metadata"]["resourceVersion"].as_str();
    version.and_then(|text| text.parse().ok()).expect("a revision")
}

async fn get(client: &Client, path: String) -> Value {
    send(client, "GET", &path, Value::Null).await.1
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_watch_resumes_if_only_changes_of_other_resources_were_compacted() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    let seen = revision_of(&create(client, MAPS, named("seen")).await);
    let compacted = revision_of(&create(client, SECRETS, named("compacted")).await);
    let missed = create(client, MAPS, named("missed")).await;
    server.handle.api().store().compact_history(compacted).await.unwrap();

    let only_event = |path| {
        get(
            client,
            format!("{path}?watch=1&timeoutSeconds=1&resourceVersion={seen}"),
        )
    };
    assert_eq!(only_event(MAPS).await, json!({"type": "ADDED", "object": missed}));
    assert_eq!(only_event(SECRETS).await["object"]["code"], 410);
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_later_page_is_the_same_from_a_kept_view_and_from_the_history() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let client = &Client::of(&server);
    create(client, MAPS, named("a")).await;
    let second = create(client, MAPS, named("b")).await;
    let first_page = || get(client, format!("{MAPS}?limit=1"));
    let next_page = |page: &Value| {
        let token = page["metadata"]["continue"].as_str().unwrap();
        get(client, format!("{MAPS}?limit=1&continue={token}"))
    };
    let page = first_page().await;
    assert_eq!(send(client, "DELETE", &format!("{MAPS}/b"), json!({})).await.0, 200);
    let from_view = next_page(&page).await;
    assert_eq!(from_view["items"][0]["metadata"], second["metadata"]);
    // These lists displace the view.
    for number in 0..20 {
        create(client, MAPS, named(&format!("a{number}"))).await;
        first_page().await;
    }
    assert_eq!(next_page(&page).await, from_view);

    let page = first_page().await;
    create(client, MAPS, named("c")).await;
    server.handle.api().store().compact_history(u64::MAX).await.unwrap();
    assert_eq!(next_page(&page).await["code"], 410);
    server.stop().await;
}
