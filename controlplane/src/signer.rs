//! The controller that approves and signs agents' certificate signing requests. The policy is in
//! [`crate::identity::csr`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use jiff::{SignedDuration, Timestamp};
use serde_json::{Value, json};
use trierarch_api::conditions::HasConditions;
use trierarch_api::json::texts;
use trierarch_api::resources::{CONFIG_MAPS, LEASES, NODES, SIGNING_REQUESTS};
use trierarch_api::snapshot::Change;
use trierarch_api::{Object, ObjectKey, SigningRequest, Snapshot, Subresource, users};
use trierarch_controllers::{Action, Context, Controller, PatchKind, Plan};

use crate::identity::csr::{self, Decision, NodeFacts, Request};
use crate::identity::{Authority, Reserved, ReservedOf};
use crate::short_periods::ShortPeriods;

/// The minimum delay before a request that cannot be decided yet is checked again. The delay grows with the request's
/// age.
const REQUEUE_DELAY_MIN: SignedDuration = SignedDuration::from_millis(500);
/// The maximum delay before an undecided request is checked again.
const REQUEUE_DELAY_MAX: SignedDuration = SignedDuration::from_secs(60);
/// If a node is still alive this long after a request for its name, the name belongs to another host. An agent that has
/// exited is detected sooner.
const NAME_TAKEN_AFTER: SignedDuration = SignedDuration::from_secs(8);
/// An agent reports a new address at about the same time as it requests a certificate for it. So a request for an
/// address that its Node lacks is checked again up to this age.
const NEW_ADDRESS_PERIOD: SignedDuration = SignedDuration::from_mins(1);
/// Finished requests are deleted at this age (`Spec:` Kubernetes "Certificate signing request", automatic removal).
const FINISHED_TTL: SignedDuration = SignedDuration::from_hours(1);
/// Pending requests are deleted at this age.
const PENDING_TTL: SignedDuration = SignedDuration::from_hours(24);

/// Returns the names and addresses that currently belong to masters, pods and Services.
pub type Masters = Arc<dyn Fn() -> Reserved + Send + Sync>;

/// Approves and signs agents' certificate signing requests.
pub struct Signer {
    ca: Authority,
    /// The cross-certificates that follow each certificate, as PEM.
    chain_pem: String,
    masters: Box<dyn Fn() -> anyhow::Result<ReservedOf<IpAddr>> + Send + Sync>,
    periods: ShortPeriods,
}

impl Signer {
    /// Creates a signer that uses this CA. It never signs names or addresses that `masters` reports as reserved.
    pub fn new(authority: Authority, masters: Masters) -> Self {
        Self::for_any_family(authority, move || Ok(masters().into_any_family()))
    }

    pub(crate) fn for_any_family(
        authority: Authority,
        masters: impl Fn() -> anyhow::Result<ReservedOf<IpAddr>> + Send + Sync + 'static,
    ) -> Self {
        Self {
            ca: authority,
            chain_pem: String::new(),
            masters: Box::new(masters),
            periods: ShortPeriods::default(),
        }
    }

    /// Appends the CA's cross-certificates to each certificate.
    pub(crate) fn with_chain(self, chain_pem: String) -> Self {
        Self { chain_pem, ..self }
    }

    /// Shortens the lifetime of node certificates and of finished requests.
    pub(crate) fn with_periods(self, periods: ShortPeriods) -> Self {
        Self { periods, ..self }
    }
}

impl Controller for Signer {
    fn name(&self) -> &'static str {
        "csr-signing"
    }

    fn all(&self, view: &dyn Snapshot) -> Vec<ObjectKey> {
        view.list(&SIGNING_REQUESTS, None)
            .iter()
            .map(|object| object.key())
            .collect()
    }

    fn wake(&self, change: &Change, _view: &dyn Snapshot, keys: &mut Vec<ObjectKey>) {
        if change.resource == SIGNING_REQUESTS
            && let Some(object) = &change.new
        {
            keys.push(object.key());
        }
    }

    fn decide(&self, key: &ObjectKey, context: &Context<'_>) -> Plan {
        let Some(object) = context.view.get(&SIGNING_REQUESTS, "", &key.name) else {
            return Plan::nothing();
        };
        plan(
            &object,
            context.view,
            &self.ca,
            &self.chain_pem,
            &*self.masters,
            self.periods,
            context.now,
        )
    }
}

