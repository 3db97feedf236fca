//! Lists the recent changes by people and tools across kinds, grouped into the commands that made them.

mod group;
mod grouping;
pub(crate) mod record;

use jiff::{SignedDuration, Timestamp};
use trierarch_client::Client;

pub use self::group::{ChangedObject, Group, GroupId};
pub(crate) use self::grouping::{COMMAND_GAP, groups};
use self::record::Query;
use crate::error::Error;
use crate::versions::Reach;

/// The number of pages that are read of each resource.
const PAGES_MAX: usize = 8;
/// A command may have started this long before the time from which changes are listed.
const LEAD_TIME: SignedDuration = SignedDuration::from_mins(15);

/// Selects changes. The default selects all that the caller may list in all namespaces.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct ChangeFilter {
    /// Selects the objects in this namespace, and the namespace itself.
    pub namespace: Option<String>,
    pub author: Option<String>,
    /// Selects the groups that ended at or after this time.
    pub since: Option<Timestamp>,
}

/// The result of [`changes`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Changes {
    /// The groups, newest first.
    pub groups: Vec<Group>,
    /// The plural names of the resources that the caller may not list, or that have no history.
    pub unreadable: Vec<String>,
    pub reach: Reach,
}

/// Lists the recent changes, without those of built-in controllers and nodes, and without Leases and Events. This needs
/// the permission to `list`, and omits the resources for which the caller lacks it.
///
/// # Errors
/// Returns [`Error::Unsupported`] if the master cannot list changes, or the error of a request.
pub async fn changes(client: &Client, filter: &ChangeFilter) -> Result<Changes, Error> {
    let query = Query {
        namespace: filter.namespace.as_deref(),
        since: filter.since.and_then(|since| since.checked_sub(LEAD_TIME).ok()),
        pages_max: Some(PAGES_MAX),
        ..Query::default()
    };
    let found = Box::pin(record::read(client, &query)).await?;
    let mut groups = groups(&found.records, query.namespace);
    groups.retain(|group| {
        filter.author.as_ref().is_none_or(|author| *author == group.author) && group.time >= filter.since
    });
    Ok(Changes {
        groups,
        unreadable: found.unreadable,
        reach: found.reach,
    })
}
