//! Lists the objects of a collection, with selectors and in pages.

use anyhow::ensure;
use serde_json::Value;
use trierarch_api::Reason;
use trierarch_session::discovery::Resource;
use trierarch_session::{Session, escape};

use super::selector::Selector;
use crate::errors;

/// The number of objects in one page of a list.
pub const DEFAULT_PAGE_SIZE: u32 = 500;

/// The options that filter and paginate a list.
#[derive(Clone, Debug, Default)]
pub struct ListFilter {
    /// The label selector (`-l`).
    pub labels: Option<Selector>,
    /// The field selector (`--field-selector`).
    pub fields: Option<Selector>,
    /// Whether to list in all namespaces (`-A`).
    pub all_namespaces: bool,
    /// Whether a type without a name selects all its objects (`--all`).
    pub all: bool,
    /// The page size. 0 disables pagination.
    pub chunk: u32,
}

impl ListFilter {
    /// Returns whether a selector or `--all` takes the place of names.
    pub fn replaces_names(&self) -> bool {
        self.all || self.labels.is_some() || self.fields.is_some()
    }

    /// Checks that the flags do not contradict each other.
    ///
    /// # Errors
    /// Returns an error, worded as in kubectl, if `--all` is combined with a selector.
    pub fn check(&self) -> anyhow::Result<()> {
        for (flag, selector) in [("--selector", &self.labels), ("--field-selector", &self.fields)] {
            ensure!(
                !self.all || selector.is_none(),
                "cannot set --all and {flag} at the same time"
            );
        }
        Ok(())
    }
}

/// Builds the query string of a list request.
pub fn query(filter: &ListFilter, limit: u32, token: &str) -> String {
    let mut parts = Vec::new();
    for (name, value) in [("labelSelector", &filter.labels), ("fieldSelector", &filter.fields)] {
        if let Some(value) = value.as_deref() {
            parts.push(format!("{name}={}", escape(value)));
        }
    }
    if limit > 0 {
        parts.push(format!("limit={limit}"));
    }
    if !token.is_empty() {
        parts.push(format!("continue={}", escape(token)));
    }
    parts.sort();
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
    let merge = |merged: &mut Value, body: &[u8]| -> anyhow::Result<String> {
        let mut page = trierarch_console::json::parse(body)?;
        let token = page
            .get_mut("metadata")
            .and_then(|metadata| metadata.as_object_mut()?.remove("continue"));

        let part = if page["kind"] == "Table" { "rows" } else { "items" };
        match (merged.get_mut(part), page.get_mut(part)) {
            (Some(Value::Array(all)), Some(Value::Array(new))) => all.append(new),
            (Some(Value::Array(_)), _) => {}
            _ => *merged = page,
        }
        Ok(token.as_ref().and_then(Value::as_str).unwrap_or_default().to_owned())
    };
    fold_pages(session, path, filter, accept, extra_query, merge).await
}

/// Fetches all pages of a list. `add` adds the body of a page to the result, and returns its continue token.
///
/// # Errors
/// Returns an error if a request or `add` fails.
pub async fn fold_pages<T: Default>(
    session: &Session,
    path: &str,
    filter: &ListFilter,
    accept: Option<&str>,
    extra_query: &str,
    add: impl Fn(&mut T, &[u8]) -> anyhow::Result<String>,
) -> anyhow::Result<T> {
    let mut merged = T::default();
    let mut limit = filter.chunk;
    let mut token = String::new();
    loop {
        let mut url = format!("{path}{}", query(filter, limit, &token));
        if !extra_query.is_empty() {
            url.push(if url.contains('?') { '&' } else { '?' });
            url.push_str(extra_query);
        }
        let request = trierarch_client::Request {
            accept: accept.map(str::to_owned),
            ..trierarch_client::Request::get(url)
        };
        let response = match session.send(request).await {
            // The continue token has expired, so start again without pagination.
            Err(error) if errors::has_reason(&error, Reason::Expired) && !token.is_empty() => {
                merged = T::default();
                limit = 0;
                token.clear();
                continue;
            }
            outcome => outcome?,
        };

        token = add(&mut merged, &response.body)?;
        if token.is_empty() {
            return Ok(merged);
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
