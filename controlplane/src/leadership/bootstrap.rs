//! The first component of a new leader, which writes the objects that the others rely on. Each step can be repeated.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use trierarch_api::{GroupResource, ObjectKey};
use trierarch_apiserver::Local;
use trierarch_apiserver::local::Patch;
use trierarch_apiserver::monitoring::components;
use trierarch_controllers::resources::CONFIG_MAPS;
use trierarch_supervision::{Component, Context, StartError};

use super::parts::{LeaderTerm, Parts};
use crate::identity::{Bundle, Purpose};
use crate::local::InProcess;
use crate::{bootstrap, network, rotation};

/// How long one attempt waits for its linearizable read.
const TIMEOUT: Duration = Duration::from_secs(5);
/// It does not grow like the backoff of a failed start, because the cluster has no controllers meanwhile.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// It has started once the objects exist, and is then idle.
pub(crate) struct Bootstrap;

impl Component for Bootstrap {
    type Input = LeaderTerm;
    type Message = ();

    async fn start(term: LeaderTerm, context: &Context<()>) -> Result<Self, StartError> {
        while let Err(error) = prepare(&term).await {
            tracing::warn!(
                raft_term = term.number,
                error = format!("{error:#}"),
                "Could not start the leader-only components, retrying"
            );
            context.failed(&error);

            let _the_next_attempt_reports_again = components::report(&term.setup.parts.store, term.number, false).await;
            tokio::time::sleep(RETRY_DELAY).await;
        }

        context.succeeded();
        Ok(Self)
    }

    async fn handle(&mut self, (): (), _: &Context<()>) {}
}

async fn prepare(term: &LeaderTerm) -> anyhow::Result<()> {
    let parts = &term.parts()?;
    // After this read, every write acknowledged before this term is visible.
    parts.store.linearizable_view(TIMEOUT).await?;

    let bundle = term.bundle.as_deref();
    if let Some(bundle) = bundle {
        // An outdated bundle would bring back a replaced token or CA.
        let newest = rotation::current(&parts.store.view(), bundle)?.rotation.generation;
        anyhow::ensure!(
            newest == bundle.rotation.generation,
            "this master does not use the newest credentials yet"
        );
    }

    // Writes by this user bypass admission webhooks.
    let local = term.local("system:apiserver");
    create_bootstrap_objects(parts, &local).await?;

    if bundle.is_some_and(|bundle| bundle.rotation.generation > 0)
        && !parts.server.lacks_data_keys()
        && let Err(error) = replace_agent_token(parts, &local).await
    {
        tracing::error!(%error, "Could not replace the agents' join token");
        // The caller tries again. A lasting error, such as an immutable Secret, must not keep the controllers stopped.
        if matches!(error.reason.code(), 429 | 503 | 504) {
            return Err(error.into());
        }
    }

    // This is written on every start, because a restore or a rotation may have changed the CAs.
    publish_authorities(parts, bundle, &local).await;
    // This comes after the bootstrap objects, because the roles need their namespaces.
    trierarch_apiserver::authorize::bootstrap_policy::reconcile(&local).await?;
    Ok(())
}

/// Creates the objects that every cluster has, unless they exist.
async fn create_bootstrap_objects(parts: &Parts, local: &Local) -> anyhow::Result<()> {
    let client = InProcess::new(local.clone());
    let objects = match parts.server.network(&parts.store.view())? {
        Some(network) => bootstrap::objects_for(network.service_cidrs, &parts.facts.token),
        None => bootstrap::objects(&parts.facts),
    };
    for (index, mut object) in objects.into_iter().enumerate() {
        // The settings need their namespace, and a cluster that has the other objects no longer counts as new.
        if index == bootstrap::NAMESPACES.len() {
            network::publish::at_start(&parts.server, local).await?;
        }
        bootstrap::add_node_defaults(&mut object);
        match client.ensure(object).await {
            // For example, `kube-dns` was deleted, and an IPAddress or another Service has its address now. A retry
            // cannot help, and would keep all controllers stopped.
            Err(error) if error.reason.code() == 422 => tracing::error!(%error, "Could not create a bootstrap object"),
            // The components start again when the keys are available, and must run without Secrets until then.
            Err(error) if error.reason.code() == 503 && parts.server.lacks_data_keys() => {}
            outcome => outcome?,
        }
    }
    Ok(())
}

/// Publishes the CA certificates with which extension API servers authenticate requests.
async fn publish_authorities(parts: &Parts, bundle: Option<&Bundle>, client: &Local) {
    let front_proxy_ca_pem = match bundle {
        Some(bundle) => bundle.trusted(Purpose::FrontProxy).concat(),
        None => parts
            .server
            .settings()
            .front_proxy_ca
            .iter()
            .map(|der| {
                format!(
                    "-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n",
                    STANDARD.encode(der)
                )
            })
            .collect(),
    };
    let published = bootstrap::extension_authentication(&parts.controllers.root_ca_pem, &front_proxy_ca_pem);
    let key = ObjectKey::new(
        CONFIG_MAPS,
        "kube-system",
        published["metadata"]["name"].as_str().unwrap_or_default(),
    );
    if let Err(error) = client.patch(&key, Patch::Apply, published, None).await {
        tracing::warn!(%error, "Could not publish the cluster's CA certificates for extension API servers");
    }
}

/// Makes the bootstrap token Secret match the current join token. One write disables the old token and enables the new.
async fn replace_agent_token(parts: &Parts, local: &Local) -> Result<(), trierarch_api::ApiError> {
    if bootstrap::admits_agents(&*local.snapshot(), &parts.facts.token) {
        return Ok(());
    }
    let secret = bootstrap::token_secret(&parts.facts.token, None);
    let name = secret["metadata"]["name"].as_str().unwrap_or_default();
    let key = ObjectKey::new(GroupResource::new("", "secrets"), "kube-system", name);
    let patch = serde_json::json!({"stringData": {"token-secret": secret["stringData"]["token-secret"]}});
    local.patch(&key, Patch::Merge, patch, None).await.map(drop)
}
