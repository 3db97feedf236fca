//! Undoes what the sessions of an earlier agent have left. New sessions wait until all of that has been found.

use std::convert::Infallible;
use std::sync::Arc;

use k8s_openapi::api::core::v1::Pod;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::scratch::Scratch;
use super::{backup, root};
use crate::storage::context::StorageContext;

/// Recovers when it starts, and then idles.
pub(crate) struct SessionRecovery;

impl Component for SessionRecovery {
    type Input = (Arc<StorageContext>, Reflector<Pod>);
    type Message = Infallible;

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Infallible>) -> Result<Self, StartError> {
        drop(recover(&context, &pods));
        actor.succeeded();
        Ok(Self)
    }

    async fn handle(&mut self, message: Infallible, _actor: &supervision::Context<Infallible>) {
        match message {}
    }
}

/// Starts the pending post hooks and lets sessions run. Returns the leftover directories, which dropping removes.
fn recover(context: &Arc<StorageContext>, pods: &Reflector<Pod>) -> Vec<Scratch> {
    // After a restart of the component, the hooks and directories belong to sessions that are still running.
    if context.sessions.is_open() {
        return Vec::new();
    }

    backup::recover(context, pods);
    let leftovers = Scratch::existing(&root(context));
    context.sessions.open();
    leftovers
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kubelet::tests::{context_in, fake_api};

    #[actix::test]
    async fn a_repeated_recovery_spares_the_directories_of_running_sessions() {
        let data_dir = tempfile::tempdir().unwrap();
        let client = fake_api(|_| std::future::pending()).await;
        let context = context_in(data_dir.path(), client.clone());
        let pods = Reflector::start(client, "/pods");

        let _of_an_earlier_agent = Scratch::new(&context.storage).unwrap();
        assert_eq!(recover(&context.storage, &pods).len(), 1);

        let live = Scratch::new(&context.storage).unwrap();
        assert!(recover(&context.storage, &pods).is_empty());
        assert!(live.path().is_dir());
    }
}
