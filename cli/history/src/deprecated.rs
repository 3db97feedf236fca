//! Adapters for replaced public items. Nothing in this workspace uses them.

use trierarch_client::Client;

use crate::error::Error;
use crate::execute::{check_with_warnings, execute_with_warnings};
use crate::plan::Plan;

/// Checks a plan, and ignores the server's warnings.
///
/// # Errors
/// Returns the errors of [`check_with_warnings`].
pub async fn check(client: &Client, plan: &Plan) -> Result<(), Error> {
    check_with_warnings(client, plan, &drop::<String>).await
}

/// Carries out a plan, and ignores the server's warnings.
///
/// # Errors
/// Returns the errors of [`execute_with_warnings`].
pub async fn execute(client: &Client, plan: &Plan) -> Result<Vec<String>, Error> {
    execute_with_warnings(client, plan, &drop::<String>).await
}
