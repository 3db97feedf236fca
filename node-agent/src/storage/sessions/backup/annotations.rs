//! Reads the annotations with which a pod controls its backup.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use k8s_openapi::api::core::v1::Pod;
use serde::{Deserialize, Serialize};

pub(super) const FREEZE_TIMEOUT: &str = trierarch_api::annotations::FREEZE_TIMEOUT;
const FREEZE_TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);
pub(super) const FREEZE_TIMEOUT_MAX: Duration = Duration::from_secs(60);
const HOOK_TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
const HOOK_TIMEOUT_MAX: Duration = super::budget::PRE_TOTAL;
/// The prefixes of a pre hook's annotations. The first one with a command applies. The last is Velero's older form.
const PRE: &[&str] = &[
    "pre.hook.backup.trierarch.io",
    "pre.hook.backup.velero.io",
    "hook.backup.velero.io",
];
const POST: &[&str] = &["post.hook.backup.trierarch.io", "post.hook.backup.velero.io"];
/// A program that would freeze the file system of the whole node, on which the copy is written too.
const FSFREEZE: &str = "fsfreeze";

/// A command that runs in a container before or after the freeze. A pending post hook is stored as JSON.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Hook {
    pub(super) container: String,
    pub(super) command: Vec<String>,
    pub(super) timeout: Duration,
    /// Whether a failure is only a warning.
    pub(super) continues_on_error: bool,
}

impl Hook {
    /// Returns the hook with a timeout of at most `limit`.
    pub(super) fn within(&self, limit: Duration) -> Self {
        Self {
            timeout: self.timeout.min(limit),
            ..self.clone()
        }
    }
}

/// What a pod's annotations ask for.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) pre: Option<Hook>,
    pub(super) post: Option<Hook>,
    pub(super) freeze_timeout: Option<Duration>,
    pub(super) warnings: Vec<String>,
}

/// Returns a pod's settings. `Spec:` Velero, "Backup Hooks".
///
/// # Errors
/// Returns an error if a hook's script uses `fsfreeze`.
pub(super) fn settings(pod: &Pod) -> anyhow::Result<Settings> {
    let Some(annotations) = &pod.metadata.annotations else {
        return Ok(Settings::default());
    };
    let first_container = pod.spec.as_ref().and_then(|spec| spec.containers.first());
    let mut reader = Reader {
        annotations,
        first_container: first_container.map_or("", |container| container.name.as_str()),
        warnings: Vec::new(),
    };
    Ok(Settings {
        pre: reader.hook(PRE)?,
        post: reader.hook(POST)?,
        freeze_timeout: reader.duration(FREEZE_TIMEOUT, FREEZE_TIMEOUT_MAX),
        warnings: reader.warnings,
    })
}

/// Returns the time limit for pods that are frozen together: the longest one that any of them states.
pub(super) fn freeze_limit(stated: impl Iterator<Item = Option<Duration>>) -> Duration {
    stated.flatten().max().unwrap_or(FREEZE_TIMEOUT_DEFAULT)
}

struct Reader<'a> {
    annotations: &'a BTreeMap<String, String>,
    first_container: &'a str,
    warnings: Vec<String>,
}

