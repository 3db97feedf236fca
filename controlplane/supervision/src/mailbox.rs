//! The sending side of a component's mailbox.

use std::any::Any;
use std::marker::PhantomData;
use std::sync::Arc;

use actix::Recipient;
use futures::future::AbortHandle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};

/// A message without its type, so that all components share one copy of actix's code. Only a component's typed
/// [`Address`] and [`Context`](crate::Context) can reach its mailbox.
pub(crate) type Payload = Box<dyn Any + Send>;

/// A message in an actix mailbox.
pub(crate) struct Envelope {
    pub(crate) message: Payload,
    pub(crate) origin: Origin,
    _slot: OwnedSemaphorePermit,
}

/// What decides whether a message is still wanted when its turn comes.
#[derive(Default)]
pub(crate) struct Origin {
    /// The job or timer that has sent the message.
    pub(crate) job: Option<AbortHandle>,
    /// For a signal, the number of messages that the component had begun to handle when it was raised.
    pub(crate) raised_after: Option<u64>,
}

impl actix::Message for Envelope {
    type Result = ();
}

/// The mailbox of one run of a component.
pub(crate) struct Mailbox {
    pub(crate) recipient: Recipient<Envelope>,
    /// actix lets each sender exceed the capacity by one message, and does not tell how many messages wait.
    pub(crate) slots: Arc<Semaphore>,
}

impl Mailbox {
    /// Waits for a free slot, and then until the component has taken the message or has ended.
    pub(crate) async fn deliver(&self, message: Payload, origin: Origin) {
        if let Ok(_slot) = Arc::clone(&self.slots).acquire_owned().await {
            let _has_ended = self.recipient.send(Envelope { message, origin, _slot }).await;
        }
    }

    fn try_send(&self, message: Payload) -> Result<(), Payload> {
        let Ok(_slot) = Arc::clone(&self.slots).try_acquire_owned() else {
            return Err(message);
        };

        let origin = Origin::default();
        let sent = self.recipient.try_send(Envelope { message, origin, _slot });
        sent.map_err(|error| error.into_inner().message)
    }
}

/// The address of a component, which stays valid when the component restarts. Any thread may use it. It belongs in the
/// component's input, and `start` passes it to [`Context::bind`](crate::Context::bind).
///
/// The messages that wait in the mailbox are lost in a crash.
pub struct Address<M: Send>(pub(crate) watch::Sender<Option<Arc<Mailbox>>>, PhantomData<fn(M)>);

impl<M: Send + 'static> Address<M> {
    /// Puts a message into the mailbox.
    ///
    /// # Errors
    /// Returns the message if the mailbox is full or the component is not running.
    pub fn try_send(&self, message: M) -> Result<(), M> {
        match &*self.0.borrow() {
            Some(mailbox) => mailbox.try_send(Box::new(message)).map_err(unpack),
            None => Err(message),
        }
    }

    /// Waits until the component runs and has taken the message. The caller sets a deadline.
    pub async fn send(&self, message: M) {
        let mut mailboxes = self.0.subscribe();
        let is_open = |mailbox: &Option<Arc<Mailbox>>| mailbox.as_ref().is_some_and(|it| it.recipient.connected());
        let open = mailboxes.wait_for(is_open).await.map(|mailbox| mailbox.clone());
        if let Ok(Some(mailbox)) = open {
            mailbox.deliver(Box::new(message), Origin::default()).await;
        }
    }
}

impl<M: Send> Default for Address<M> {
    fn default() -> Self {
        Self(watch::Sender::new(None), PhantomData)
    }
}

impl<M: Send> Clone for Address<M> {
    fn clone(&self) -> Self {
        Self(self.0.clone(), PhantomData)
    }
}

pub(crate) fn unpack<M: 'static>(payload: Payload) -> M {
    *payload
        .downcast()
        .expect("an address and a context have the type of their component's messages")
}
