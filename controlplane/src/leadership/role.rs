//! The component that follows the elections, and runs either a leader's or a follower's components.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::watch;
use trierarch_raft::{Leadership, Term};
use trierarch_supervision::{Child, Component, Context, Job, StartError, Tree};

use super::parts::{LeaderTerm, Setup};

/// The children for each role.
#[derive(Clone)]
pub(crate) struct Roles {
    pub setup: Setup,
    pub on_follower: fn(&Setup) -> Vec<Child>,
    pub on_leader: fn(&LeaderTerm) -> Vec<Child>,
}

pub(crate) struct RoleSupervisor {
    roles: Roles,
    following: Option<Tree>,
    leading: Option<Leading>,
    is_store_closed: bool,
}

/// The running leader-only components.
struct Leading {
    term: Term,
    tree: Tree,
    /// The subscriptions to the events that restart them.
    subscriptions: Vec<Job>,
}

pub(crate) enum Message {
    /// The leadership or this master's staleness has changed.
    RoleChanged,
    /// The leader has a new bundle.
    CredentialsRotated,
    /// The leader has the data keys again. Its components have not seen the objects that could not be decrypted.
    KeysRecovered,
    /// The leader's wall clock has jumped.
    ClockJumped,
    /// The store has closed or stopped.
    StoreClosed,
}

impl Component for RoleSupervisor {
    type Input = Roles;
    type Message = Message;

    async fn start(roles: Roles, context: &Context<Message>) -> Result<Self, StartError> {
        let parts = &roles.setup.parts;
        context.on_change(parts.store.leadership(), || Message::RoleChanged);
        context.on_change(parts.server.staleness(), || Message::RoleChanged);
        context.wait_for(crate::store::closed(parts.store.clone()).map(|()| Message::StoreClosed));
        context.notify(Message::RoleChanged);

        Ok(Self {
            roles,
            following: None,
            leading: None,
            is_store_closed: false,
        })
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::RoleChanged => {}
            Message::CredentialsRotated | Message::KeysRecovered => self.stop_leading().await,
            Message::ClockJumped => {
                tracing::warn!("The clock has jumped, restarting the leader-only components");
                self.stop_leading().await;
            }
            Message::StoreClosed => self.is_store_closed = true,
        }

        let term = self.leading.as_ref().map(|leading| leading.term);
        if term.is_some() && !still_leads_in_term(self.leadership(), term) {
            tracing::info!(raft_term = term, "Stopped the leader-only components");
            self.stop_leading().await;
        }

        if self.leading.is_none() {
            self.assume_role(context);
        }
        context.succeeded();
    }
}

impl RoleSupervisor {
    fn leadership(&self) -> Leadership {
        let parts = &self.roles.setup.parts;
        // A leader that is cut off keeps its role until it hears of its successor, but none of its writes can succeed.
        let is_cut_off = parts.server.staleness().borrow().is_some() && parts.store.status().no_quorum.is_some();

        let mut current = *parts.store.leadership().borrow();
        current.established &= !is_cut_off && !self.is_store_closed;
        current
    }

    fn assume_role(&mut self, context: &Context<Message>) {
        let current = self.leadership();
        if current.established {
            self.following = None;
            self.leading = Some(self.start_leading(current.term, context));
        } else if self.following.is_none() {
            self.following = Some(context.supervise((self.roles.on_follower)(&self.roles.setup)));
        }
    }

    fn start_leading(&self, number: Term, context: &Context<Message>) -> Leading {
        let setup = &self.roles.setup;
        let mut bundles = setup.bundles.clone();
        let term = LeaderTerm {
            setup: setup.clone(),
            number,
            bundle: bundles.as_mut().map(|bundles| Arc::clone(&bundles.borrow_and_update())),
            clock_jumps: watch::Sender::new(()),
        };

        let mut subscriptions = vec![context.on_change(term.clock_jumps.subscribe(), || Message::ClockJumped)];
        if let Some(bundles) = bundles {
            subscriptions.push(context.on_change(bundles, || Message::CredentialsRotated));
        }
        if let Some(recoveries) = setup.parts.server.data_key_recoveries() {
            subscriptions.push(context.on_change(recoveries, || Message::KeysRecovered));
        }

        Leading {
            term: number,
            tree: context.supervise((self.roles.on_leader)(&term)),
            subscriptions,
        }
    }

    async fn stop_leading(&mut self) {
        if let Some(leading) = self.leading.take() {
            leading.subscriptions.iter().for_each(Job::cancel);
            leading.tree.stop().await;
        }
    }
}

/// Returns true if components that were started in `term` may keep running.
fn still_leads_in_term(leadership: Leadership, term: Option<Term>) -> bool {
    leadership.established && term == Some(leadership.term)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn components_from_another_term_must_stop() {
        let leader = Leadership {
            term: 5,
            leader: Some(1),
            established: true,
        };
        assert!(still_leads_in_term(leader, Some(5)));
        assert!(
            !still_leads_in_term(leader, Some(4)),
            "deposed and elected again: the fence of term 4 refuses every write"
        );
        assert!(!still_leads_in_term(
            Leadership {
                established: false,
                ..leader
            },
            Some(5)
        ));
    }
}
