//! The component that renews this master's certificates before they expire. It also warns about expiring CAs, which are
//! not renewed automatically.

use std::error::Error;
use std::sync::Arc;

use jiff::{SignedDuration, Timestamp};
use trierarch_supervision::{Component, Context, StartError};

use super::pki::{Pki, PkiError};

/// The interval between warnings about an expiring CA.
const WARNING_INTERVAL: SignedDuration = SignedDuration::from_hours(24);

pub(crate) struct Renewal {
    pki: Arc<Pki>,
    last_warning_at: Option<Timestamp>,
}

pub(crate) enum Message {
    /// It is time to compare the expiry dates with the clock.
    CheckDue,
}

impl Component for Renewal {
    type Input = Arc<Pki>;
    type Message = Message;

    async fn start(pki: Arc<Pki>, context: &Context<Message>) -> Result<Self, StartError> {
        context.notify(Message::CheckDue);
        Ok(Self {
            pki,
            last_warning_at: None,
        })
    }

    async fn handle(&mut self, Message::CheckDue: Message, context: &Context<Message>) {
        let now = crate::clock::now();
        let outcome = self.renew_if_due(now);
        context.record(&outcome);
        if let Err(error) = outcome {
            let days_left = self.pki.remaining_lifetime(now).as_hours() / 24;
            tracing::error!(
                days_left,
                error = &error as &dyn Error,
                "Could not renew this master's certificates, trying again"
            );
        }

        if self
            .last_warning_at
            .is_none_or(|at| now.duration_since(at) >= WARNING_INTERVAL)
        {
            self.last_warning_at = Some(now);
            self.warn_about_authorities(now);
        }

        context.after(self.pki.check_interval(), Message::CheckDue);
    }
}

impl Renewal {
    fn renew_if_due(&self, now: Timestamp) -> Result<(), PkiError> {
        if self.pki.is_due(now) {
            self.pki.renew(now)?;
            tracing::info!("Renewed this master's certificates");
        }
        Ok(())
    }

    fn warn_about_authorities(&self, now: Timestamp) {
        match self.pki.expiring_authorities(now) {
            Ok(expiring) => {
                for (authority, days_left) in expiring {
                    tracing::warn!(
                        authority,
                        days_left,
                        "A cluster CA certificate expires soon: run trierarch rotate ca"
                    );
                }
            }
            Err(error) => tracing::error!(
                error = &error as &dyn Error,
                "Could not check the expiry of the cluster's CA certificates"
            ),
        }
    }
}
