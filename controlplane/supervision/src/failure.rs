//! The ways in which a component ends without being asked to stop.

use std::any::Any;
use std::error::Error;

/// The reason why a component could not start.
pub type StartError = Box<dyn Error + Send + Sync>;

/// Why a component has ended.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    #[error("panicked: {0}")]
    Panicked(String),
    #[error("ended unexpectedly")]
    Ended,
    /// The component could not start, or has found that it cannot continue.
    #[error("{0}")]
    Error(String),
    #[error("crashed at an administrator's request")]
    Requested,
}

impl Failure {
    pub(crate) fn from_panic(panic: &(dyn Any + Send)) -> Self {
        Self::Panicked(panic_text(panic).to_owned())
    }

    pub(crate) fn from_error(error: &(dyn Error + 'static)) -> Self {
        let chain = std::iter::successors(Some(error), |&error| error.source());
        Self::Error(chain.map(ToString::to_string).collect::<Vec<_>>().join(": "))
    }
}

/// The failure of a component without which the process cannot run.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the vital component {name} failed: {failure}")]
pub struct Fatal {
    pub name: &'static str,
    pub failure: Failure,
}

/// Returns the message of a caught panic.
pub fn panic_text(panic: &(dyn Any + Send)) -> &str {
    let owned = panic.downcast_ref::<String>().map(String::as_str);
    owned.or_else(|| panic.downcast_ref().copied()).unwrap_or("unknown")
}
