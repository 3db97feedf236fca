//! kubectl's boolean flag, which is written as `--flag`, `--flag=true` or `--flag=false`.

use clap::builder::{PossibleValue, PossibleValuesParser, TypedValueParser as _};
use clap::{Arg, ArgAction};
use trierarch_primitives::boolean;

/// Settings for `#[arg(...)]`, as in `#[arg(long, bool_flag(false))]`.
pub trait BoolFlag {
    /// Defines a flag for a `bool` field. The help shows the default only if it is `true`.
    fn bool_flag(self, default: bool) -> Self;

    /// Defines a flag for an `Option<bool>` field, which is `None` if the flag is not given.
    fn optional_bool_flag(self) -> Self;
}

impl BoolFlag for Arg {
    fn bool_flag(self, default: bool) -> Self {
        self.optional_bool_flag()
            .default_value(if default { "true" } else { "false" })
            .hide_default_value(!default)
    }

    fn optional_bool_flag(self) -> Self {
        let spellings = PossibleValuesParser::new(
            [boolean::TRUE, boolean::FALSE].map(|[name, aliases @ ..]| PossibleValue::new(name).aliases(aliases)),
        );
        self.action(ArgAction::Set)
            .value_parser(spellings.map(|text| boolean::parse(&text) == Some(true)))
            .num_args(0..=1)
            .require_equals(true)
            .default_missing_value("true")
            .value_name("true|false")
            .hide_possible_values(true)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Flags {
        #[arg(short, long, bool_flag(false))]
        all: bool,
        #[arg(long, bool_flag(true))]
        wait: bool,
        #[arg(long, optional_bool_flag())]
        now: Option<bool>,
        name: Option<String>,
    }

    fn parse(words: &str) -> Option<(bool, bool, Option<bool>)> {
        let flags = Flags::try_parse_from(["kubectl"].into_iter().chain(words.split_whitespace())).ok()?;
        Some((flags.all, flags.wait, flags.now))
    }

    #[test]
    fn a_value_needs_an_equals_sign() {
        assert_eq!(parse(""), Some((false, true, None)));
        assert_eq!(parse("-a --wait --now"), Some((true, true, Some(true))));
        assert_eq!(
            parse("-a=true --wait=false --now=false"),
            Some((true, false, Some(false)))
        );
        assert_eq!(parse("--all false"), Some((true, true, None)));
        assert_eq!(parse("--all=maybe"), None);
        assert_eq!(parse("--all=1 --wait=F --now=True"), Some((true, false, Some(true))));
    }
}
