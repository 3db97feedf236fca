//! The former names and forms of public items, which keep working. In this workspace, only tests use them.
//!
//! Each module below holds those of one public module, which re-exports them.

use std::sync::Arc;

use jiff::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Registry, Snapshot};
use trierarch_supervision::{Components, Tree};

use crate::{Clock, Cluster, Config, Context, Controller, ControllerGroup, Factory, Plan, Reconciler};

/// Declares a [`Controller`] that is a locked [`Reconciler`] without follow-ups.
macro_rules! locked_controller {
    ($(#[$attribute:meta])* $name:ident($inner:ty)) => {
        $(#[$attribute])*
        pub struct $name(pub(crate) Mutex<$inner>);

        impl Controller for $name {
            fn name(&self) -> &'static str {
                self.0.lock().name()
            }

            fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
                self.0.lock().all(view)
            }

            fn scans_for_keys(&self) -> bool {
                self.0.lock().scans_for_keys()
            }

            fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
                self.0.lock().wake(change, view, keys);
            }

            fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
                self.0.lock().decide(key, context).plan
            }

            fn alarms(&self) -> Option<UnboundedReceiver<ObjectKey>> {
                self.0.lock().alarms()
            }

            fn remembered(&self) -> usize {
                self.0.lock().remembered()
            }
        }
    };
}

pub(crate) mod root {
    #[deprecated = "renamed to `all_with_clock`"]
    pub use self::all_with_clock as all_by;
    #[deprecated = "renamed to `all_with_liveness`"]
    pub use self::all_with_liveness as all_hearing;
    use super::*;
    use crate::clock;
    use crate::framework::locked::Locked;
    use crate::node_lifecycle::NodeLiveness;

    /// Creates all controllers with the system clock. `elected_at` is the time at which this master became the leader.
    /// Missing heartbeats before that time do not count against a node.
    pub fn all(cluster: &Arc<dyn Cluster>, config: &Config, elected_at: Timestamp) -> Vec<Arc<dyn Controller>> {
        all_with_clock(cluster, &clock::system(), config, elected_at)
    }

    /// Like [`all`], but with the given clock.
    pub fn all_with_clock(
        cluster: &Arc<dyn Cluster>,
        clock: &Clock,
        config: &Config,
        elected_at: Timestamp,
    ) -> Vec<Arc<dyn Controller>> {
        all_with_liveness(cluster, NodeLiveness::new(Arc::clone(clock)), config, elected_at)
    }

    /// Like [`all`], for a caller that also tracks the liveness of nodes outside the API.
    pub fn all_with_liveness(
        cluster: &Arc<dyn Cluster>,
        node_liveness: NodeLiveness,
        config: &Config,
        elected_at: Timestamp,
    ) -> Vec<Arc<dyn Controller>> {
        let locked = |factory: &Factory| Arc::new(Locked::from_box(factory.create())) as Arc<dyn Controller>;
        crate::factories(cluster, node_liveness, config, elected_at)
            .iter()
            .map(locked)
            .collect()
    }
}

pub(crate) mod manager {
    use super::*;
    use crate::node_lifecycle::NodeLiveness;
    use crate::standby::Standby;

    /// Starts the controllers on the leading master.
    pub struct Manager {}

    /// A handle to the running controllers. Dropping it stops them.
    pub struct Handle {
        group: ControllerGroup,
        tree: Tree,
    }

    impl Manager {
        /// Starts all controllers on a dedicated thread. Call it on the leader, after a linearizable read in the
        /// leader's own term.
        pub async fn start(cluster: Arc<dyn Cluster>, clock: Clock, config: Config) -> Handle {
            let factories = crate::factories(&cluster, NodeLiveness::new(Arc::clone(&clock)), &config, clock());
            Handle::start(ControllerGroup::new(cluster, clock, factories, None)).await
        }

        /// Starts the given controllers.
        pub async fn start_these(
            cluster: Arc<dyn Cluster>,
            clock: Clock,
            controllers: Vec<Arc<dyn Controller>>,
        ) -> Handle {
            Self::start_from(cluster, clock, controllers, None).await
        }

        /// Like [`Manager::start_these`], but reuses what this master has prepared as a follower.
        pub async fn start_from(
            cluster: Arc<dyn Cluster>,
            clock: Clock,
            controllers: Vec<Arc<dyn Controller>>,
            standby: Option<Standby>,
        ) -> Handle {
            let factories = controllers.into_iter().map(Factory::shared).collect();
            Handle::start(ControllerGroup::new(cluster, clock, factories, standby)).await
        }
    }

    impl Handle {
        async fn start(group: ControllerGroup) -> Self {
            let running = group.clone();
            let tree = Components::default().start_thread("controllers", move || running.children());
            tree.started().await;
            Self { group, tree }
        }

        /// Returns a function that counts what the controllers hold, by the label `kind` of the gauge
        /// `trierarch_live_objects`.
        pub fn live_objects(&self) -> impl Fn() -> Vec<(&'static str, usize)> + Send + Sync + use<> {
            self.group.live_objects()
        }

        /// Returns the source of the Prometheus metrics of the controllers' queues.
        pub fn metrics(&self) -> Arc<trierarch_metrics::Source> {
            self.group.metrics()
        }

        /// Stops all controllers. Writes in flight complete or are rejected by leader fencing, and no new write starts.
        pub async fn stop(self) {
            self.tree.stop().await;
        }
    }
}

pub(crate) mod events {
    use super::*;
    use crate::events::{EventQueue, Recorder};

    /// Creates recorders, and writes their reports until [`Recorders::stop`] is called.
    pub struct Recorders {
        recorder: Recorder,
        writer: tokio::task::JoinHandle<()>,
    }

