//! Resolves a command's arguments to objects: `TYPE`, `TYPE NAME...`, `TYPE/NAME...`, comma-separated types, categories
//! and files, with selectors.

use std::sync::Arc;

use anyhow::{anyhow, bail};
use serde_json::Value;
use trierarch_api::Reason;

use super::discovery::{Discovery, Resource, escape};
use super::errors::{self, Plain};
use super::manifest::Loaded;
use super::session::Session;

/// The number of objects in one page of a list.
pub const DEFAULT_PAGE_SIZE: u32 = 500;

/// The options that filter and paginate a list.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    /// The label selector (`-l`).
    pub labels: Option<String>,
    /// The field selector (`--field-selector`).
    pub fields: Option<String>,
    /// Whether to list in all namespaces (`-A`).
    pub all_namespaces: bool,
    /// Whether a type without a name selects all its objects (`--all`).
    pub all: bool,
    /// The page size. 0 disables pagination.
    pub chunk: u32,
}

/// The object or objects that an argument refers to.
#[derive(Clone, Debug, PartialEq)]
pub enum ObjectSelection {
    /// One object.
    One {
        resource: Arc<Resource>,
        /// The object's namespace, or `None` if it is cluster-scoped.
        namespace: Option<String>,
        name: String,
        /// The object as loaded from a file, if it came from one.
        given: Option<Loaded>,
    },
    /// All objects of a resource type that match the filter.
    All {
        /// The resource type.
        resource: Arc<Resource>,
        /// The namespace, or `None` for all namespaces.
        namespace: Option<String>,
    },
}

/// An object that was fetched from the server.
#[derive(Clone, Debug)]
pub struct FetchedObject {
    pub resource: Arc<Resource>,
    /// The object's namespace, or `None` if it is cluster-scoped.
    pub namespace: Option<String>,
    pub name: String,
    /// The object as the server returned it.
    pub object: Value,
    /// The file that specified the object, if any.
    pub source: Option<String>,
}

impl FetchedObject {
    /// Returns the object's URL path.
    pub fn path(&self) -> String {
        self.resource.path(self.namespace.as_deref(), &self.name)
    }

    /// Returns the object's display name, such as `deployment.apps/shop`.
    pub fn title(&self) -> String {
        format!("{}/{}", self.resource.kind_name(), self.name)
    }
}

/// The real kubectl's error message for a command without resources.
pub const NO_RESOURCES_MESSAGE: &str = "You must provide one or more resources by argument or filename.\n\
Example resource specifications include:\n   '-f rsrc.yaml'\n   '--filename=rsrc.json'\n   '<resource> <name>'\n   '<resource>'";

/// Resolves resource arguments to the objects that they refer to.
///
/// # Errors
/// Returns an error, worded as in kubectl, if the arguments conflict or a resource type does not exist.
pub fn from_arguments(
    discovery: &Discovery,
    args: &[String],
    namespace: &str,
    filter: &ListFilter,
) -> anyhow::Result<Vec<ObjectSelection>> {
    let has_selector = filter.labels.is_some() || filter.fields.is_some() || filter.all;
    let namespace_for =
        |resource: &Resource| (resource.namespaced && !filter.all_namespaces).then(|| namespace.to_owned());
    let select_one = |resource: Arc<Resource>, name: &str| -> anyhow::Result<ObjectSelection> {
        if filter.all_namespaces && resource.namespaced {
            bail!("a resource cannot be retrieved by name across all namespaces");
        }
        Ok(ObjectSelection::One {
            namespace: namespace_for(&resource),
            resource,
            name: name.to_owned(),
            given: None,
        })
    };
    if args.iter().any(|arg| arg.contains('/')) {
        let mut wanted = Vec::new();
        for arg in args {
            let Some((kind, name)) = arg.split_once('/') else {
                bail!(
                    "there is no need to specify a resource type as a separate argument when passing arguments in resource/name form (e.g. 'kubectl get resource/<resource_name>' instead of 'kubectl get resource resource/<resource_name>'"
                );
            };
            if kind.is_empty() || name.is_empty() || name.contains('/') {
                bail!("arguments in resource/name form must have a single resource and name");
            }
            if has_selector {
                return Err(Plain("error: name cannot be provided when a selector is specified".to_owned()).into());
            }
            wanted.push(select_one(discovery.resource(kind)?, name)?);
        }
        return Ok(wanted);
    }
    let Some((types, names)) = args.split_first() else {
        bail!("{NO_RESOURCES_MESSAGE}")
    };
    let mut resources = Vec::new();
    for word in types.split(',').filter(|word| !word.is_empty()) {
        resources.extend(discovery.category_or_resource(word)?);
    }
    if names.is_empty() {
        return Ok(resources
            .into_iter()
            .map(|resource| ObjectSelection::All {
                namespace: namespace_for(&resource),
                resource,
            })
            .collect());
    }
    if has_selector {
        bail!("name cannot be provided when a selector is specified");
    }
    let mut wanted = Vec::new();
    for resource in resources {
        for name in names {
            wanted.push(select_one(Arc::clone(&resource), name)?);
        }
    }
    Ok(wanted)
}

