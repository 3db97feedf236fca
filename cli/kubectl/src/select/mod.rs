//! Turns names, selectors, files and `--all` into the objects that a command acts on. Start with [`Targets`].

mod arguments;
mod files;
mod list;
mod object;
mod selector;
#[cfg(test)]
mod tests;

use anyhow::ensure;
use trierarch_api::Reason;
use trierarch_session::Session;
use trierarch_session::manifest::FileArgs;

pub use self::files::load;
pub use self::list::{DEFAULT_PAGE_SIZE, ListFilter, items_of, list, list_failure, query};
pub use self::object::{FetchedObject, ObjectSelection, fetch};
pub use self::selector::Selector;
use crate::errors;

/// The parts of a command line that select objects.
pub struct Targets<'a> {
    words: &'a [String],
    files: &'a FileArgs,
    filter: &'a ListFilter,
    type_selects_all: bool,
    uses_file_labels: bool,
}

impl<'a> Targets<'a> {
    /// Collects the arguments. By default a type needs a name, a selector or `--all`.
    pub fn new(words: &'a [String], files: &'a FileArgs, filter: &'a ListFilter) -> Self {
        Self {
            words,
            files,
            filter,
            type_selects_all: false,
            uses_file_labels: false,
        }
    }

    /// Sets whether a type alone selects all its objects, as in `get pods`.
    pub fn type_selects_all(self, type_selects_all: bool) -> Self {
        Self {
            type_selects_all,
            ..self
        }
    }

    /// Compares the selector with the labels in the files instead of those of the live objects. Which of them the real
    /// kubectl uses depends on the command.
    pub fn by_file_labels(self) -> Self {
        Self {
            uses_file_labels: true,
            ..self
        }
    }

    /// Returns the objects and collections that the arguments refer to.
    ///
    /// # Errors
    /// Returns an error if the arguments conflict, or if any name, type or file is invalid.
    pub async fn resolve(&self, session: &Session) -> anyhow::Result<Vec<ObjectSelection>> {
        self.filter.check()?;
        if !self.files.is_empty() {
            return Box::pin(self.resolve_files(session)).await;
        }

        let discovery = session.discovery().await?;
        arguments::resolve(
            &discovery,
            self.words,
            &session.namespace,
            self.filter,
            self.type_selects_all,
        )
    }

    /// Fetches the objects. Failed requests are returned next to the objects.
    ///
    /// # Errors
    /// Returns the same errors as [`Targets::resolve`].
    pub async fn find(&self, session: &Session) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
        let wanted = self.resolve(session).await?;
        Ok(fetch(session, wanted, self.filter).await)
    }

    async fn resolve_files(&self, session: &Session) -> anyhow::Result<Vec<ObjectSelection>> {
        ensure!(
            self.words.is_empty(),
            "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
        );
        ensure!(
            self.filter.fields.is_none(),
            "--field-selector cannot be used with files: use --selector"
        );

        let labels = self.filter.labels.as_ref();
        let live_selector = labels
            .filter(|_| !self.uses_file_labels)
            .map(files::parse_labels)
            .transpose()?;
        let loaded = load(self.files, labels.filter(|_| self.uses_file_labels))?;

        let mut wanted = Vec::new();
        for target in files::resolve_all(session, loaded, self.filter.all_namespaces).await? {
            if let Some(selector) = &live_selector {
                match session.get(&target.path()).await {
                    Ok(live) if !selector.matches_json(&live["metadata"]["labels"]) => continue,
                    // The command decides whether a missing object is an error.
                    Err(error) if !errors::has_reason(&error, Reason::NotFound) => return Err(error),
                    _ => {}
                }
            }
            wanted.push(ObjectSelection::One {
                resource: target.resource,
                namespace: target.namespace,
                name: target.name,
                source: target.source,
            });
        }
        Ok(wanted)
    }
}

/// Returns the objects in files with the content that they have there, for the commands that send that content.
///
/// # Errors
/// Returns an error if any file, kind or name is invalid.
pub async fn manifests(session: &Session, files: &FileArgs) -> anyhow::Result<Vec<FetchedObject>> {
    files::resolve_all(session, files.load()?, false).await
}
