//! Authentication and authorization by services outside the cluster: OpenID Connect providers and webhooks.
//!
//! This module loads and reloads their configuration, and has the parts that they share. [`lookups`] explains how the
//! synchronous authenticators and authorizers wait for a response from the network.

pub(crate) mod cache;
pub(crate) mod file;
pub(crate) mod http;
mod kubeconfig;
mod limiter;
pub(crate) mod lookups;
mod options;
pub(crate) mod reloader;
pub(crate) mod reviewer;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_api::ApiError;
use trierarch_supervision::{Child, Components, Tree, spawn_blocking};

use self::file::WatchedFile;
pub use self::file::{ConfigError, ReadText};
pub use self::options::{
    AuthorizationWebhookOptions, ExternalOptions, OidcOptions, ReviewVersion, TokenWebhookOptions,
};
use crate::apiserver::ApiServer;
use crate::authenticate::configuration::Authentication;
use crate::authenticate::oidc::fetcher::{KeyFetcher, Providers};
use crate::authenticate::oidc::keys::KeySet;
use crate::authenticate::webhook::TokenWebhook;
use crate::authorize::chain::Chain;

/// How long a changed file must stay the same before it is used. A file that is still being written can be valid and
/// lack its last rules.
const SETTLE_TIME: Duration = Duration::from_millis(250);

/// The identity providers and webhooks of a master.
pub struct ExternalAuth {
    pub(crate) authentication: ArcSwap<Authentication>,
    pub(crate) token_webhook: Option<Arc<TokenWebhook>>,
    pub(crate) authorization: ArcSwap<Chain>,
    /// The key sets of the providers in `authentication`.
    key_sets: watch::Sender<Vec<Arc<KeySet>>>,
    /// Set once a fetcher exists. It is `None` if that fetcher belongs to the tree of a server.
    own_fetcher: OnceLock<Mutex<Option<Tree>>>,
    authentication_file: Option<WatchedFile>,
    authorization_file: Option<WatchedFile>,
    service_account_issuer: String,
    read: ReadText,
}

impl ExternalAuth {
    /// Reads and validates the files that `options` names. It does not contact any provider or webhook. Returns `None`
    /// if the options enable nothing.
    ///
    /// # Errors
    /// Returns a [`ConfigError`] if a file is unreadable or invalid, or if the options contradict each other.
    pub fn load(
        options: &ExternalOptions,
        service_account_issuer: &str,
        read: ReadText,
    ) -> Result<Option<Arc<Self>>, ConfigError> {
        if *options == ExternalOptions::default() {
            return Ok(None);
        }
        let (mut authentication_file, mut authorization_file) = (None, None);
        let authentication = match (&options.authentication_config, &options.oidc) {
            (Some(_), Some(_)) => return Err(ConfigError::Conflict("--authentication-config", "--oidc-issuer-url")),
            (Some(path), None) => {
                let (file, text) = WatchedFile::open(path, read)?;
                authentication_file = Some(file);
                Authentication::parse(path, &text, service_account_issuer, &Authentication::default())?
            }
            (None, Some(oidc)) => Authentication::from_flags(oidc, service_account_issuer, read)?,
            (None, None) => Authentication::default(),
        };
        let authorization = match (&options.authorization_config, &options.authorization_webhook) {
            (Some(_), Some(_)) => {
                return Err(ConfigError::Conflict(
                    "--authorization-config",
                    "--authorization-webhook-config-file",
                ));
            }
            (Some(path), None) => {
                let (file, text) = WatchedFile::open(path, read)?;
                authorization_file = Some(file);
                Chain::parse(path, &text, read)?
            }
            (None, Some(webhook)) => Chain::from_flags(webhook, read)?,
            (None, None) => Chain::default(),
        };
        let token_webhook = options.token_webhook.as_ref();
        let token_webhook = token_webhook.map(|webhook| TokenWebhook::new(webhook, read));
        Ok(Some(Arc::new(Self {
            key_sets: watch::Sender::new(authentication.key_sets()),
            own_fetcher: OnceLock::new(),
            authentication: ArcSwap::from_pointee(authentication),
            token_webhook: token_webhook.transpose()?.map(Arc::new),
            authorization: ArcSwap::from_pointee(authorization),
            authentication_file,
            authorization_file,
            service_account_issuer: service_account_issuer.to_owned(),
            read,
        })))
    }

