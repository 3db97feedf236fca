//! How checks read a snapshot. The view records what they wanted but could not get.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::{BTreeMap, BTreeSet, HashMap};

use jiff::Timestamp;
use serde::Deserialize as _;
use serde_json::Value;
use trierarch_api::LabelSelector;
use trierarch_api::diagnostics::{self, PodDiagnostics};
use trierarch_api::json::{or, str_field};

use crate::finding::{ObjectRef, Scope};
use crate::snapshot::collection::Collection;
use crate::snapshot::contents::Contents;
use crate::snapshot::item::Item;
use crate::snapshot::{Failure, Query, Response, Snapshot, kinds};
use crate::text;

/// The maximum number of suspects that are examined. One examination may look at all nodes or pods.
const SUSPECTS_MAX: usize = 500;
/// The maximum length of a chain of owners. Owner references can form a cycle.
const OWNERS_MAX: usize = 4;

/// Maps the UID of an Ingress to the hosts that it may not use, each with the namespace that owns it.
pub(crate) type DeniedHosts = HashMap<String, Vec<(String, String)>>;

pub(crate) struct View<'a> {
    pub snapshot: &'a Snapshot,
    pub scope: &'a Scope,
    pub now: Timestamp,
    pub wanted: RefCell<BTreeSet<Query>>,
    /// What could not be read, by reason.
    pub unchecked: RefCell<BTreeMap<String, BTreeSet<String>>>,
    pub progress: RefCell<BTreeMap<ObjectRef, String>>,
    /// Computed once, because it depends on all Ingresses.
    pub denied_hosts: OnceCell<Option<DeniedHosts>>,
    suspects: Cell<usize>,
}

pub(crate) enum Lookup<T> {
    Found(T),
    Missing,
    Unknown,
}

#[derive(Clone, Copy)]
pub(crate) struct Event<'a> {
    pub message: &'a str,
    /// The time of the last occurrence. The API writes times so that they can be compared as text.
    pub time: &'a str,
    pub container: &'a str,
}

impl<T> Lookup<T> {
    pub(crate) fn found(self) -> Option<T> {
        match self {
            Self::Found(found) => Some(found),
            _ => None,
        }
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }
}

impl<'a> View<'a> {
    pub(crate) fn new(snapshot: &'a Snapshot, scope: &'a Scope, now: Timestamp) -> Self {
        let (wanted, unchecked, progress, denied_hosts, suspects) = Default::default();
        Self {
            snapshot,
            scope,
            now,
            wanted,
            unchecked,
            progress,
            denied_hosts,
            suspects,
        }
    }

