//! Finds the cause of a failure in restic's messages. Older versions have the same exit code for all causes.

use serde::Deserialize;

use super::{Cause, Error};

const DETAIL_CHARACTERS_MAX: usize = 500;
/// A retry with this delay comes about half a minute after the first failure. restic would go on for 15 minutes.
const RETRY_DELAY_MAX: jiff::SignedDuration = jiff::SignedDuration::from_secs(12);
const MISSING: &[&str] = &[
    "no such file or directory",
    "key does not exist",
    "bucket does not exist",
];

/// Phrases in lower case. The first cause that matches counts.
#[rustfmt::skip]
const PHRASES: &[(Cause, &[&str])] = &[
    (Cause::WrongPassword, &["wrong password or no key found"]),
    (Cause::Locked, &["repository is already locked"]),
    (Cause::Full, &["no space left on device", "quota exceeded", "minimum free drive threshold", "minimum free disk threshold", "insufficient storage"]),
    (Cause::AccessDenied, &["access denied", "permission denied", "read-only file system", "signature we calculated", "access key id", "token has expired", "security token"]),
    (Cause::Unreachable, &[
        "dial tcp", "connection refused", "connection reset", "no such host", "i/o timeout", "x509:", "tls:", "tls handshake",
        "http response to https", "broken pipe", "stale file handle", "stale nfs file handle", "service unavailable", "bad gateway",
        "request timeout", "\": eof",
    ]),
    (Cause::Damaged, &[
        "ciphertext verification failed", "invalid data returned", "wrong data returned", "not found in repository",
        "not found in index", "unknown blob", "is damaged", "file is too short", "hash does not match",
    ]),
    (Cause::NoSnapshot, &["no matching id found"]),
];

/// Returns the error for the standard error of a failed call.
pub(super) fn from_output(location: &str, output: &str) -> Error {
    let lines: Vec<String> = output.lines().map(text).filter(|line| !line.is_empty()).collect();
    // The last messages often only count the errors, or give general advice.
    match lines.iter().rev().find_map(|line| Some((cause(location, line)?, line))) {
        Some((cause, line)) => describe(cause, location, line),
        None => describe(
            Cause::Other,
            location,
            &lines[lines.len().saturating_sub(3)..].join("; "),
        ),
    }
}

/// Returns whether a line announces a retry that is not worth waiting for.
pub(super) fn is_final_retry(location: &str, line: &str) -> bool {
    let Some((request, rest)) = line.split_once(" returned error, retrying after ") else {
        return false;
    };
    let delay = rest
        .split(':')
        .next()
        .and_then(|delay| delay.parse::<jiff::SignedDuration>().ok());
    let is_late = delay.is_some_and(|delay| delay >= RETRY_DELAY_MAX);
    match cause(location, line) {
        Some(Cause::Unreachable) => is_late,
        // Another process may have removed its lock, and restic copes with that.
        _ if request.starts_with("Load(<lock/") => false,
        None => is_late,
        Some(_) => true,
    }
}

/// Returns whether a line reports that something was left out. Some versions still exit with 0 after that.
pub(super) fn is_omission(location: &str, line: &str, ignores_missing_snapshots: bool) -> bool {
    ["ignoring error for ", "Ignoring \"", "could not load snapshot"]
        .iter()
        .any(|start| line.starts_with(start))
        && !(ignores_missing_snapshots && cause(location, line) == Some(Cause::NoSnapshot))
}

/// Returns an error that names the cause, restic's own words and the remedy.
pub(super) fn describe(cause: Cause, location: &str, detail: &str) -> Error {
    let (problem, remedy) = match cause {
        Cause::NoRepository => (
            "there is no repository at",
            "check the location, and that its disk is mounted",
        ),
        Cause::OtherRepository => (
            "there is a different repository at",
            "check the location, and that the right disk is mounted",
        ),
        Cause::WrongPassword => (
            "wrong password for the repository at",
            "pass the repository's password to `trierarch backup target add` with --password-file",
        ),
        Cause::AccessDenied => (
            "access was denied to the repository at",
            "check the target's credentials and permissions",
        ),
        Cause::Unreachable => (
            "cannot reach the repository at",
            "check the server, the network and the certificates",
        ),
        Cause::Full => (
            "no space is left on this machine or in the repository at",
            "free some space",
        ),
        Cause::Locked => (
            "another operation has locked the repository at",
            "try again later; the lock of a crashed machine expires after 30 minutes",
        ),
        Cause::Damaged => (
            "data is damaged or missing in the repository at",
            "use another backup, and examine the repository with `restic check --read-data`",
        ),
        Cause::NoSnapshot => (
            "a snapshot is missing from the repository at",
            "the backup may have been deleted",
        ),
        Cause::NotInstalled | Cause::Other => ("restic failed for the repository at", ""),
    };
    let mut message = format!("{problem} {location}");
    if !detail.is_empty() {
        // The detail can contain the names of a tenant's files.
        let printable = detail
            .chars()
            .map(|character| if character.is_control() { ' ' } else { character });
        message = format!(
            "{message} ({})",
            printable.take(DETAIL_CHARACTERS_MAX).collect::<String>()
        );
    }
    if !remedy.is_empty() {
        message = format!("{message}; {remedy}");
    }
    Error::new(cause, message)
}

