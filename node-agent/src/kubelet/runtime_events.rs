//! Notifies the kubelet of container exits, and of sandboxes that were lost or disconnected.
//!
//! No exit is missed in a crash, because this component and the kubelet each have all pods checked when they start.

use std::sync::Arc;

use tokio::sync::broadcast::error::RecvError;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::address::KubeletAddress;
use super::exits::Exits;
use super::messages::SandboxChanged;
use crate::context::NodeContext;

pub(crate) struct RuntimeEvents {
    context: Arc<NodeContext>,
    kubelet: KubeletAddress<SandboxChanged>,
}

pub(crate) enum Message {
    /// The sandbox with this ID was lost, or one of its containers has exited.
    Exited(String),
    /// Any sandbox may have changed.
    EventsMissed,
    /// The pod network may have disconnected sandboxes, which the kubelet then replaces.
    NetworkChanged,
    /// The thread that reads the runtime's events has ended.
    ReaderEnded,
}

impl Component for RuntimeEvents {
    type Input = (Arc<NodeContext>, Exits, KubeletAddress<SandboxChanged>);
    type Message = Message;

    async fn start(
        (context, exits, kubelet): Self::Input,
        actor: &supervision::Context<Message>,
    ) -> Result<Self, StartError> {
        // Subscribe before reading any state, so that no container exit is missed.
        let exits = exits.subscribe(&context.runtime)?;
        actor.forward(futures::stream::unfold(Some(exits), |exits| async move {
            let mut exits = exits?;
            let received = exits.recv().await;
            Some(match received {
                Ok(sandbox_id) => (Message::Exited(sandbox_id), Some(exits)),
                Err(RecvError::Lagged(_)) => (Message::EventsMissed, Some(exits)),
                Err(RecvError::Closed) => (Message::ReaderEnded, None),
            })
        }));
        actor.on_change(context.network.clone(), || Message::NetworkChanged);
        actor.notify(Message::EventsMissed);
        Ok(Self { context, kubelet })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        let all = || {
            self.context
                .runtime
                .list_sandboxes()
                .into_iter()
                .map(|sandbox| sandbox.id)
        };
        let changed: Vec<String> = match message {
            Message::Exited(sandbox_id) => vec![sandbox_id],
            Message::EventsMissed => all().collect(),
            Message::NetworkChanged => {
                let network = self.context.network.borrow().clone();
                all()
                    .filter(|id| network.as_ref().is_some_and(|network| network.is_disconnected(id)))
                    .collect()
            }
            Message::ReaderEnded => return actor.exit(&"the container runtime's events have ended"),
        };

        for sandbox_id in changed {
            self.kubelet.send(SandboxChanged { sandbox_id }).await;
        }
        actor.succeeded();
    }
}
