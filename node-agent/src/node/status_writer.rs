//! Keeps the Node's status up to date.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use serde_json::{Value, json};
use tokio::task::JoinError;
use tokio::time::Instant;
use trierarch_client::{Error, PatchKind};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::host::{read_machine, read_memory_and_disk};
use super::problems::{Problem, conditions, disk};
use super::runtime_handlers::runtime_handlers;
use super::status::{all_conditions, node_health, ready_condition, status, with_times};
use super::{addresses, registration};
use crate::context::NodeContext;
use crate::network::{pod_network, support};
use crate::{clock, task};

/// The maximum number of images in a Node's status.
const IMAGES_MAX: usize = 50;
/// How long the first status waits for the pod network.
const FIRST_STATUS_DELAY_MAX: Duration = Duration::from_secs(3);
/// How often the host and the states of the components are read.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
const REWRITE_AFTER_SECONDS: i64 = 300;

/// Writes the status at the start, then whenever it changes locally or another client has overwritten it, and at least
/// every 5 minutes. Registers the node again if it has been deleted.
pub(crate) struct StatusWriter {
    context: Arc<NodeContext>,
    /// The fingerprint and the time of the last write.
    written: Option<(Value, Timestamp)>,
    is_registering: bool,
}

pub(crate) enum Message {
    /// Something that the status depends on may have changed.
    Check,
    /// The deleted Node exists again.
    Registered,
}

/// Why the status was not written.
enum Obstacle {
    NodeDeleted,
    Request(Error),
    ReadingPanicked(JoinError),
}

impl Component for StatusWriter {
    type Input = Arc<NodeContext>;
    type Message = Message;

    async fn start(context: Arc<NodeContext>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let mut network = context.network.clone();
        let mut problems = context.problems.subscribe();
        // After a restart the Node is still Ready. A status from before the pod network is up would briefly undo that.
        tokio::select! {
            _ = network.wait_for(Option::is_some) => {}
            Ok(()) = problems.changed() => {}
            () = tokio::time::sleep(FIRST_STATUS_DELAY_MAX) => {}
        }

        actor.notify(Message::Check);
        actor.every(CHECK_INTERVAL, || Message::Check);
        actor.on_change(network, || Message::Check);
        actor.on_change(problems, || Message::Check);
        actor.on_change(context.nodes.changes(), || Message::Check);
        actor.on_change(context.devices.changed.subscribe(), || Message::Check);
        actor.on_change(context.components.crashes(), || Message::Check);
        Ok(Self {
            context,
            written: None,
            is_registering: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Check if self.is_registering => return,
            Message::Check => {}
            Message::Registered => self.is_registering = false,
        }

        let problems = &self.context.problems;
        problems.record_components(&self.context.components.list());
        if let Some(due) = problems.next_report(Instant::now()) {
            actor.at(due, Message::Check);
        }

        match Box::pin(self.write_if_due()).await {
            Ok(()) => actor.succeeded(),
            Err(Obstacle::NodeDeleted) => self.register_again(actor),
            Err(Obstacle::Request(error)) => actor.note_error(&error),
            Err(Obstacle::ReadingPanicked(error)) => actor.failed(&error),
        }
    }
}

impl StatusWriter {
    fn register_again(&mut self, actor: &supervision::Context<Message>) {
        let context = Arc::clone(&self.context);
        tracing::warn!(
            node = context.config.node_name,
            "Found the Node deleted, registering it again"
        );
        self.is_registering = true;
        self.written = None;

        actor.wait_for(async move {
            registration::register(&context.config, support::annotations(&context).await, |_failure| {}).await;
            Message::Registered
        });
    }

    async fn write_if_due(&mut self) -> Result<(), Obstacle> {
        let context = &self.context;
        let config = &context.config;
        let now = clock::now();
        let reported = context.problems.reported(Instant::now());
        let has_network = pod_network::is_current(context);
        let is_overwritten = match context.nodes.get("", &config.node_name) {
            Some(node) => ready_condition(&node) != Some(conditions::ready(&reported, has_network).is_true),
            None => *context.nodes.changes().borrow() > 0,
        };

        let node = Arc::clone(context);
        let readings = task::spawn_blocking(move || {
            let data_dir = &node.config.data_dir;
            let health = node_health(&node, &read_memory_and_disk(data_dir), has_network);
            (health, images(node.images.store()), disk::check(data_dir))
        });
        let (health, images, disk) = readings.await.map_err(Obstacle::ReadingPanicked)?;
        context.problems.record(Problem::DiskFailed, &disk);

        let devices = context.devices.amounts();
        let all_conditions = all_conditions(health, &reported);
        let fingerprint = json!([devices, format!("{all_conditions:?}"), images]);
        let is_current = self.written.as_ref().is_some_and(|(old, at)| {
            *old == fingerprint && now.duration_since(*at).abs().as_secs() < REWRITE_AFTER_SECONDS
        });
        if is_current && !is_overwritten {
            return Ok(());
        }

        let data_dir = config.data_dir.clone();
        let reading = task::spawn_blocking(move || read_machine(&data_dir));
        let machine = reading.await.map_err(Obstacle::ReadingPanicked)?;
        let path = format!("/api/v1/nodes/{}", config.node_name);
        let old: Value = match config.client.get(&path).await {
            Ok(node) => node,
            Err(error) if error.is_not_found() => return Err(Obstacle::NodeDeleted),
            Err(error) => {
                tracing::debug!(%error, "Could not read the node");
                return Err(Obstacle::Request(error));
            }
        };

        let mut body = json!({"status": status(config, &machine, health, images, &old["status"], now)});
        body["status"]["conditions"] = with_times(all_conditions, &old["status"], now).into();
        body["status"]["addresses"] = addresses::patch(&context.addressing.node_ips, &config.node_name, &old["status"]);
        for (name, capacity, allocatable) in devices {
            body["status"]["capacity"][&name] = capacity.to_string().into();
            body["status"]["allocatable"][&name] = allocatable.to_string().into();
        }
        body["status"]["runtimeHandlers"] = runtime_handlers(context.runtime.features(), &machine.kernel);

        let path = format!("{path}/status");
        if let Err(error) = config.client.patch::<Value>(&path, PatchKind::Strategic, &body).await {
            tracing::warn!(node = config.node_name, %error, "Could not write the node's status");
            return Err(Obstacle::Request(error));
        }
        self.written = Some((fingerprint, now));
        Ok(())
    }
}

fn images(store: &trierarch_images::Store) -> Vec<Value> {
    let mut list: Vec<_> = store.list().unwrap_or_default();
    list.sort_by_key(|image| std::cmp::Reverse(image.size_bytes));
    list.iter()
        .take(IMAGES_MAX)
        .map(|image| json!({"names": image.all_names(), "sizeBytes": image.size_bytes}))
        .collect()
}
