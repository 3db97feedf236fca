//! The former names of public items, which keep working. Nothing in this workspace uses them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod feeders {
    #[deprecated = "renamed to `has_terminating_endpoints`"]
    pub use crate::network::services::has_terminating_endpoints as somebody_leaves;
}

pub(crate) mod kubelet_admission {
    #[deprecated = "renamed to `NodeAllocation`"]
    pub use crate::kubelet::decide::admission::NodeAllocation as Room;
}

pub(crate) mod kubelet_context {
    #[deprecated = "renamed to `WatchedObject`"]
    pub use crate::pod::watched::WatchedObject as Followed;
}

pub(crate) mod kubelet_effects {
    #[deprecated = "renamed to `remove_run`"]
    pub use crate::kubelet::effects::remove_run as forget;
}

pub(crate) mod kubelet_resource_watch {
    use std::sync::Arc;

    use actix::Recipient;
    use k8s_openapi::api::core::v1::Pod;
    use trierarch_client::Reflector;
    use trierarch_supervision::{Child, run_alone};

    use crate::images::collection::ImageCollection;
    use crate::images::removal::ImageRemoval;
    use crate::kubelet::address::KubeletAddress;
    use crate::kubelet::class_shares::ClassShares;
    use crate::kubelet::context::Context;
    use crate::kubelet::effects::resource_watch::Eviction;
    use crate::kubelet::messages::EvictPod;

    /// Monitors resource usage until the future is dropped.
    #[deprecated = "`run` supervises these components"]
    pub async fn watch(context: Arc<Context>, pods: Reflector<Pod>, kubelet: Recipient<EvictPod>) {
        let address = KubeletAddress::<EvictPod>::default();
        address.bind(kubelet);

        let children = move || {
            let input = (Arc::clone(&context.node), pods.clone());
            vec![
                Child::new::<Eviction>("eviction", (Arc::clone(&context), pods.clone(), address.clone())),
                Child::new::<ClassShares>("class-shares", input.clone()),
                Child::new::<ImageRemoval>("image-removal", input.clone()),
                Child::new::<ImageCollection>("image-collection", input),
            ]
        };
        run_alone(children).await;
    }
}

impl crate::kubelet::worker::PodWorker {
    /// Creates a worker that resumes from `record`, and notifies `parent` when it stops.
    #[deprecated = "the kubelet starts and supervises its workers"]
    pub fn new(
        context: std::sync::Arc<crate::kubelet::context::Context>,
        pod: std::sync::Arc<k8s_openapi::api::core::v1::Pod>,
        vanished: bool,
        record: crate::pod::observed::PodRecord,
        parent: actix::Recipient<crate::kubelet::messages::WorkerFinished>,
    ) -> Self {
        let mut worker = Self::resume(context, pod, vanished, record);
        worker.parent = Some(parent);
        worker
    }
}

pub(crate) mod kubelet_sweep {
    #[deprecated = "renamed to `unrecorded_runs`"]
    pub use crate::kubelet::effects::sweep::unrecorded_runs as strays;
}

pub(crate) mod node_status {
    #[deprecated = "renamed to `sync_status`"]
    pub use crate::node::status::sync_status as keep_status;
}

pub(crate) mod streaming_remote {
    #[deprecated = "renamed to `SessionOptions`"]
    pub type Wanted = crate::streaming::remote::SessionOptions;
    #[deprecated = "renamed to `SessionChannels`"]
    pub type Ends = crate::streaming::remote::SessionChannels;
}

pub(crate) mod streaming_spdy_session {
    #[deprecated = "renamed to `serve_session`"]
    pub use crate::streaming::spdy_session::serve_session as carry;
}

pub(crate) mod streaming_websocket {
    #[deprecated = "renamed to `serve_session`"]
    pub use self::serve_session as carry;
    use crate::streaming::channels::Dialect;
    use crate::streaming::remote::SessionChannels;
    use crate::streaming::websocket::{self, Socket};

    /// Serves an exec or attach session without unsolicited pongs.
    pub async fn serve_session(socket: Socket, session: SessionChannels, dialect: Dialect) {
        websocket::serve(socket, session, dialect, false).await;
    }
}

impl crate::node::bootstrap::Identity {
    #[deprecated = "renamed to `rotate_client_certificate`"]
    pub async fn keep_client_certificate(self) {
        self.rotate_client_certificate().await
    }

