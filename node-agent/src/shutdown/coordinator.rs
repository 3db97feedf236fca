//! The component that receives shutdown requests and takes the node through the steps of a shutdown.

use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use futures::FutureExt as _;
use k8s_openapi::api::core::v1::Pod;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::watch;
use tokio::time::timeout;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::socket::{self, Progress};
use super::stopper::Stopper;
use crate::kubelet::context::Context;
use crate::kubelet::effects::hooks::HookRunner;

/// Without a pause, accepting would spin while all file descriptors are in use.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long the shutdown waits for containers that are just starting.
const STARTS_WAIT: Duration = Duration::from_secs(10);
/// How long the shutdown waits for the pods to leave their Services, which they cannot do while the masters are
/// unreachable.
const ENDPOINTS_WAIT: Duration = Duration::from_secs(1);
/// The time allowed for other nodes to apply the endpoint change, and for requests in flight to finish.
const ENDPOINTS_SETTLE: Duration = Duration::from_millis(200);

#[derive(Clone)]
pub(crate) struct Input {
    context: Arc<Context>,
    pods: Reflector<Pod>,
    /// The limit on grace periods, which the first request sets.
    requested: Arc<OnceLock<Option<Duration>>>,
    progress: watch::Sender<Progress>,
}

/// Stops the node's pods on request. After a restart it resumes an unfinished shutdown, and the clients connect again.
pub(crate) struct Coordinator {
    input: Input,
    listener: Rc<UnixListener>,
}

pub(crate) enum Message {
    /// The next connection can be accepted.
    Accept,
    /// A client has requested the shutdown, with this limit on grace periods.
    Requested(UnixStream, Option<Duration>),
    /// A connection could not be accepted, or its request was invalid.
    AcceptFailed(std::io::Error),
    /// A client has received the last progress report, or has disconnected.
    ClientLeft,
    /// No container starts any more, and the pods have had time to leave their Services.
    Drained,
    /// Every container has exited, or could not be killed.
    Stopped,
}

impl Input {
    pub(crate) fn new(context: Arc<Context>, pods: Reflector<Pod>) -> Self {
        Self {
            context,
            pods,
            requested: Arc::default(),
            progress: watch::Sender::default(),
        }
    }
}

impl Component for Coordinator {
    type Input = Input;
    type Message = Message;

    async fn start(input: Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let listener = socket::listen(&input.context.config.data_dir)
            .map_err(|error| format!("cannot open the socket for shutdown requests: {error}"))?;
        actor.notify(Message::Accept);

        if input.requested.get().is_some() && !input.progress.borrow().is_done {
            actor.start(drain(input.clone()));
        }
        actor.succeeded();
        Ok(Self {
            input,
            listener: Rc::new(listener),
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        let input = &self.input;
        let node = &input.context.config.node_name;
        match message {
            Message::Accept => {
                actor.wait_for(accept(Rc::clone(&self.listener)));
            }
            Message::Requested(stream, limit) => {
                if input.requested.set(limit).is_ok() {
                    tracing::info!(node, "Began to stop the node's pods");
                    let text = "The node is shutting down and stopping its pods.";
                    input.context.events.node(node, false, "Shutdown", text);
                    actor.start(drain(input.clone()));
                }
                actor.wait_for(socket::report(stream, input.progress.subscribe()).map(|()| Message::ClientLeft));
                actor.notify(Message::Accept);
            }
            Message::AcceptFailed(error) => {
                tracing::warn!(%error, "Ignored a connection to the socket for shutdown requests");
                actor.note_error(&error);
                actor.after(ACCEPT_PAUSE, Message::Accept);
            }
            Message::ClientLeft => {}
            Message::Drained => {
                // Grace periods may have any length, so no time limit applies.
                actor.wait_for(stop_pods(input.clone()));
            }
            Message::Stopped => {
                tracing::info!(node, "Stopped the node's pods");
                input.progress.send_modify(|progress| progress.is_done = true);
                actor.succeeded();
            }
        }
    }
}

async fn accept(listener: Rc<UnixListener>) -> Message {
    match socket::accept(&listener).await {
        Ok((stream, request)) => Message::Requested(stream, request.grace_seconds_max.map(Duration::from_secs)),
        Err(error) => Message::AcceptFailed(error),
    }
}

async fn drain(Input { context, pods, .. }: Input) -> Message {
    let mut slices = context.slices.changes();
    let has_clients = || pods.objects().values().any(|pod| context.serves(pod));
    let had_clients = has_clients();

    // The workers report their pods as not ready when the gate closes.
    if timeout(STARTS_WAIT, context.shutdown.close()).await.is_err() {
        tracing::warn!("Timed out waiting for a container to finish starting; continuing the shutdown");
    }
    if had_clients
        && timeout(ENDPOINTS_WAIT, slices.wait_for(|_| !has_clients()))
            .await
            .is_ok()
    {
        tokio::time::sleep(ENDPOINTS_SETTLE).await;
    }
    Message::Drained
}

async fn stop_pods(input: Input) -> Message {
    let stopper = Stopper {
        hooks: HookRunner::from_context(&input.context),
        data_dir: &input.context.config.data_dir,
        limit: input.requested.get().copied().flatten(),
    };
    stopper
        .run(|pods| input.progress.send_modify(|progress| progress.pods = pods))
        .await;
    Message::Stopped
}
