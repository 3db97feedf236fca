//! The changes that one command made, and the ID with which a user names them.

use std::fmt;
use std::str::FromStr;

use jiff::Timestamp;

use crate::target::Target;
use crate::versions::Change;

/// The changes that one command made, as far as their author, program and times show.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Group {
    pub id: GroupId,
    /// The time of the last change.
    pub time: Option<Timestamp>,
    /// The authenticated user.
    pub author: String,
    /// The program's name from its `User-Agent`, such as `kubectl`. The client chooses this text.
    pub program: String,
    /// The changed objects, in the order of their first changes.
    pub objects: Vec<ChangedObject>,
}

/// What a group did to one object.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangedObject {
    pub target: Target,
    /// [`Change::Created`], [`Change::Modified`] or [`Change::Deleted`].
    pub change: Change,
}

/// Identifies the changes in a range of revisions that have the user and the program of the first one, so later changes
/// never join them. Its text is `812`, `812-840`, or `812-840@shop` if the group is limited to a namespace.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupId {
    pub(crate) first: u64,
    pub(crate) last: u64,
    pub(crate) namespace: Option<String>,
}

impl fmt::Display for GroupId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{}", self.first)?;
        if self.last != self.first {
            write!(out, "-{}", self.last)?;
        }
        match &self.namespace {
            Some(namespace) => write!(out, "@{namespace}"),
            None => Ok(()),
        }
    }
}

impl FromStr for GroupId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (range, namespace) = text
            .split_once('@')
            .map_or((text, None), |(range, name)| (range, Some(name)));
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let is_name =
            |name: &str| !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
        match (first.parse::<u64>(), last.parse::<u64>()) {
            (Ok(first), Ok(last)) if (1..=last).contains(&first) && namespace.is_none_or(is_name) => Ok(Self {
                first,
                last,
                namespace: namespace.map(str::to_owned),
            }),
            _ => Err(format!(
                "{text:?} is not the ID of a change: `trierarch changes` lists them"
            )),
        }
    }
}
