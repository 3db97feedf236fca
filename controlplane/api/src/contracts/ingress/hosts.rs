//! Decides which namespace owns each host name. The API server, the controller that records events and the agents all
//! use this decision.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use serde_json::Value;

use super::is_ours;
use crate::contracts::claims;
use crate::model::object::Object;
use crate::model::resources::NAMESPACES;
use crate::model::snapshot::Snapshot;
use crate::values::json::{at, count, has, items, or, str_field, texts};

/// The annotation of an Ingress that lists the other namespaces that may use its hosts, or is `*` for all namespaces.
pub const SHARE_ANNOTATION: &str = crate::annotations::SHARE_HOSTS_WITH;
/// The annotation of a Namespace that lists the hosts that an administrator has assigned to it.
pub const ASSIGN_ANNOTATION: &str = crate::annotations::HOSTS;
/// The name of the claim on requests for hosts that no rule names.
pub const ANY_HOST: &str = "*";
/// The maximum number of refused hosts that are reported for one Ingress.
const REPORTED_MAX: usize = 8;

/// The host names that one Ingress uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HostClaims {
    pub namespace: String,
    /// The hosts of the rules, each with the revision of its claim. The revision is 0 if the claim was made by a
    /// release that kept no record.
    pub hosts: BTreeMap<String, u64>,
    /// The hosts of the `tls` entries in the same form, with [`ANY_HOST`] for an entry without hosts. They give no
    /// ownership. Their revisions only order the certificates of several namespaces.
    pub tls_hosts: BTreeMap<String, u64>,
    shared_with: BTreeSet<String>,
}

/// The host names that an administrator has assigned to one namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    namespace: String,
    hosts: BTreeSet<String>,
}

/// The right of a namespace to use a host name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access<'a> {
    /// The namespace owns the host.
    Owner,
    /// The owner shares the host with the namespace, or the host has no owner.
    Allowed,
    /// The host belongs to another namespace.
    Denied { owner: &'a str },
}

/// The owners of all host names.
#[derive(Default)]
pub struct HostOwners<'a>(HashMap<&'a str, Ownership<'a>>);

struct Ownership<'a> {
    rank: Rank<'a>,
    /// The namespaces whose claims have this rank. Never empty.
    owners: BTreeSet<&'a str>,
    /// The lists of namespaces with which the owners share the host.
    shares: Vec<&'a BTreeSet<String>>,
}

/// The precedence of a claim. The lowest rank wins, and namespaces of equal rank own a host together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Rank<'a> {
    Assigned,
    Unrecorded,
    /// A revision, and the namespace, which orders concurrent claims.
    Recorded(u64, &'a str),
}

/// Returns the wildcard that covers a host, such as `*.example.org` for `shop.example.org`.
pub fn wildcard_of(host: &str) -> Option<String> {
    let (label, parent) = host.split_once('.')?;
    (label != "*").then(|| format!("*.{parent}"))
}

fn list_annotation(object: &Value, name: &str) -> BTreeSet<String> {
    str_field(&object["metadata"]["annotations"], name)
        .split(|character: char| character == ',' || character.is_whitespace())
        .filter(|entry| !entry.is_empty())
        .map(str::to_ascii_lowercase)
        .collect()
}

impl HostClaims {
    /// Reads an Ingress or its outline, whatever its class.
    pub fn read(ingress: &Value) -> Self {
        let (spec, recorded) = (&ingress["spec"], claims::read(ingress));
        let has_only_default = count(spec, "rules") == 0 && has(spec, "defaultBackend");
        let hosts = items(spec, "rules")
            .map(|rule| or(str_field(rule, "host"), ANY_HOST))
            .chain(has_only_default.then_some(ANY_HOST));
        let tls_hosts = items(spec, "tls")
            .flat_map(|tls| texts(tls, "hosts").chain((count(tls, "hosts") == 0).then_some(ANY_HOST)));
        let with_revision = |host: &str| (host.to_owned(), recorded.get(host).copied().unwrap_or(0));
        Self {
            namespace: at(ingress, "/metadata/namespace").to_owned(),
            hosts: hosts.map(with_revision).collect(),
            tls_hosts: tls_hosts.map(with_revision).collect(),
            shared_with: list_annotation(ingress, SHARE_ANNOTATION),
        }
    }

