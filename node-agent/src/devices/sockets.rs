//! Serves the node's two `kubelet.sock` sockets, and forgets pods and plug-ins that are gone.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Component, Path};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use prost::Message as _;
use trierarch_client::Reflector;

use super::ledger::{is_active, requested_by};
use super::manager::Devices;
use super::messages::Register;
use super::pod_resources::respond;
use crate::context::NodeContext;
use crate::grpc::server::{self, Handler};
use crate::pod::quantity::get_units;

const PLUGINS: &str = "device-plugins";
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(10);
/// How long the devices of an absent plug-in count towards the node's capacity, as with the kubelet.
const ABSENCE_MINUTES_MAX: u32 = 5;

pub(crate) async fn run(context: Arc<NodeContext>, pods: Reflector<Pod>) {
    let directory = &context.devices.directory;
    // Plug-ins register again when their own socket disappears, or when `kubelet.sock` is created.
    for entry in fs::read_dir(directory.join(PLUGINS)).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            let _already_gone = fs::remove_file(entry.path());
        }
    }
    let devices = Arc::clone(&context.devices);
    let registration: Handler = Arc::new(move |method, request| register(&devices, method, request));
    let (devices, listed) = (Arc::clone(&context.devices), pods.clone());
    let pod_resources: Handler = Arc::new(move |method, request| {
        ensure!(
            *listed.changes().borrow() > 0,
            "the node has not received its pods from a master yet"
        );
        let pods = listed.objects();
        respond(
            method,
            request,
            &devices.ledger.lock(),
            &Vec::from_iter(pods.values().map(|pod| &**pod)),
        )
    });
    let directories = [PLUGINS, "pod-resources"].map(|name| directory.join(name));
    tokio::join!(
        serve(&directories[0], registration),
        serve(&directories[1], pod_resources),
        async {
            pods.ready().await;
            release_absent_pods(&context, &pods);
            forget_absent_plugins(&context, &pods).await;
        }
    );
}

async fn serve(directory: &Path, handler: Handler) {
    loop {
        match server::listen(directory, "kubelet.sock") {
            Ok(listener) => return server::serve(listener, handler).await,
            Err(error) => tracing::warn!(path = %directory.display(), %error, "Could not create kubelet.sock"),
        }
        tokio::time::sleep(LISTEN_RETRY_DELAY).await;
    }
}

pub(super) fn register(devices: &Arc<Devices>, method: &str, request: &[u8]) -> Result<Option<Vec<u8>>> {
    if method != "/v1beta1.Registration/Register" {
        return Ok(None);
    }
    let Register {
        version,
        endpoint,
        resource,
    } = Register::decode(request)?;
    let relative = Path::new(endpoint.trim_start_matches('/'));
    ensure!(
        relative.file_name().is_some() && relative.components().all(|part| part != Component::ParentDir),
        "the endpoint {endpoint:?} is not a file in /var/lib/kubelet/{PLUGINS}"
    );
    devices.register(&resource, devices.directory.join(PLUGINS).join(relative), &[version])?;
    Ok(Some(Vec::new()))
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

/// Forgets the devices of a plug-in that stays away, and then its resource once no pod can depend on it.
async fn forget_absent_plugins(context: &NodeContext, pods: &Reflector<Pod>) {
    let (devices, mut absent_minutes) = (&context.devices, BTreeMap::<String, u32>::new());
    let mut changes = devices.changed.subscribe();
    let is_needed = |name: &String| {
        let node = context.nodes.get("", &context.config.node_name);
        let status = node.as_ref().and_then(|node| node.status.as_ref());
        status.is_none_or(|status| get_units(status.capacity.as_ref(), name).unwrap_or(0) > 0)
            || pods
                .objects()
                .values()
                .any(|pod| is_active(pod) && requested_by(pod).any(|other| other == name))
    };
    loop {
        while devices
            .ledger
            .lock()
            .resources
            .values()
            .all(|resource| resource.connected.is_some())
        {
            absent_minutes.clear();
            let _never_closed = changes.changed().await;
        }
        tokio::time::sleep(Duration::from_secs(60)).await;
        {
            let (mut plugins, mut ledger) = (devices.plugins.lock(), devices.ledger.lock());
            ledger.resources.retain(|name, resource| {
                let minutes = absent_minutes.entry(name.clone()).or_default();
                *minutes = if resource.connected.is_some() { 0 } else { *minutes + 1 };
                if *minutes >= ABSENCE_MINUTES_MAX {
                    resource.devices.clear();
                }
                *minutes < ABSENCE_MINUTES_MAX || is_needed(name)
            });
            plugins.retain(|name, _| ledger.resources.contains_key(name));
            absent_minutes.retain(|name, _| ledger.resources.contains_key(name));
        }
        devices.changed.send_replace(());
        if let Err(error) = devices.save().await {
            tracing::warn!(error = format!("{error:#}"), "Could not save which devices are in use");
        }
    }
}
