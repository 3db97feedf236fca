//! Turns names, selectors, files and `--all` into the objects that a command acts on. Start with [`Targets`].

mod arguments;
mod changes;
mod files;
mod list;
mod object;
mod selector;
#[cfg(test)]
mod tests;

use anyhow::ensure;
use trierarch_api::Reason;
use trierarch_session::Session;
use trierarch_session::manifest::{FileArgs, Loaded, without_validation};

pub use self::changes::follow;
pub use self::files::{load_each, load_each_or};
pub use self::list::{DEFAULT_PAGE_SIZE, ListFilter, fold_pages, items_of, list, list_failure, query};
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
    is_local: bool,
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
            is_local: false,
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

    /// Sets whether [`Targets::find`] returns the objects as the files have them, without any request.
    pub fn local(self, is_local: bool) -> Self {
        Self { is_local, ..self }
    }

    /// Returns the objects and collections that the arguments refer to.
    ///
    /// # Errors
    /// Returns an error if the arguments conflict, or if any name, type or file is invalid.
    pub async fn resolve(&self, session: &Session) -> anyhow::Result<Vec<ObjectSelection>> {
        let (wanted, failures) = self.resolve_each(session).await?;
        errors::aggregate(failures)?;
        Ok(wanted)
    }

    /// Works like [`Targets::resolve`], but returns the errors of broken files and objects next to the other objects.
    ///
    /// # Errors
    /// Returns an error if the arguments conflict, or if a name, type or path on the command line is invalid.
    pub async fn resolve_each(&self, session: &Session) -> anyhow::Result<(Vec<ObjectSelection>, Vec<anyhow::Error>)> {
        self.filter.check()?;
        if !self.files.is_empty() {
            return Box::pin(self.resolve_files(session)).await;
        }

        let discovery = session.discovery().await?;
        for warning in arguments::ambiguities(&discovery, self.words) {
            trierarch_console::output::note(format!("Warning: {warning}"));
        }

        let wanted = arguments::resolve(
            &discovery,
            self.words,
            &session.namespace,
            self.filter,
            self.type_selects_all,
        )?;
        Ok((wanted, Vec::new()))
    }

    /// Fetches the objects. The errors of files and requests are returned next to the objects.
    ///
    /// # Errors
    /// Returns the same errors as [`Targets::resolve_each`].
    pub async fn find(&self, session: &Session) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
        if self.is_local {
            return self.find_offline();
        }

        let (wanted, mut failures) = self.resolve_each(session).await?;
        let (found, failed_requests) = fetch(session, wanted, self.filter).await;
        failures.extend(failed_requests);
        Ok((found, failures))
    }

    fn find_offline(&self) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
        self.filter.check()?;
        ensure!(
            self.words.is_empty() && !self.files.is_empty(),
            "you must specify resources by --filename when --local is set."
        );

        let (loaded, mut failures) = self.load_files(self.filter.labels.as_ref())?;
        let mut found = Vec::new();
        for manifest in loaded {
            match FetchedObject::offline(manifest) {
                Ok(target) => found.push(target),
                Err(error) => failures.push(error),
            }
        }
        Ok((found, failures))
    }

    fn load_files(&self, labels: Option<&Selector>) -> anyhow::Result<(Vec<Loaded>, Vec<anyhow::Error>)> {
        ensure!(
            self.words.is_empty(),
            "when paths, URLs, or stdin is provided as input, you may not specify resource arguments as well"
        );
        ensure!(
            self.filter.fields.is_none(),
            "--field-selector cannot be used with files: use --selector"
        );

        let (loaded, failures) = load_each(self.files, labels)?;
        Ok((loaded, failures.into_iter().map(without_validation).collect()))
    }

    async fn resolve_files(&self, session: &Session) -> anyhow::Result<(Vec<ObjectSelection>, Vec<anyhow::Error>)> {
        let labels = self.filter.labels.as_ref();
        let live_selector = labels
            .filter(|_| !self.uses_file_labels)
            .map(files::parse_labels)
            .transpose()?;
        let (loaded, mut failures) = self.load_files(labels.filter(|_| self.uses_file_labels))?;

        let mut wanted = Vec::new();
        for target in files::resolve_all(session, loaded, self.filter.all_namespaces, &mut failures).await? {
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
        Ok((wanted, failures))
    }
}

/// Returns the objects in files with the content that they have there, for the commands that send that content.
///
/// # Errors
/// Returns an error if any file, kind or name is invalid.
pub async fn manifests(session: &Session, files: &FileArgs) -> anyhow::Result<Vec<FetchedObject>> {
    let (found, failures) = manifests_each(session, files).await?;
    errors::aggregate(failures)?;
    Ok(found)
}

/// Returns the objects as the files have them, together with the errors of broken files and objects.
///
/// # Errors
/// Returns the errors of [`FileArgs::load_each`], or an error if discovery fails.
pub async fn manifests_each(
    session: &Session,
    files: &FileArgs,
) -> anyhow::Result<(Vec<FetchedObject>, Vec<anyhow::Error>)> {
    let (loaded, mut failures) = files.load_each()?;
    let found = files::resolve_all(session, loaded, false, &mut failures).await?;
    Ok((found, failures))
}
