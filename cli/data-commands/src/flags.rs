//! Checks, parses and prints the flags that several commands have.

use std::fmt::Write as _;

use anyhow::{Context as _, ensure};
use jiff::Timestamp;
use trierarch_console::duration;
use trierarch_history::shell_word;
use trierarch_session::globals::Globals;

/// Refuses `-n ""`, as from an unset variable. In Trierarch's own commands that write, it must select neither all
/// namespaces nor that of the context.
pub(crate) fn refuse_empty_namespace(globals: &Globals) -> anyhow::Result<()> {
    ensure!(
        globals.namespace.as_deref() != Some(""),
        "the value of --namespace is empty: name a namespace, or leave the flag out"
    );
    Ok(())
}

/// Parses a time, or a duration before `now`.
///
/// # Errors
/// Fails if the text is neither.
pub(crate) fn past_time(text: &str, now: Timestamp) -> anyhow::Result<Timestamp> {
    let ago = || now.checked_sub(duration::parse(text).ok()?).ok();
    let time = text.parse::<Timestamp>().ok().or_else(ago);
    time.with_context(|| format!("{text:?} is neither a duration such as 10m nor a time such as 2026-01-02T15:04:05Z"))
}

/// Returns the flags that make a printed command reach the same cluster, each after a space. In another cluster, its
/// revisions would name other changes. Credentials are left out.
pub(crate) fn cluster_flags(globals: &Globals) -> String {
    let kubeconfig = globals.kubeconfig.as_ref().map(|path| path.display().to_string());
    let mut flags = String::new();
    for (flag, value) in [
        ("kubeconfig", kubeconfig.as_ref()),
        ("context", globals.context.as_ref()),
        ("cluster", globals.cluster.as_ref()),
        ("user", globals.user.last()),
        ("server", globals.server.as_ref()),
    ] {
        if let Some(value) = value {
            let _infallible = write!(flags, " --{flag}={}", shell_word(value));
        }
    }
    flags
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_command_names_the_cluster_but_no_credentials() {
        assert_eq!(cluster_flags(&Globals::default()), "");
        let globals = Globals {
            context: Some("ann's".to_owned()),
            token: Some("secret".to_owned()),
            ..Globals::default()
        };
        assert_eq!(cluster_flags(&globals), r" --context='ann'\''s'");
    }

    #[test]
    fn a_past_time_is_a_duration_or_a_time() {
        let now: Timestamp = "2026-01-02T15:04:05Z".parse().unwrap();
        for text in ["10m", "2026-01-02T15:54:05+01:00"] {
            assert_eq!(past_time(text, now).unwrap().to_string(), "2026-01-02T14:54:05Z");
        }
        assert!(past_time("-10m", now).is_err() && past_time("yesterday", now).is_err());
    }
}
