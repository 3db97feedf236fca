//! Cutting a pattern out of a value: `${x#pattern}`, `${x%pattern}`, `${x/pattern/word}`. Pure. A pattern knows `*` and `?`.

use regex::Regex;

/// What is done where the pattern fits.
pub(crate) enum Cut {
    Prefix { longest: bool },
    Suffix { longest: bool },
    Replace { all: bool, with: String },
}

/// The pattern is too large to be compiled.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid pattern in substitution: it is too long")]
pub(crate) struct PatternError;

/// What is left of the value. Replacing stops as soon as that has more bytes than `bytes_max`.
pub(crate) fn cut(value: &str, pattern: &str, cut: &Cut, bytes_max: usize) -> Result<String, PatternError> {
    let compile = |text: String| Regex::new(&format!("(?s){text}")).map_err(|_too_large| PatternError);
    match cut {
        Cut::Prefix { longest } => Ok(compile(format!("^{}", expression(pattern, *longest)))?.replace(value, "").into_owned()),
        Cut::Suffix { longest } => {
            // the less is kept, the longer the suffix
            let whole = compile(format!("^({}){}$", if *longest { ".*?" } else { ".*" }, expression(pattern, true)))?;
            Ok(whole.captures(value).and_then(|found| found.get(1)).map_or(value, |kept| kept.as_str()).to_owned())
        }
        Cut::Replace { all, with } => {
            let (mut out, mut done) = (String::new(), 0);
            for found in compile(expression(pattern, true))?.find_iter(value) {
                out.extend([&value[done..found.start()], with]);
                done = found.end();
                if !all || out.len() > bytes_max {
                    break;
                }
            }
            Ok(out + &value[done..])
        }
    }
}

fn expression(pattern: &str, longest: bool) -> String {
    let mut out = String::new();
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        match c {
            '*' => out.push_str(if longest { ".*" } else { ".*?" }),
            '?' => out.push('.'),
            '\\' => out.push_str(&regex::escape(&chars.next().unwrap_or(c).to_string())),
            c => out.push_str(&regex::escape(&c.to_string())),
        }
    }
    out
}
