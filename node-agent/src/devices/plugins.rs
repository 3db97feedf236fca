//! Keeps a connection to each registered plug-in, and forgets pods and plug-ins that are gone.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use k8s_openapi::api::core::v1::Pod;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, Job, StartError};

use super::ledger::{is_active, requested_by};
use super::manager::Devices;
use crate::context::NodeContext;
use crate::pod::quantity::get_units;

const RECONNECT_DELAY: Duration = Duration::from_secs(2);
/// How long the devices of an absent plug-in count towards the node's capacity, as with the kubelet.
const ABSENCE_MINUTES_MAX: u32 = 5;

/// Follows the plug-ins. After a restart it connects to them again, and their devices stay allocatable in between.
pub(crate) struct DevicePlugins {
    context: Arc<NodeContext>,
    pods: Reflector<Pod>,
    /// By resource.
    connections: BTreeMap<String, Connection>,
    absent_minutes: BTreeMap<String, u32>,
    has_pods: bool,
    is_timing_absence: bool,
}

pub(crate) enum Message {
    /// A plug-in has registered, connected or disconnected, or its devices have changed.
    Changed,
    /// The connection to the plug-in of this resource has failed, for this reason.
    Disconnected(String, anyhow::Error),
    /// The delay before the next connection to the plug-in of this resource has passed.
    ReconnectDue(String),
    /// The node has received its pods from a master.
    PodsListed,
    /// A minute has passed since a plug-in was found to be absent.
    MinutePassed,
}

/// The connection for one registration.
struct Connection {
    socket: PathBuf,
    generation: u64,
    /// Reads the plug-in's lists, or waits for the next attempt.
    job: Job,
    last_error: String,
}

impl Component for DevicePlugins {
    type Input = (Arc<NodeContext>, Reflector<Pod>);
    type Message = Message;

    async fn start((context, pods): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        actor.on_change(context.devices.changed.subscribe(), || Message::Changed);
        actor.notify(Message::Changed);

        let listed = pods.clone();
        actor.wait_for(async move {
            listed.ready().await;
            Message::PodsListed
        });

        Ok(Self {
            context,
            pods,
            connections: BTreeMap::new(),
            absent_minutes: BTreeMap::new(),
            has_pods: false,
            is_timing_absence: false,
        })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::Changed => self.sync_connections(actor),
            Message::Disconnected(name, error) => self.disconnected(name, format!("{error:#}"), actor),
            Message::ReconnectDue(name) => {
                if let Some(connection) = self.connections.get_mut(&name) {
                    let socket = connection.socket.clone();
                    connection.job = connect(&self.context.devices, name, socket, connection.generation, actor);
                }
            }
            Message::PodsListed => {
                self.has_pods = true;
                if !self.context.devices.has_checked_holders.swap(true, Ordering::Relaxed) {
                    release_absent_pods(&self.context, &self.pods);
                }
            }
            Message::MinutePassed => {
                self.is_timing_absence = false;
                self.forget_absent_plugins();
                // A forgotten plug-in may register during the save, and its generations then start again.
                self.sync_connections(actor);

                self.context.devices.changed.send_replace(());
                if let Err(error) = self.context.devices.save().await {
                    tracing::warn!(error = format!("{error:#}"), "Could not save which devices are in use");
                    actor.note_error(&error);
                }
            }
        }

        if self.has_pods && !self.is_timing_absence {
            self.time_absence(actor);
        }
    }
}

impl DevicePlugins {
    /// Closes the connections of replaced and forgotten plug-ins, and connects to new ones.
    fn sync_connections(&mut self, actor: &supervision::Context<Message>) {
        let devices = &self.context.devices;
        let plugins = devices.plugins.lock();
        self.connections.retain(|name, connection| {
            let is_current = plugins.get(name).map(|plugin| plugin.generation) == Some(connection.generation);
            if !is_current {
                connection.job.cancel();
            }
            is_current
        });

        for (name, plugin) in plugins.iter() {
            self.connections.entry(name.clone()).or_insert_with(|| Connection {
                socket: plugin.socket.clone(),
                generation: plugin.generation,
                job: connect(devices, name.clone(), plugin.socket.clone(), plugin.generation, actor),
                last_error: String::new(),
            });
        }
        actor.succeeded();
    }

    fn disconnected(&mut self, name: String, error: String, actor: &supervision::Context<Message>) {
        let Some(connection) = self.connections.get_mut(&name) else {
            return;
        };

        let devices = &self.context.devices;
        devices.update(&name, connection.generation, |resource| {
            resource.connected.take().is_some()
        });
        if error != connection.last_error {
            tracing::warn!(name, error, "Lost the connection to a device plug-in");
            actor.note_error(&format!("lost the connection to the plug-in of {name}: {error}"));
            connection.last_error = error;
        }

        connection.job = actor.wait_for(async move {
            tokio::time::sleep(RECONNECT_DELAY).await;
            Message::ReconnectDue(name)
        });
    }

    /// Sets the timer if a plug-in is absent.
    fn time_absence(&mut self, actor: &supervision::Context<Message>) {
        let ledger = self.context.devices.ledger.lock();
        self.is_timing_absence = ledger.resources.values().any(|resource| resource.connected.is_none());
        if self.is_timing_absence {
            actor.after(Duration::from_secs(60), Message::MinutePassed);
        } else {
            self.absent_minutes.clear();
        }
    }

    /// Forgets the devices of a plug-in that stays away, and then its resource once no pod can depend on it.
    fn forget_absent_plugins(&mut self) {
        let mut plugins = self.context.devices.plugins.lock();
        let mut ledger = self.context.devices.ledger.lock();
        ledger.resources.retain(|name, resource| {
            let minutes = self.absent_minutes.entry(name.clone()).or_default();
            *minutes = if resource.connected.is_some() { 0 } else { *minutes + 1 };
            if *minutes >= ABSENCE_MINUTES_MAX {
                resource.devices.clear();
            }
            *minutes < ABSENCE_MINUTES_MAX || is_needed(&self.context, &self.pods, name)
        });

        plugins.retain(|name, _| ledger.resources.contains_key(name));
        self.absent_minutes
            .retain(|name, _| ledger.resources.contains_key(name));
    }
}

fn connect(
    devices: &Arc<Devices>,
    name: String,
    socket: PathBuf,
    generation: u64,
    actor: &supervision::Context<Message>,
) -> Job {
    let devices = Arc::clone(devices);
    actor.wait_for(async move {
        let Err(error) = devices.read_lists(&name, &socket, generation).await;
        Message::Disconnected(name, error)
    })
}

/// Returns whether a pod requests the resource, or may still be scheduled for it.
fn is_needed(context: &NodeContext, pods: &Reflector<Pod>, name: &str) -> bool {
    let node = context.nodes.get("", &context.config.node_name);
    let status = node.as_ref().and_then(|node| node.status.as_ref());
    status.is_none_or(|status| get_units(status.capacity.as_ref(), name).unwrap_or(0) > 0)
        || pods
            .objects()
            .values()
            .any(|pod| is_active(pod) && requested_by(pod).any(|other| other == name))
}

/// Frees the devices of the pods that ended after the checkpoint was written.
fn release_absent_pods(context: &NodeContext, pods: &Reflector<Pod>) {
    let holders = Vec::from_iter(context.devices.ledger.lock().pods.keys().cloned());
    for uid in holders {
        if !pods
            .objects()
            .values()
            .any(|pod| pod.metadata.uid.as_ref() == Some(&uid) && is_active(pod))
        {
            context.devices.release(&uid, &context.runtime);
        }
    }
}
