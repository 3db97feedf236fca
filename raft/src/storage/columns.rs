//! The column families of both databases: what each one stores, and when its entries are removed.

/// The column families of `log/`. The log entries themselves are in the journal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LogColumn {
    /// Key: one of the `LOG_*` names in `keys`. Value: the vote, the owner and similar metadata. Entries are replaced,
    /// not compacted away.
    Meta,
}

/// The column families of `state/`. They are flushed atomically, so that after a restart all of them reflect the same
/// log index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StateColumn {
    /// Key: `keys::history`. Value: `records::HistoryRow`, one per change. This is the only copy of each version,
    /// including the current one. `Command::Compact` removes superseded versions.
    History,
    /// Key: `keys::index` of the last revision in the value. Value: `Vec<records::HistoryHead>`, the ordered changes of
    /// some consecutive transactions since the last `Command::Compact`. Written together with the history entries, and
    /// removed when `Command::Compact` compacts the last of these changes.
    Heads,
    /// Key: `keys::index` of the log entry. Value: `records::OutcomeRow`, a recent transaction's ID and outcome.
    /// Removed when it leaves the deduplication window.
    Outcomes,
    /// Key: `keys::STATE_META`. Value: `records::StateMeta`, the log position that the other column families reflect.
    /// Never removed, only replaced.
    Meta,
}

impl LogColumn {
    /// Returns the column family's name on disk.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Meta => "meta",
        }
    }
}

impl StateColumn {
    /// All column families, in the order of creation.
    pub(crate) const ALL: [Self; 4] = [Self::History, Self::Outcomes, Self::Meta, Self::Heads];

    /// Returns the column family's name on disk.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::History => "history",
            Self::Heads => "heads",
            Self::Outcomes => "outcomes",
            Self::Meta => "meta",
        }
    }
}
