//! A socket for a build's command that leads to the user's SSH agent. The agent's own socket is not mounted: it has another owner and mode.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};
use tokio::runtime::Handle;
use tokio::task::{JoinHandle, JoinSet};

use crate::tree::descriptor_path;

/// Passes connections on until it is dropped, which ends them too.
pub(crate) struct Forwarder(JoinHandle<()>);

impl Forwarder {
    /// Listens at `name` in the directory.
    pub(crate) fn start(runtime: &Handle, directory: &Path, name: &str, agent: PathBuf) -> io::Result<Self> {
        let _entered = runtime.enter();
        // the path of a socket has room for 107 bytes
        let directory = File::open(directory)?.into();
        let listener = UnixListener::bind(descriptor_path(&directory).join(name))?;
        Ok(Self(runtime.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(forward(client, agent.clone()));
            }
        })))
    }
}

impl Drop for Forwarder {
    fn drop(&mut self) {
        self.0.abort();
    }
}

async fn forward(mut client: UnixStream, agent: PathBuf) {
    match UnixStream::connect(&agent).await {
        // either side may just go away
        Ok(mut agent) => drop(tokio::io::copy_bidirectional(&mut client, &mut agent).await),
        Err(error) => tracing::warn!(%error, "Could not reach an SSH agent"),
    }
}