    /// Reads an Ingress. One of another class claims nothing.
    pub fn read_if_ours(ingress: &Value) -> Self {
        if is_ours(ingress) {
            Self::read(ingress)
        } else {
            Self::default()
        }
    }

    /// Like [`Self::read_if_ours`], but caches the result on the stored object.
    pub fn of(ingress: &Object) -> Arc<Self> {
        ingress.derived(|| Self::read_if_ours(&ingress.value_without_caching()))
    }

    /// Returns the hosts and wildcards whose claims determine what this Ingress may use.
    pub fn relevant_hosts(&self) -> impl Iterator<Item = String> {
        let hosts = self.hosts.keys().chain(self.tls_hosts.keys());
        hosts.flat_map(|host| wildcard_of(host).into_iter().chain([host.clone()]))
    }
}

impl Assignment {
    /// Reads a Namespace or its outline.
    pub fn read(namespace: &Value) -> Self {
        Self {
            namespace: at(namespace, "/metadata/name").to_owned(),
            hosts: list_annotation(namespace, ASSIGN_ANNOTATION),
        }
    }

    /// Like [`Self::read`], but caches the result on the stored object.
    pub fn of(namespace: &Object) -> Arc<Self> {
        namespace.derived(|| Self::read(&namespace.value_without_caching()))
    }

    /// Returns the assignments of all namespaces that have one.
    pub fn all(snapshot: &dyn Snapshot) -> Vec<Arc<Self>> {
        let namespaces = snapshot.list(&NAMESPACES, None);
        let assignments = namespaces.iter().map(|namespace| Self::of(namespace));
        assignments.filter(|assignment| !assignment.is_empty()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.hosts.is_empty()
    }
}

impl<'a> Ownership<'a> {
    fn access(&self, namespace: &str) -> Access<'a> {
        let is_listed = |list: &&BTreeSet<String>| list.contains(namespace) || list.contains("*");
        if self.owners.contains(namespace) {
            Access::Owner
        } else if self.shares.iter().any(is_listed) {
            Access::Allowed
        } else {
            let owner = self.owners.first().copied().unwrap_or_default();
            Access::Denied { owner }
        }
    }
}

impl<'a> HostOwners<'a> {
    /// Decides the owners. The result does not depend on the order of the arguments.
    pub fn new(ingresses: &[&'a HostClaims], assignments: &[&'a Assignment]) -> Self {
        let mut owners = Self::default();
        // Wildcards come first, because their owners determine who may claim the names that they cover.
        for is_wildcard in [true, false] {
            let is_due = |host: &str| host.starts_with('*') == is_wildcard;
            for assignment in assignments {
                for host in assignment.hosts.iter().filter(|host| is_due(host)) {
                    owners.claim(host, &assignment.namespace, Rank::Assigned);
                }
            }
            for ingress in ingresses {
                for (host, revision) in ingress.hosts.iter().filter(|(host, _)| is_due(host)) {
                    let rank = match revision {
                        0 => Rank::Unrecorded,
                        _ => Rank::Recorded(*revision, &ingress.namespace),
                    };
                    owners.claim(host, &ingress.namespace, rank);
                }
            }
            for ingress in ingresses.iter().filter(|ingress| !ingress.shared_with.is_empty()) {
                for host in ingress.hosts.keys().filter(|host| is_due(host)) {
                    if let Some(ownership) = owners.0.get_mut(host.as_str())
                        && ownership.owners.contains(ingress.namespace.as_str())
                    {
                        ownership.shares.push(&ingress.shared_with);
                    }
                }
            }
        }
        owners
    }

