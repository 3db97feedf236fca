//! How good or bad a state is, which determines its colour.

/// The variants are ordered from the most to the least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Tone {
    Bad,
    Warn,
    Info,
    Ok,
    Neutral,
}

impl Tone {
    /// Classifies a status word of Kubernetes or the role of a master.
    pub fn of_status(status: &str) -> Self {
        const BAD: [&str; 11] = [
            "Err",
            "BackOff",
            "Fail",
            "OOMKilled",
            "Evicted",
            "Invalid",
            "NotReady",
            "Lost",
            "NetworkUnavailable",
            "Unreachable",
            "Unschedulable",
        ];
        match status {
            "Running" | "Ready" | "Active" | "Bound" | "Available" | "True" => Self::Ok,
            "Completed" | "Complete" | "Succeeded" | "Normal" | "Follower" | "Learner" | "Suspended" => Self::Neutral,
            "Leader" => Self::Info,
            _ if BAD.iter().any(|word| status.contains(word)) => Self::Bad,
            _ => Self::Warn,
        }
    }

    /// Returns the CSS class.
    pub fn class(self) -> &'static str {
        match self {
            Self::Bad => "bad",
            Self::Warn => "warn",
            Self::Info => "info",
            Self::Ok => "ok",
            Self::Neutral => "neutral",
        }
    }
}
