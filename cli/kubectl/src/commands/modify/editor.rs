//! Lets the user change objects in a text editor, and keeps the file if the changes cannot be saved.

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, bail, ensure};
use serde_json::Value;
use tempfile::TempPath;
use trierarch_console::output::note;
use trierarch_console::text_file;
use trierarch_session::bool_flag::BoolFlag as _;
use trierarch_session::manifest::{self, Loaded};

use crate::errors;
use crate::print::printer::list_of;
use crate::print::{OutputArgs, Printer};

const HEADER: &str = "# Please edit the object below. Lines beginning with a '#' will be ignored,\n\
# and an empty file will abort the edit. If an error occurs while saving this file will be\n\
# reopened with the relevant failures.\n#\n";

/// `--windows-line-endings`.
#[derive(clap::Args, Clone, Debug, Default)]
pub struct LineEndingArgs {
    /// End the lines of the file to edit with CR LF
    #[arg(long, bool_flag(false))]
    pub windows_line_endings: bool,
}

/// A temporary file with objects. Only the current user can read it, because it may hold a Secret.
pub struct Editor {
    path: TempPath,
    has_comments: bool,
    line_ending: &'static str,
    original: String,
    latest: String,
    /// Why `latest` was rejected. It is empty before the first rejection.
    problem: String,
}

impl Editor {
    pub fn new(mut objects: Vec<Value>, output: &OutputArgs, endings: &LineEndingArgs) -> anyhow::Result<Self> {
        let printer = match output.output.as_deref().unwrap_or_default() {
            "" => Printer::Yaml,
            "yaml" | "kyaml" | "json" => output.printer()?.unwrap_or(Printer::Yaml),
            other => bail!("the edit mode doesn't support output format {other:?}: use yaml or json"),
        };
        let is_json = matches!(printer, Printer::Json);
        let document = if objects.len() == 1 {
            objects.remove(0)
        } else {
            list_of(objects)
        };
        let original = without_comments(&printer.text(&document, false, true)?);

        let file = tempfile::Builder::new()
            .prefix("kubectl-edit-")
            .suffix(if is_json { ".json" } else { ".yaml" })
            .tempfile()
            .context("cannot create a temporary file")?;
        Ok(Self {
            path: file.into_temp_path(),
            has_comments: !is_json,
            line_ending: if endings.windows_line_endings { "\r\n" } else { "\n" },
            latest: original.clone(),
            original,
            problem: String::new(),
        })
    }

    /// Runs the editor until the file can be parsed. Returns no objects if the user has cancelled.
    ///
    /// # Errors
    /// Returns an error if the editor fails, or the user leaves a rejected file unchanged.
    pub fn open(&mut self) -> anyhow::Result<Vec<Loaded>> {
        loop {
            std::fs::write(&self.path, self.content())
                .with_context(|| format!("cannot write {}", self.path.display()))?;
            open_editor(&self.path)?;

            let edited = without_comments(&text_file::read(&self.path)?);
            ensure!(
                self.problem.is_empty() || edited != self.latest,
                "Edit cancelled, no valid changes were saved."
            );
            if edited == self.original {
                note("Edit cancelled, no changes made.");
                return Ok(Vec::new());
            }
            if edited.trim().is_empty() {
                note("Edit cancelled, saved file was empty.");
                return Ok(Vec::new());
            }

            self.latest = edited;
            let mut loaded = Vec::new();
            match manifest::decode(&self.latest, "edited-file", &mut loaded) {
                Ok(()) => return Ok(loaded),
                Err(error) => self.reject(&error),
            }
        }
    }

    /// Prints an error, and shows it in the file when that is opened again.
    pub fn reject(&mut self, error: &anyhow::Error) {
        self.problem = errors::explain(error).0;
        note(&self.problem);
    }

    /// Passes on the outcome of the edit. The file is removed only after a success.
    pub fn close<T>(self, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
        if outcome.is_err() {
            let path = self.path.keep()?;
            note(format!("A copy of your changes has been stored to {path:?}"));
        }
        outcome
    }

    fn content(&self) -> String {
        let mut text = String::new();
        if self.has_comments {
            text.push_str(HEADER);
            text.extend(self.problem.lines().flat_map(|line| ["# ", line, "\n"]));
        }
        text.push_str(&self.latest);
        text.replace('\n', self.line_ending)
    }
}

/// Removes CR from line endings, and unindented comments. An indented `#` may be part of a string.
fn without_comments(text: &str) -> String {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(|line| [line, "\n"])
        .collect()
}

fn open_editor(path: &Path) -> anyhow::Result<()> {
    let editor = ["KUBE_EDITOR", "EDITOR"]
        .iter()
        .find_map(|name| std::env::var(name).ok().filter(|value| !value.is_empty()))
        .unwrap_or_else(|| "vi".to_owned());
    // Use a shell because the variable may contain flags, as in "code --wait".
    let status = Command::new("sh")
        .arg("-c")
        .arg(format!("{editor} \"$0\""))
        .arg(path)
        .status()
        .with_context(|| format!("there was a problem with the editor {editor:?}"))?;
    if !status.success() {
        bail!("there was a problem with the editor {editor:?}");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_header_and_windows_line_endings_are_not_changes() {
        let object = json!({"kind": "ConfigMap", "data": {"script": "#!/bin/sh\ndate\n"}});
        let endings = LineEndingArgs {
            windows_line_endings: true,
        };
        let editor = Editor::new(vec![object], &OutputArgs::default(), &endings).unwrap();

        assert!(editor.content().ends_with("\r\n") && editor.original.contains("#!/bin/sh"));
        assert_eq!(without_comments(&editor.content()), editor.original);
    }
}
