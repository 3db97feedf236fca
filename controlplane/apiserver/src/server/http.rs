//! The component that accepts connections. Requests run on actix's worker threads, and do not pass through it.

use std::sync::Arc;

use actix_web::dev::ServerHandle;
use trierarch_supervision::{Component, Context, StartError};

use super::prepared::Prepared;
use crate::apiserver::ApiServer;

/// Owns the accept loop and the workers. It cannot restart, so it must be declared as vital.
pub(crate) struct HttpServer {
    api: Arc<ApiServer>,
    actix: ServerHandle,
}

pub(crate) enum Message {
    /// The accept loop has ended for this reason, although it was not asked to stop.
    Ended(String),
}

impl Component for HttpServer {
    type Input = Prepared;
    type Message = Message;

    async fn start(prepared: Prepared, context: &Context<Message>) -> Result<Self, StartError> {
        let server = prepared
            .http
            .lock()
            .take()
            .ok_or("the API server cannot be restarted")?;
        let actix = server.handle();

        // It is a separate task, because it must continue during `stop`, when all jobs have been cancelled.
        let task = tokio::spawn(server);
        context.wait_for(async {
            Message::Ended(match task.await {
                Ok(Ok(())) => "the accept loop has ended".to_owned(),
                Ok(Err(error)) => error.to_string(),
                Err(error) => error.to_string(),
            })
        });

        context.succeeded();
        Ok(Self {
            api: Arc::clone(prepared.api()),
            actix,
        })
    }

    async fn handle(&mut self, Message::Ended(error): Message, context: &Context<Message>) {
        tracing::warn!(%error, "Stopped serving with an error");
        context.exit(&error);
    }

    /// Closes watches and streams, gives requests a few seconds to finish, and then closes the connections.
    async fn stop(self) {
        self.api.stopping.cancel();
        self.actix.stop(true).await;
    }
}

impl Drop for HttpServer {
    /// Lets the clients go after a failure too.
    fn drop(&mut self) {
        self.api.stopping.cancel();
        // The call sends the command. Its future only waits for the result.
        drop(self.actix.stop(true));
    }
}
