//! The component that owns the threads of the audit backends.

use std::convert::Infallible;
use std::sync::Arc;

use trierarch_supervision::{Component, Context, StartError};

use super::Audit;
use crate::apiserver::ApiServer;

/// Fails when a backend's thread does, and delivers the last events when it stops. Events come from requests,
/// so they pass through the backends' queues and not through a mailbox, and a restart loses none.
pub(crate) struct AuditDelivery {
    audit: Option<Arc<Audit>>,
}

impl Component for AuditDelivery {
    type Input = Arc<ApiServer>;
    type Message = Infallible;

    async fn start(api: Arc<ApiServer>, context: &Context<Infallible>) -> Result<Self, StartError> {
        let audit = api.settings.audit.clone();
        if let Some(audit) = &audit {
            for backend in &audit.backends {
                backend.attach(context.scope());
            }

            // The backends refer to the scope, which keeps this function.
            let backends = Vec::from_iter(audit.backends.iter().map(Arc::downgrade));
            context.measure_queue(move || {
                backends
                    .iter()
                    .filter_map(|backend| Some(backend.upgrade()?.queue_length()))
                    .sum()
            });
        }
        Ok(Self { audit })
    }

    async fn handle(&mut self, _none: Infallible, _context: &Context<Infallible>) {}

    async fn stop(self) {
        if let Some(audit) = self.audit {
            audit.stop().await;
        }
    }
}