fn is_finished(request: &Value) -> bool {
    request.condition("Denied").is_some()
        || request.condition("Failed").is_some()
        || request["status"]["certificate"]
            .as_str()
            .is_some_and(|certificate| !certificate.is_empty())
}

/// Decides what to do with one request.
fn plan(
    object: &Object,
    view: &dyn Snapshot,
    ca: &Authority,
    chain_pem: &str,
    masters: &dyn Fn() -> anyhow::Result<ReservedOf<IpAddr>>,
    periods: ShortPeriods,
    now: Timestamp,
) -> Plan {
    let value = object.value();
    let spec = &value["spec"];
    let text = |field: &str| spec[field].as_str().unwrap_or_default();
    let list = |field: &str| Vec::from_iter(texts(spec, field).map(str::to_owned));
    if is_finished(&value) {
        return delete_when_expired(
            object,
            periods
                .shorten(FINISHED_TTL.unsigned_abs())
                .try_into()
                .unwrap_or(FINISHED_TTL),
            now,
        );
    }
    if is_from_revoked_node(object, text("username"), view) {
        return delete(object);
    }
    let pem = STANDARD
        .decode(text("request"))
        .ok()
        .and_then(|bytes| String::from_utf8(bytes).ok())
        .unwrap_or_default();
    let (groups, usages) = (list("groups"), list("usages"));
    let request = Request {
        signer: text("signerName"),
        user: text("username"),
        groups: &groups,
        usages: &usages,
        expiration_seconds: spec["expirationSeconds"].as_i64(),
    };
    let parsed = SigningRequest::read(&pem);
    let node = parsed
        .as_ref()
        .ok()
        .and_then(|content| content.subject.node())
        .map(str::to_owned);
    // Only serving certificates have names and addresses, so agents can renew their credentials in any case.
    let reserved = match (request.signer == csr::SERVING_SIGNER).then(masters) {
        None => ReservedOf::default(),
        Some(Ok(masters)) => reserved(view, masters, node.as_deref()),
        Some(Err(error)) => {
            tracing::error!(name = object.name, %error, "Postponed a certificate because the masters' names are unknown");
            return check_again(object, now);
        }
    };
    if value.condition("Approved").is_some() {
        if !csr::SIGNERS.contains(&request.signer) {
            // The request is for another signer, which may never issue a certificate.
            return delete_when_expired(object, PENDING_TTL, now);
        }
        let certificate = parsed.and_then(|content| {
            let mut leaf = csr::certificate_any_family(&request, &content, &reserved)?;
            if let Some(lifetime) = periods.node_certificate_lifetime().filter(|_| node.is_some()) {
                leaf.lifetime = leaf.lifetime.min(lifetime);
            }
            ca.certify(&content.public_key, &leaf, now)
                .map_err(|error| error.to_string())
        });
        return match certificate {
            Ok(certificate) => patch(
                object,
                Subresource::Status,
                &json!({"certificate": STANDARD.encode(certificate + chain_pem)}),
            ),
            Err(failure_message) => {
                let mut conditions = value["status"]["conditions"].as_array().cloned().unwrap_or_default();
                conditions.push(condition_of("Failed", "SignerValidationFailure", &failure_message, now));
                patch(object, Subresource::Status, &json!({"conditions": conditions}))
            }
        };
    }
    // A request that cannot be parsed is left to an administrator.
    let Ok(content) = &parsed else {
        return delete_when_expired(object, PENDING_TTL, now);
    };
    match csr::approve_any_family(&request, content, &node_state(view, node.as_deref(), now), &reserved) {
        Decision::Approve(message) => approval_patch(object, &condition_of("Approved", "AutoApproved", message, now)),
        Decision::Deny(denial_message) => {
            approval_patch(object, &condition_of("Denied", "NotTheNodesOwn", &denial_message, now))
        }
        Decision::Later if request.signer == csr::CLIENT_SIGNER && age(object, now) > NAME_TAKEN_AFTER => {
            let name_taken_message = format!(
                "the name {} is taken by a running node: choose another name with --name",
                node.unwrap_or_default()
            );
            approval_patch(object, &condition_of("Denied", "NameTaken", &name_taken_message, now))
        }
        Decision::Later => check_again(object, now),
        Decision::Leave(_) if request.signer == csr::SERVING_SIGNER && age(object, now) < NEW_ADDRESS_PERIOD => {
            check_again(object, now)
        }
        Decision::Leave(why) => {
            tracing::debug!(
                name = object.name,
                why,
                "Left a certificate signing request for manual approval"
            );
            delete_when_expired(object, PENDING_TTL, now)
        }
    }
}

