//! What scheduled backups are called, when one is due and which may go. Pure.

use std::time::Duration;

use jiff::Timestamp;
use trierarch_raft::NodeId;

const TIME: &str = "%Y%m%dT%H%M%SZ";

/// The backups of one member of one cluster: `trierarch-CLUSTER-MEMBER-TIME.backup`. A new, empty cluster never removes those of the one before.
pub(super) struct Series {
    prefix: String,
}

impl Series {
    pub(super) fn new(cluster_id: &str, member: NodeId) -> Self {
        Self { prefix: format!("trierarch-{cluster_id:.8}-{member}-") }
    }

    pub(super) fn name(&self, now: Timestamp) -> String {
        format!("{}{}.backup", self.prefix, now.strftime(TIME))
    }

    /// When the next one is due; `None`: now.
    pub(super) fn next(&self, names: &[String], every: Duration, now: Timestamp) -> Option<Timestamp> {
        let (last, _) = *newest_first(names, &self.prefix, now).first().filter(|(time, _)| *time <= now)?;
        last.saturating_add(every).ok().filter(|next| *next > now)
    }

    /// All but the `keep` newest.
    pub(super) fn outdated<'a>(&self, names: &'a [String], keep: usize, now: Timestamp) -> Vec<&'a str> {
        newest_first(names, &self.prefix, now).into_iter().skip(keep).map(|(_, name)| name).collect()
    }
}

/// The newest backup of any member.
pub(super) fn newest(names: &[String], now: Timestamp) -> Option<&str> {
    newest_first(names, "trierarch-", now).first().map(|(_, name)| *name)
}

/// Those from the future were taken by a wrong clock, and come last.
fn newest_first<'a>(names: &'a [String], prefix: &str, now: Timestamp) -> Vec<(Timestamp, &'a str)> {
    let time = |name: &str| name.strip_prefix(prefix)?.strip_suffix(".backup")?.rsplit('-').next()?.parse().ok();
    let mut found: Vec<(Timestamp, &str)> = names.iter().filter_map(|name| Some((time(name)?, name.as_str()))).collect();
    found.sort_by_key(|(time, _)| (*time > now, std::cmp::Reverse(*time)));
    found
}
