//! Finds the objects of commands in which a name needs no type, such as `debug web-1`.

use trierarch_session::Session;
use trierarch_session::manifest::FileArgs;

use crate::select::{FetchedObject, ListFilter, Targets};

/// Fetches the objects given as `NAME`, as `TYPE/NAME` or in files. Failed requests are returned next to the objects.
///
/// # Errors
/// Returns the same errors as [`Targets::find`].
pub(crate) async fn find(
    session: &Session,
    default_type: &str,
    names: &[String],
    files: &FileArgs,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    let words: Vec<String> = names
        .iter()
        .map(|name| {
            if name.contains('/') {
                name.clone()
            } else {
                format!("{default_type}/{name}")
            }
        })
        .collect();

    Box::pin(Targets::new(&words, files, &ListFilter::default()).find(session)).await
}