/// Returns whether a node created this request before it was revoked. A certificate for it would outlast the revocation.
fn is_from_revoked_node(request: &Object, user: &str, view: &dyn Snapshot) -> bool {
    let prefix = users::revocation_prefix(user);
    users::is_node(user)
        && view
            .list(&CONFIG_MAPS, Some(users::NAMESPACE))
            .iter()
            .any(|record| record.name.starts_with(&prefix) && record.creation_timestamp >= request.creation_timestamp)
}

/// Requeues a request that cannot be decided yet.
fn check_again(object: &Object, now: Timestamp) -> Plan {
    let mut plan = delete_when_expired(object, PENDING_TTL, now);
    let delay = (age(object, now) / 4).clamp(REQUEUE_DELAY_MIN, REQUEUE_DELAY_MAX);
    plan.requeue_in(delay.try_into().unwrap_or(Duration::from_secs(1)));
    plan
}

/// Returns the addresses and liveness of the node that a request names.
fn node_state(view: &dyn Snapshot, node: Option<&str>, now: Timestamp) -> NodeFacts {
    let Some(name) = node else { return NodeFacts::default() };
    let node = view.get(&NODES, "", name).map(|node| node.value());
    // The Lease of a pinged node is still valid for a while after the node stops responding.
    let is_silent = node
        .as_deref()
        .and_then(|node| node.condition("Ready"))
        .is_some_and(|ready| ready["status"] == "Unknown");
    NodeFacts {
        addresses: node.as_deref().map(addresses),
        alive: !is_silent
            && view
                .get(&LEASES, "kube-node-lease", name)
                .is_some_and(|lease| is_held(&lease.value()["spec"], now)),
    }
}

/// Whether a Lease has been renewed in time.
fn is_held(lease: &Value, now: Timestamp) -> bool {
    let renewed = lease["renewTime"]
        .as_str()
        .and_then(|time| time.parse::<Timestamp>().ok());
    renewed.is_some_and(|renewed| {
        now.duration_since(renewed).as_secs() < lease["leaseDurationSeconds"].as_i64().unwrap_or_default()
    })
}

fn addresses(node: &Value) -> Vec<String> {
    node["status"]["addresses"]
        .as_array()
        .into_iter()
        .flatten()
        .filter_map(|entry| entry["address"].as_str())
        .map(str::to_owned)
        .collect()
}

/// Returns the names and addresses that this node may not claim: those of the masters and the other nodes.
fn reserved(view: &dyn Snapshot, masters: ReservedOf<IpAddr>, node: Option<&str>) -> ReservedOf<IpAddr> {
    let others = view
        .list(&NODES, None)
        .into_iter()
        .filter(|other| node != Some(other.name.as_str()));
    struct Addresses(Vec<String>);
    let all = Vec::from_iter(
        others.map(|other| other.derived(|| Addresses(addresses(&other.spec_and_status()).into_iter().collect()))),
    );
    let node_addresses = all
        .iter()
        .flat_map(|addresses| &addresses.0)
        .filter_map(|address| address.parse().ok())
        .collect();
    ReservedOf {
        node_addresses,
        ..masters
    }
}

fn condition_of(kind: &str, reason: &str, message: &str, now: Timestamp) -> Value {
    let updated = now.strftime("%Y-%m-%dT%H:%M:%SZ").to_string();
    json!({"type": kind, "status": "True", "reason": reason, "message": message, "lastUpdateTime": updated})
}

fn approval_patch(object: &Object, condition: &Value) -> Plan {
    patch(object, Subresource::Approval, &json!({"conditions": [condition]}))
}

