//! Fetches the objects that a description mentions.

use serde_json::Value;
use trierarch_api::json::items;
use trierarch_session::{Session, escape};

use super::network::ingress::{self, Backend, Backends};
use super::parts::about;
use crate::select::{self, FetchedObject, ListFilter, Selector};
use crate::{errors, pods};

/// Reads the objects that are related to `found`.
pub(super) struct Related<'a> {
    pub(super) session: &'a Session,
    pub(super) found: &'a FetchedObject,
    /// The page size of lists.
    pub(super) chunk: u32,
}

impl Related<'_> {
    /// Returns the path of a collection in the object's namespace, or in all namespaces if it has none.
    pub(super) fn path(&self, api: &str, plural: &str) -> String {
        match &self.found.namespace {
            Some(namespace) => format!("{api}/namespaces/{}/{plural}", escape(namespace)),
            None => format!("{api}/{plural}"),
        }
    }

    pub(super) async fn get(&self, api: &str, plural: &str, name: &str) -> anyhow::Result<Value> {
        let path = format!("{}/{}", self.path(api, plural), escape(name));
        Box::pin(self.session.get(&path)).await
    }

    /// Lists a collection. Either selector may be empty.
    pub(super) async fn list(&self, path: &str, labels: &str, fields: &str) -> anyhow::Result<Value> {
        let filter = ListFilter {
            labels: Selector::labels(labels),
            fields: Selector::fields(fields),
            chunk: self.chunk,
            ..ListFilter::default()
        };
        Box::pin(select::list(self.session, path, &filter, None, "")).await
    }

    /// Returns the members of a collection that the object selects and controls.
    pub(super) async fn owned(&self, api: &str, plural: &str) -> anyhow::Result<Vec<Value>> {
        let Some(selector) = pods::selector_of(&self.found.object) else {
            return Ok(Vec::new());
        };
        let list = self.list(&self.path(api, plural), &selector, "").await?;

        let uid = &self.found.object["metadata"]["uid"];
        let is_owned = |item: &&Value| {
            items(&item["metadata"], "ownerReferences").any(|owner| owner["uid"] == *uid && owner["controller"] == true)
        };
        Ok(items(&list, "items").filter(is_owned).cloned().collect())
    }

    pub(super) async fn endpoint_slices(&self, service: &str) -> anyhow::Result<Value> {
        let path = self.path("/apis/discovery.k8s.io/v1", "endpointslices");
        self.list(&path, &format!("kubernetes.io/service-name={service}"), "")
            .await
    }

    /// Reads each Service of an Ingress once.
    pub(super) async fn backends(&self) -> Backends {
        let mut backends = Backends::new();
        for name in ingress::service_names(&self.found.object) {
            let backend = self
                .backend(name)
                .await
                .map_err(|error| match errors::as_api_error(&error) {
                    Some(refused) => refused.message.clone(),
                    None => error.to_string(),
                });
            backends.insert(name.to_owned(), backend);
        }
        backends
    }

    async fn backend(&self, name: &str) -> anyhow::Result<Backend> {
        let slices = self.endpoint_slices(name).await?;
        let service = self.get("/api/v1", "services", name).await?;
        Ok(Backend { service, slices })
    }

    pub(super) async fn events(&self) -> anyhow::Result<Value> {
        let metadata = &self.found.object["metadata"];
        // The events of a static pod have the UID that its node chose.
        let static_uid = metadata["annotations"]["kubernetes.io/config.mirror"].as_str();

        let mut terms = vec![about("name", &self.found.name)];
        if let Some(namespace) = &self.found.namespace {
            terms.push(about("namespace", namespace));
        }
        if self.found.resource.kind == "Node" {
            // The events that a node reports use its name as the UID.
            terms.push(about("kind", "Node"));
        } else if let Some(uid) = static_uid.or(metadata["uid"].as_str()) {
            terms.push(about("uid", uid));
        }

        self.list(&self.path("/api/v1", "events"), "", &terms.join(",")).await
    }
}
