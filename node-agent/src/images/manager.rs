//! Pulls images according to their pull policy, with one pull per image at a time and a backoff after failures.

use std::collections::{HashMap, HashSet};
use std::sync::{Arc, Weak};

use k8s_openapi::api::core::v1::{Container, Pod, Secret};
use parking_lot::Mutex;
use tokio::sync::watch;
use trierarch_api::failures::CREDENTIALS_REJECTED;
use trierarch_images::{Image, Progress, PullError, Reference, RegistryOptions, Store};

use super::arrivals::{Arrivals, Seen};
use super::download::Download;
use super::pull_token::PullToken;
use super::sources::Sources;
use crate::clock;
use crate::config::AgentConfig;
use crate::events::Recorder;
use crate::pod::backoff::{Backoff, KUBELET};
use crate::pod::observed::Waiting;
use crate::task;

/// The maximum length of an image name. A valid host, path, tag and digest together are shorter.
const NAME_BYTES_MAX: usize = 1024;

/// Ensures that images are present on the node.
pub struct ImageManager {
    store: Store,
    registries: RegistryOptions,
    /// The token for authenticating to the masters' registry.
    token: PullToken,
    events: Recorder,
    backoff: Mutex<Backoff<String>>,
    pull_locks: Mutex<HashMap<String, Arc<PullLock>>>,
    arrivals: Arc<Arrivals>,
    sources: Option<Sources>,
}

/// What the pods that pull one image share.
#[derive(Default)]
struct PullLock {
    turn: tokio::sync::Mutex<()>,
    /// The progress of the pull whose turn it is. It ends with that pull, even if the pull is cancelled.
    download: Mutex<Weak<Mutex<Download>>>,
}

impl PullLock {
    fn track_progress(&self) -> Progress {
        let download = Arc::new(Mutex::new(Download::default()));
        *self.download.lock() = Arc::downgrade(&download);
        Progress::new(move |event| download.lock().observe(event))
    }
}

impl ImageManager {
    /// Creates a manager for the images in `store`.
    pub fn new(store: Store, registries: RegistryOptions, token: PullToken, events: Recorder) -> Self {
        Self {
            arrivals: Arrivals::new(store.clone(), token.client().clone()),
            store,
            registries,
            token,
            events,
            backoff: Mutex::new(Backoff::new(KUBELET)),
            pull_locks: Mutex::default(),
            sources: None,
        }
    }

    /// Adds the node's `registries.yaml` and its import folder. Pods then wait until `ImageImport` has loaded that.
    pub(crate) fn with_sources(mut self, config: &AgentConfig) -> Self {
        self.sources = Some(Sources::new(config, self.store.clone(), self.events.clone()));
        self
    }

    pub(crate) fn sources(&self) -> Option<Sources> {
        self.sources.clone()
    }

    pub(crate) fn arrivals(&self) -> Arc<Arrivals> {
        Arc::clone(&self.arrivals)
    }

    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Removes the state of a deleted pod's failed and cancelled pulls.
    pub(crate) fn forget_pod(&self, uid: &str) {
        self.backoff
            .lock()
            .remove_if(|key| key.split_once('_').is_some_and(|(pod, _)| pod == uid));
        self.pull_locks.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
    }

