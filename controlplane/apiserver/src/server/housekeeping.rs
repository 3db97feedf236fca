//! The component that cleans up after connections and requests.

use std::net::IpAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use trierarch_api::node_network::NodeNetwork;
use trierarch_api::resources::NODES;
use trierarch_api::{ObjectKey, Snapshot as _};
use trierarch_primitives::ip::Family;
use trierarch_raft::Timer;
use trierarch_supervision::{Component, Context, StartError};

use crate::apiserver::ApiServer;
use crate::clock;
use crate::handlers::watch;

/// The longest interval between checks for stalled responses.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Cached parsed JSON is evicted after it has been unused for one to two of these intervals.
const CACHE_SWEEP_INTERVAL: Duration = Duration::from_secs(30);

/// Periodically aborts stalled responses, closes the connections of revoked users and evicts unused caches.
pub(crate) struct Housekeeping {
    api: Arc<ApiServer>,
    timer: Rc<Timer>,
    last_sweep: Instant,
}

pub(crate) enum Message {
    /// The interval since the last pass is over.
    Due,
}

impl Component for Housekeeping {
    type Input = Arc<ApiServer>;
    type Message = Message;

    async fn start(api: Arc<ApiServer>, context: &Context<Message>) -> Result<Self, StartError> {
        let housekeeping = Self {
            api,
            timer: Rc::default(),
            last_sweep: clock::monotonic(),
        };
        housekeeping.schedule(context);
        Ok(housekeeping)
    }

    async fn handle(&mut self, _due: Message, context: &Context<Message>) {
        let api = &self.api;
        api.revocations.announce_new(api);
        api.paged_views.evict_unused(clock::monotonic());
        register_nodes(api);

        let mut timeout = api.settings.watcher_patience;
        if api.store.lets_slow_watchers_wait() {
            timeout = timeout.min(watch::TIMEOUT_WHEN_OTHERS_WAIT);
        }
        api.unread_responses.abort_stalled(timeout);

        if clock::monotonic().duration_since(self.last_sweep) >= CACHE_SWEEP_INTERVAL {
            self.last_sweep = clock::monotonic();
            trierarch_api::object::evict_unused_values();
            api.initial_events.clear();
            api.evict_deleted_kinds();
        }

        context.succeeded();
        self.schedule(context);
    }
}

impl Housekeeping {
    fn schedule(&self, context: &Context<Message>) {
        let timer = Rc::clone(&self.timer);
        let interval = STALL_CHECK_INTERVAL.min(self.api.settings.watcher_patience / 4);
        context.wait_for(async move {
            timer.after(interval).await;
            Message::Due
        });
    }
}

/// Tells the connection table how many nodes there are, and which IPv6 addresses they have.
fn register_nodes(api: &ApiServer) {
    let view = api.store.view();
    api.connections
        .set_node_count(view.count(&ObjectKey::prefix(&NODES, None)));
    if matches!(api.network(&view), Ok(Some(network)) if network.has(Family::V6)) {
        let nodes = api.snapshot_of(view).list(&NODES, None).into_iter();
        // A node reports its own addresses, so only one of them counts.
        let addresses = nodes.filter_map(|node| NodeNetwork::of(&node).addresses.iter().copied().find(IpAddr::is_ipv6));
        api.connections.set_node_addresses(addresses.collect());
    }
}
