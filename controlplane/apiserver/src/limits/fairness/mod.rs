//! API Priority and Fairness: assigns each request to a flow and a priority level, and limits the concurrency of each
//! level.
//!
//! `config.rs` compiles the stored objects once per change, `dispatcher/` and `queues.rs` decide which request executes
//! next, and `seats.rs` waits for that decision. [`crate::limits::cpu`] shares the CPU between the same flows.
//!
//! Spec: Kubernetes enhancement 1040, "Priority and Fairness for API Server Requests".

mod config;
mod counts;
pub(crate) mod debug;
mod dispatcher;
mod estimate;
pub(crate) mod follower;
mod memory;
mod metrics;
mod queues;
mod rules;
pub(crate) mod scope;
pub(crate) mod seats;

use std::hash::{BuildHasher as _, RandomState};
use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use serde_json::Value;

use self::config::{Config, Schema};
use self::dispatcher::Dispatcher;
use self::memory::Memory;
use self::seats::Waiting;
use crate::authenticate::identity::{MASTERS, User};
use crate::limits::cpu::Account;
use crate::limits::tenant::Tenant;
use crate::message::request_info::RequestInfo;

/// The configuration and the queues of one master.
pub(crate) struct Fairness {
    /// Replaced only while `dispatcher` is locked, so that both always have the same levels.
    config: ArcSwap<Config>,
    dispatcher: Mutex<Dispatcher<Waiting>>,
    /// Has a random key, so that a client cannot choose a name that shares another client's queues.
    hasher: RandomState,
    seats: usize,
    memory: Memory,
}

/// The FlowSchema and the tenant of a request.
pub(crate) struct Flow {
    schema: Arc<Schema>,
    tenant: Option<Tenant>,
}

impl Fairness {
    /// Creates the default configuration for a server with this many seats.
    pub(crate) fn new(seats: usize) -> Self {
        let fairness = Self {
            config: ArcSwap::default(),
            dispatcher: Mutex::default(),
            hasher: RandomState::new(),
            seats,
            memory: Memory::default(),
        };
        fairness.configure(Vec::new(), Vec::new());
        fairness
    }

    fn configure(&self, schemas: Vec<Value>, levels: Vec<Value>) {
        let config = self.config.load().compile(schemas, levels, self.seats);
        let mut dispatcher = self.dispatcher.lock();
        seats::notify(dispatcher.configure(config.levels.values().map(|level| (level.id, level.limits))));
        self.config.store(Arc::new(config));
    }

    /// Classifies a request, and waits until its user may use the CPU. `has_lane` says whether the request is of a kind
    /// that may use a reserved slot. The caller must run in [`scope::run`].
    pub(crate) async fn enter(&self, user: &User, info: &RequestInfo, has_lane: bool) -> Flow {
        let schema = Arc::clone(self.config.load().classify(user, info));
        let account = (!user.in_group(MASTERS)).then(|| Account {
            id: self.hasher.hash_one((&schema.name, &user.name)),
            tenant: Tenant::of(user, has_lane, &self.hasher),
        });
        scope::enter(Arc::clone(&schema), account).await;
        Flow {
            schema,
            tenant: account.map(|account| account.tenant),
        }
    }
}
