//! The data that has been read for one browser tab. Reading from it records what the page needs.

use std::cell::RefCell;
use std::sync::Arc;

use serde_json::{Value, json};
use trierarch_api::Reason;
use trierarch_history::{Changes, History, Target};
use trierarch_kubectl::{Discovery, Resource};
use trierarch_supervision::ComponentStatus;
use trierarch_why::{Report, Scope};

use super::collection::{Collection, Shape};
use super::object_id::ObjectId;
use super::pod::Pod;
use super::source::{Content, Missing, Source, collection_path, with_fields};
use super::usage::Sample;
use crate::lab::masters::Master;

pub type Loaded<T> = Result<T, Missing>;

#[derive(Default)]
pub struct Data {
    /// A page has at most a few dozen sources, so they are searched linearly.
    entries: Vec<Entry>,
    requested: RefCell<Vec<Source>>,
}

struct Entry {
    source: Source,
    content: Loaded<Content>,
    /// Why the content could not be refreshed.
    refresh_failure: Option<Missing>,
}

/// Reads a source and unwraps the variant of [`Content`] that it yields.
macro_rules! read {
    ($data:expr, $source:expr, $variant:ident) => {
        match $data.read($source)? {
            Content::$variant(content) => Ok(content),
            _ => unreachable!("a source always yields the same variant"),
        }
    };
}

impl Data {
    /// Stores the result of reading a source. The previous content survives an outage, but not a refusal.
    pub fn store(&mut self, source: &Source, result: Loaded<Content>) {
        let Some(entry) = self.entries.iter_mut().find(|entry| entry.source == *source) else {
            return self.entries.push(Entry {
                source: source.clone(),
                content: result,
                refresh_failure: None,
            });
        };
        let is_refusal = |failure: &Missing| {
            matches!(
                failure.reason(),
                Some(Reason::Unauthorized | Reason::Forbidden | Reason::NotFound)
            )
        };
        // These sources state that the cluster is healthy, which must not be shown once it is no longer known.
        let must_be_current = matches!(
            source,
            Source::Connection | Source::Masters | Source::Components(_) | Source::Diagnosis(_)
        );
        match result {
            Err(failure) if entry.content.is_ok() && !must_be_current && !is_refusal(&failure) => {
                entry.refresh_failure = Some(failure);
            }
            result => (entry.content, entry.refresh_failure) = (result, None),
        }
    }

    pub fn content_mut(&mut self, source: &Source) -> Option<&mut Content> {
        self.entries
            .iter_mut()
            .find(|entry| entry.source == *source)?
            .content
            .as_mut()
            .ok()
    }

    /// Returns whether a source that was read since the last [`Self::take_requested`] has no result yet.
    pub fn is_loading(&self) -> bool {
        self.requested
            .borrow()
            .iter()
            .any(|source| self.entries.iter().all(|entry| entry.source != *source))
    }

    /// Returns the sources that were read since the last call, and drops the content of all others.
    pub fn take_requested(&mut self) -> Vec<Source> {
        let requested = self.requested.take();
        self.entries.retain(|entry| requested.contains(&entry.source));
        requested
    }

    fn read(&self, source: Source) -> Loaded<&Content> {
        let entry = self.entries.iter().find(|entry| entry.source == source);
        let mut requested = self.requested.borrow_mut();
        if !requested.contains(&source) {
            requested.push(source);
        }
        entry.ok_or(Missing::Loading)?.content.as_ref().map_err(Clone::clone)
    }

    /// Returns why the page may be out of date.
    pub fn outage(&self) -> Option<Missing> {
        let connection = self.read(Source::Connection).err();
        connection.or_else(|| self.entries.iter().find_map(|entry| entry.refresh_failure.clone()))
    }

    fn collection(&self, path: &str, shape: Shape) -> Loaded<&Collection> {
        read!(self, Source::Watch(path.to_owned(), shape), Collection)
    }

    pub fn table(&self, path: &str) -> Loaded<&Collection> {
        self.collection(path, Shape::Table)
    }

    pub fn objects(&self, path: &str) -> Loaded<Vec<&Value>> {
        Ok(self.collection(path, Shape::Objects)?.objects.values().collect())
    }

    pub fn pods(&self, namespace: &str) -> Loaded<Vec<&Pod>> {
        Ok(self
            .collection(&collection_path("/api/v1", namespace, "pods"), Shape::Pods)?
            .pods
            .values()
            .collect())
    }

