//! The causes of an eviction, each with its label in the metrics and the start of its message.
//!
//! The released `PodFailure` cannot get a field for the cause, so this file both writes and recognises the messages.

/// The limit that an evicted pod, or its node, has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Signal {
    NodeMemory,
    NodeDisk,
    EmptyDir,
    PodStorage,
    ContainerStorage,
}

impl Signal {
    pub(crate) const ALL: [Self; 5] = [
        Self::NodeMemory,
        Self::NodeDisk,
        Self::EmptyDir,
        Self::PodStorage,
        Self::ContainerStorage,
    ];

    /// Returns the signal from which [`Signal::message`] made this message.
    pub(crate) fn of(message: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|signal| message.starts_with(signal.prefix()))
    }

    /// Returns the message for the pod's status, which ends with `rest`.
    pub(crate) fn message(self, rest: &str) -> String {
        format!("{}{rest}", self.prefix())
    }

    pub(crate) fn label(self) -> &'static str {
        match self {
            Self::NodeMemory => "memory.available",
            Self::NodeDisk => "nodefs.available",
            Self::EmptyDir => "emptydirfs.limit",
            Self::PodStorage => "ephemeralpodfs.limit",
            Self::ContainerStorage => "ephemeralcontainerfs.limit",
        }
    }

    /// Returns the words with which the kubelet starts the message.
    fn prefix(self) -> &'static str {
        match self {
            Self::NodeMemory => "The node was low on resource: memory",
            Self::NodeDisk => "The node was low on ",
            Self::EmptyDir => "Usage of EmptyDir volume ",
            Self::PodStorage => "Pod ephemeral local storage ",
            Self::ContainerStorage => "Container ",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_message_leads_back_to_its_signal() {
        for signal in Signal::ALL {
            assert_eq!(Signal::of(&signal.message("x")), Some(signal));
        }
    }
}
