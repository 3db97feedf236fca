//! The component that reloads the files for authentication and authorization.

use std::sync::Arc;
use std::time::Duration;

use trierarch_supervision::{Component, Context, StartError};

use super::ExternalAuth;
use super::file::ConfigError;
use crate::apiserver::ApiServer;

/// The interval between two checks of the configuration files for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(2);

/// Applies changes to the configuration files. It idles if there are none.
pub(crate) struct AuthReloader {
    external: Option<Arc<ExternalAuth>>,
}

pub(crate) enum Message {
    /// The files must be checked for changes.
    Due,
    /// The check has ended, with the errors of the changed files that are unusable.
    Checked(Vec<ConfigError>),
}

impl Component for AuthReloader {
    type Input = Arc<ApiServer>;
    type Message = Message;

    async fn start(api: Arc<ApiServer>, context: &Context<Message>) -> Result<Self, StartError> {
        let external = api.settings.external.clone();
        if let Some(external) = &external
            && (external.authentication_file.is_some() || external.authorization_file.is_some())
        {
            context.after(RELOAD_INTERVAL, Message::Due);
        }
        Ok(Self { external })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        let Some(external) = self.external.clone() else {
            return;
        };

        match message {
            Message::Due => {
                context.start(async move { Message::Checked(external.reload().await) });
            }
            Message::Checked(errors) => {
                if errors.is_empty() {
                    context.succeeded();
                }
                for error in errors {
                    context.note_error(&error);
                    tracing::error!(
                        error = &error as &dyn std::error::Error,
                        "Kept the previous configuration because the changed file is unusable"
                    );
                }
                context.after(RELOAD_INTERVAL, Message::Due);
            }
        }
    }
}
