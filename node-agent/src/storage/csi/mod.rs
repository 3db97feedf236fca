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

pub(super) use self::attachment::AttachLimitExceeded;
pub(crate) use self::drivers::Drivers;
pub(super) use self::expand::{expand, may_expand};
pub(crate) use self::plugins::{PluginRegistry, Plugins};
pub(crate) use self::republish::republish;
pub(super) use self::request::PublishOptions;
pub(crate) use self::usage::usage;
pub(super) use self::volume::{publish, report_volumes_in_use, unpublish};
use crate::grpc::client as rpc;
