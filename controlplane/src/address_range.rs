//! Stores a master's `--load-balancer-range` for the whole cluster.

use std::sync::Arc;
use std::time::Duration;

use trierarch_api::ObjectKey;
use trierarch_api::address_range::{AddressRange, NAMESPACE, RANGE_SERVICE};
use trierarch_apiserver::local::Patch;
use trierarch_apiserver::{ApiServer, Local, User};
use trierarch_controllers::resources::SERVICES;
use trierarch_supervision::{Component, Context, StartError};

const TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// A failure is logged once in this many attempts. The first ones fail in a new cluster, which has no namespaces yet.
const ATTEMPTS_PER_WARNING: u64 = 60;

/// The component that stores the range if one is given, and retries until that succeeds.
pub(crate) struct RangeWriter {
    server: Arc<ApiServer>,
    range: Option<AddressRange>,
    attempts: u64,
}

pub(crate) enum Message {
    /// The first attempt or a retry is due.
    WriteDue,
}

impl Component for RangeWriter {
    type Input = (Arc<ApiServer>, Option<AddressRange>);
    type Message = Message;

    async fn start((server, range): Self::Input, context: &Context<Message>) -> Result<Self, StartError> {
        context.notify(Message::WriteDue);
        Ok(Self {
            server,
            range,
            attempts: 0,
        })
    }

    async fn handle(&mut self, Message::WriteDue: Message, context: &Context<Message>) {
        let Some(range) = &self.range else { return };
        let outcome = write(&self.server, range).await;
        crate::store::record_outcome(self.server.store(), context, &outcome);

        if let Err(error) = outcome {
            self.attempts += 1;
            if self.attempts.is_multiple_of(ATTEMPTS_PER_WARNING) {
                tracing::warn!(%error, attempt = self.attempts, "Could not store the load balancer range, retrying");
            }
            context.after(RETRY_DELAY, Message::WriteDue);
        }
    }
}

async fn write(server: &Arc<ApiServer>, range: &AddressRange) -> anyhow::Result<()> {
    server.store().linearizable_view(TIMEOUT).await?;
    let local = Local::new(Arc::clone(server), User::system("system:apiserver"));
    // Each master records its option, so that a restart with the same option does not undo a later change.
    let record = format!(
        "{}{}",
        trierarch_api::annotations::OPTION_OF_MASTER,
        server.store().node_id()
    );
    let (mut service, snapshot) = (range.to_service(), local.snapshot());
    service["metadata"]["annotations"][&record] = range.to_string().into();
    let Some(stored) = snapshot.get(&SERVICES, NAMESPACE, RANGE_SERVICE) else {
        return Ok(local.create(&SERVICES, NAMESPACE, service).await.map(drop)?);
    };
    let current = AddressRange::of(&*snapshot);
    if stored.value()["metadata"]["annotations"][&record] != service["metadata"]["annotations"][&record] {
        let key = ObjectKey::new(SERVICES, NAMESPACE, RANGE_SERVICE);
        local.patch(&key, Patch::Merge, service, None).await?;
    } else if *current != *range {
        tracing::warn!(%current, "Ignored --load-balancer-range because the cluster's range was changed later");
    }
    Ok(())
}