    /// Returns the response to a query. `what` names it in the report if it is unknown.
    fn response(&self, query: Query, what: &str) -> Lookup<&'a Response> {
        match self.snapshot.responses.get(&query) {
            Some(Ok(response)) => return Lookup::Found(response),
            Some(Err(Failure::NotFound)) if !matches!(query, Query::List(..)) => return Lookup::Missing,
            Some(Err(failure)) => self.skip(what, &failure.to_string()),
            None => {
                self.skip(what, "not all were read; name a namespace or an object");
                self.wanted.borrow_mut().insert(query);
            }
        }
        Lookup::Unknown
    }

    /// Returns the response to a query that only adds to a finding. The report does not mention it if it is unknown.
    pub(crate) fn optional(&self, query: Query) -> Option<&'a Response> {
        let response = self.snapshot.responses.get(&query);
        if response.is_none() {
            self.wanted.borrow_mut().insert(query);
        }
        response?.as_ref().ok()
    }

    /// Like [`View::optional`], but returns the JSON document, or null.
    pub(crate) fn optional_json(&self, query: Query) -> &'a Value {
        match self.optional(query) {
            Some(Response::Json(json)) => json,
            _ => &Value::Null,
        }
    }

    pub(crate) fn skip(&self, what: &str, reason: &str) {
        self.unchecked
            .borrow_mut()
            .entry(reason.to_owned())
            .or_default()
            .insert(what.to_owned());
    }

    /// Notes that an object is not ready yet but shows no sign of failure. The first note is kept.
    pub(crate) fn in_progress(&self, item: &Item, state: &str) {
        self.progress
            .borrow_mut()
            .entry(item.reference())
            .or_insert_with(|| state.to_owned());
    }

    /// Counts a suspect, and returns `None` if there have been too many.
    pub(crate) fn admit_suspect(&self) -> Option<()> {
        if self.suspects.replace(self.suspects.get() + 1) < SUSPECTS_MAX {
            return Some(());
        }
        self.skip(
            "further objects that are not ready",
            "too many; name a namespace or an object",
        );
        None
    }

    /// Returns whether the user asked about this very object.
    pub(crate) fn is_named(&self, item: &Item) -> bool {
        matches!(self.scope, Scope::Object(object) if object.name == item.name && *object == item.reference())
    }

    /// Returns the seconds since a time, or 0 if there is no time.
    pub(crate) fn age(&self, time: &str) -> i64 {
        time.parse()
            .map_or(0, |time: Timestamp| self.now.as_second() - time.as_second())
    }

    /// Returns the time that has passed in kubectl's notation, such as `5m3s`.
    pub(crate) fn since(&self, time: &str) -> String {
        trierarch_api::kinds::age::since(time, self.now)
    }

    fn list_query(&self, kind: &'static str, namespace: &str) -> Query {
        let is_cluster_wide = self.scope.namespace().is_none() && !kinds::holds_data(kind);
        Query::List(kind, if is_cluster_wide { "" } else { namespace }.to_owned())
    }

    /// Like [`View::optional`], but returns a list that includes the objects of the namespace.
    pub(crate) fn optional_list(&self, kind: &'static str, namespace: &str) -> Option<&'a Collection> {
        match self.optional(self.list_query(kind, namespace))? {
            Response::List(collection) => Some(collection),
            _ => None,
        }
    }

    fn collection(&self, kind: &'static str, namespace: &str) -> Option<&'a Collection> {
        match self.response(self.list_query(kind, namespace), kinds::plural(kind)) {
            Lookup::Found(Response::List(collection)) => Some(collection),
            _ => None,
        }
    }

    /// Returns the objects of a kind, or `None` if they are unknown.
    pub(crate) fn list(&self, kind: &'static str, namespace: &str) -> Option<&'a [Item]> {
        Some(self.collection(kind, namespace)?.within(namespace))
    }

    /// Iterates over the known objects of a kind.
    pub(crate) fn each(&self, kind: &'static str, namespace: &str) -> std::slice::Iter<'a, Item> {
        self.list(kind, namespace).unwrap_or_default().iter()
    }

    pub(crate) fn get(&self, kind: &'static str, namespace: &str, name: &str) -> Lookup<&'a Item> {
        match self.collection(kind, namespace) {
            Some(collection) => collection.get(namespace, name).map_or(Lookup::Missing, Lookup::Found),
            None => Lookup::Unknown,
        }
    }

    /// Returns the name of the object that was probably meant.
    pub(crate) fn nearest(&self, kind: &'static str, namespace: &str, name: &str) -> Option<&'a str> {
        text::nearest(name, self.each(kind, namespace).map(|item| item.name.as_str()))
    }

    pub(crate) fn children(&self, kind: &'static str, owner: &Item) -> Vec<&'a Item> {
        self.collection(kind, &owner.namespace)
            .map(|all| all.owned_by(owner))
            .unwrap_or_default()
    }

    /// Returns the active pods that match a selector, or `None` if pods are unknown.
    pub(crate) fn select_pods(&self, namespace: &str, selector: &LabelSelector) -> Option<Vec<&'a Item>> {
        let mut pods = self.collection("Pod", namespace)?.select(namespace, selector);
        pods.retain(|pod| pod.is_active());
        Some(pods)
    }

    /// Returns the workload that controls an object.
    pub(crate) fn owner(&self, item: &Item) -> Option<&'a Item> {
        let owner = item.owner.as_ref()?;
        let kind = kinds::WORKLOADS.into_iter().find(|kind| *kind == owner.kind)?;
        self.get(kind, &item.namespace, &owner.name)
            .found()
            .filter(|found| found.uid == owner.uid)
    }

    /// Returns an object's owners, the topmost first, and then the object.
    pub(crate) fn lineage(&self, item: &'a Item) -> Vec<&'a Item> {
        let mut lineage: Vec<_> = std::iter::successors(Some(item), |item| self.owner(item))
            .take(OWNERS_MAX)
            .collect();
        lineage.reverse();
        lineage
    }

    /// Returns the topmost owner of an object, or the object if it has none.
    pub(crate) fn workload(&self, item: &'a Item) -> &'a Item {
        self.lineage(item)[0]
    }

    /// Returns a workload with the ReplicaSets, Jobs and pods below it.
    pub(crate) fn family(&self, item: &'a Item) -> Vec<&'a Item> {
        let children = match item.kind {
            "Deployment" => self.children("ReplicaSet", item),
            "CronJob" => self.children("Job", item),
            kind if kinds::WORKLOADS.contains(&kind) => self.children("Pod", item),
            _ => Vec::new(),
        };
        std::iter::once(item)
            .chain(children.into_iter().flat_map(|child| self.family(child)))
            .collect()
    }

    pub(crate) fn pods_of(&self, workload: &'a Item) -> Vec<&'a Item> {
        self.family(workload)
            .into_iter()
            .filter(|item| item.kind == "Pod")
            .collect()
    }

    /// Returns an object's events with a reason, the latest first.
    pub(crate) fn events(&self, item: &Item, reason: &str) -> std::vec::IntoIter<Event<'a>> {
        let kind = if reason == "Killing" {
            kinds::KILLINGS
        } else {
            kinds::WARNINGS
        };
        let mut events = Vec::new();
        for event in self
            .children(kind, item)
            .into_iter()
            .filter(|event| event.json()["reason"] == reason)
        {
            let json = event.json();
            events.push(Event {
                message: str_field(json, "message"),
                time: or(str_field(json, "lastTimestamp"), &event.created),
                container: text::between(str_field(&json["involvedObject"], "fieldPath"), "{", "}").unwrap_or_default(),
            });
        }
        events.sort_by_key(|event| event.time);
        events.reverse();
        events.into_iter()
    }

    /// Returns the response to a query for text, JSON or metadata.
    pub(crate) fn document(&self, query: Query, what: &str) -> Lookup<&'a Value> {
        match self.response(query, what) {
            Lookup::Found(Response::Json(json)) => Lookup::Found(json),
            Lookup::Missing => Lookup::Missing,
            _ => Lookup::Unknown,
        }
    }

    /// Returns a Namespace. Its users may read it even if they may not list namespaces.
    pub(crate) fn namespace(&self, name: &str) -> Lookup<&'a Value> {
        self.document(Query::Json(format!("/api/v1/namespaces/{name}")), "namespaces")
    }

    pub(crate) fn contents(&self, kind: &'static str, namespace: &str, name: &str) -> Lookup<&'a Contents> {
        if !text::is_name(name) {
            return Lookup::Missing;
        }
        match self.response(
            Query::Contents(format!("{}/{name}", kinds::path(kind, namespace))),
            kinds::plural(kind),
        ) {
            Lookup::Found(Response::Contents(contents)) => Lookup::Found(contents),
            Lookup::Missing => Lookup::Missing,
            _ => Lookup::Unknown,
        }
    }

    /// Returns a topic of a pod's diagnostics. It is empty if it is unknown, so it proves only what it contains.
    pub(crate) fn observed<T: serde::de::DeserializeOwned + Default>(&self, pod: &Item, topic: &str) -> T {
        let query = Query::Json(diagnostics::topic_path(&pod.namespace, &pod.name, topic));
        let json = self.document(query, "the diagnostics of pods").found();
        json.and_then(|json| T::deserialize(json).ok()).unwrap_or_default()
    }

    /// Returns what the pod's node knows about its sockets and probes.
    pub(crate) fn diagnostics(&self, pod: &Item) -> PodDiagnostics {
        PodDiagnostics::deserialize(self.diagnostics_json(pod)).unwrap_or_default()
    }

    pub(crate) fn diagnostics_json(&self, pod: &Item) -> &'a Value {
        // A pod of `up --simulate` has no sockets.
        if pod.status()["reason"] == "Simulated" {
            return &Value::Null;
        }

        let path = diagnostics::path(&pod.namespace, &pod.name);
        let query = if pod.is_ready {
            Query::Sockets(path)
        } else {
            Query::Json(path)
        };
        let json = self.document(query, "the open ports of pods").found();
        json.unwrap_or(&Value::Null)
    }
}
