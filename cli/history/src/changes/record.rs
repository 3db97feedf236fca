//! Reads the individual changes of all resources, with one ordinary `list` request for each page.

use jiff::Timestamp;
use serde_json::Value;
use trierarch_api::json::{at, str_field};
use trierarch_client::Client;

use crate::content::{is_same, is_terminating};
use crate::error::{Error, is_forbidden};
use crate::read::{self, Deletion, Pages};
use crate::target::Target;
use crate::versions::Reach;
use crate::{discovery, namespace};

/// One change by a person or a tool.
#[derive(Clone, Debug, Default)]
pub(crate) struct Record {
    pub(crate) target: Target,
    pub(crate) revision: u64,
    pub(crate) time: Option<Timestamp>,
    pub(crate) author: String,
    /// The `User-Agent` of the request.
    pub(crate) agent: String,
    /// `None` for a creation.
    pub(crate) before: Option<Value>,
    /// `None` for a deletion, or the request for one.
    pub(crate) after: Option<Value>,
}

/// Selects the changes to read.
#[derive(Default)]
pub(crate) struct Query<'a> {
    pub(crate) namespace: Option<&'a str>,
    /// The collections to read, or `None` for all that discovery lists.
    pub(crate) collections: Option<Vec<Target>>,
    pub(crate) after: u64,
    pub(crate) since: Option<Timestamp>,
    pub(crate) pages_max: Option<usize>,
}

/// The changes that were read.
#[derive(Default)]
pub(crate) struct Records {
    /// The changes, oldest first.
    pub(crate) records: Vec<Record>,
    pub(crate) unreadable: Vec<String>,
    pub(crate) reach: Reach,
    pub(crate) compacted_revision: u64,
}

impl Record {
    /// Returns `None` for a change of bookkeeping, and for a step of a deletion that was requested earlier.
    fn of(collection: &Target, mut item: Value) -> Option<Self> {
        let before = Some(item["previous"].take()).filter(Value::is_object);
        let after = Some(item["object"].take()).filter(|after| after.is_object() && !is_terminating(after));
        let is_unchanged = matches!((&before, &after), (Some(before), Some(after)) if is_same(before, after));
        if is_unchanged || before.as_ref().is_some_and(is_terminating) {
            return None;
        }
        let object = before.as_ref().or(after.as_ref())?;
        let target = Target {
            namespace: object["metadata"]["namespace"].as_str().map(str::to_owned),
            name: at(object, "/metadata/name").to_owned(),
            ..collection.clone()
        };
        Some(Self {
            target,
            revision: item["revision"].as_u64()?,
            time: str_field(&item, "time").parse().ok(),
            author: str_field(&item, "user").to_owned(),
            agent: str_field(&item, "agent").to_owned(),
            before,
            after,
        })
    }

    pub(crate) fn has_origin_of(&self, other: &Self) -> bool {
        self.author == other.author && self.agent == other.agent
    }
}

impl From<Deletion> for Record {
    fn from(deletion: Deletion) -> Self {
        Self {
            target: deletion.target,
            revision: deletion.revision,
            time: deletion.time,
            author: deletion.author.unwrap_or_default(),
            before: Some(deletion.object),
            ..Self::default()
        }
    }
}

/// Reads the selected changes. A discovered resource that cannot be read is omitted, but one that was asked for is not.
pub(crate) async fn read(client: &Client, query: &Query<'_>) -> Result<Records, Error> {
    let collections = match &query.collections {
        Some(collections) => collections.clone(),
        None => discover(client, query.namespace).await?,
    };
    let is_optional = query.collections.is_none();
    let (mut found, mut complete_after) = (Records::default(), 0);
    for collection in collections {
        let pages = match read_collection(client, &collection, query).await {
            Ok(pages) => pages,
            Err(Error::Request(error)) if is_optional && is_forbidden(&error) => {
                found.unreadable.push(collection.plural);
                continue;
            }
            // Every master stores the core group itself, whereas another group may be an aggregated API.
            Err(Error::Unsupported(_)) if is_optional && collection.api_version != "v1" => {
                found.unreadable.push(collection.plural);
                continue;
            }
            Err(error) => return Err(error),
        };
        complete_after = complete_after.max(pages.next.unwrap_or(0));
        found.compacted_revision = found.compacted_revision.max(pages.compacted_revision);
        found.reach = pages.reach;
        let records = pages.items.into_iter().filter_map(|item| Record::of(&collection, item));
        found.records.extend(records);
    }
    // If one resource was not read to its end, the older groups would lack its changes.
    found.reach.is_truncated = complete_after > 0;
    found.records.retain(|Record { target, revision, .. }| {
        let is_other_namespace = target.is_namespace() && query.namespace.is_some_and(|name| name != target.name);
        *revision > complete_after && !is_other_namespace
    });
    found.records.sort_by_key(|record| record.revision);
    Ok(found)
}

async fn discover(client: &Client, namespace: Option<&str>) -> Result<Vec<Target>, Error> {
    let mut collections = discovery::collections(client, Some(namespace.unwrap_or_default())).await?;
    if collections.is_empty() {
        return Err(Error::Unsupported(Target::core("Namespace", "namespaces", "")));
    }
    collections.retain(|collection| {
        let is_in_scope = namespace.is_none() || collection.namespace.is_some() || collection.is_namespace();
        is_in_scope && !namespace::is_transient(collection)
    });
    for collection in &mut collections {
        collection.namespace.take_if(|name| name.is_empty());
    }
    Ok(collections)
}

async fn read_collection(client: &Client, collection: &Target, query: &Query<'_>) -> Result<Pages, Error> {
    let since = query
        .since
        .map(|since| format!("&sinceTime={since}"))
        .unwrap_or_default();
    let url = format!("{}&changes=true{since}", read::deletions_url(collection, query.after));
    let pages = read::pages(client, collection, &url, None, query.pages_max.unwrap_or(usize::MAX)).await?;
    // A master that does not know the parameter responds with the deletions.
    if pages.has_other_than_changes {
        return Err(Error::Unsupported(collection.clone()));
    }
    Ok(pages)
}
