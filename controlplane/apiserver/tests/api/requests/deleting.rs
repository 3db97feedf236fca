//! A DELETE request removes no more than it names.

use super::*;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_keeps_to_its_path_and_its_list_options() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Standalone::start(dir.path(), 0).await;
    let client = Caller::admin(&server);
    let delete = async |path: &str| client.send("DELETE", path, "application/json", &Value::Null).await;
    let remaining = async || {
        let (_, list) = client.get(MAPS).await;
        String::from_iter(trierarch_api::json::items(&list, "items").filter_map(|map| map["metadata"]["name"].as_str()))
    };
    let namespace = json!({"metadata": {"name": "configmaps"}});
    assert_eq!(client.post("/api/v1/namespaces", namespace).await.0, 201);
    for name in ["a", "b", "c", "d"] {
        client.post(MAPS, config_map(name, "x")).await;
    }

    assert_eq!(delete("/api/v1/namespaces//configmaps").await.0, 400);
    for path in ["/api/v1/configmaps", "/api/v1/namespaces/"] {
        assert_eq!(delete(path).await.0, 405, "{path}");
    }
    for query in [
        "labelSelector=%3D",
        "fieldSelector=nothing%3Dx",
        "limit=x",
        "continue=x",
    ] {
        assert_eq!(delete(&format!("{MAPS}?{query}")).await.0, 400, "{query}");
    }
    for query in ["labelSelector=a%3D", "fieldSelector=metadata.name%3D", "dryRun=All"] {
        assert_eq!(delete(&format!("{MAPS}?{query}")).await.0, 200, "{query}");
    }
    assert_eq!(remaining().await, "abcd");

    let (_, page) = delete(&format!("{MAPS}?limit=1")).await;
    assert_eq!(remaining().await, "bcd");

    let [token, version] = ["continue", "resourceVersion"].map(|key| page["metadata"][key].as_str().expect("a string"));
    delete(&format!("{MAPS}?limit=1&continue={token}")).await;
    assert_eq!(remaining().await, "cd");

    client.post(MAPS, config_map("e", "x")).await;
    delete(&format!("{MAPS}?resourceVersion={version}&resourceVersionMatch=Exact")).await;
    assert_eq!(remaining().await, "e");
    server.stop().await;
}
