//! Change notifications for the in-process components of the leading master.

use std::sync::Arc;
use std::time::Duration;

use serde_json::json;
use trierarch_api::GroupResource;
use trierarch_apiserver::local::ChangeNotification;
use trierarch_apiserver::{Local, User};

use crate::support::Standalone;

#[actix_rt::test]
async fn a_change_committed_before_the_subscription_task_first_runs_is_delivered() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Standalone::start(dir.path(), 0).await;
    let local = Local::new(Arc::clone(server.handle.api()), User::system("system:test"));
    let mut changes = local.subscribe(16);
    // Block this thread, which would run the subscription's task, until the change is committed.
    let writer = std::thread::spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .expect("a runtime");
        let object = json!({"metadata": {"name": "early"}});
        runtime
            .block_on(local.create(&GroupResource::new("", "configmaps"), "default", object))
            .expect("created")
    });
    let created = writer.join().expect("the writer ends");
    let notification = tokio::time::timeout(Duration::from_secs(20), changes.recv())
        .await
        .expect("a notification in time");
    let Some(ChangeNotification::Changed(change)) = notification else {
        panic!("expected a change notification")
    };
    assert_eq!(
        (change.revision, change.new.as_ref().map(|object| object.name.as_str())),
        (created.resource_version, Some("early"))
    );
    server.stop().await;
}

#[actix_rt::test]
async fn a_lagging_subscriber_gets_one_resync() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    let server = Standalone::start(dir.path(), 0).await;
    let local = Local::new(Arc::clone(server.handle.api()), User::system("system:test"));
    let create = async |name: &str| {
        local
            .create(
                &GroupResource::new("", "configmaps"),
                "default",
                json!({"metadata": {"name": name}}),
            )
            .await
            .expect("created");
    };
    let mut changes = local.subscribe(2);
    for number in 0..20 {
        create(&number.to_string()).await;
    }
    let mut next = async || match tokio::time::timeout(Duration::from_secs(20), changes.recv())
        .await
        .expect("a notification in time")
    {
        Some(ChangeNotification::Changed(change)) => change
            .new
            .as_ref()
            .map(|object| object.name.clone())
            .unwrap_or_default(),
        Some(ChangeNotification::Resync) => "everything".to_owned(),
        None => panic!("the subscription has ended"),
    };
    assert_eq!([next().await, next().await, next().await], ["0", "1", "everything"]);
    create("later").await;
    assert_eq!(next().await, "later");
    server.stop().await;
}