    /// Reads the configuration files again and applies those that have changed. A running server does this by itself.
    /// Returns the errors of the files that have changed and are unusable; their previous configuration stays in force.
    pub async fn reload(self: &Arc<Self>) -> Vec<ConfigError> {
        let authentication = self.reload_file(
            |this| this.authentication_file.as_ref(),
            |this, file, text| {
                let previous = this.authentication.load_full();
                let next = Authentication::parse(&file.path, text, &this.service_account_issuer, &previous)?;
                this.key_sets.send_replace(next.key_sets());
                this.authentication.store(Arc::new(next));
                Ok(())
            },
        );
        let authorization = self.reload_file(
            |this| this.authorization_file.as_ref(),
            |this, file, text| {
                let next = Chain::parse(&file.path, text, this.read)?;
                this.authorization.store(Arc::new(next));
                Ok(())
            },
        );
        [authentication.await, authorization.await]
            .into_iter()
            .filter_map(Result::err)
            .collect()
    }

    async fn reload_file(
        self: &Arc<Self>,
        select: fn(&Self) -> Option<&WatchedFile>,
        apply: fn(&Self, &WatchedFile, &str) -> Result<(), ConfigError>,
    ) -> Result<(), ConfigError> {
        if select(self).is_none() {
            return Ok(());
        }
        let this = Arc::clone(self);
        let change = spawn_blocking(move || select(&this)?.change());
        let Ok(Some(content)) = change.await else {
            return Ok(());
        };
        tokio::time::sleep(SETTLE_TIME).await;
        let this = Arc::clone(self);
        let applied = spawn_blocking(move || {
            select(&this).map_or(Ok(()), |file| {
                file.apply_if_settled(content, |text| apply(&this, file, text))
            })
        });
        applied.await.unwrap_or(Ok(()))
    }

    /// Declares that a server's tree runs the [`KeyFetcher`].
    pub(crate) fn leave_keys_to_server(&self) {
        *self.own_fetcher.get_or_init(Mutex::default).lock() = None;
    }

    /// Starts a [`KeyFetcher`] for a server that is only used in process, and so has no tree.
    fn ensure_key_fetcher(&self) {
        self.own_fetcher.get_or_init(|| {
            let providers = Providers(self.key_sets.subscribe());
            let children = move || vec![Child::new::<KeyFetcher>("oidc-keys", providers.clone())];
            Mutex::new(Some(Components::default().start_thread("oidc", children)))
        });
    }
}

impl ApiServer {
    /// Returns the input of the component that fetches the identity providers' keys.
    pub(crate) fn identity_providers(&self) -> Providers {
        Providers(match &self.settings.external {
            Some(external) => external.key_sets.subscribe(),
            None => watch::channel(Vec::new()).1,
        })
    }

    /// Runs `step`, a function that authenticates or authorizes, and waits for the identity providers and webhooks
    /// that it needs. `step` may run several times, and only its last result counts.
    ///
    /// Outside this function, [`ApiServer::authenticate_token`], [`ApiServer::decide`] and their callers use only cached
    /// responses, and refuse whatever would need another one.
    ///
    /// # Errors
    /// Returns the error of `step`, or 429 if too many requests are already waiting for the same service.
    pub async fn with_external<T>(&self, mut step: impl FnMut() -> Result<T, ApiError>) -> Result<T, ApiError> {
        let Some(external) = &self.settings.external else {
            return step();
        };

        external.ensure_key_fetcher();
        Box::pin(lookups::resolve(step)).await
    }
}