/// Resolves the resource type and namespace of objects that were loaded from files.
///
/// # Errors
/// Returns an error if a kind does not exist, or if `-n` conflicts with an object's namespace.
pub fn from_files(
    discovery: &Discovery,
    loaded: Vec<Loaded>,
    session: &Session,
) -> anyhow::Result<Vec<ObjectSelection>> {
    let mut wanted = Vec::new();
    let mut failures = Vec::new();
    for mut manifest in loaded {
        match resolve_object(discovery, &mut manifest, &session.namespace, session.namespace_given) {
            Ok((resource, namespace)) => {
                let name = manifest.object["metadata"]["name"]
                    .as_str()
                    .unwrap_or_default()
                    .to_owned();
                wanted.push(ObjectSelection::One {
                    resource,
                    namespace,
                    name,
                    given: Some(manifest),
                });
            }
            Err(error) => failures.push(error),
        }
    }
    errors::aggregate(failures)?;
    Ok(wanted)
}

/// Returns the resource type and namespace of an object from a file. Sets the object's namespace if it has none.
///
/// # Errors
/// Returns an error if the kind does not exist, or if `-n` conflicts with the object's namespace.
pub fn resolve_object(
    discovery: &Discovery,
    manifest: &mut Loaded,
    namespace: &str,
    namespace_given: bool,
) -> anyhow::Result<(Arc<Resource>, Option<String>)> {
    let text = |field: &str| manifest.object[field].as_str().unwrap_or_default().to_owned();
    let (api_version, kind) = (text("apiVersion"), text("kind"));
    let meta = |field: &str| {
        manifest.object["metadata"][field]
            .as_str()
            .unwrap_or_default()
            .to_owned()
    };
    let object_namespace = meta("namespace");
    let Some(resource) = discovery.by_kind(&api_version, &kind) else {
        return Err(anyhow!(
            "resource mapping not found for name: {:?} namespace: {object_namespace:?} from {:?}: no matches for kind {kind:?} in version {api_version:?}\nensure CRDs are installed first",
            meta("name"),
            manifest.source
        ));
    };
    if !resource.namespaced {
        return Ok((resource, None));
    }
    if object_namespace.is_empty() {
        manifest.object["metadata"]["namespace"] = Value::String(namespace.to_owned());
        return Ok((resource, Some(namespace.to_owned())));
    }
    if namespace_given && object_namespace != namespace {
        bail!(
            "the namespace from the provided object {object_namespace:?} does not match the namespace {namespace:?}. You must pass '--namespace={object_namespace}' to perform this operation."
        );
    }
    Ok((resource, Some(object_namespace)))
}

/// Builds the query string of a list request.
pub fn query(filter: &ListFilter, limit: u32, token: &str) -> String {
    let mut parts = Vec::new();
    for (name, value) in [("labelSelector", &filter.labels), ("fieldSelector", &filter.fields)] {
        if let Some(value) = value.as_deref().filter(|value| !value.is_empty()) {
            parts.push(format!("{name}={}", escape(value)));
        }
    }
    if limit > 0 {
        parts.push(format!("limit={limit}"));
    }
    if !token.is_empty() {
        parts.push(format!("continue={}", escape(token)));
    }
    if parts.is_empty() {
        String::new()
    } else {
        format!("?{}", parts.join("&"))
    }
}

