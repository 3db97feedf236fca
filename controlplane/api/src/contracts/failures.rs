//! Internal: the failures that one component reports and another acts on.
//!
//! An API error carries its code as the reason of a cause, as [`NoQuorum`] does. Events, conditions and stored statuses
//! have only a message for it, so there a [`Marker`] serves as the code.

use std::fmt;

use crate::ApiError;
use crate::status::Cause;

/// The store has refused a request because no majority of the masters responds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NoQuorum {
    /// What is missing for a quorum.
    pub detail: String,
}

impl NoQuorum {
    const CODE: &str = "NoQuorum";
    /// Masters of release 1.0 send no code, and its clients look for these words.
    const RELEASED: Marker = Marker("no quorum:");

    /// Returns the error with which a master responds.
    pub fn into_error(self) -> ApiError {
        let mut error = ApiError::unavailable(format!("the store has {} {}", Self::RELEASED, self.detail));
        error.causes.push(Cause {
            reason: Self::CODE.to_owned(),
            message: self.detail,
            field: String::new(),
        });
        error
    }

    /// Recognises the response of a master of any release.
    pub fn of(error: &ApiError) -> Option<Self> {
        let detail = match error.causes.iter().find(|cause| cause.reason == Self::CODE) {
            Some(cause) => cause.message.clone(),
            None => Self::RELEASED.text_after(&error.message)?.to_owned(),
        };
        Some(Self { detail })
    }
}

/// The words that identify a failure within a message. The rest of the message may be reworded. These words may not,
/// because other releases write and read them.
#[derive(Clone, Copy, Debug)]
pub struct Marker(&'static str);

impl Marker {
    /// Returns whether `message` reports this failure.
    pub fn is_in(self, message: &str) -> bool {
        message.contains(self.0)
    }

    /// Returns the rest of `message`, if it reports this failure.
    pub fn text_after(self, message: &str) -> Option<&str> {
        Some(message.split_once(self.0)?.1.trim_start())
    }

    pub const fn as_str(self) -> &'static str {
        self.0
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0)
    }
}

/// A Service cannot share the floating address that it requests.
pub const ADDRESS_IN_USE: Marker = Marker("is used by another Service");
/// No node has room for a pod. The name of a node follows, and then [`SHORT_OF`].
pub const CLOSEST_NODE: Marker = Marker("Closest node");
/// The resources that the [`CLOSEST_NODE`] lacks follow.
pub const SHORT_OF: Marker = Marker("is short of");
/// A registry has denied a pull although credentials were sent.
pub const CREDENTIALS_REJECTED: Marker = Marker("rejected the credentials");
/// An image was built for another platform, whose name follows.
pub const OTHER_PLATFORM: Marker = Marker("the image is for");

/// A claim's data source names a Restore that does not list the claim.
pub const NO_RESTORE: Marker = Marker("no Restore");
/// A pod waits for the last step of a transfer.
pub const VOLUME_HELD: Marker = Marker("is being moved or restored");
/// A pod waits until a new volume has been filled from a backup.
pub const VOLUME_RESTORING: Marker = Marker("data is being restored");
/// A volume names a directory that a transfer has replaced.
pub const VOLUME_REPLACED: Marker = Marker("has been moved or restored to another directory");
/// A PodDisruptionBudget has blocked a transfer.
pub const NOT_EVICTED: Marker = Marker("the pods cannot be evicted");
/// The whole message of a move that a user has cancelled.
pub const CANCELLED: Marker = Marker("it was cancelled");
/// A transfer is being retried. The error of the previous attempt follows.
pub const ATTEMPT_FAILED: Marker = Marker("(the last attempt failed:");

// The crates that write the following markers do not depend on this one, and repeat the words.

/// From `trierarch_backup`: the repository or the machine is full.
pub const REPOSITORY_FULL: Marker = Marker("no space is left");
/// From `trierarch_backup`: the repository has another password.
pub const WRONG_PASSWORD: Marker = Marker("wrong password");
/// From `trierarch_runtime`: the node lacks the AppArmor profile that a container names.
pub const PROFILE_NOT_LOADED: Marker = Marker("is not loaded");
/// From `trierarch_runtime`: the node cannot load AppArmor profiles.
pub const NO_PROFILE_PARSER: Marker = Marker("has no apparmor_parser");
/// From `trierarch_ingress`: the proxy cannot open a port.
pub const CANNOT_LISTEN: Marker = Marker("cannot listen");

#[cfg(test)]
mod tests {
    use super::*;

    const RELEASED_MESSAGE: &str = "the store has no quorum: 1 of 3";

    fn no_quorum() -> NoQuorum {
        NoQuorum {
            detail: "1 of 3".to_owned(),
        }
    }

    fn received(error: &ApiError) -> Option<NoQuorum> {
        NoQuorum::of(&ApiError::from_status(&error.to_status(), 503))
    }

    #[test]
    fn a_lost_quorum_is_recognised_by_its_code_whatever_the_message_says() {
        let mut error = no_quorum().into_error();
        error.message = "other words".to_owned();

        assert_eq!(received(&error), Some(no_quorum()));
        assert_eq!(received(&ApiError::unavailable("the server is shutting down")), None);
    }

    #[test]
    fn a_lost_quorum_is_understood_from_and_by_release_1_0() {
        assert_eq!(received(&ApiError::unavailable(RELEASED_MESSAGE)), Some(no_quorum()));

        let status = no_quorum().into_error().to_status();
        assert_eq!(status["message"], RELEASED_MESSAGE);
        assert_eq!(status["reason"], "ServiceUnavailable");
    }

    #[test]
    fn the_markers_are_those_of_release_1_0() {
        let released = [
            (ADDRESS_IN_USE, "is used by another Service"),
            (CLOSEST_NODE, "Closest node"),
            (SHORT_OF, "is short of"),
            (CREDENTIALS_REJECTED, "rejected the credentials"),
            (OTHER_PLATFORM, "the image is for"),
            (NO_RESTORE, "no Restore"),
            (VOLUME_HELD, "is being moved or restored"),
            (VOLUME_RESTORING, "data is being restored"),
            (VOLUME_REPLACED, "has been moved or restored to another directory"),
            (NOT_EVICTED, "the pods cannot be evicted"),
            (CANCELLED, "it was cancelled"),
            (ATTEMPT_FAILED, "(the last attempt failed:"),
            (REPOSITORY_FULL, "no space is left"),
            (WRONG_PASSWORD, "wrong password"),
            (PROFILE_NOT_LOADED, "is not loaded"),
            (NO_PROFILE_PARSER, "has no apparmor_parser"),
            (CANNOT_LISTEN, "cannot listen"),
        ];
        for (marker, words) in released {
            assert_eq!(marker.to_string(), words);
        }
    }
}