    impl Recorders {
        /// Starts the writer on the current runtime.
        pub fn start(cluster: Arc<dyn Cluster>, clock: Clock) -> Self {
            let queue = EventQueue::new(cluster, clock);
            let recorder = queue.recorder("");
            let EventQueue { reports, log, .. } = queue;

            let writer = tokio::spawn(async move {
                while let Some((component, report)) = reports.lock().await.recv().await {
                    let _best_effort = log.lock().await.write(component, &report).await;
                }
            });
            Self { recorder, writer }
        }

        /// Returns a recorder whose Events have `component` as their source.
        pub fn recorder(&self, component: &'static str) -> Recorder {
            let mut recorder = self.recorder.clone();
            recorder.component = component;
            recorder
        }

        /// Stops the writer and drops the queued reports.
        pub fn stop(&self) {
            self.writer.abort();
        }
    }
}

pub(crate) mod autoscaler {
    use super::*;
    use crate::autoscaler::{Autoscaling, MetricSource, Readings};

    locked_controller! {
        /// The HorizontalPodAutoscaler controller.
        Autoscalers(Autoscaling)
    }

    impl Autoscalers {
        pub fn new(registry: Arc<Registry>, readings: Readings) -> Self {
            Self(Mutex::new(Autoscaling::new(registry, MetricSource::Cached(readings))))
        }
    }
}

pub(crate) mod departure {
    use super::*;

    locked_controller! {
        /// The endpoint draining controller. Its keys are pods.
        #[derive(Default)]
        Departures(crate::departure::Drainer)
    }
}

pub(crate) mod floating_addresses {
    use std::net::IpAddr;

    use super::*;
    use crate::floating_addresses::{AddressAllocator, IsIpReserved, IsReserved};

    locked_controller! {
        /// The controller. Its keys are Services.
        FloatingAddresses(AddressAllocator)
    }

    impl FloatingAddresses {
        /// Creates the controller. It calls `reserved` before each allocation.
        pub fn for_all_families(reserved: impl Fn() -> IsIpReserved + Send + Sync + 'static) -> Self {
            Self(Mutex::new(AddressAllocator::new(reserved)))
        }

        /// Like [`Self::for_all_families`], for a cluster in which only IPv4 addresses are reserved.
        pub fn new(reserved: impl Fn() -> IsReserved + Send + Sync + 'static) -> Self {
            Self::for_all_families(move || {
                let is_reserved = reserved();
                Box::new(move |address| matches!(address, IpAddr::V4(address) if is_reserved(address)))
            })
        }
    }
}

pub(crate) mod garbage_collector {
    use super::*;
    use crate::garbage_collector::Collector;

    locked_controller! {
        /// The garbage collector. Its keys are objects of any kind.
        GarbageCollector(Collector)
    }

    impl GarbageCollector {
        /// Creates a garbage collector for all resource types in the registry.
        pub fn new(registry: Arc<Registry>) -> Self {
            Self(Mutex::new(Collector::new(registry, Arc::default())))
        }
    }
}

pub(crate) mod pod_gc {
    use super::*;
    use crate::pod_gc::PodCollector;

    locked_controller! {
        /// The pod garbage collector.
        PodGc(PodCollector)
    }

    impl PodGc {
        /// Creates a collector that keeps at most `finished_max` finished pods.
        pub fn new(finished_max: usize) -> Self {
            Self(Mutex::new(PodCollector::new(finished_max)))
        }
    }
}

pub(crate) mod node_lifecycle {
    use std::time::Duration;

    use super::*;
    use crate::node_lifecycle::{NodeLiveness, NodeMonitor};

    locked_controller! {
        /// The controller that monitors the health of nodes.
        NodeLifecycle(NodeMonitor)
    }

    impl NodeLifecycle {
        /// Creates a controller that considers a node unreachable after `grace` without a heartbeat. Time before
        /// `elected_at` does not count.
        pub fn new(clock: Clock, grace: Duration, elected_at: Timestamp) -> Self {
            Self::with_liveness(NodeLiveness::new(clock), grace, elected_at)
        }

        /// Like [`NodeLifecycle::new`], but also uses the heartbeats that the caller records in the given
        /// [`NodeLiveness`], in addition to those in the API.
        pub fn with_liveness(node_liveness: NodeLiveness, grace: Duration, elected_at: Timestamp) -> Self {
            Self(Mutex::new(NodeMonitor::new(node_liveness, grace, elected_at)))
        }
    }

    #[deprecated = "renamed to `NodeLiveness`"]
    pub type Heard = crate::node_lifecycle::NodeLiveness;
}

impl crate::Plan {
    #[deprecated = "renamed to `requeue_in`"]
    pub fn look_again_in(&mut self, delay: std::time::Duration) {
        self.requeue_in(delay)
    }
}

impl crate::node_lifecycle::NodeLiveness {
    #[deprecated = "renamed to `record_heartbeat`"]
    pub fn of(&self, node: &str) {
        self.record_heartbeat(node)
    }

    #[deprecated = "renamed to `record_ping`"]
    pub fn vouch(&self, node: &str, ago: std::time::Duration) {
        self.record_ping(node, ago)
    }

    #[deprecated = "renamed to `record_missed_ping`"]
    pub fn missed(&self, node: &str) {
        self.record_missed_ping(node)
    }
}

impl crate::node_lifecycle::NodeLifecycle {
    #[deprecated = "renamed to `with_liveness`"]
    pub fn hearing(
        heard: crate::node_lifecycle::NodeLiveness,
        grace: std::time::Duration,
        elected_at: jiff::Timestamp,
    ) -> Self {
        Self::with_liveness(heard, grace, elected_at)
    }
}
