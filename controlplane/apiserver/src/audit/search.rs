//! Finds the newest matching events in a master's audit log, including its rotated files.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::read::GzDecoder;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use super::event_json::EventJson;
use super::file::{self, GZIP_SUFFIX, LogFile};

/// The maximum total size of the events that one master returns.
const RESULT_BYTES_MAX: usize = 16 << 20;

/// The conditions that events must meet. They are also the query parameters of the endpoint.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Query {
    /// The name of the authenticated or the impersonated user.
    pub user: Option<String>,
    pub verb: Option<String>,
    /// The plural name of a resource, optionally followed by a dot and its API group.
    pub resource: Option<String>,
    pub subresource: Option<String>,
    pub namespace: Option<String>,
    pub name: Option<String>,
    /// The earliest `stageTimestamp`.
    pub since: Option<Timestamp>,
    /// The latest `stageTimestamp`.
    pub until: Option<Timestamp>,
    /// The maximum number of events.
    pub limit: Option<usize>,
    /// Whether only the master that receives the request is searched.
    pub local: bool,
}

/// The result of a search in one log.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Matches {
    /// The events in the order in which they were written.
    pub events: Vec<EventJson>,
    /// Whether older matching events were left out because of a limit.
    pub has_more: bool,
    /// The number of lines that are not events, such as one that a crash cut short.
    pub damaged_lines: usize,
}

/// The fields of an event that a query tests.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Summary {
    verb: String,
    user: Name,
    impersonated_user: Option<Name>,
    #[serde(default)]
    object_ref: Object,
    stage_timestamp: Timestamp,
}

#[derive(Deserialize)]
struct Name {
    #[serde(default)]
    username: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Object {
    api_group: String,
    resource: String,
    subresource: String,
    namespace: String,
    name: String,
}

impl Query {
    /// The number of events that are returned if the query sets no limit.
    pub const LIMIT_DEFAULT: usize = 1000;

    fn matches(&self, event: &Summary) -> bool {
        let is = |wanted: &Option<String>, value: &str| wanted.as_deref().is_none_or(|wanted| wanted == value);
        let object = &event.object_ref;
        let mut users = event.impersonated_user.iter().chain([&event.user]);
        let is_resource = |wanted: &str| match wanted.split_once('.') {
            Some((resource, group)) => resource == object.resource && group == object.api_group,
            None => wanted == object.resource,
        };
        users.any(|user| is(&self.user, &user.username))
            && is(&self.verb, &event.verb)
            && self.resource.as_deref().is_none_or(is_resource)
            && is(&self.subresource, &object.subresource)
            && is(&self.namespace, &object.namespace)
            && is(&self.name, &object.name)
            && self.since.is_none_or(|since| event.stage_timestamp >= since)
            && self.until.is_none_or(|until| event.stage_timestamp <= until)
    }
}

/// Reads the files from the newest to the oldest, until a limit is reached.
pub(super) fn search(log: &LogFile, query: &Query) -> io::Result<Matches> {
    let mut matches = Matches::default();
    // The current file is opened before the others are listed. A concurrent rotation can therefore repeat events, which
    // the caller removes, but cannot hide any.
    let current = open(&log.path)?;
    let mut backups = log.backups()?;
    backups.dedup_by_key(|backup| backup.time);
    backups.retain(|backup| query.since.is_none_or(|since| backup.time >= since));
    if let Some(current) = current {
        prepend(&mut matches, current, query)?;
    }
    for backup in backups {
        if matches.has_more {
            break;
        }
        let reader = match open(&backup.path)? {
            None => open(&file::compressed_path(&backup.path))?,
            found => found,
        };
        if let Some(reader) = reader {
            let with_path = |error: io::Error| io::Error::other(format!("{}: {error}", backup.path.display()));
            prepend(&mut matches, reader, query).map_err(with_path)?;
        }
    }
    Ok(matches)
}

/// Opens a log file, or returns `None` if it does not exist.
fn open(path: &Path) -> io::Result<Option<BufReader<Box<dyn Read>>>> {
    let file = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file?,
    };
    let reader: Box<dyn Read> = if path.to_string_lossy().ends_with(GZIP_SUFFIX) {
        Box::new(GzDecoder::new(file))
    } else {
        Box::new(file)
    };
    Ok(Some(BufReader::with_capacity(64 << 10, reader)))
}

/// Puts the last matching events of a file before those of the newer files, as far as the limits allow.
fn prepend(matches: &mut Matches, mut reader: impl BufRead, query: &Query) -> io::Result<()> {
    let events_max = query.limit.unwrap_or(Query::LIMIT_DEFAULT) - matches.events.len();
    let mut bytes: usize = matches.events.iter().map(|event| event.get().len()).sum();
    let (mut kept, mut line) = (VecDeque::new(), Vec::new());
    // A last line without a line break is still being written.
    while reader.read_until(b'\n', &mut line)? > 0 && line.ends_with(b"\n") {
        match serde_json::from_slice::<Summary>(&line) {
            Ok(summary) if !query.matches(&summary) => {}
            Ok(_) => match serde_json::from_slice::<EventJson>(&line) {
                Ok(event) => {
                    bytes += event.get().len();
                    kept.push_back(event);
                }
                Err(_not_utf8) => matches.damaged_lines += 1,
            },
            Err(_damaged) => matches.damaged_lines += 1,
        }
        while (kept.len() > events_max || bytes > RESULT_BYTES_MAX)
            && let Some(oldest) = kept.pop_front()
        {
            bytes -= oldest.get().len();
            matches.has_more = true;
        }
        line.clear();
    }
    matches.events.splice(0..0, kept);
    Ok(())
}
