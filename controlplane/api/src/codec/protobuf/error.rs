//! The errors from decoding a protobuf body.

use crate::codec::decode::Unreadable;
use crate::codec::decode::budget::Excess;
use crate::model::status::ApiError;

/// The maximum nesting depth of messages. Deeper bodies are rejected to prevent a stack overflow.
pub(super) const DEPTH_MAX: u32 = 64;

/// An error from decoding a protobuf body.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtobufError {
    /// The body does not start with the magic number.
    #[error("provided data does not appear to be a protobuf message, expected prefix [107 56 115 0]")]
    Magic,
    /// The input ends early or contains a wrong length.
    #[error("proto: unexpected end of message")]
    Truncated,
    /// A field's wire type does not match its schema.
    #[error("proto: wrong wireType = {wire} for field {field}")]
    WireType {
        /// The field's JSON name.
        field: String,
        /// The wire type that was received.
        wire: u8,
    },
    /// A string is not valid UTF-8.
    #[error("proto: field {0} contains invalid UTF-8")]
    Utf8(String),
    /// The envelope names an unknown kind.
    #[error("no kind {kind:?} is registered for version {api_version:?}")]
    Unknown {
        /// `apiVersion` of the envelope.
        api_version: String,
        /// `kind` of the envelope.
        kind: String,
    },
    /// The message is nested too deeply.
    #[error("proto: message is nested more than {DEPTH_MAX} levels deep")]
    Depth,
    /// The decoded values exceed the decoding budget.
    #[error("proto: {0}")]
    Excess(Excess),
}

impl From<Excess> for ProtobufError {
    fn from(excess: Excess) -> Self {
        Self::Excess(excess)
    }
}

impl ProtobufError {
    /// Converts the error to an API error: 413 if the body is too large, otherwise the 400 error that `refuse` builds.
    pub fn refuse(&self, refuse: impl FnOnce(&str) -> ApiError) -> ApiError {
        match self {
            Self::Excess(excess) => Unreadable::Excess(*excess).refuse(refuse),
            other => refuse(&other.to_string()),
        }
    }
}