fn patch(object: &Object, subresource: Subresource, status: &Value) -> Plan {
    let patch = json!({"metadata": {"resourceVersion": object.resource_version.to_string()}, "status": status});
    Plan {
        actions: vec![Action::Patch {
            key: object.key(),
            kind: PatchKind::Merge,
            patch,
            subresource: Some(subresource),
        }],
        ..Plan::nothing()
    }
}

fn age(object: &Object, now: Timestamp) -> SignedDuration {
    object
        .creation_timestamp
        .map_or(SignedDuration::ZERO, |created| now.duration_since(created))
}

/// Deletes a request once its age reaches `ttl`, and requeues it until then.
fn delete_when_expired(object: &Object, ttl: SignedDuration, now: Timestamp) -> Plan {
    let age = age(object, now);
    if age < ttl {
        return Plan {
            requeue_after: (ttl - age).try_into().ok(),
            ..Plan::nothing()
        };
    }
    delete(object)
}

fn delete(object: &Object) -> Plan {
    Plan {
        actions: vec![Action::delete(object)],
        ..Plan::nothing()
    }
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, DnType, KeyPair, SanType};
    use trierarch_api::Registry;
    use trierarch_controllers::fake::FakeCluster;

    use super::*;

    fn masters() -> ReservedOf<IpAddr> {
        ReservedOf {
            master_addresses: vec![IpAddr::from([10, 0, 0, 11])],
            ..ReservedOf::default()
        }
    }

    /// Builds a PEM request with these common names and addresses.
    fn pem(names: &[&str], addresses: &[&str]) -> String {
        let mut params = CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::OrganizationName, "system:nodes");
        // rcgen allows one value per attribute type, but does not notice that both of these types are the common name's
        // OID.
        for (name, kind) in names
            .iter()
            .zip([DnType::CommonName, DnType::CustomDnType(vec![2, 5, 4, 3])])
        {
            params.distinguished_name.push(kind, *name);
        }
        params.subject_alt_names = addresses
            .iter()
            .map(|address| SanType::IpAddress(address.parse().expect("an address")))
            .collect();
        let key = KeyPair::generate().expect("a key");
        params
            .serialize_request(&key)
            .and_then(|request| request.pem())
            .expect("a request")
    }

    fn now() -> Timestamp {
        "2026-11-22T12:00:00Z".parse().expect("a time")
    }

    struct Cluster {
        fake: FakeCluster,
        authority: Authority,
        masters: fn() -> anyhow::Result<ReservedOf<IpAddr>>,
    }

    impl Cluster {
        /// Creates a cluster with two nodes: n1 at 10.0.0.21, and n2 at 10.0.0.22, whose Lease was last renewed a
        /// minute ago.
        fn new() -> Self {
            let fake = FakeCluster::default();
            for (name, address, renewed) in [
                ("n1", "10.0.0.21", "2026-11-22T11:59:55Z"),
                ("n2", "10.0.0.22", "2026-11-22T11:59:00Z"),
            ] {
                let addresses = [address, "10.0.0.11"].map(|address| json!({"type": "InternalIP", "address": address}));
                fake.add(json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": name}, "status": {"addresses": addresses}}));
                fake.add(json!({
                    "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": name, "namespace": "kube-node-lease"},
                    "spec": {"renewTime": renewed, "leaseDurationSeconds": 40},
                }));
            }
            Self {
                authority: Authority::create("test", now()).expect("created"),
                fake,
                masters: || Ok(masters()),
            }
        }

        /// Builds a request as the API server would store it and returns the signer's plan for it.
        fn decide(&self, user: &str, group: &str, signer: &str, pem: &str, approved: bool) -> Plan {
            let usage = if signer == csr::SERVING_SIGNER {
                "server auth"
            } else {
                "client auth"
            };
            let mut object = json!({
                "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "r"},
                "spec": {"signerName": signer, "request": STANDARD.encode(pem), "usages": ["digital signature", usage],
                    "username": user, "groups": [group]},
            });
            if approved {
                object["status"] = json!({"conditions": [{"type": "Approved", "status": "True", "reason": "Person"}]});
            }
            let kind = Registry::with_builtins().by_storage(&SIGNING_REQUESTS).expect("a row");
            let object = Object::from_value(kind, &object, 1).expect("an object");
            plan(
                &object,
                &self.fake.view(),
                &self.authority,
                "",
                &self.masters,
                ShortPeriods::default(),
                now(),
            )
        }
    }

    /// The patch of a plan's only action.
    fn status(plan: &Plan) -> Value {
        match plan.actions.as_slice() {
            [Action::Patch { patch, .. }] => patch["status"].clone(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_request_with_two_names_is_never_signed() {
        let cluster = Cluster::new();
        let two_names_pem = pem(&["system:node:n1", "system:kube-controller-manager"], &[]);
        for signer in [csr::CLIENT_SIGNER, csr::SERVING_SIGNER, csr::ANY_CLIENT_SIGNER] {
            assert!(
                cluster
                    .decide("system:node:n1", "system:nodes", signer, &two_names_pem, false)
                    .actions
                    .is_empty(),
                "{signer}"
            );
            let failed = status(&cluster.decide("system:node:n1", "system:nodes", signer, &two_names_pem, true));
            assert!(
                failed["certificate"].is_null() && failed["conditions"][1]["type"] == "Failed",
                "{signer}: {failed}"
            );
        }
        assert!(
            cluster
                .decide("jane", "dev", "example.com/other", &two_names_pem, true)
                .is_empty(),
            "that one has a signer of its own"
        );
    }

    #[test]
    fn a_node_gets_its_own_certificates() {
        let cluster = Cluster::new();
        for (signer, addresses) in [
            (csr::CLIENT_SIGNER, vec![]),
            (csr::SERVING_SIGNER, vec!["10.0.0.21"]),
            (csr::SERVING_SIGNER, vec![]),
        ] {
            let request = pem(&["system:node:n1"], &addresses);
            let decided = status(&cluster.decide("system:node:n1", "system:nodes", signer, &request, false));
            assert_eq!(decided["conditions"][0]["type"], "Approved", "{signer} {addresses:?}");
            let signed = status(&cluster.decide("system:node:n1", "system:nodes", signer, &request, true));
            let certificate = STANDARD
                .decode(signed["certificate"].as_str().expect("signed"))
                .expect("base64");
            let (_, certificate) = x509_parser::pem::parse_x509_pem(&certificate).expect("PEM");
            let subject = trierarch_api::Subject::of_certificate(&certificate.contents).expect("a subject");
            assert_eq!(subject.node(), Some("n1"));
        }
    }

    #[test]
    fn a_node_cannot_claim_addresses_of_masters_or_other_nodes() {
        let cluster = Cluster::new();
        // Both nodes report a master's address as their own, and n1 also requests the address of n2.
        for address in ["10.0.0.11", "10.0.0.22"] {
            let request = pem(&["system:node:n1"], &["10.0.0.21", address]);
            let denied =
                status(&cluster.decide("system:node:n1", "system:nodes", csr::SERVING_SIGNER, &request, false));
            assert_eq!(denied["conditions"][0]["type"], "Denied", "{denied}");
            assert!(
                denied["conditions"][0]["message"]
                    .as_str()
                    .expect("why")
                    .contains(address),
                "{denied}"
            );
        }
    }

    #[test]
    fn a_request_for_an_address_that_the_node_has_not_reported_yet_is_checked_again() {
        let request = pem(&["system:node:n1"], &["10.0.0.99"]);
        let plan = Cluster::new().decide("system:node:n1", "system:nodes", csr::SERVING_SIGNER, &request, false);
        assert_eq!(
            (plan.actions.len(), plan.requeue_after),
            (0, Some(REQUEUE_DELAY_MIN.unsigned_abs()))
        );
    }

    #[test]
    fn signs_user_requests_generated_by_openssl() {
        // The request has an RSA key and two groups.
        let request = include_str!("../api/src/pki/signing_request/person.pem");
        let signed = status(&Cluster::new().decide("admin", "system:masters", csr::ANY_CLIENT_SIGNER, request, true));
        let certificate = STANDARD
            .decode(signed["certificate"].as_str().expect("signed"))
            .expect("base64");
        let (_, certificate) = x509_parser::pem::parse_x509_pem(&certificate).expect("PEM");
        let subject = trierarch_api::Subject::of_certificate(&certificate.contents).expect("a subject");
        assert_eq!(
            (subject.common_name.as_str(), subject.organizations),
            ("jane", vec!["dev".to_owned(), "ops".to_owned()])
        );
        let signing_request = SigningRequest::read(request).expect("readable");
        assert_eq!(
            certificate.parse_x509().expect("X.509").public_key().raw,
            signing_request.public_key
        );
    }

    #[test]
    fn the_pending_request_of_a_revoked_node_is_not_signed() {
        let (cluster, user) = (Cluster::new(), users::of_node("n2"));
        let mut revocation = users::revocation(&user);
        let name = format!("{}abcde", users::revocation_prefix(&user));
        revocation["metadata"] = json!({"name": name, "namespace": users::NAMESPACE});
        cluster.fake.add(revocation);
        let request = pem(&[&user], &[]);
        let decide = |user, group| cluster.decide(user, group, csr::CLIENT_SIGNER, &request, true);
        let own = decide(&user, "system:nodes");
        assert!(matches!(own.actions[..], [Action::Delete { .. }]), "{own:?}");
        let of_new_machine = decide("system:bootstrap:abcdef", "system:bootstrappers");
        assert!(status(&of_new_machine)["certificate"].is_string());
    }

    #[test]
    fn join_token_can_claim_only_names_of_dead_or_unknown_nodes() {
        let cluster = Cluster::new();
        let request_as = |node: &str| {
            let request = pem(&[&format!("system:node:{node}")], &[]);
            cluster.decide(
                "system:bootstrap:abcdef",
                "system:bootstrappers",
                csr::CLIENT_SIGNER,
                &request,
                false,
            )
        };
        let waiting = request_as("n1");
        assert!(
            waiting.actions.is_empty()
                && waiting
                    .requeue_after
                    .is_some_and(|after| after <= Duration::from_secs(1)),
            "{waiting:?}"
        );
        for node in ["n2", "n3"] {
            assert_eq!(status(&request_as(node))["conditions"][0]["type"], "Approved", "{node}");
        }
    }

    #[test]
    fn pending_requests_are_eventually_deleted() {
        let plan = Cluster::new().decide("jane", "dev", csr::ANY_CLIENT_SIGNER, &pem(&["jane"], &[]), false);
        assert!(
            plan.actions.is_empty()
                && plan
                    .requeue_after
                    .is_some_and(|after| after > Duration::from_secs(3600)),
            "{plan:?}"
        );
    }

    #[test]
    fn an_approved_request_that_another_signer_never_serves_expires() {
        let plan = Cluster::new().decide("person", "people", "example.test/signer", &pem(&["person"], &[]), true);
        assert_eq!(
            (plan.actions.len(), plan.requeue_after),
            (0, Some(PENDING_TTL.unsigned_abs()))
        );
    }

    #[test]
    fn only_serving_certificates_wait_while_the_names_of_the_masters_are_unreadable() {
        let mut cluster = Cluster::new();
        cluster.masters = || anyhow::bail!("undecodable");
        let user = "system:node:n1";
        let decide = |signer, addresses| cluster.decide(user, "system:nodes", signer, &pem(&[user], addresses), true);

        let serving = decide(csr::SERVING_SIGNER, &["10.0.0.11"][..]);
        assert!(serving.actions.is_empty() && serving.requeue_after == Some(REQUEUE_DELAY_MIN.unsigned_abs()));
        assert!(status(&decide(csr::CLIENT_SIGNER, &[]))["certificate"].is_string());
    }

    #[test]
    fn a_clock_jump_or_an_old_backup_expires_only_old_requests() {
        let Cluster {
            fake,
            authority,
            masters,
        } = Cluster::new();
        let signer = Signer::for_any_family(authority, masters);
        let key = ObjectKey::new(SIGNING_REQUESTS, "", "r");
        let actions_after = |hours| {
            let context = Context {
                view: &fake.view(),
                now: fake.now() + SignedDuration::from_hours(hours),
                failure: None,
            };
            signer.decide(&key, &context).actions
        };
        // A request that cannot be read looks the same as this missing one.
        assert!(actions_after(9000).is_empty());

        fake.add(json!({
            "apiVersion": "certificates.k8s.io/v1", "kind": "CertificateSigningRequest", "metadata": {"name": "r"},
        }));
        assert!(actions_after(-9000).is_empty() && actions_after(23).is_empty());
        assert!(matches!(&actions_after(25)[..], [Action::Delete { options, .. }] if options.uid.is_some()));
    }
}
