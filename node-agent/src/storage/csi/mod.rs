//! The node's part of the Container Storage Interface: drivers register, and stage, publish and expand volumes (`Spec:`
//! CSI 1.12, "Node Service RPC").

mod attachment;
mod drivers;
mod expand;
mod messages;
mod plugins;
mod republish;
mod request;
mod usage;
mod volume;

use std::sync::Arc;

pub(super) use self::attachment::AttachLimitExceeded;
pub(super) use self::expand::{expand, may_expand};
pub(crate) use self::plugins::Plugins;
pub(crate) use self::republish::republish;
pub(super) use self::request::PublishOptions;
pub(crate) use self::usage::usage;
pub(super) use self::volume::{publish, report_volumes_in_use, unpublish};
use crate::grpc::client as rpc;
use crate::storage::context::StorageContext;

pub(crate) async fn run(context: Arc<StorageContext>) {
    tokio::select! {
        Err(error) = plugins::watch_registry(&context) => tracing::error!(error = format!("{error:#}"), "Stopped watching for CSI drivers"),
        () = drivers::follow(&context) => {}
    }
}
