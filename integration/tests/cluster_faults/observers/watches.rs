//! Holds a watch at each master on an object that changes every second. A master must deliver the changes or end the
//! watch, because a client cannot tell a stale master from an object that does not change.

use std::time::Duration;

use anyhow::anyhow;
use futures::StreamExt as _;
use serde_json::json;
use trierarch_client::{Client, Error, Request};

use crate::machine::Machine;
use crate::timeline::Check;
use crate::world::site::{CORE, HEARTBEAT};
use crate::world::{Stage, World};

const PAUSE: Duration = Duration::from_secs(1);
const SILENCE_MAX: Duration = Duration::from_secs(4);

pub(super) fn beat(world: &World) {
    world.every(PAUSE, || {
        let patch = json!({"data": {"time": world.now().as_millis().to_string()}});
        let _shown_by_the_write_check = world.patch(&format!("{CORE}/configmaps/{HEARTBEAT}"), &patch);
    });
}

/// Follows one watch until it ends, or until the master stops responding, which a client can notice.
async fn follow(world: &World, master: Machine, client: &Client) -> Result<(), Error> {
    let path = format!("{CORE}/configmaps?watch=true&resourceVersion=0&fieldSelector=metadata.name%3D{HEARTBEAT}");
    let Ok(opened) = tokio::time::timeout(SILENCE_MAX, client.stream(Request::get(path))).await else {
        return Ok(());
    };
    let mut stream = opened?;
    while world.stage() == Stage::Running {
        match tokio::time::timeout(SILENCE_MAX, stream.next()).await {
            Ok(Some(Ok(_))) => world.report(Check::Watch(master), Ok(())),
            Ok(_) => break,
            Err(_silent) => {
                client.raw(Request::get("/livez")).await?;
                let is_beating = world.stage() == Stage::Running;
                if is_beating && world.state(|state| !state.failing.contains_key(&Check::Write)) {
                    world.report(
                        Check::Watch(master),
                        Err(anyhow!("the watch is open and misses changes")),
                    );
                }
            }
        }
    }
    Ok(())
}

pub(super) fn observe(world: &World, master: Machine) {
    world.every(PAUSE, || {
        let _refusal_is_correct = world.at(master, async |client| follow(world, master, client).await);
        world.report(Check::Watch(master), Ok(()));
    });
}
