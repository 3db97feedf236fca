//! The component that publishes the names that were changed directly in this master's content store.

use std::sync::Arc;
use std::time::Duration;

use trierarch_supervision::{Component, Context, StartError};

use super::Replication;
use super::arrivals::DirectoryWatch;

/// The minimum interval between checks for claims, which are names changed directly in this master's content store.
const CLAIMS_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct ClaimPublisher {
    replication: Arc<Replication>,
    /// It begins before a check, so that no claim is missed. Without it, the directory is polled.
    arrivals: Option<DirectoryWatch>,
}

pub(crate) enum Message {
    /// There may be claims to publish.
    CheckDue,
}

impl Component for ClaimPublisher {
    type Input = Arc<Replication>;
    type Message = Message;

    async fn start(replication: Arc<Replication>, context: &Context<Message>) -> Result<Self, StartError> {
        context.notify(Message::CheckDue);
        Ok(Self {
            replication,
            arrivals: None,
        })
    }

    async fn handle(&mut self, Message::CheckDue: Message, context: &Context<Message>) {
        let replication = &self.replication;
        if self.arrivals.is_none() {
            self.arrivals = DirectoryWatch::watch(&replication.images.claims_dir());
        }

        let found = replication.publish_all_claims().await;
        replication.report(
            context,
            &found,
            "Could not replicate a local image name to the other masters",
        );

        let idle = self.arrivals.take_if(|_| matches!(found, Ok(false)));
        context.wait_for(async move {
            tokio::time::sleep(CLAIMS_INTERVAL).await;
            if let Some(arrivals) = idle {
                arrivals.wait_for_file().await;
            }
            Message::CheckDue
        });
    }
}
