//! Makes the container runtime's blocking channel of events available to actors.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::broadcast;
use trierarch_runtime::{Runtime, RuntimeEvent};

/// A receiver that falls further behind gets a lag error, and then checks all sandboxes.
const CAPACITY: usize = 64;

/// The IDs of the sandboxes that were lost, or in which a container has exited.
///
/// The thread that reads the events cannot be interrupted, so all subscribers share it. It ends with the runtime.
#[derive(Clone, Default)]
pub(crate) struct Exits(Arc<Mutex<Option<broadcast::WeakSender<String>>>>);

impl Exits {
    /// Subscribes to future exits, and starts the thread unless it runs.
    pub(super) fn subscribe(&self, runtime: &Runtime) -> std::io::Result<broadcast::Receiver<String>> {
        let mut running = self.0.lock();
        if let Some(sender) = running.as_ref().and_then(broadcast::WeakSender::upgrade) {
            return Ok(sender.subscribe());
        }

        let (sender, receiver) = broadcast::channel(CAPACITY);
        *running = Some(sender.downgrade());

        let events = runtime.events();
        let read = move || {
            for event in events {
                if let RuntimeEvent::ContainerExited { sandbox_id, .. } | RuntimeEvent::SandboxLost { sandbox_id } =
                    event
                {
                    let _has_no_subscriber = sender.send(sandbox_id);
                }
            }
        };
        std::thread::Builder::new()
            .name("runtime-events".to_owned())
            .spawn(read)?;
        Ok(receiver)
    }
}
