//! The controller that prompts agents to follow a rotation. [`trierarch_client::rotation`] describes the protocol.

use serde_json::json;
pub(super) use trierarch_api::resources::NODES;
use trierarch_api::snapshot::Change;
use trierarch_api::{ObjectKey, Snapshot};
use trierarch_apiserver::authenticate::token::key_id;
use trierarch_client::rotation::{PublicCredentials, WANTED_ANNOTATION};
use trierarch_controllers::{Action, Context, Controller, Plan};

use crate::identity::Bundle;

/// Annotates every Node with the digest of the cluster's public credentials.
pub(crate) struct NodeCredentials {
    digest: String,
}

pub(super) fn public_credentials(bundle: &Bundle) -> anyhow::Result<PublicCredentials> {
    Ok(PublicCredentials {
        authorities_pem: bundle.trusted_pem(),
        token_key_id: key_id(&bundle.verification_keys_pem()?[0])?,
    })
}

impl NodeCredentials {
    pub(crate) fn new(bundle: &Bundle) -> anyhow::Result<Self> {
        Ok(Self {
            digest: public_credentials(bundle)?.digest(),
        })
    }
}

impl Controller for NodeCredentials {
    fn name(&self) -> &'static str {
        "node-credentials-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&NODES, None).iter().map(|node| node.key()).collect()
    }

    fn wake(&self, change: &Change, _: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == NODES {
            keys.extend(change.new.as_ref().map(|node| node.key()));
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let mut plan = Plan::nothing();
        if let Some(node) = context.view.get(&NODES, "", &key.name)
            && node.value()["metadata"]["annotations"][WANTED_ANNOTATION] != self.digest.as_str()
        {
            let patch = json!({"metadata": {"annotations": {WANTED_ANNOTATION: self.digest}}});
            plan.actions.push(Action::merge(&node, patch));
        }
        plan
    }
}