    fn claim(&mut self, host: &'a str, namespace: &'a str, rank: Rank<'a>) {
        if self
            .wildcard(host)
            .is_some_and(|wildcard| wildcard.rank < rank && matches!(wildcard.access(namespace), Access::Denied { .. }))
        {
            return;
        }
        let unowned = || Ownership {
            rank,
            owners: BTreeSet::new(),
            shares: Vec::new(),
        };
        let ownership = self.0.entry(host).or_insert_with(unowned);
        if rank < ownership.rank {
            *ownership = unowned();
        }
        if rank == ownership.rank {
            ownership.owners.insert(namespace);
        }
    }

    fn wildcard(&self, host: &str) -> Option<&Ownership<'a>> {
        self.0.get(wildcard_of(host)?.as_str())
    }

    /// Returns whether a namespace may use a host, which is a name, a wildcard or [`ANY_HOST`].
    pub fn access(&self, host: &str, namespace: &str) -> Access<'a> {
        let ownership = self.0.get(host).or_else(|| self.wildcard(host));
        ownership.map_or(Access::Allowed, |ownership| ownership.access(namespace))
    }

    /// Returns whether an Ingress may provide a certificate for one of its [`HostClaims::tls_hosts`]. Every namespace may
    /// provide a default certificate, and one that it provided for the same owner before claims were recorded.
    pub fn certificate_access(&self, host: &str, ingress: &HostClaims) -> Access<'a> {
        let ownership = self.0.get(host).or_else(|| self.wildcard(host));
        let is_unrecorded =
            ingress.tls_hosts.get(host) == Some(&0) && ownership.is_some_and(|found| found.rank == Rank::Unrecorded);
        match self.access(host, &ingress.namespace) {
            // Serving unnamed hosts is no reason to replace the certificate that other namespaces rely on.
            _ if host == ANY_HOST => Access::Allowed,
            Access::Denied { .. } if is_unrecorded => Access::Allowed,
            access => access,
        }
    }

    /// Returns whether the wildcard that covers a host was claimed no later than the host. Its rules then receive the
    /// requests that match none of the host's paths.
    pub fn falls_back_to_wildcard(&self, host: &str) -> bool {
        let claims = self.0.get(host).zip(self.wildcard(host));
        claims.is_some_and(|(own, wildcard)| wildcard.rank <= own.rank)
    }

    /// Returns whether both a host and [`ANY_HOST`] were claimed by a release that kept no record. The rules without a
    /// host then still receive the requests that match none of the host's paths.
    pub fn falls_back_to_any_host(&self, host: &str) -> bool {
        let is_unrecorded = |name| self.0.get(name).is_some_and(|found| found.rank == Rank::Unrecorded);
        is_unrecorded(host) && is_unrecorded(ANY_HOST)
    }

    /// Returns a message for each of the first hosts that an Ingress may not use.
    pub fn refusals(&self, ingress: &HostClaims) -> Vec<String> {
        // A wildcard certificate still serves the namespace's own hosts, so it is not reported.
        let tls_only = ingress.tls_hosts.keys().filter(|host| {
            !host.starts_with('*')
                && !ingress.hosts.contains_key(*host)
                && self.certificate_access(host, ingress) != Access::Allowed
        });
        let message = |host: &String| {
            let Access::Denied { owner } = self.access(host, &ingress.namespace) else {
                return None;
            };
            let subject = match host.as_str() {
                ANY_HOST => "requests for unnamed hosts belong".to_owned(),
                _ => format!("host {host:?} belongs"),
            };
            Some(format!(
                "{subject} to the namespace {owner}, so this Ingress does not get the requests: ask the owner to add {} \
                 to the annotation {SHARE_ANNOTATION} of its Ingress",
                ingress.namespace
            ))
        };
        let hosts = ingress.hosts.keys().chain(tls_only);
        hosts.filter_map(message).take(REPORTED_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Checks who may use `host`. Each claim is `NAMESPACE HOST REVISION [SHARED_WITH]`, where the revision `admin` is
    /// an assignment. `expected` has one letter for each of the namespaces a, b and c: owner, allowed or denied.
    #[track_caller]
    fn check(claims: &[&str], host: &str, expected: &str) {
        let (mut ingresses, mut assignments) = (Vec::new(), Vec::new());
        for claim in claims {
            let words: Vec<&str> = claim.split(' ').collect();
            let Ok(revision) = words[2].parse::<u64>() else {
                let metadata = json!({"name": words[0], "annotations": {ASSIGN_ANNOTATION: words[1]}});
                assignments.push(Assignment::read(&json!({"metadata": metadata})));
                continue;
            };
            let mut ingress = json!({
                "metadata": {"namespace": words[0], "annotations": {SHARE_ANNOTATION: words.get(3)}},
                "spec": {"rules": [{"host": Some(words[1]).filter(|host| *host != ANY_HOST)}]},
            });
            claims::write(&mut ingress, &[(words[1].to_owned(), revision)].into());
            ingresses.push(HostClaims::read(&ingress));
        }
        for _order in 0..2 {
            let owners = HostOwners::new(&Vec::from_iter(&ingresses), &Vec::from_iter(&assignments));
            let letters = ["a", "b", "c"].map(|namespace| match owners.access(host, namespace) {
                Access::Owner => 'O',
                Access::Allowed => 'A',
                Access::Denied { .. } => '-',
            });
            assert_eq!(String::from_iter(letters), expected, "{host} with {claims:?}");
            ingresses.reverse();
        }
    }

    #[test]
    fn the_first_claim_owns_a_host() {
        check(&[], "x.org", "AAA");
        check(&["a x.org 9", "b x.org 5"], "x.org", "-O-");
        check(&["a x.org 5", "b x.org 5"], "x.org", "O--");
        check(&["a * 5", "b * 6"], "*", "O--");
        check(&["a * 5", "b x.org 6"], "x.org", "-O-");
    }

    #[test]
    fn hosts_that_were_shared_before_claims_were_recorded_stay_shared() {
        check(&["a x.org 0", "b x.org 0", "c x.org 5"], "x.org", "OO-");
        check(&["a *.x.org 0", "b w.x.org 0", "c w.x.org 5"], "w.x.org", "-O-");
    }

    #[test]
    fn only_the_owner_can_share_a_host() {
        check(&["a x.org 5 b", "b x.org 6 c"], "x.org", "OA-");
        check(&["a x.org 5 *"], "x.org", "OAA");
        check(&["a x.org 5", "b x.org 6 *"], "x.org", "O--");
    }

    #[test]
    fn a_wildcard_owns_the_names_that_were_free_when_it_was_claimed() {
        check(&["a *.x.org 5", "b w.x.org 6"], "w.x.org", "O--");
        check(&["a *.x.org 7", "b w.x.org 6"], "w.x.org", "-O-");
        check(&["a *.x.org 5", "b v.w.x.org 6"], "v.w.x.org", "-O-");
        check(&["a *.x.org 5 *", "b w.x.org 6", "c w.x.org 7"], "w.x.org", "-O-");
        check(&["a *.x.org 5 c", "b w.x.org 6", "c w.x.org 7"], "w.x.org", "--O");
    }

    #[test]
    fn an_assignment_precedes_all_claims() {
        check(&["a x.org 0", "b y.org,X.org admin"], "x.org", "-O-");
        check(&["a x.org admin", "b x.org admin", "c x.org 1"], "x.org", "OO-");
        check(&["a *.x.org admin", "b w.x.org 0"], "w.x.org", "O--");
        check(&["a *.x.org admin", "b w.x.org admin"], "w.x.org", "-O-");
    }
}
