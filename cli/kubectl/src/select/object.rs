//! The objects that a command has selected, before and after they are fetched.

use std::sync::Arc;

use serde_json::Value;
use trierarch_session::Session;
use trierarch_session::discovery::Resource;
use trierarch_session::path_segment::Name;

use super::list::{ListFilter, items_of, list};

/// The object or objects that an argument refers to.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectSelection {
    /// One object.
    One {
        resource: Arc<Resource>,
        /// The object's namespace, or `None` if it is cluster-scoped.
        namespace: Option<String>,
        name: Name,
        /// The file that specified the object, if any.
        source: Option<String>,
    },
    /// All objects of a resource type that match the filter.
    All {
        /// The resource type.
        resource: Arc<Resource>,
        /// The namespace, or `None` for all namespaces.
        namespace: Option<String>,
    },
}

/// An object that a command acts on.
#[derive(Clone, Debug)]
pub struct FetchedObject {
    pub resource: Arc<Resource>,
    /// The object's namespace, or `None` if it is cluster-scoped.
    pub namespace: Option<String>,
    pub name: Name,
    /// The object as the server returned it or as its file has it. It is null if only the name is known.
    pub object: Value,
    /// The file that specified the object, if any.
    pub source: Option<String>,
}

impl FetchedObject {
    /// Wraps an object that the server has returned.
    ///
    /// # Errors
    /// Returns an error if the object has no valid name.
    pub fn new(resource: Arc<Resource>, object: Value) -> anyhow::Result<Self> {
        Ok(Self {
            resource,
            namespace: object["metadata"]["namespace"].as_str().map(str::to_owned),
            name: Name::of(&object)?,
            object,
            source: None,
        })
    }

    /// Returns the URL path of the collection that holds the object.
    pub fn collection_path(&self) -> String {
        self.resource.collection_path(self.namespace.as_deref())
    }

    /// Returns the object's URL path.
    pub fn path(&self) -> String {
        self.resource.object_path(self.namespace.as_deref(), &self.name)
    }

    /// Returns the object's display name, such as `deployment.apps/shop`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.resource.kind_name(), self.name)
    }
}

/// Fetches objects, and returns them together with the errors. A failure does not stop the remaining requests.
pub async fn fetch(
    session: &Session,
    wanted: Vec<ObjectSelection>,
    filter: &ListFilter,
) -> (Vec<FetchedObject>, Vec<anyhow::Error>) {
    let (mut found, mut failures) = (Vec::new(), Vec::new());
    for selection in wanted {
        match selection {
            ObjectSelection::One {
                resource,
                namespace,
                name,
                source,
            } => match session.get(&resource.object_path(namespace.as_deref(), &name)).await {
                Ok(object) => found.push(FetchedObject {
                    resource,
                    namespace,
                    name,
                    object,
                    source,
                }),
                Err(error) => failures.push(error),
            },
            ObjectSelection::All { resource, namespace } => {
                match list(
                    session,
                    &resource.collection_path(namespace.as_deref()),
                    filter,
                    None,
                    "",
                )
                .await
                {
                    Ok(mut list) => {
                        for object in items_of(&resource, &mut list) {
                            match FetchedObject::new(Arc::clone(&resource), object) {
                                Ok(object) => found.push(object),
                                Err(error) => failures.push(error),
                            }
                        }
                    }
                    Err(error) => failures.push(error),
                }
            }
        }
    }
    (found, failures)
}
