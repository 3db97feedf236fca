//! ComponentStatus follows what the leader reports.

use serde_json::Value;
use trierarch_apiserver::monitoring::components;

use super::send;
use crate::support::Standalone;
use crate::support::client::Client;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_scheduler_is_healthy_only_while_the_current_leader_runs_it() {
    let dir = tempfile::tempdir().unwrap();
    let server = Standalone::start(dir.path(), 0).await;
    let (client, store) = (Client::of(&server), server.handle.api().store());
    let term = store.leadership().borrow().term;
    for (term, is_running, expected) in [(term + 1, true, "False"), (term, true, "True"), (term, false, "False")] {
        components::report(store, term, is_running).await.unwrap();
        let (_, status) = send(&client, "GET", "/api/v1/componentstatuses/scheduler", Value::Null).await;
        assert_eq!(status["conditions"][0]["status"], expected, "{status}");
    }
    for (path, code) in [("/api/v1/componentstatuses/other", 404), ("/readyz/etcd", 200)] {
        assert_eq!(send(&client, "GET", path, Value::Null).await.0, code);
    }
    server.stop().await;
}