impl<'a> Reader<'a> {
    fn get(&self, key: &str) -> Option<&'a str> {
        let value = self.annotations.get(key);
        value.map(String::as_str).filter(|text| !text.is_empty())
    }

    fn hook(&mut self, prefixes: &[&str]) -> anyhow::Result<Option<Hook>> {
        let with_command = |prefix: &&str| Some(((*prefix).to_owned(), self.get(&format!("{prefix}/command"))?));
        let Some((prefix, text)) = prefixes.iter().find_map(with_command) else {
            return Ok(None);
        };
        // Anything but a JSON array is the name of a program, and is not split into words.
        let command: Vec<String> = serde_json::from_str(text).unwrap_or_else(|_| vec![text.to_owned()]);
        let program = command
            .first()
            .with_context(|| format!("{prefix}/command is an empty list"))?;
        if program.rsplit('/').next() == Some(FSFREEZE) {
            self.warnings.push(format!(
                "{prefix}/command was skipped, because {FSFREEZE} would block the whole node, and the backup freezes the pod instead"
            ));
            return Ok(None);
        }
        let mut words = command
            .iter()
            .flat_map(|argument| argument.split(|next: char| next.is_whitespace() || "/;&|()'\"".contains(next)));
        if words.any(|word| word == FSFREEZE) {
            bail!(
                "{prefix}/command uses {FSFREEZE}, which would block the whole node: remove it, because the backup freezes the pod instead"
            );
        }
        let container = self.get(&format!("{prefix}/container"));
        let timeout = self.duration(&format!("{prefix}/timeout"), HOOK_TIMEOUT_MAX);
        Ok(Some(Hook {
            container: container.unwrap_or(self.first_container).to_owned(),
            command,
            timeout: timeout.unwrap_or(HOOK_TIMEOUT_DEFAULT),
            continues_on_error: self.get(&format!("{prefix}/on-error")) == Some("Continue"),
        }))
    }

    fn duration(&mut self, key: &str, max: Duration) -> Option<Duration> {
        let nanos = trierarch_primitives::duration::parse_nanos(self.get(key)?).ok();
        let duration = nanos
            .and_then(|nanos| u64::try_from(nanos).ok())
            .map(Duration::from_nanos);
        let Some(duration) = duration.filter(|duration| duration.as_millis() > 0) else {
            self.warnings.push(format!(
                "{key} was ignored, because it is not a positive duration such as 30s"
            ));
            return None;
        };
        if duration > max {
            self.warnings
                .push(format!("{key} was lowered to its maximum of {}s", max.as_secs()));
        }
        Some(duration.min(max))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn read(annotations: Value) -> anyhow::Result<Settings> {
        let containers = json!([{"name": "first"}, {"name": "second"}]);
        let pod = json!({"metadata": {"annotations": annotations}, "spec": {"containers": containers}});
        settings(&serde_json::from_value(pod).unwrap())
    }

    fn hook(container: &str, command: &[&str], seconds: u64, continues_on_error: bool) -> Option<Hook> {
        Some(Hook {
            container: container.to_owned(),
            command: command.iter().map(|word| (*word).to_owned()).collect(),
            timeout: Duration::from_secs(seconds),
            continues_on_error,
        })
    }

    #[test]
    fn hooks_have_the_defaults_of_velero() {
        let found = read(json!({
            "hook.backup.velero.io/command": "/bin/flush all",
            "post.hook.backup.velero.io/command": r#"["sh", "-c", "resume"]"#,
            "post.hook.backup.velero.io/container": "second",
            "post.hook.backup.velero.io/on-error": "Continue",
            "post.hook.backup.velero.io/timeout": "1m30s",
        }));
        let expected = Settings {
            pre: hook("first", &["/bin/flush all"], 30, false),
            post: hook("second", &["sh", "-c", "resume"], 90, true),
            ..Settings::default()
        };
        assert_eq!(found.unwrap(), expected);
    }

    #[test]
    fn our_annotations_replace_those_of_velero_as_a_whole() {
        let found = read(json!({
            "pre.hook.backup.trierarch.io/command": "ours",
            "pre.hook.backup.velero.io/command": "theirs",
            "pre.hook.backup.velero.io/container": "second",
        }));
        assert_eq!(found.unwrap().pre, hook("first", &["ours"], 30, false));
    }

    #[test]
    fn fsfreeze_never_runs() {
        let with = |command: &str| read(json!({"pre.hook.backup.velero.io/command": command}));
        let skipped = with(r#"["/sbin/fsfreeze", "--freeze", "/data"]"#).unwrap();
        assert_eq!((skipped.pre, skipped.warnings.len()), (None, 1));
        assert!(with(r#"["sh", "-c", "sync;/sbin/fsfreeze -f /data"]"#).is_err());
        assert!(with(r#"["touch", "/data/no-fsfreeze"]"#).unwrap().pre.is_some());
    }

    #[test]
    fn the_freeze_timeout_is_bounded() {
        for (text, seconds, warnings) in [
            ("20s", 20, 0),
            ("2s", 2, 0),
            ("5m", 60, 1),
            ("0", 5, 1),
            ("-1s", 5, 1),
            ("9", 5, 1),
        ] {
            let found = read(json!({FREEZE_TIMEOUT: text})).unwrap();
            let limit = freeze_limit([None, found.freeze_timeout].into_iter());
            assert_eq!((limit.as_secs(), found.warnings.len()), (seconds, warnings), "{text}");
        }
    }
}
