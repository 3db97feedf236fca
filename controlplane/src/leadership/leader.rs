//! The parent of the leader's components. It creates what they share, and records in the store that they run.

use std::sync::Arc;

use futures::FutureExt as _;
use trierarch_apiserver::monitoring::components;
use trierarch_apiserver::monitoring::live_objects::Registration;
use trierarch_apiserver::{ApiServer, Local};
use trierarch_controllers::node_lifecycle::NodeLiveness;
use trierarch_controllers::{Clock, Cluster, ControllerGroup};
use trierarch_raft::{Store, Term};
use trierarch_scheduler::SchedulerGroup;
use trierarch_supervision::{Child, Component, Context, StartError, Tree};

use super::parts::LeaderTerm;
use crate::clock::SteadyClock;
use crate::controller_list;
use crate::extension_probes::Probes;
use crate::extension_servers::ExtensionServers;
use crate::local::InProcess;
use crate::pings::Pings;
use crate::rounds::{JumpDetector, Rounds};
use crate::standby::Standby;

const EXTENSION_PROBE_ROUNDS: u32 = 10;
/// The record that the components run is checked once in this many rounds.
const REPORT_ROUNDS: u32 = 10;

/// The inputs of the leader's components.
pub(crate) struct LeaderInputs {
    pub controllers: ControllerGroup,
    pub scheduler: SchedulerGroup,
    pub rounds: Rounds,
    pub jumps: (JumpDetector, Rounds),
    pub pings: Pings,
    pub endpoints: (Arc<dyn Cluster>, Store, Rounds),
    pub network: (Arc<ApiServer>, Local, Rounds),
    pub probes: Probes,
    pub extension_servers: (ExtensionServers, Arc<dyn Cluster>, Rounds),
}

pub(crate) type LeaderChildren = fn(LeaderInputs) -> Vec<Child>;

pub(crate) struct Leader {
    store: Store,
    term: Term,
    rounds: Rounds,
    _children: Tree,
    _counted: [Registration; 2],
    _metrics: [Arc<trierarch_metrics::Source>; 2],
}

pub(crate) enum Message {
    /// All children have started.
    ChildrenStarted,
    /// A round has begun since then.
    RoundBegan,
}

impl Component for Leader {
    type Input = (LeaderTerm, LeaderChildren);
    type Message = Message;

    async fn start((term, children): Self::Input, context: &Context<Message>) -> Result<Self, StartError> {
        let standby = std::mem::take(&mut *term.setup.standby.lock().await);
        let inputs = inputs(&term, standby);
        if inputs.is_err() {
            // An earlier run in this term may have recorded that the components run.
            let _the_next_attempt_reports_again = components::report(&term.setup.parts.store, term.number, false).await;
        }
        let inputs = inputs?;

        let server = &term.setup.parts.server;
        let live = server.live_objects();
        let counted = [
            live.register(inputs.controllers.live_objects()),
            live.register(inputs.scheduler.live_objects()),
        ];
        let sources = [inputs.controllers.metrics(), inputs.scheduler.metrics()];

        let rounds = inputs.rounds.clone();
        let children = context.supervise(children(inputs));
        context.wait_for(children.started().map(|()| Message::ChildrenStarted));
        Ok(Self {
            store: term.setup.parts.store.clone(),
            term: term.number,
            rounds,
            _children: children,
            _counted: counted,
            _metrics: sources.map(|source| server.serve_metrics(source)),
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::ChildrenStarted => {
                tracing::info!(raft_term = self.term, "Started the leader-only components");
                self.rounds.subscribe(context, || Message::RoundBegan);
            }
            Message::RoundBegan if self.rounds.current().is_multiple_of(REPORT_ROUNDS) => {}
            Message::RoundBegan => return,
        }
        context.record(&components::report(&self.store, self.term, true).await);
    }
}

fn inputs(term: &LeaderTerm, standby: Standby) -> anyhow::Result<LeaderInputs> {
    let parts = term.parts()?;
    let server = &parts.server;
    let steady = SteadyClock::start();
    let clock: Clock = Arc::new(move || steady.now());
    let liveness = NodeLiveness::new(Arc::clone(&clock));
    let extension_servers = ExtensionServers::new(Arc::clone(server));

    let cluster = InProcess::new(term.local("system:kube-controller-manager"));
    let cluster: Arc<dyn Cluster> = Arc::new(cluster.with_extensions(extension_servers.clone()));
    let factories = controller_list::factories(&controller_list::Inputs {
        server,
        config: &parts.controllers,
        authority: &parts.authority,
        settings: &parts.facts,
        bundle: term.bundle.as_deref(),
        files: term.setup.files.as_ref(),
        periods: term.setup.periods,
        term: term.number,
        cluster: &cluster,
        liveness: &liveness,
        elected_at: steady.now(),
    })?;
    let controllers = ControllerGroup::new(cluster, Arc::clone(&clock), factories, standby.controllers);

    let scheduler_client = Arc::new(InProcess::new(term.local("system:kube-scheduler")));
    let config = trierarch_scheduler::Config::default();
    let scheduler = SchedulerGroup::new(scheduler_client, clock, config, standby.scheduler);

    let rounds = Rounds::default();
    let local = term.local("system:apiserver");
    let client: Arc<dyn Cluster> = Arc::new(InProcess::new(local.clone()));
    let detector = JumpDetector {
        clock: steady,
        jumps: term.clock_jumps.clone(),
    };
    Ok(LeaderInputs {
        controllers,
        scheduler,
        jumps: (detector, rounds.clone()),
        pings: Pings {
            server: Arc::clone(server),
            liveness,
            rounds: rounds.clone(),
            connections: Default::default(),
        },
        endpoints: (Arc::clone(&client), parts.store.clone(), rounds.clone()),
        network: (Arc::clone(server), local.clone(), rounds.clone()),
        probes: Probes {
            server: Arc::clone(server),
            local,
            rounds: rounds.clone(),
            rounds_per_probe: EXTENSION_PROBE_ROUNDS,
        },
        extension_servers: (extension_servers, client, rounds.clone()),
        rounds,
    })
}