    /// Returns an object, or `None` if it does not exist.
    pub fn object(&self, id: &ObjectId) -> Loaded<Option<&Value>> {
        let path = with_fields(
            &id.resource.collection_path(Some(&id.namespace)),
            &[("metadata.name", &id.name)],
        );
        match self.objects(&path) {
            // A role may allow `get` without `list`.
            Err(failure) if failure.reason() == Some(Reason::Forbidden) => match self.json(&id.api_path()) {
                Err(failure) if failure.reason() == Some(Reason::NotFound) => Ok(None),
                object => object.map(Some),
            },
            objects => Ok(objects?
                .into_iter()
                .find(|object| object["metadata"]["name"] == id.name)),
        }
    }

    pub fn json(&self, path: &str) -> Loaded<&Value> {
        read!(self, Source::Poll(path.to_owned()), Json)
    }

    pub fn usage(&self, path: &str) -> Loaded<&[Sample]> {
        read!(self, Source::Usage(path.to_owned()), Usage)
    }

    fn review(&self, path: &'static str, body: Value) -> Loaded<&Value> {
        read!(self, Source::Review(path, body), Json)
    }

    pub fn user_name(&self) -> Option<&str> {
        let body = json!({"apiVersion": "authentication.k8s.io/v1", "kind": "SelfSubjectReview"});
        let review = self
            .review("/apis/authentication.k8s.io/v1/selfsubjectreviews", body)
            .ok()?;
        review["status"]["userInfo"]["username"].as_str()
    }

    /// Returns whether the server would authorize a request with these resource attributes.
    pub fn is_allowed(&self, attributes: &Value) -> Loaded<bool> {
        self.review_access(&json!({"resourceAttributes": attributes}))
    }

    /// Returns whether the server would authorize an experiment at this non-resource path.
    pub fn may_experiment(&self, path: &str) -> bool {
        self.review_access(&json!({"nonResourceAttributes": {"verb": "experiment", "path": path}})) == Ok(true)
    }

    fn review_access(&self, spec: &Value) -> Loaded<bool> {
        let body = json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": spec});
        Ok(self.review("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", body)?["status"]["allowed"] == true)
    }

    /// Returns whether to offer a control. The server still authorizes the request that the control sends.
    pub fn may(&self, verb: &str, id: &ObjectId, subresource: &str) -> bool {
        self.is_allowed(&json!({
            "verb": verb, "group": id.resource.group, "resource": id.resource.plural, "subresource": subresource,
            "namespace": id.namespace, "name": id.name,
        })) == Ok(true)
    }

    pub fn discovery(&self) -> Loaded<&Discovery> {
        read!(self, Source::Discovery, Discovery)
    }

    pub fn diagnosis(&self, scope: Scope) -> Loaded<&Report> {
        read!(self, Source::Diagnosis(scope), Diagnosis)
    }

    pub fn masters(&self) -> Loaded<&[Master]> {
        read!(self, Source::Masters, Masters)
    }

    pub fn components(&self, machine: &str) -> Loaded<&[ComponentStatus]> {
        read!(self, Source::Components(machine.to_owned()), Components)
    }

    pub fn images(&self) -> Loaded<&[String]> {
        read!(self, Source::Images, Images)
    }

    pub fn history(&self, id: &ObjectId, fingerprint: String) -> Loaded<&History> {
        read!(self, Source::History(id.clone(), fingerprint), History)
    }

    pub fn changes(&self, namespace: &str, minutes: Option<u16>) -> Loaded<&Changes> {
        read!(self, Source::Changes(namespace.to_owned(), minutes), Changes)
    }

    pub fn deleted(&self, resource: &Arc<Resource>, namespace: &str) -> Loaded<&[Target]> {
        read!(
            self,
            Source::Deleted(Arc::clone(resource), namespace.to_owned()),
            Deleted
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_images() -> Data {
        let mut data = Data::default();
        data.store(&Source::Connection, Ok(Content::Json(Value::Null)));
        data.store(&Source::Images, Ok(Content::Images(Vec::new())));
        data
    }

    #[test]
    fn content_is_dropped_when_the_page_stops_reading_it() {
        let mut data = with_images();
        assert!(data.images().is_ok());
        assert_eq!(data.take_requested(), [Source::Images]);
        assert_eq!(data.take_requested(), []);
        assert_eq!(data.images(), Err(Missing::Loading));
    }

    #[test]
    fn content_survives_an_outage_but_not_a_refusal() {
        let mut data = with_images();
        data.store(&Source::Images, Err(Missing::Failed(None, "unreachable".into())));
        assert!(data.images().is_ok() && data.outage().is_some());
        data.store(
            &Source::Images,
            Err(Missing::Failed(Some(Reason::Forbidden), "forbidden".into())),
        );
        assert!(data.images().is_err() && data.outage().is_none());
    }
}
