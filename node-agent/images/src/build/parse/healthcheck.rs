//! Parses HEALTHCHECK and its durations.

use super::error::InstructionError;
use super::flags::Flags;
use super::parse_command;
use crate::build::instruction::{Command, Healthcheck};

/// The duration flags, each with its key in the image configuration.
const DURATION_FLAGS: [(&str, &str); 4] = [
    ("interval", "Interval"),
    ("timeout", "Timeout"),
    ("start-period", "StartPeriod"),
    ("start-interval", "StartInterval"),
];
const TIME_NANOSECONDS_MIN: u64 = 1_000_000;

pub(super) fn healthcheck(rest: &str, escape: char) -> Result<Healthcheck, InstructionError> {
    let (mut flags, rest) = Flags::split(rest, escape);
    let (kind, rest) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    let test = match (kind.to_ascii_uppercase().as_str(), parse_command(rest.trim())?) {
        ("NONE", _) if rest.is_empty() => {
            return Ok(Healthcheck {
                test: vec!["NONE".to_owned()],
                numbers: Vec::new(),
            });
        }
        ("CMD", Command::Shell(text)) if !text.is_empty() => vec!["CMD-SHELL".to_owned(), text],
        ("CMD", Command::Exec(words)) if !words.is_empty() => [vec!["CMD".to_owned()], words].concat(),
        _ => return Err(InstructionError::HealthcheckForm),
    };
    let mut numbers = Vec::new();
    for (flag, key) in DURATION_FLAGS {
        let Some(value) = flags.take_value(flag)? else { continue };
        let time = parse_duration_nanos(&value).filter(|time| *time == 0 || *time >= TIME_NANOSECONDS_MIN);
        numbers.push((
            key,
            time.ok_or(InstructionError::FlagValue {
                flag,
                value,
                expected: "a duration of at least 1ms, such as 1m30s",
            })?,
        ));
    }
    if let Some(value) = flags.take_value("retries")? {
        let retries = value
            .parse::<i32>()
            .ok()
            .and_then(|retries| u64::try_from(retries).ok());
        numbers.push((
            "Retries",
            retries.ok_or(InstructionError::FlagValue {
                flag: "retries",
                value,
                expected: "a non-negative integer",
            })?,
        ));
    }
    flags.finish()?;
    numbers.retain(|(_, number)| *number != 0);
    Ok(Healthcheck { test, numbers })
}

/// Parses a duration such as `1h30m` or `1.5s`, which must not be negative. An empty value is zero.
fn parse_duration_nanos(text: &str) -> Option<u64> {
    if text.is_empty() {
        return Some(0);
    }
    u64::try_from(trierarch_primitives::duration::parse_nanos(text).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_read_as_in_go() {
        for (text, expected) in [
            ("", 0),
            ("0", 0),
            ("+1s", 1_000_000_000),
            ("1m30s", 90_000_000_000),
            ("1.5h", 5_400_000_000_000),
            (".5ms", 500_000),
            ("3\u{b5}s", 3_000),
        ] {
            assert_eq!(parse_duration_nanos(text), Some(expected), "{text}");
        }
        for invalid in ["5", "s", "1d", "-1s", "1.2.3s", "9999999h", "1 s"] {
            assert_eq!(parse_duration_nanos(invalid), None, "{invalid}");
        }
    }
}
