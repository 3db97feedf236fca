//! The errors that commands tell apart.

use trierarch_api::ApiError;
use trierarch_client::Error as ClientError;

/// The error for a name that matches no resource type.
#[derive(Debug, thiserror::Error)]
#[error("the server doesn't have a resource type {0:?}")]
pub struct NoResource(pub String);

/// Returns the API server's error response, if the error is one.
pub fn as_api_error(error: &anyhow::Error) -> Option<&ApiError> {
    match error.downcast_ref::<ClientError>() {
        Some(ClientError::Api(refused)) => Some(refused),
        _ => error.downcast_ref::<ApiError>(),
    }
}