/// Fetches all pages of a list and merges them into one list object.
///
/// # Errors
/// Returns an error if the request for a page fails.
pub async fn list(
    session: &Session,
    path: &str,
    filter: &ListFilter,
    accept: Option<&str>,
    extra_query: &str,
) -> anyhow::Result<Value> {
    let mut merged: Option<Value> = None;
    let mut token = String::new();
    loop {
        let mut url = format!("{path}{}", query(filter, filter.chunk, &token));
        if !extra_query.is_empty() {
            url.push(if url.contains('?') { '&' } else { '?' });
            url.push_str(extra_query);
        }
        let request = trierarch_client::Request {
            accept: accept.map(str::to_owned),
            ..trierarch_client::Request::get(url)
        };
        let mut page = match session.json(request).await {
            // The continue token has expired, so start again without pagination.
            Err(error) if errors::has_reason(&error, Reason::Expired) && !token.is_empty() => {
                let unpaginated = ListFilter {
                    chunk: 0,
                    ..filter.clone()
                };
                return Box::pin(list(session, path, &unpaginated, accept, extra_query)).await;
            }
            outcome => outcome?,
        };
        token = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
        match &mut merged {
            None => merged = Some(page),
            Some(merged) => {
                for part in ["items", "rows"] {
                    if let (Some(all), Some(new)) = (merged[part].as_array_mut(), page[part].as_array_mut()) {
                        all.append(new);
                    }
                }
            }
        }
        if token.is_empty() {
            return Ok(merged.unwrap_or_default());
        }
    }
}

/// Adds the resource type and selectors to the error of a failed list request.
pub fn list_failure(resource: &Resource, filter: &ListFilter, error: anyhow::Error) -> anyhow::Error {
    let mut api_error = match error.downcast::<trierarch_client::Error>() {
        Ok(trierarch_client::Error::Api(refused)) => refused,
        Ok(other) => return other.into(),
        Err(other) => return other,
    };
    let title = format!("{}/{}, Resource={}", resource.group, resource.version, resource.plural);
    let (labels, fields) = (
        filter.labels.as_deref().unwrap_or_default(),
        filter.fields.as_deref().unwrap_or_default(),
    );
    if api_error.reason == Reason::BadRequest || api_error.reason == Reason::NotFound {
        api_error.message = if labels.is_empty() && fields.is_empty() {
            format!("Unable to list {title:?}: {}", api_error.message)
        } else {
            format!(
                "Unable to find {title:?} that match label selector {labels:?}, field selector {fields:?}: {}",
                api_error.message
            )
        };
    }
    trierarch_client::Error::Api(api_error).into()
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
                given,
            } => {
                let source = given.map(|given| given.source);
                match session.get(&resource.path(namespace.as_deref(), &name)).await {
                    Ok(object) => found.push(FetchedObject {
                        resource,
                        namespace,
                        name,
                        object,
                        source,
                    }),
                    Err(error) => failures.push(error),
                }
            }
            ObjectSelection::All { resource, namespace } => {
                match list(session, &resource.path(namespace.as_deref(), ""), filter, None, "").await {
                    Ok(mut list) => {
                        for object in items_of(&resource, &mut list) {
                            let meta = |field: &str| object["metadata"][field].as_str().map(str::to_owned);
                            found.push(FetchedObject {
                                namespace: meta("namespace"),
                                name: meta("name").unwrap_or_default(),
                                resource: Arc::clone(&resource),
                                object,
                                source: None,
                            });
                        }
                    }
                    Err(error) => failures.push(error),
                }
            }
        }
    }
    (found, failures)
}

/// Takes the items out of a list, and sets the `apiVersion` and `kind` that list items omit.
pub fn items_of(resource: &Resource, list: &mut Value) -> Vec<Value> {
    let mut items = list["items"].as_array_mut().map(std::mem::take).unwrap_or_default();
    for item in &mut items {
        if item["kind"].is_null()
            && let Some(map) = item.as_object_mut()
        {
            map.insert("apiVersion".to_owned(), Value::String(resource.api_version()));
            map.insert("kind".to_owned(), Value::String(resource.kind.clone()));
        }
    }
    items
}

