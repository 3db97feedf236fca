//! This process's command line, for starting it again.

/// The verb and its options, but for those that are done once.
pub fn for_next_start() -> Vec<String> {
    without(std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()), &["--new-identity"], &["--restore"])
}

/// A command line without some flags, and without some options and their values.
pub fn without(mut words: impl Iterator<Item = String>, flags: &[&str], options: &[&str]) -> Vec<String> {
    let mut kept = Vec::new();
    while let Some(word) = words.next() {
        if options.contains(&word.as_str()) {
            words.next();
        } else if !flags.contains(&word.as_str()) && word.split_once('=').is_none_or(|(name, _)| !options.contains(&name)) {
            kept.push(word);
        }
    }
    kept
}
