//! The component that keeps the signing keys of all identity providers up to date.

use std::sync::Arc;

use tokio::sync::watch;
use trierarch_supervision::{Component, Context, Job, StartError};

use super::keys::KeySet;

/// The key sets of the configured providers. They keep their keys while the fetcher restarts.
#[derive(Clone)]
pub(crate) struct Providers(pub(crate) watch::Receiver<Vec<Arc<KeySet>>>);

/// Fetches each provider's keys periodically, and when a token has an unknown key.
pub(crate) struct KeyFetcher {
    providers: Providers,
    /// For each provider, its fetch or its wait for the next one. A slow provider does not delay the others.
    jobs: Vec<(Arc<KeySet>, Job)>,
}

/// One provider, and the URL of its keys if discovery can be skipped.
pub(crate) struct Provider {
    keys: Arc<KeySet>,
    jwks_url: Option<String>,
}

pub(crate) enum Message {
    /// The configuration has been reloaded.
    ProvidersChanged,
    /// A provider's keys must be fetched.
    Due(Provider),
    /// A fetch has ended, and its result is in the key set.
    Fetched(Provider),
}

impl Component for KeyFetcher {
    type Input = Providers;
    type Message = Message;

    async fn start(providers: Providers, context: &Context<Message>) -> Result<Self, StartError> {
        context.on_change(providers.0.clone(), || Message::ProvidersChanged);

        let mut fetcher = Self {
            providers,
            jobs: Vec::new(),
        };
        fetcher.follow_configuration(context);
        Ok(fetcher)
    }

    async fn handle(&mut self, message: Message, context: &Context<Message>) {
        match message {
            Message::ProvidersChanged => self.follow_configuration(context),
            Message::Due(provider) => self.fetch(provider, context),
            Message::Fetched(provider) => {
                match &provider.keys.current().error {
                    Some(error) => context.note_error(error),
                    None => context.succeeded(),
                }
                self.schedule(provider, context);
            }
        }
    }
}

impl KeyFetcher {
    fn follow_configuration(&mut self, context: &Context<Message>) {
        let configured = self.providers.0.borrow().clone();
        self.jobs.retain(|(keys, job)| {
            let is_configured = configured.iter().any(|other| Arc::ptr_eq(other, keys));
            if !is_configured {
                job.cancel();
            }
            is_configured
        });

        for keys in configured {
            if !self.jobs.iter().any(|(known, _)| Arc::ptr_eq(known, &keys)) {
                self.fetch(Provider { keys, jwks_url: None }, context);
            }
        }
    }

    fn fetch(&mut self, mut provider: Provider, context: &Context<Message>) {
        let keys = Arc::clone(&provider.keys);
        let job = context.start(async move {
            provider.jwks_url = provider.keys.update(provider.jwks_url.take()).await;
            Message::Fetched(provider)
        });
        self.set_job(keys, job);
    }

    fn schedule(&mut self, mut provider: Provider, context: &Context<Message>) {
        let keys = Arc::clone(&provider.keys);
        let job = context.wait_for(async move {
            let is_for_token = provider.keys.next_fetch().await;
            if !is_for_token {
                provider.jwks_url = None;
            }
            Message::Due(provider)
        });
        self.set_job(keys, job);
    }

    fn set_job(&mut self, keys: Arc<KeySet>, job: Job) {
        self.jobs.retain(|(known, _)| !Arc::ptr_eq(known, &keys));
        self.jobs.push((keys, job));
    }
}
