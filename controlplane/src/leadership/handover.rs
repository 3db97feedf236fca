//! The component whose stop transfers leadership, if this master has it.
//!
//! It is separate from the component that runs the leader's components, because that one stops only after them, and the
//! transfer must not wait for a busy controller.

use trierarch_raft::Store;
use trierarch_supervision::{Component, Context, StartError};

pub(crate) struct Handover(Store);

impl Component for Handover {
    type Input = Store;
    type Message = ();

    async fn start(store: Store, _: &Context<()>) -> Result<Self, StartError> {
        Ok(Self(store))
    }

    async fn handle(&mut self, (): (), _: &Context<()>) {}

    async fn stop(self) {
        let is_leader = self.0.leadership().borrow().established;
        if is_leader && let Err(error) = self.0.transfer_leadership(None).await {
            tracing::debug!(%error, "Could not transfer leadership");
        }
    }
}
