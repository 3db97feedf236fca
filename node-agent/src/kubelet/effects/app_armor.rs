//! Follows the cluster's default for AppArmor, and makes sure that the profile of a new container is loaded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Container, Pod};
use serde::Deserialize;
use trierarch_api::app_armor::{DEFAULT_LABEL, NAMESPACE, RUNTIME_DEFAULT};
use trierarch_client::Reflector;
use trierarch_primitives::atomic_file::{self, Durability, Mode};
use trierarch_primitives::stored;
use trierarch_runtime::SandboxSpec;
use trierarch_runtime::app_armor::{self, DEFAULT_PROFILE};
use trierarch_supervision::{self as supervision, Component, StartError};

use super::EffectError;
use crate::kubelet::context::Context;
use crate::kubelet::decide::app_armor::{Profile, UNCONFINED, choose};
use crate::node::problems::Problem;
use crate::pod::origin::is_static;

/// The file in the data directory that keeps the cluster's default for a start without masters.
const DEFAULT_FILE: &str = "default-apparmor-profile";
/// How long a new sandbox waits for the cluster's default on a node that has never received it.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// How often a node without `apparmor_parser` checks whether it has been installed.
const PARSER_CHECK_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct NamespaceOutline {
    metadata: Metadata,
}

#[derive(Deserialize)]
struct Metadata {
    labels: Option<BTreeMap<String, String>>,
}

/// Reads the stored default. This must precede the start of the first pod.
pub(crate) fn load_default(context: &Context) {
    if !app_armor::is_enabled() {
        return;
    }

    match load(&context.config.data_dir.join(DEFAULT_FILE)) {
        Ok(confines) => {
            context.confines_by_default.send_replace(confines);
        }
        // New pods then wait for the masters' value, as on a new node.
        Err(error) => tracing::warn!(%error, "Could not read the cluster's default AppArmor profile"),
    }
}

/// Keeps the node's copy of the cluster's default up to date.
pub(crate) struct AppArmorDefault {
    context: Arc<Context>,
    /// A host without AppArmor watches nothing.
    namespaces: Option<Reflector<NamespaceOutline>>,
}

pub(crate) enum Message {
    /// The label that holds the default may have changed.
    NamespacesChanged,
    /// The default has changed, or `apparmor_parser` may have been installed or removed.
    CheckParser,
}

impl Component for AppArmorDefault {
    type Input = Arc<Context>;
    type Message = Message;

    async fn start(context: Arc<Context>, actor: &supervision::Context<Message>) -> Result<Self, StartError> {
        let namespaces = app_armor::is_enabled().then(|| watch_namespaces(&context));
        if let Some(namespaces) = &namespaces {
            actor.on_change(namespaces.changes(), || Message::NamespacesChanged);
            actor.on_change(context.confines_by_default.subscribe(), || Message::CheckParser);
            actor.notify(Message::NamespacesChanged);
            actor.notify(Message::CheckParser);
        }
        Ok(Self { context, namespaces })
    }

    async fn handle(&mut self, message: Message, actor: &supervision::Context<Message>) {
        match message {
            Message::NamespacesChanged => self.adopt_default().await,
            Message::CheckParser => self.report_missing_parser(actor),
        }
        actor.succeeded();
    }
}

impl AppArmorDefault {
    async fn adopt_default(&self) {
        let Some(namespace) = self.namespaces.as_ref().and_then(|all| all.get("", NAMESPACE)) else {
            return;
        };

        let label = namespace
            .metadata
            .labels
            .as_ref()
            .and_then(|all| all.get(DEFAULT_LABEL));
        let confines = label.is_some_and(|value| value == RUNTIME_DEFAULT);
        if self.context.confines_by_default.send_replace(Some(confines)) != Some(confines) {
            let file = self.context.config.data_dir.join(DEFAULT_FILE);
            let _failure_is_logged = super::blocking(move || store(&file, confines)).await;
        }
    }

    /// Reports a problem of the node for as long as the cluster's default cannot be applied.
    fn report_missing_parser(&self, actor: &supervision::Context<Message>) {
        let is_missing = *self.context.confines_by_default.borrow() == Some(true) && !app_armor::has_parser();
        let detail = "apparmor_parser is missing; install the package apparmor, and then recreate the node's pods";
        self.context
            .problems
            .set(Problem::AppArmorParserMissing, is_missing.then(|| detail.to_owned()));

        if is_missing {
            actor.after(PARSER_CHECK_INTERVAL, Message::CheckParser);
        }
    }
}

fn watch_namespaces(context: &Context) -> Reflector<NamespaceOutline> {
    // A node may watch only the outlines of all namespaces.
    Reflector::start_trimmed(
        context.client().clone(),
        "/api/v1/namespaces?outline=true",
        Box::new(|namespace: &mut NamespaceOutline| {
            namespace
                .metadata
                .labels
                .take_if(|all| !all.contains_key(DEFAULT_LABEL));
        }),
    )
}

/// Returns whether the stored default confines containers.
fn load(file: &std::path::Path) -> std::io::Result<Option<bool>> {
    stored::read(file, |bytes| match str::from_utf8(bytes) {
        Ok(RUNTIME_DEFAULT) => Ok(true),
        Ok(UNCONFINED) => Ok(false),
        _ => Err("unknown profile"),
    })
}

fn store(file: &std::path::Path, confines: bool) {
    let profile = if confines { RUNTIME_DEFAULT } else { UNCONFINED };
    tracing::info!(profile, "Received the cluster's default AppArmor profile");
    if let Err(error) = atomic_file::write(file, profile.as_bytes(), Mode::Umask, Durability::Synced) {
        tracing::warn!(%error, "Could not store the cluster's default AppArmor profile");
    }
}

/// Returns the profile for the containers of a new sandbox that request none.
pub(super) async fn sandbox_default(context: &Context, pod: &Pod) -> Result<&'static str, EffectError> {
    let mut setting = context.confines_by_default.subscribe();
    let _may_time_out = tokio::time::timeout(DEFAULT_TIMEOUT, setting.wait_for(Option::is_some))
        .await
        .is_ok();
    let confines = *setting.borrow();
    match confines {
        Some(true) if app_armor::has_parser() => Ok(RUNTIME_DEFAULT),
        Some(true) => {
            // The program may have been removed since `report_missing_parser` last looked for it.
            context.confines_by_default.send_modify(|_| {});
            Ok(UNCONFINED)
        }
        None if !is_static(pod) => Err(EffectError::Isolation(
            "the node has not received the cluster's default AppArmor profile yet".into(),
        )),
        // A static pod must start without masters.
        Some(false) | None => Ok(UNCONFINED),
    }
}

/// Returns the name of the loaded profile that confines a container, if it has one. This call blocks.
pub(super) fn prepare(pod: &Pod, container: &Container, sandbox: &SandboxSpec) -> anyhow::Result<Option<String>> {
    let name = match choose(pod, container, sandbox, app_armor::is_enabled())? {
        Profile::Unconfined => return Ok(None),
        Profile::RuntimeDefault => app_armor::load_default().map(|()| DEFAULT_PROFILE)?,
        Profile::Localhost(name) => app_armor::check_loaded(name).map(|()| name)?,
    };
    Ok(Some(name.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_default_does_not_mean_unconfined() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join(DEFAULT_FILE);
        for confines in [false, true] {
            store(&file, confines);
            assert_eq!(load(&file).unwrap(), Some(confines));
        }

        std::fs::write(&file, "").unwrap();
        assert!(load(&file).is_err());
    }
}
