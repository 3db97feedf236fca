//! Gets a container's devices from their plug-ins.

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, Result};
use k8s_openapi::api::core::v1::{Container, Pod};

use super::edits::Grants;
use super::ledger::{Allocation, Unavailable, requests, runs_to_completion, select};
use super::manager::Devices;
use super::messages::{Allocated, Choices, Grant, Ids, IdsByContainer, Options};
use crate::grpc::client::call;

impl Devices {
    /// Allocates the devices that a container lacks, and lets their plug-ins prepare its start. It can be cancelled and
    /// repeated at any point.
    ///
    /// # Errors
    /// Returns [`Unavailable`] if the container has to wait, or the error of a plug-in or of the checkpoint.
    pub(crate) async fn prepare(self: &Arc<Self>, pod: &Pod, container: &Container) -> Result<Grants> {
        let mut grants = Vec::new();
        for (name, count) in Vec::from_iter(requests(container)) {
            self.check_readable()?;
            if self.ledger.lock().resources.contains_key(name) {
                let grant = Box::pin(self.prepare_resource(pod, container, name, count)).await;
                grants.extend(grant.with_context(|| format!("cannot allocate {name}"))?);
            }
        }
        Ok(Grants(grants))
    }

    async fn prepare_resource(
        self: &Arc<Self>,
        pod: &Pod,
        container: &Container,
        name: &str,
        count: u32,
    ) -> Result<Option<Grant>> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let held = self
            .ledger
            .lock()
            .held_by(uid, &container.name)
            .find(|held| held.resource == name)
            .cloned();
        let held = match held {
            Some(held) if held.grant.is_some() => held,
            _ => self.allocate(pod, container, name, count).await?,
        };
        self.save().await?;
        if held.needs_pre_start {
            let (socket, _) = self.connected(name)?;
            call::<()>(
                &socket,
                "v1beta1.DevicePlugin/PreStartContainer",
                &Ids { ids: held.ids },
            )
            .await?;
        }
        Ok(held.grant)
    }

    async fn allocate(&self, pod: &Pod, container: &Container, name: &str, count: u32) -> Result<Allocation> {
        let uid = pod.metadata.uid.as_deref().unwrap_or_default();
        let allocating = Arc::clone(&self.plugins.lock().get(name).ok_or(Unavailable::Plugin)?.allocating);
        let _allocating = allocating.lock().await;
        let (socket, options) = self.connected(name)?;
        let choice = self.ledger.lock().choice(uid, &container.name, name, count)?;
        let mut preferred = IdsByContainer::default();
        if options.has_preference && choice.required.len() < count as usize {
            let request = Choices {
                all: vec![choice.clone()],
            };
            preferred = call(&socket, "v1beta1.DevicePlugin/GetPreferredAllocation", &request).await?;
        }
        let ids = select(&choice, &preferred.all.pop().unwrap_or_default().ids);
        let request = IdsByContainer {
            all: vec![Ids { ids: ids.clone() }],
        };
        let response: Allocated = call(&socket, "v1beta1.DevicePlugin/Allocate", &request).await?;
        let allocation = Allocation {
            container: container.name.clone(),
            resource: name.to_owned(),
            ids,
            is_reusable: runs_to_completion(pod, container),
            needs_pre_start: options.needs_pre_start,
            grant: Some(
                response
                    .all
                    .into_iter()
                    .next()
                    .context("the plug-in's response is empty")?,
            ),
        };
        self.ledger.lock().record(uid, allocation.clone());
        Ok(allocation)
    }

    fn connected(&self, name: &str) -> Result<(PathBuf, Options), Unavailable> {
        let socket = self.plugins.lock().get(name).map(|plugin| plugin.socket.clone());
        let options = self
            .ledger
            .lock()
            .resources
            .get(name)
            .and_then(|resource| resource.connected.clone());
        socket.zip(options).ok_or(Unavailable::Plugin)
    }
}
