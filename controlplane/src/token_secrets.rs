//! Adds a token to Secrets of type `kubernetes.io/service-account-token`. The token is valid as long as the Secret and
//! its service account exist. After a rotation, the token and the CA certificates are replaced.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use trierarch_api::resources::SECRETS;
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, Snapshot};
use trierarch_apiserver::ApiServer;
use trierarch_apiserver::authenticate::token::{Audiences, Claims, Private, Reference};
use trierarch_client::rotation::is_signed_by_another_key;
use trierarch_controllers::resources::SERVICE_ACCOUNTS;
use trierarch_controllers::{Action, Context, Controller, Plan};

use crate::rotation::plan::Pending;

const ACCOUNT_UID: &str = "kubernetes.io/service-account.uid";
const CENTURY_SECONDS: i64 = 100 * 365 * 24 * 3600;

/// The controller that populates service account token Secrets. Its work queue keys are those Secrets.
pub(crate) struct TokenSecrets {
    pub server: Arc<ApiServer>,
    /// The cluster's CA certificates.
    pub ca_pem: String,
}

fn has_outdated_token(secret: &Value, key_id: &str) -> bool {
    let token = STANDARD.decode(secret["data"]["token"].as_str().unwrap_or_default());
    token.is_ok_and(|token| is_signed_by_another_key(&String::from_utf8_lossy(&token), key_id))
}

/// Returns the populated token Secrets whose token is not from the key `key_id`.
pub(crate) fn outdated(view: &dyn Snapshot, key_id: &str) -> Vec<Pending> {
    let pending = |secret: &Arc<Object>| {
        let (key, value) = (key_if_token(secret)?, secret.value());
        let is_populated = value["metadata"]["annotations"][ACCOUNT_UID].is_string();
        (is_populated && secret.deletion_timestamp.is_none() && has_outdated_token(&value, key_id)).then(|| Pending {
            name: format!("{}/{}", key.namespace, key.name),
            is_expected: value["immutable"] != true,
        })
    };
    view.list(&SECRETS, None).iter().filter_map(pending).collect()
}

