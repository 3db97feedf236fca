//! The status of a component, as masters and agents report it to administrators.

use jiff::Timestamp;
use serde::{Deserialize, Serialize};

/// The route at which a master or an agent lists its components. `POST PATH/NAME/crash` crashes one.
pub const PATH: &str = "/components/v1";

/// The response at [`PATH`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ComponentList {
    pub components: Vec<ComponentStatus>,
}

/// The status of one component.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct ComponentStatus {
    /// The name, which is unique in the process.
    pub name: String,
    /// The component that has started this one.
    pub parent: Option<String>,
    pub state: State,
    /// Whether a failure ends the process.
    pub vital: bool,
    /// Whether serving depends on the component.
    pub serving: bool,
    /// The number of failures since the process started.
    pub restarts: u64,
    /// The number of messages, or keys of a controller, that wait to be handled.
    pub queue_length: usize,
    pub last_success: Option<Timestamp>,
    pub last_error: Option<LastError>,
}

/// The latest error or failure of a component.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastError {
    pub time: Timestamp,
    pub message: String,
}

/// What a component is doing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum State {
    /// It waits for another component, or for what it needs to start.
    #[default]
    Starting,
    Running,
    /// It has failed, and starts again after a backoff.
    Restarting,
    /// It keeps crashing, or its work keeps failing.
    Failing,
    /// One piece of its work has exceeded its time limit.
    Stalled,
    /// A state of a later release.
    #[serde(other)]
    Unknown,
}

impl State {
    /// Returns whether an administrator should look at the component.
    pub fn is_unhealthy(self) -> bool {
        matches!(self, Self::Failing | Self::Stalled)
    }
}

impl std::fmt::Display for State {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        std::fmt::Debug::fmt(self, formatter)
    }
}

impl ComponentStatus {
    /// Describes what is wrong, with the component's name, or returns `None` if it is healthy.
    pub fn problem(&self) -> Option<String> {
        let name = &self.name;
        match (self.state, &self.last_error) {
            (State::Stalled, _) => Some(format!("component {name} has stopped making progress")),
            (State::Failing, Some(error)) => Some(format!("component {name} keeps failing: {}", error.message)),
            (State::Failing, None) => Some(format!("component {name} keeps failing")),
            _ => None,
        }
    }
}