/// Fetches the objects that the arguments or files specify. Failed requests are returned next to the objects.
///
/// # Errors
/// Returns an error if discovery fails, or if the arguments or files are invalid.
pub async fn find(
    session: &Session,
    args: &[String],
    file_args: &super::manifest::FileArgs,
    filter: &ListFilter,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    let discovery = session.discovery().await?;
    let mut wanted = if file_args.is_empty() {
        Vec::new()
    } else {
        from_files(&discovery, file_args.load()?, session)?
    };
    if !args.is_empty() {
        if !wanted.is_empty() {
            bail!("when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well");
        }
        wanted = from_arguments(&discovery, args, &session.namespace, filter)?;
        // Commands that modify objects require a name or a selector.
        let has_selector = filter.all || filter.labels.is_some() || filter.fields.is_some();
        if !has_selector && wanted.iter().any(|one| matches!(one, ObjectSelection::All { .. })) {
            bail!("resource(s) were provided, but no name was specified");
        }
    } else if file_args.is_empty() {
        bail!("{NO_RESOURCES_MESSAGE}");
    }
    Ok(fetch(session, wanted, filter).await)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::super::discovery::tests::sample_discovery;
    use super::*;

    fn resolved_paths(args: &[&str], filter: &ListFilter) -> anyhow::Result<Vec<String>> {
        let args: Vec<String> = args.iter().map(|arg| (*arg).to_owned()).collect();
        Ok(from_arguments(&sample_discovery(), &args, "shop", filter)?
            .into_iter()
            .map(|wanted| match wanted {
                ObjectSelection::One {
                    resource,
                    namespace,
                    name,
                    ..
                } => resource.path(namespace.as_deref(), &name),
                ObjectSelection::All { resource, namespace } => resource.path(namespace.as_deref(), ""),
            })
            .collect())
    }

    #[test]
    fn arguments_resolve_to_paths() {
        let none = ListFilter::default();
        assert_eq!(
            resolved_paths(&["po", "a", "b"], &none).expect("fine"),
            ["/api/v1/namespaces/shop/pods/a", "/api/v1/namespaces/shop/pods/b"]
        );
        assert_eq!(
            resolved_paths(&["po/a", "deploy/b"], &none).expect("fine"),
            [
                "/api/v1/namespaces/shop/pods/a",
                "/apis/apps/v1/namespaces/shop/deployments/b"
            ]
        );
        assert_eq!(
            resolved_paths(&["po,svc"], &none).expect("fine"),
            ["/api/v1/namespaces/shop/pods", "/api/v1/namespaces/shop/services"]
        );
        assert_eq!(
            resolved_paths(
                &["all"],
                &ListFilter {
                    all_namespaces: true,
                    ..none.clone()
                }
            )
            .expect("fine"),
            ["/api/v1/pods", "/api/v1/services", "/apis/apps/v1/deployments"]
        );
        assert_eq!(
            resolved_paths(&["ns", "x"], &none).expect("fine"),
            ["/api/v1/namespaces/x"]
        );
    }

    #[test]
    fn conflicting_arguments_are_errors() {
        let labels = ListFilter {
            labels: Some("a=b".to_owned()),
            ..ListFilter::default()
        };
        assert!(
            resolved_paths(&["po", "a"], &labels)
                .expect_err("both")
                .to_string()
                .contains("name cannot be provided when a selector is specified")
        );
        assert!(
            resolved_paths(&["po", "po/a"], &ListFilter::default()).is_err()
                && resolved_paths(&["po/"], &ListFilter::default()).is_err()
        );
        let all_namespaces_filter = ListFilter {
            all_namespaces: true,
            ..ListFilter::default()
        };
        assert!(
            resolved_paths(&["po", "a"], &all_namespaces_filter)
                .expect_err("where")
                .to_string()
                .contains("across all namespaces")
        );
        assert!(
            resolved_paths(&[], &ListFilter::default())
                .expect_err("nothing")
                .to_string()
                .starts_with("You must provide one or more resources")
        );
    }

    #[test]
    fn objects_of_files_get_their_namespace() {
        let mut pod = Loaded {
            object: json!({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "x"}}),
            source: "f".to_owned(),
        };
        let (_, namespace) = resolve_object(&sample_discovery(), &mut pod, "shop", true).expect("the kind exists");
        assert_eq!(
            (namespace.as_deref(), &pod.object["metadata"]["namespace"]),
            (Some("shop"), &json!("shop"))
        );
        pod.object["metadata"]["namespace"] = json!("other");
        let error = resolve_object(&sample_discovery(), &mut pod, "shop", true)
            .expect_err("they differ")
            .to_string();
        assert!(
            error
                .starts_with("the namespace from the provided object \"other\" does not match the namespace \"shop\"."),
            "{error}"
        );
        pod.object["kind"] = json!("Nope");
        let error = resolve_object(&sample_discovery(), &mut pod, "shop", false)
            .expect_err("no such kind")
            .to_string();
        assert!(
            error.ends_with("no matches for kind \"Nope\" in version \"v1\"\nensure CRDs are installed first"),
            "{error}"
        );
    }

    #[test]
    fn queries_are_escaped() {
        let filter = ListFilter {
            labels: Some("a in (b,c)".to_owned()),
            fields: Some("x=y".to_owned()),
            ..ListFilter::default()
        };
        assert_eq!(
            query(&filter, 5, "t=="),
            "?labelSelector=a%20in%20%28b%2Cc%29&fieldSelector=x%3Dy&limit=5&continue=t%3D%3D"
        );
        assert_eq!(query(&ListFilter::default(), 0, ""), "");
    }
}
