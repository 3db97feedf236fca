//! Serves the node's two `kubelet.sock` sockets.

use std::os::unix::fs::FileTypeExt as _;
use std::os::unix::net;
use std::path::{self, Path};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{fs, io};

use anyhow::{Result, ensure};
use k8s_openapi::api::core::v1::Pod;
use prost::Message as _;
use tokio::net::UnixListener;
use trierarch_client::Reflector;
use trierarch_supervision::{self as supervision, Component, StartError};

use super::manager::Devices;
use super::messages::Register;
use super::pod_resources::respond;
use crate::context::NodeContext;
use crate::grpc::server::{self, Handler};

const PLUGINS: &str = "device-plugins";
const LISTEN_RETRY_DELAY: Duration = Duration::from_secs(10);

/// Serves one of the sockets.
pub(crate) struct KubeletSocket {
    devices: Arc<Devices>,
    service: Service,
}

/// The gRPC service on a socket.
#[derive(Clone)]
pub(crate) enum Service {
    /// Registers device plug-ins.
    Registration,
    /// Lists the devices of these pods.
    PodResources(Reflector<Pod>),
}

pub(crate) enum Message {
    /// The delay after a failure to create the socket has passed.
    RetryDue,
}

impl Component for KubeletSocket {
    type Input = (Arc<NodeContext>, Service);
    type Message = Message;

    async fn start((context, service): Self::Input, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let devices = Arc::clone(&context.devices);
        if matches!(service, Service::Registration) && devices.registration_socket.get().is_none() {
            // Plug-ins register again when their own socket disappears, or when `kubelet.sock` is created.
            remove_sockets(&devices.directory.join(PLUGINS));
        }

        let socket = Self { devices, service };
        socket.serve(actor);
        Ok(socket)
    }

    async fn handle(&mut self, Message::RetryDue: Message, actor: &supervision::Context<Message>) {
        self.serve(actor);
    }
}

impl KubeletSocket {
    fn serve(&self, actor: &supervision::Context<Message>) {
        let (folder, socket) = match self.service {
            Service::Registration => (PLUGINS, &self.devices.registration_socket),
            Service::PodResources(_) => ("pod-resources", &self.devices.pod_resources_socket),
        };
        let directory = self.devices.directory.join(folder);

        match listen_once(&directory, socket) {
            Ok(listener) => {
                let serving = server::serve(listener, self.handler());
                actor.wait_for(async move { match serving.await {} });
                actor.succeeded();
            }
            Err(error) => {
                tracing::warn!(path = %directory.display(), %error, "Could not create kubelet.sock");
                actor.failed(&format!(
                    "cannot create kubelet.sock in {}: {error}",
                    directory.display()
                ));
                actor.after(LISTEN_RETRY_DELAY, Message::RetryDue);
            }
        }
    }

    fn handler(&self) -> Handler {
        let devices = Arc::clone(&self.devices);
        let service = self.service.clone();
        Arc::new(move |method, request| match &service {
            Service::Registration => register(&devices, method, request),
            Service::PodResources(pods) => {
                ensure!(
                    *pods.changes().borrow() > 0,
                    "the node has not received its pods from a master yet"
                );

                let objects = pods.objects();
                let pods = Vec::from_iter(objects.values().map(|pod| &**pod));
                respond(method, request, &devices.ledger.lock(), &pods)
            }
        })
    }
}

fn remove_sockets(directory: &Path) {
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_socket()) {
            let _already_gone = fs::remove_file(entry.path());
        }
    }
}

/// Returns a listener for `socket`, which is created unless an earlier run of the component has done that.
fn listen_once(directory: &Path, socket: &OnceLock<net::UnixListener>) -> io::Result<UnixListener> {
    let socket = match socket.get() {
        Some(existing) => existing,
        None => server::listen(directory, "kubelet.sock").map(|created| socket.get_or_init(|| created))?,
    };
    UnixListener::from_std(socket.try_clone()?)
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
        relative.file_name().is_some() && relative.components().all(|part| part != path::Component::ParentDir),
        "the endpoint {endpoint:?} is not a file in /var/lib/kubelet/{PLUGINS}"
    );
    devices.register(&resource, devices.directory.join(PLUGINS).join(relative), &[version])?;
    Ok(Some(Vec::new()))
}

#[cfg(test)]
mod tests {
    use trierarch_supervision::{Child, Components};

    use super::*;
    use crate::grpc::client::call;
    use crate::kubelet::tests::{context_in, fake_api};

    #[actix::test]
    async fn a_restart_keeps_the_sockets_of_plugins_and_accepts_waiting_registrations() {
        let data_dir = tempfile::tempdir().unwrap();
        let context = context_in(data_dir.path(), fake_api(|_| std::future::pending()).await);
        let directory = context.devices.directory.join(PLUGINS);
        let _stale = server::listen(&directory, "stale.sock").unwrap();

        let components = Components::default();
        let input = (Arc::clone(&context.node), Service::Registration);
        let tree = components.start(vec![Child::new::<KubeletSocket>("socket", input)]);
        tree.started().await;
        assert!(!directory.join("stale.sock").exists());

        let _live = server::listen(&directory, "live.sock").unwrap();
        let mut crashes = components.crashes();
        assert!(components.crash("socket"));
        crashes.changed().await.unwrap();

        let request = Register {
            version: "v1beta1".into(),
            endpoint: "live.sock".into(),
            resource: "example.com/gpu".into(),
        };
        let socket = directory.join("kubelet.sock");
        call::<()>(&socket, "v1beta1.Registration/Register", &request)
            .await
            .unwrap();
        assert!(directory.join("live.sock").exists());
        tree.stop().await;
    }
}
