//! The trait that most supervised actors implement.

use std::time::Duration;

use crate::context::Context;
use crate::failure::StartError;
use crate::record::DEFAULT_TIME_LIMIT;

/// The state and the message handler of an actor.
///
/// A component handles one message at a time. It may be dropped at any `await`, and a new one is then created from the
/// same input. Dropping it must therefore leave workloads alone, and `start` must adopt what its predecessor left.
pub trait Component: Sized + 'static {
    /// What outlives a restart: configuration, clients, caches, sockets and channels to other components.
    type Input: Clone + 'static;
    /// The events that the component reacts to, usually as an enum.
    type Message: Send + 'static;

    /// The most messages that can wait. Each timer, job and subscription has at most one in the mailbox.
    const MAILBOX_CAPACITY: usize = 16;
    /// The time after which a handler or a job counts as stalled. It is reported, but not interrupted.
    const TIME_LIMIT: Duration = DEFAULT_TIME_LIMIT;

    /// Builds the state from the input and from stored data, and sets up timers and subscriptions. It may wait, for
    /// example for a cache, and counts as stalled after five minutes. Messages are handled once it has returned.
    fn start(input: Self::Input, context: &Context<Self::Message>) -> impl Future<Output = Result<Self, StartError>>;

    /// Handles one message. Work during which other messages must be handled belongs in [`Context::start`].
    fn handle(&mut self, message: Self::Message, context: &Context<Self::Message>) -> impl Future<Output = ()>;

    /// Runs when the tree stops, after the current handler and all jobs were cancelled. A failure skips it.
    fn stop(self) -> impl Future<Output = ()> {
        async {}
    }
}
