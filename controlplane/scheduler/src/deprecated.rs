//! The former names and forms of public items, which keep working. In this workspace, only tests use them.
//!
//! Each module below holds the former names of one public module, which re-exports them.

pub(crate) mod actor {
    use std::sync::Arc;

    use trierarch_supervision::{Components, Tree};

    use crate::{Clock, Config, Scheduler, SchedulerCluster, SchedulerGroup, Standby};

    /// A handle to a running scheduler. Dropping it stops the scheduler.
    pub struct Handle {
        group: SchedulerGroup,
        tree: Tree,
    }

    impl Scheduler {
        /// Starts the scheduler on a dedicated thread. Call it on the leader.
        pub async fn start(cluster: Arc<dyn SchedulerCluster>, clock: Clock, config: Config) -> Handle {
            Self::start_from(cluster, clock, config, None).await
        }

        /// Like [`Scheduler::start`], but reuses what this master has prepared as a follower, with the same `config`.
        pub async fn start_from(
            cluster: Arc<dyn SchedulerCluster>,
            clock: Clock,
            config: Config,
            standby: Option<Standby>,
        ) -> Handle {
            let group = SchedulerGroup::new(cluster, clock, config, standby);
            let running = group.clone();
            let tree = Components::default().start_thread("scheduling", move || running.children());
            tree.started().await;
            Handle { group, tree }
        }
    }

    impl Handle {
        /// Returns a function that counts what the scheduler holds, by the label `kind` of the gauge
        /// `trierarch_live_objects`.
        pub fn live_objects(&self) -> impl Fn() -> Vec<(&'static str, usize)> + Send + Sync + use<> {
            self.group.live_objects()
        }

        /// Returns the source of the scheduler's Prometheus metrics.
        pub fn metrics(&self) -> Arc<trierarch_metrics::Source> {
            self.group.metrics()
        }

        /// Stops the scheduler. Writes in flight are cancelled or rejected by leader fencing, and no further decision
        /// is made.
        pub async fn stop(self) {
            self.tree.stop().await;
        }
    }
}

pub(crate) mod queue {
    #[deprecated = "renamed to `ClusterEvent`"]
    pub use crate::queue::ClusterEvent as Hope;
}

impl crate::pod::PodInfo {
    #[deprecated = "renamed to `occupies_node`"]
    pub fn takes_room(&self) -> bool {
        self.occupies_node()
    }
}

impl crate::queue::Queue {
    #[deprecated = "renamed to `on_event`"]
    pub fn hope(&mut self, hope: crate::queue::ClusterEvent, now: jiff::Timestamp) {
        self.on_event(hope, now)
    }
}

impl crate::snapshot::Nodes {
    #[deprecated = "renamed to `has_scored_affinity`"]
    pub fn has_opinions(&self) -> bool {
        self.has_scored_affinity()
    }
}
