//! Accepts a plug-in, and follows its list of devices.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use trierarch_api::names::qualified_name;

use super::ledger::{Resource, is_extended};
use super::manager::Devices;
use super::messages::{DeviceList, Options};
use crate::grpc::client::{Responses, call};

const API_VERSION: &str = "v1beta1";
const RESOURCES_MAX: usize = 1024;
/// The pause after each list, which bounds the work that a plug-in can cause.
const LIST_PAUSE: Duration = Duration::from_millis(50);

impl Devices {
    /// Makes the plug-in at `socket` the provider of a resource, in place of any earlier one. The component
    /// `DevicePlugins` then connects to it.
    pub(crate) fn register(&self, name: &str, socket: PathBuf, versions: &[String]) -> Result<()> {
        self.check_readable()?;
        ensure!(
            versions.iter().any(|version| version == API_VERSION),
            "the plug-in has the API versions {versions:?}, but the node supports only {API_VERSION}"
        );
        ensure!(
            is_extended(name) && qualified_name(&format!("requests.{name}")).is_empty(),
            "{name:?} is not an extended resource name such as example.com/device"
        );
        let (mut plugins, mut ledger) = (self.plugins.lock(), self.ledger.lock());
        ensure!(
            ledger.resources.len() < RESOURCES_MAX || ledger.resources.contains_key(name),
            "the node already has {RESOURCES_MAX} resources"
        );
        ledger.resources.entry(name.to_owned()).or_default().connected = None;
        let plugin = plugins.entry(name.to_owned()).or_default();
        plugin.generation += 1;
        plugin.socket = socket;
        self.changed.send_replace(());
        tracing::info!(name, "Registered a device plug-in");
        Ok(())
    }

    /// Connects to a plug-in, and copies its lists to the ledger until the connection fails.
    pub(super) async fn read_lists(
        self: &Arc<Self>,
        name: &str,
        socket: &Path,
        generation: u64,
    ) -> Result<std::convert::Infallible> {
        // The next agent must know that the resource has a plug-in, or it would start pods without their devices.
        self.save().await?;
        let options: Options = call(socket, "v1beta1.DevicePlugin/GetDevicePluginOptions", &()).await?;
        let mut lists = Responses::open(socket, "v1beta1.DevicePlugin/ListAndWatch").await?;
        loop {
            let list: DeviceList = lists.next().await?;
            let devices = list.all.into_iter().map(|device| (device.id.clone(), device)).collect();
            self.update(name, generation, |resource| {
                *resource = Resource {
                    devices,
                    connected: Some(options.clone()),
                };
                true
            });
            tokio::time::sleep(LIST_PAUSE).await;
        }
    }

    /// Applies `change`, which returns whether it has changed anything.
    pub(super) fn update(&self, name: &str, generation: u64, change: impl FnOnce(&mut Resource) -> bool) {
        let plugins = self.plugins.lock();
        if plugins.get(name).is_some_and(|plugin| plugin.generation == generation)
            && self.ledger.lock().resources.get_mut(name).is_some_and(change)
        {
            self.changed.send_replace(());
        }
    }
}
