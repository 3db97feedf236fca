//! Builds the commands that are printed for the user to run.

use trierarch_console::terminal::escaped;

use crate::target::Target;

/// Returns one word of a printed command, in quotes if a shell would interpret any part of it.
pub fn shell_word(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./:=,@+".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", escaped(word).replace('\'', r"'\''"))
    }
}

/// Adds flags to each command that a text has between backticks, unless the command has them. Each flag must be quoted,
/// and follow a space.
pub fn with_flags(text: &str, flags: &str) -> String {
    let (mut result, mut rest) = (String::new(), text);
    while let Some(start) = rest.find("`trierarch ").map(|backtick| backtick + 1)
        && let Some(length) = command_length(&rest[start..])
    {
        let end = start + length;
        result.push_str(&rest[..end]);
        if !rest[start..end].contains(flags) {
            result.push_str(flags);
        }
        result.push('`');
        rest = &rest[end + 1..];
    }
    result + rest
}

/// Returns the position of the first backtick that is not part of a word from [`shell_word`].
fn command_length(text: &str) -> Option<usize> {
    let (mut is_quoted, mut is_escaped) = (false, false);
    text.bytes().position(|byte| {
        is_quoted ^= byte == b'\'' && !is_escaped;
        is_escaped = byte == b'\\' && !is_quoted;
        byte == b'`' && !is_quoted
    })
}

/// Returns the arguments that name objects of one namespace.
pub(crate) fn arguments(targets: &[Target]) -> String {
    let mut words = Vec::new();
    for target in targets {
        let collection = Target {
            name: String::new(),
            ..target.clone()
        };
        words.push(shell_word(&format!("{collection}/{}", target.name)));
    }
    if let Some(namespace) = targets.iter().find_map(|target| target.namespace.as_ref()) {
        words.extend(["-n".to_owned(), shell_word(namespace)]);
    }
    words.join(" ")
}

/// Returns the command that restores a version of an object.
pub(crate) fn restore(target: &Target, revision: u64) -> String {
    let object = arguments(std::slice::from_ref(target));
    format!("trierarch undo {object} --to-revision {revision}")
}

/// Returns the advice for a deleted object that exists again, if it is a claim.
pub(crate) fn replaced_claim_advice(target: &Target) -> Option<String> {
    (target.group_kind() == ("", "PersistentVolumeClaim")).then(|| {
        format!(
            "If a StatefulSet or a tool has created {target} again, it is empty. To get the former data while it is kept, \
             stop the workload, delete the new claim, and restore the former one with `trierarch undo {} \
             --to-revision REVISION` or `trierarch kept restore NAME`.",
            arguments(std::slice::from_ref(target))
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_gets_the_flags_once() {
        let text = r"Run `trierarch undo 'role/a`b'\''s'` first, not `helm list`, and then `trierarch changes`.";
        let expected =
            r"Run `trierarch undo 'role/a`b'\''s' -x` first, not `helm list`, and then `trierarch changes -x`.";
        assert_eq!(with_flags(text, " -x"), expected);
        assert_eq!(with_flags(expected, " -x"), expected);
        assert_eq!(with_flags(text, ""), text);
    }

    #[test]
    fn a_name_stays_one_word() {
        for (name, word) in [
            ("web", "role/web"),
            ("a;echo HI", "'role/a;echo HI'"),
            ("ann's", r"'role/ann'\''s'"),
        ] {
            let target = Target {
                namespace: Some("shop".to_owned()),
                ..Target::core("Role", "roles", name)
            };
            assert_eq!(
                restore(&target, 7),
                format!("trierarch undo {word} -n shop --to-revision 7")
            );
        }
    }
}