/// Returns the key of a token Secret. It checks the stored bytes, so that other Secrets are not parsed and cached.
fn key_if_token(secret: &Arc<Object>) -> Option<ObjectKey> {
    secret
        .stored()
        .0
        .ends_with(br#""type":"kubernetes.io/service-account-token"}"#)
        .then(|| secret.key())
}

impl TokenSecrets {
    fn populate_token(&self, secret: &Object, account: &Object, now: i64) -> Option<Action> {
        let (settings, reference) = (self.server.settings(), |object: &Object| Reference {
            name: object.name.clone(),
            uid: object.uid.0.clone(),
        });
        let claims = Claims {
            aud: Audiences(settings.service_account.audiences.clone()),
            iss: settings.service_account.issuer.clone(),
            sub: format!("system:serviceaccount:{}:{}", account.namespace, account.name),
            iat: now,
            exp: now + CENTURY_SECONDS,
            private: Private {
                namespace: secret.namespace.clone(),
                secret: Some(reference(secret)),
                serviceaccount: reference(account),
                ..Private::default()
            },
            ..Claims::default()
        };
        let data = json!({"token": self.server.tokens().sign(&claims).ok()?, "namespace": secret.namespace, "ca.crt": self.ca_pem});
        Some(Action::merge(
            secret,
            json!({"metadata": {"annotations": {ACCOUNT_UID: account.uid.0}}, "stringData": data}),
        ))
    }
}

impl Controller for TokenSecrets {
    fn name(&self) -> &'static str {
        "serviceaccount-token-controller"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&SECRETS, None).iter().filter_map(key_if_token).collect()
    }

    fn wake(&self, change: &Change, view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        match change.new.as_ref().or(change.old.as_ref()) {
            Some(secret) if change.resource == SECRETS => keys.extend(key_if_token(secret)),
            Some(account) if change.resource == SERVICE_ACCOUNTS => keys.extend(
                view.list(&SECRETS, Some(&account.namespace))
                    .iter()
                    .filter_map(key_if_token),
            ),
            _ => {}
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(secret) = context
            .view
            .get(&SECRETS, &key.namespace, &key.name)
            .filter(|secret| key_if_token(secret).is_some())
        else {
            return Plan::nothing();
        };
        let value = secret.value();
        let [name, uid] = ["kubernetes.io/service-account.name", ACCOUNT_UID]
            .map(|key| value["metadata"]["annotations"][key].as_str());
        let account = context
            .view
            .get(&SERVICE_ACCOUNTS, &key.namespace, name.unwrap_or_default());
        let action = match account.filter(|account| uid.is_none_or(|uid| uid == account.uid.0)) {
            Some(account) if value["data"]["token"].as_str().is_none_or(str::is_empty) => {
                self.populate_token(&secret, &account, context.now.as_second())
            }
            Some(_) if value["immutable"] == true => None,
            Some(account) if has_outdated_token(&value, &self.server.tokens().signing_key_id()) => {
                self.populate_token(&secret, &account, context.now.as_second())
            }
            Some(_) if value["data"]["ca.crt"] != STANDARD.encode(&self.ca_pem).as_str() => {
                Some(Action::merge(&secret, json!({"stringData": {"ca.crt": self.ca_pem}})))
            }
            // Deletes a Secret whose account is gone. A Secret that never had an account waits for it to be created.
            None if uid.is_some() => Some(Action::delete(&secret)),
            _ => None,
        };
        Plan {
            actions: action.into_iter().collect(),
            ..Plan::nothing()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn only_a_secret_whose_account_is_gone_is_deleted() {
        use crate::encryption::tests::fixture::{Master, new_bundle};

        let dir = tempfile::tempdir().unwrap();
        let master = Master::alone(dir.path(), &new_bundle(), Default::default())
            .await
            .unwrap();
        let controller = TokenSecrets {
            server: Arc::clone(&master.server),
            ca_pem: String::new(),
        };
        let cluster = trierarch_controllers::fake::FakeCluster::new();
        let account = cluster.add(json!({"apiVersion": "v1", "kind": "ServiceAccount", "metadata": {"name": "a"}}));

        for (name, account, uid, expected) in [
            ("current", "a", Some(account.uid.0.as_str()), false),
            ("waiting", "b", None, false),
            ("unnamed", "", None, false),
            ("outdated", "a", Some("earlier"), true),
        ] {
            let mut annotations = json!({"kubernetes.io/service-account.name": account});
            if let Some(uid) = uid {
                annotations[ACCOUNT_UID] = uid.into();
            }
            let secret = cluster.add(json!({
                    "apiVersion": "v1", "kind": "Secret", "metadata": {"name": name, "annotations": annotations},
                    "type": "kubernetes.io/service-account-token",
            }));
            let context = Context {
                view: &cluster.view(),
                now: jiff::Timestamp::MAX,
                failure: None,
            };
            let plan = controller.decide(&secret.key(), &context);
            assert_eq!(matches!(plan.actions[..], [Action::Delete { .. }]), expected, "{name}");
        }
        master.stop().await;
    }

    /// The runner discards the plan after a failed read.
    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_damaged_account_does_not_count_as_gone() {
        use crate::encryption::tests::fixture::{Master, new_bundle};

        let dir = tempfile::tempdir().unwrap();
        let master = Master::alone(dir.path(), &new_bundle(), Default::default())
            .await
            .unwrap();
        let controller = TokenSecrets {
            server: Arc::clone(&master.server),
            ca_pem: String::new(),
        };
        master.create("configmaps", "creates-the-namespace", "").await;

        let annotations = json!({"kubernetes.io/service-account.name": "a", ACCOUNT_UID: "u"});
        let secret = json!({
            "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/service-account-token",
            "metadata": {"name": "token", "namespace": "shop", "annotations": annotations},
        });
        master.local().create(&SECRETS, "shop", secret).await.unwrap();

        let is_deleted = || {
            let view = master.server.snapshot();
            let context = Context {
                view: &view,
                now: jiff::Timestamp::UNIX_EPOCH,
                failure: None,
            };
            let plan = controller.decide(&ObjectKey::new(SECRETS, "shop", "token"), &context);
            matches!(plan.actions[..], [Action::Delete { .. }]) && !view.has_failed_read()
        };
        assert!(is_deleted());

        crate::internal_record::put_undecodable(&master.store, b"/serviceaccounts/shop/a").await;
        assert!(!is_deleted());
        master.stop().await;
    }
}