    #[deprecated = "renamed to `rotate_serving_certificate`"]
    pub async fn keep_serving_certificate(self) {
        self.rotate_serving_certificate().await
    }
}

impl crate::streaming::channels::Dialect {
    #[deprecated = "renamed to `final_message`"]
    pub fn last_word(&self, status: &serde_json::Value) -> Option<Vec<u8>> {
        self.final_message(status)
    }
}

pub(crate) mod root {
    #[deprecated = "moved to `network::services`"]
    pub use crate::network::services as feeders;
    #[deprecated = "moved to `node::bootstrap`"]
    pub use crate::node::bootstrap;
    #[deprecated = "moved to `node::lease`"]
    pub use crate::node::lease;
    #[deprecated = "moved to `node::status`"]
    pub use crate::node::status as node_status;
}

pub(crate) mod kubelet {
    #[deprecated = "moved to `events`"]
    pub use crate::events;
    #[deprecated = "moved to `images::manager`"]
    pub use crate::images::manager as image_manager;
    #[deprecated = "moved to `images::pull_token`"]
    pub use crate::images::pull_token;
    #[deprecated = "moved to `kubelet::decide::admission`"]
    pub use crate::kubelet::decide::admission;
    #[deprecated = "moved to `kubelet::decide::eviction`"]
    pub use crate::kubelet::decide::eviction;
    #[deprecated = "moved to `kubelet::decide::pod_actions`"]
    pub use crate::kubelet::decide::pod_actions;
    #[deprecated = "moved to `kubelet::decide::pod_status`"]
    pub use crate::kubelet::decide::pod_status;
    #[deprecated = "moved to `kubelet::decide::probe`"]
    pub use crate::kubelet::decide::probe;
    #[deprecated = "moved to `kubelet::decide::restart`"]
    pub use crate::kubelet::decide::restart;
    #[deprecated = "moved to `kubelet::effects::handler`"]
    pub use crate::kubelet::effects::handler;
    #[deprecated = "moved to `kubelet::effects::prober`"]
    pub use crate::kubelet::effects::prober;
    #[deprecated = "moved to `kubelet::effects::resource_watch`"]
    pub use crate::kubelet::effects::resource_watch;
    #[deprecated = "moved to `kubelet::effects::sweep`"]
    pub use crate::kubelet::effects::sweep;
    #[deprecated = "moved to `kubelet::spec::container_spec`"]
    pub use crate::kubelet::spec::container_spec;
    #[deprecated = "moved to `kubelet::spec::downward`"]
    pub use crate::kubelet::spec::downward;
    #[deprecated = "moved to `kubelet::spec::env`"]
    pub use crate::kubelet::spec::env;
    #[deprecated = "moved to `kubelet::spec::expand`"]
    pub use crate::kubelet::spec::expand;
    #[deprecated = "moved to `kubelet::spec::hosts`"]
    pub use crate::kubelet::spec::hosts;
    #[deprecated = "moved to `kubelet::spec::qos`"]
    pub use crate::kubelet::spec::qos;
    #[deprecated = "moved to `kubelet::spec::resources`"]
    pub use crate::kubelet::spec::resources;
    #[deprecated = "moved to `pod::backoff`"]
    pub use crate::pod::backoff;
    #[deprecated = "moved to `pod::containers`"]
    pub use crate::pod::containers;
    #[deprecated = "moved to `pod::observed`"]
    pub use crate::pod::observed;
    #[deprecated = "moved to `pod::quantity`"]
    pub use crate::pod::quantity;
    #[deprecated = "moved to `pod::runs`"]
    pub use crate::pod::runs;
    #[deprecated = "moved to `pod::sources`"]
    pub use crate::pod::sources;
    #[deprecated = "moved to `pod::volume_dirs`"]
    pub use crate::pod::volume_dirs;
    #[deprecated = "moved to `pod::watched`"]
    pub use crate::pod::watched;
}

pub(crate) mod pod_backoff {
    #[deprecated = "renamed to `format_delay`"]
    pub use crate::pod::backoff::format_delay as print;
}

pub(crate) mod kubelet_volumes {
    #[deprecated = "moved to `pod::host_path`"]
    pub use crate::pod::host_path;
}