    /// Returns the sizes of the manager's maps, by kind.
    pub(crate) fn live_counts(&self) -> [(&'static str, usize); 3] {
        [
            ("image_backoff", self.backoff.lock().count()),
            ("image_awaited", self.arrivals.count()),
            ("image_pull", self.pull_locks.lock().len()),
        ]
    }

    /// Returns the progress message of an image that is being downloaded.
    pub(crate) fn progress(&self, image: &str) -> Option<String> {
        let download = self.pull_locks.lock().get(image)?.download.lock().upgrade()?;
        download.lock().message()
    }

    /// Watches for the image to be pushed, imported or built, until the receiver is dropped. Returns `None` if the name
    /// is invalid.
    pub(crate) fn await_arrival(&self, image: &str) -> Option<watch::Receiver<Seen>> {
        let reference = Reference::parse(image).ok().filter(|_| image.len() <= NAME_BYTES_MAX)?;
        Some(self.arrivals.subscribe(&reference))
    }

    /// Allows the pod to pull the image again immediately.
    pub(crate) fn end_backoff(&self, pod: &Pod, image: &str) {
        self.backoff.lock().succeeded(&backoff_key(pod, image));
    }

    /// Returns the container's image, and pulls it first if the pull policy requires that.
    ///
    /// # Errors
    /// Returns the waiting state for the container's status if the image is not available.
    pub async fn ensure(&self, pod: &Pod, container: &Container, secrets: &[Secret]) -> Result<Image, Waiting> {
        let name = container.image.clone().unwrap_or_default();
        // A name this long is invalid anyway. Truncate it, because events and statuses repeat it.
        let name = if name.len() > NAME_BYTES_MAX {
            format!("{}...", &name[..name.floor_char_boundary(NAME_BYTES_MAX)])
        } else {
            name
        };
        let waiting_state = |reason: &str, message: String, seconds: i64| Waiting {
            reason: reason.to_owned(),
            message,
            retry_at: Some(clock::now() + jiff::SignedDuration::from_secs(seconds)),
        };
        let reference = match Reference::parse(&name) {
            Ok(reference) => reference,
            Err(error) => {
                let message =
                    format!("Failed to apply default image tag {name:?}: couldn't parse image name {name:?}: {error}");
                self.events
                    .pod(pod, Some(&container.name), true, "InspectFailed", message.clone());
                return Err(waiting_state("InvalidImageName", message, 10));
            }
        };
        let policy = container.image_pull_policy.as_deref().unwrap_or("IfNotPresent");
        if let Some(sources) = &self.sources {
            sources.imported().await;
        }
        let present = self.find_local(&reference, &name).await;
        if let (Some(image), true) = (&present, policy != "Always") {
            self.events.pod(
                pod,
                Some(&container.name),
                false,
                "Pulled",
                format!("Container image {name:?} already present on machine and can be accessed by the pod"),
            );
            return Ok(image.clone());
        }
        if policy == "Never" {
            let message = format!("Container image {name:?} is not present with pull policy of Never");
            self.events
                .pod(pod, Some(&container.name), true, "ErrImageNeverPull", message.clone());
            return Err(waiting_state("ErrImageNeverPull", message, 10));
        }
        self.pull_with_backoff(pod, container, secrets, reference, name).await
    }

    /// Pulls the image `name` and records events for the pull, unless an earlier failure still delays it.
    async fn pull_with_backoff(
        &self,
        pod: &Pod,
        container: &Container,
        secrets: &[Secret],
        reference: Reference,
        name: String,
    ) -> Result<Image, Waiting> {
        let key = backoff_key(pod, &name);
        let backoff_entry = { self.backoff.lock().get(&key) };
        if let Some(active_backoff) = backoff_entry.filter(|w| clock::now() < w.since + w.length) {
            return Err(back_off(&name, "", active_backoff.since + active_backoff.length));
        }
        let pull_lock = Arc::clone(self.pull_locks.lock().entry(name.clone()).or_default());
        let guard = pull_lock.turn.lock().await;
        self.events.pod(
            pod,
            Some(&container.name),
            false,
            "Pulling",
            format!("Pulling image {name:?}"),
        );
        let started = clock::instant_now();
        let progress = pull_lock.track_progress();
        let (pulled, options) = loop {
            let options = self.pull_options(secrets).await;
            let master = self.token.client().current_server();
            let pull = trierarch_images::pull(&self.store, &reference, &options, progress.clone());
            tokio::select! {
                pulled = pull => break (pulled, options.clone()),
                // The pull may be waiting for a master that has failed. It resumes with the layers that it has.
                () = self.token.client().left_server(&master) => {}
            }
        };
        crate::metrics::runtime::finished("pull_image", pulled.is_ok(), started.elapsed());
        drop(progress);
        drop(guard);
        drop(pull_lock);
        // Remove the locks that no other pull is waiting for.
        self.pull_locks.lock().retain(|_, lock| Arc::strong_count(lock) > 1);
        match pulled {
            Ok(image) => {
                self.backoff.lock().succeeded(&key);
                let took = started.elapsed();
                let message = format!(
                    "Successfully pulled image {name:?} in {took:.3?} ({took:.3?} including waiting). Image size: {} bytes.",
                    image.size_bytes
                );
                self.events.pod(pod, Some(&container.name), false, "Pulled", message);
                Ok(image)
            }
            Err(error) => {
                let text = describe_failure(&error, &reference, &options);
                self.warn_of_missing_secrets(pod, secrets);
                let until = self.backoff.lock().failed(key, clock::now());
                self.events.pod(
                    pod,
                    Some(&container.name),
                    true,
                    "Failed",
                    format!("Failed to pull image {name:?}: {text}"),
                );
                self.events
                    .pod(pod, Some(&container.name), true, "Failed", "Error: ErrImagePull");
                Err(Waiting {
                    reason: "ErrImagePull".to_owned(),
                    message: text,
                    retry_at: Some(until),
                })
            }
        }
    }

    /// Returns the registries to pull from, with the credentials of the node and of the pod's pull secrets.
    async fn pull_options(&self, secrets: &[Secret]) -> RegistryOptions {
        let mut options = self.token.authenticated(&self.registries).await;
        if let Some(sources) = self.sources.clone() {
            match task::spawn_blocking(move || sources.registries()).await {
                Ok(registries) => options.keychain.use_registries(registries.unwrap_or_default()),
                Err(_panic) => options.mirrors_only = true,
            }
        }
        for secret in secrets {
            let data = secret
                .data
                .iter()
                .flatten()
                .find(|(key, _)| key.as_str() == ".dockerconfigjson" || key.as_str() == ".dockercfg");
            if let Some((_, json)) = data
                && let Err(error) = options.keychain.add_docker_config(&json.0)
            {
                tracing::warn!(name = secret.metadata.name, %error, "Ignored an unreadable pull secret");
            }
        }
        options
    }

    fn warn_of_missing_secrets(&self, pod: &Pod, found: &[Secret]) {
        let found: HashSet<_> = found
            .iter()
            .filter_map(|secret| secret.metadata.name.as_deref())
            .collect();
        let named = pod
            .spec
            .iter()
            .flat_map(|spec| spec.image_pull_secrets.iter().flatten());
        let missing: Vec<_> = named
            .map(|secret| secret.name.as_str())
            .filter(|name| !name.is_empty() && !found.contains(name))
            .collect();
        if !missing.is_empty() {
            let message = format!(
                "Unable to retrieve some image pull secrets ({}); attempting to pull the image may not succeed.",
                missing.join(", ")
            );
            self.events
                .pod(pod, None, true, "FailedToRetrieveImagePullSecret", message);
        }
    }

    async fn find_local(&self, reference: &Reference, name: &str) -> Option<Image> {
        let (store, reference, name) = (self.store.clone(), reference.clone(), name.to_owned());
        let found = task::spawn_blocking(move || match store.get(&reference) {
            Ok(Some(image)) => Ok(Some(image)),
            _ => store.find(&name),
        });
        found.await.ok()?.ok().flatten()
    }
}

fn backoff_key(pod: &Pod, image: &str) -> String {
    format!("{}_{image}", pod.metadata.uid.as_deref().unwrap_or_default())
}

/// Formats a pull error. A registry responds alike to missing and to wrong credentials, so the text says which it was.
fn describe_failure(error: &PullError, reference: &Reference, options: &RegistryOptions) -> String {
    let (text, host) = (trierarch_images::chain(error), reference.host());
    if !matches!(error, PullError::Denied { .. }) || options.mirrors_only {
        text
    } else if !options.keychain.has_credentials(reference) {
        format!("{text} (no credentials for {host} were sent)")
    } else {
        format!("{text} ({host} {CREDENTIALS_REJECTED})")
    }
}

/// Returns the waiting state of a container between two attempts to pull its image.
pub fn back_off(image: &str, error: &str, until: jiff::Timestamp) -> Waiting {
    let message = if error.is_empty() {
        format!("Back-off pulling image {image:?}")
    } else {
        format!("Back-off pulling image {image:?}: ErrImagePull: {error}")
    };
    Waiting {
        reason: "ImagePullBackOff".to_owned(),
        message,
        retry_at: Some(until),
    }
}