/// Returns the message in a line, which is JSON for some versions and commands.
fn text(line: &str) -> String {
    #[derive(Deserialize)]
    struct Record {
        message: Option<String>,
        error: Option<Box<Record>>,
    }
    let record = serde_json::from_str::<Record>(line).ok();
    let message = record.and_then(|record| record.message.or_else(|| record.error?.message));
    let message = message.as_deref().unwrap_or(line);
    let retried = message.split_once(" returned error, retrying after ");
    match retried.and_then(|(request, rest)| Some((request, rest.split_once(": ")?.1))) {
        Some((request, reason)) => format!("{request}: {reason}"),
        None => message.trim().trim_start_matches("Fatal: ").to_owned(),
    }
}

fn cause(location: &str, line: &str) -> Option<Cause> {
    let line = line.replace(location, "").to_lowercase();
    let has = |phrases: &[&str]| phrases.iter().any(|phrase| line.contains(phrase));
    if let Some((cause, _)) = PHRASES.iter().find(|(_, phrases)| has(phrases)) {
        return Some(*cause);
    }
    // While restic reads, it creates directories only in its cache.
    let is_missing = has(MISSING) && !has(&[": mkdir "]);
    if is_missing && has(&["config file", "<config/", "bucket does not exist"]) {
        Some(Cause::NoRepository)
    } else if is_missing && has(&["<snapshot/", "load snapshot"]) {
        Some(Cause::NoSnapshot)
    } else {
        ((is_missing || has(&["unexpected eof"])) && has(&["<data/", "<index/", "streampack"]))
            .then_some(Cause::Damaged)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REFUSED: &str =
        r#"Stat: Get "http://127.0.0.1:9000/bucket/?location=": dial tcp 127.0.0.1:9000: connect: connection refused"#;

    #[test]
    fn the_messages_keep_the_markers_that_other_components_act_on() {
        // See `trierarch_api::failures`.
        for (cause, marker) in [
            (Cause::Full, "no space is left"),
            (Cause::WrongPassword, "wrong password"),
        ] {
            assert!(describe(cause, "/backups", "").message.starts_with(marker), "{marker}");
        }
    }

    /// The outputs are those of restic 0.14.0 and 0.18.1, with shorter IDs.
    #[test]
    fn the_cause_is_found_in_the_output_of_old_and_new_versions() {
        #[rustfmt::skip]
        let outputs = [
            (Cause::NoRepository, "Fatal: unable to open config file: stat /r/config: no such file or directory\nIs there a repository at the following location?\n/r"),
            (Cause::NoRepository, "Fatal: unable to open config file: Stat: The specified bucket does not exist"),
            (Cause::NoRepository, "Stat(<config/>) returned error, retrying after 900.567225ms: Stat: The specified bucket does not exist"),
            (Cause::Unreachable, &format!("Fatal: unable to open config file: {REFUSED}\nIs there a repository at the following location?")),
            (Cause::AccessDenied, "Fatal: unable to open config file: Stat: The request signature we calculated does not match the signature you provided. Check your key and signing method."),
            (Cause::WrongPassword, "Fatal: wrong password or no key found"),
            (Cause::NoSnapshot, r#"invalid id "aa": no matching ID found for prefix "aa""#),
            (Cause::NoSnapshot, r#"{"message_type":"exit_error","code":1,"message":"Fatal: failed to find snapshot: failed to load snapshot aa: open /r/snapshots/aa: no such file or directory"}"#),
            (Cause::Damaged, "ignoring error for /f: ciphertext verification failed\nFatal: There were 1 errors\n\n"),
            (Cause::Damaged, r#"{"message_type":"error","error":{"message":"decrypting blob \u003cdata/47688d89\u003e from 40f0dc13 failed: ciphertext verification failed"},"during":"restore","item":"/f"}"#),
            (Cause::Damaged, "Load(<data/a1>, 658771, 0) returned error, retrying after 552.330144ms: open /r/data/a1/a1: no such file or directory"),
            (Cause::Damaged, "Fatal: cannot dump file: ReadFull(<data/40>): open /r/data/40/40: no such file or directory"),
            (Cause::Full, "Fatal: unable to save snapshot: write /r/data/b1/b1-tmp-1278973041: no space left on device"),
            (Cause::Other, "Load(<snapshot/9b>, 0, 0): mkdir /cache/snapshots/9b: no such file or directory"),
            (Cause::Other, "Fatal: There were 1 errors"),
        ];
        for (cause, output) in outputs {
            assert_eq!(from_output("/r", output).cause, cause, "{output}");
        }
    }

    #[test]
    fn only_failures_that_may_pass_are_retried_and_not_for_long() {
        let is_final = |request, delay, reason| {
            is_final_retry(
                "/r",
                &format!("{request} returned error, retrying after {delay}: {reason}"),
            )
        };
        assert!(!is_final("Stat(<config/>)", "940.745064ms", REFUSED));
        assert!(is_final("Stat(<config/>)", "14.423177279s", REFUSED));
        assert!(is_final("Stat(<config/>)", "1m2.5s", "unknown"));
        assert!(is_final("Load(<data/a1>, 1, 0)", "1s", "no such file or directory"));
        assert!(!is_final("Load(<lock/a1>, 0, 0)", "20s", "no such file or directory"));
    }

    #[test]
    fn only_forget_may_skip_a_snapshot_and_only_a_missing_one() {
        let missing = r#"Ignoring "aa": no matching ID found for prefix "aa""#;
        assert!(is_omission("/r", missing, false));
        assert!(!is_omission("/r", missing, true));
        assert!(is_omission("/r", &format!("Ignoring \"aa\": {REFUSED}"), true));
    }
}
