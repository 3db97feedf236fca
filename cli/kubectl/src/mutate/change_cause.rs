//! Formats a command line for the annotation that `--record` sets.

/// The flags whose values must not be stored in an object.
const SECRET_FLAGS: [&str; 2] = ["token", "password"];

/// Returns the arguments followed by the flags, each in the form `--name=value`.
pub fn format(root: &clap::Command, words: &[String]) -> String {
    let mut known: Vec<&clap::Arg> = root.get_arguments().collect();
    let mut command = root;
    for word in words {
        if let Some(inner) = command.find_subcommand(word) {
            known.extend(inner.get_arguments());
            command = inner;
        }
    }

    let mut parts = vec!["kubectl".to_owned()];
    let mut flags = Vec::new();
    let mut rest = words.iter().map(String::as_str);
    while let Some(word) = rest.next() {
        if word == "--" {
            break;
        }
        let Some((flag, attached)) = known
            .iter()
            .rev()
            .find_map(|flag| Some((flag, after_name(flag, word)?)))
        else {
            parts.push(word.to_owned());
            continue;
        };

        let name = flag.get_long().unwrap_or_default();
        let value = match (attached.strip_prefix('='), flag.is_require_equals_set()) {
            (Some(value), _) => value,
            (None, true) if attached.is_empty() => "true",
            // Combined short flags, such as `-it`, are kept as they are.
            (None, true) => {
                parts.push(word.to_owned());
                continue;
            }
            (None, false) if attached.is_empty() => rest.next().unwrap_or_default(),
            (None, false) => attached,
        };
        let value = if SECRET_FLAGS.contains(&name) {
            "CLASSIFIED"
        } else {
            value
        };
        flags.push(format!("--{name}={value}"));
    }

    parts.extend(rest.map(str::to_owned));
    parts.extend(flags);
    parts.join(" ")
}

/// Returns the rest of a word that starts with the flag's name.
fn after_name<'a>(flag: &clap::Arg, word: &'a str) -> Option<&'a str> {
    match word.strip_prefix("--") {
        Some(long) => long
            .strip_prefix(flag.get_long()?)
            .filter(|rest| rest.is_empty() || rest.starts_with('=')),
        None => word.strip_prefix('-')?.strip_prefix(flag.get_short()?),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_get_their_long_names_and_credentials_are_hidden() {
        let words = ["-nshop", "get", "-f", "a", "--token", "t", "-A"].map(str::to_owned);
        assert_eq!(
            format(&crate::command(), &words),
            "kubectl get --namespace=shop --filename=a --token=CLASSIFIED --all-namespaces=true"
        );
    }
}
