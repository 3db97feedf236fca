//! Validates paths that must stay inside a volume or directory.

use crate::values::problem::{Path, Problems};

pub(super) fn reject_backsteps(text: &str, path: &Path, problems: &mut Problems) {
    if text.split('/').any(|part| part == "..") {
        problems.invalid(path, text, "must not contain '..'");
    }
}

/// Validates that a path is relative and contains no `..` component.
pub(super) fn local_path(text: &str, path: &Path, problems: &mut Problems) {
    if text.starts_with('/') {
        problems.invalid(path, text, "must be a relative path");
    }
    reject_backsteps(text, path, problems);
}
