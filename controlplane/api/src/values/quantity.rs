//! Parses, compares, adds and canonically formats resource quantities (`Spec:` apimachinery `resource.Quantity`).

use std::fmt;
use std::str::FromStr;

use super::duration::split_digits;

/// Nano-units per unit. A nano-unit is the smallest representable quantity.
const NANO: i128 = 1_000_000_000;
/// The largest quantity, in units.
const MAX_UNITS: i128 = i64::MAX as i128;

/// The notation in which a quantity was parsed and will be formatted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Format {
    /// `m`, none, `k`, `M`, ...
    DecimalSi,
    /// `Ki`, `Mi`, ...
    BinarySi,
    /// `e3`, `e6`, ...
    DecimalExponent,
}

/// An exact amount and its notation. Equality and ordering ignore the notation.
#[derive(Clone, Copy, Debug)]
pub struct Quantity {
    nanos: i128,
    format: Format,
}

/// An error from parsing a quantity.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum QuantityError {
    /// The string does not match the grammar.
    #[error("quantities must match the regular expression '^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$'")]
    Syntax,
    /// The numeric part is malformed.
    #[error("unable to parse numeric part of quantity")]
    Number,
    /// The suffix is unknown.
    #[error("unable to parse quantity's suffix")]
    Suffix,
}

impl Quantity {
    pub(crate) fn approximate_f64(self) -> f64 {
        self.nanos as f64 / 1e9
    }

    pub const ZERO: Self = Self {
        nanos: 0,
        format: Format::DecimalSi,
    };

    /// Creates a quantity from whole units.
    pub fn from_units(units: i64, format: Format) -> Self {
        Self {
            nanos: i128::from(units) * NANO,
            format,
        }
    }

    /// Parses the value of an option. Unlike the API, this does not read a suffix alone, such as `Gi`, as zero.
    pub fn from_option(text: &str) -> Option<Self> {
        let digits = text.trim_start_matches(['+', '-', '.']);
        text.parse()
            .ok()
            .filter(|_| digits.starts_with(|first: char| first.is_ascii_digit()))
    }

    /// Creates a quantity from milli-units, such as millicores.
    pub fn from_millis(millis: i64) -> Self {
        Self {
            nanos: i128::from(millis) * (NANO / 1000),
            format: Format::DecimalSi,
        }
    }

    /// Returns the amount in whole units, rounded up and saturating.
    pub fn units(self) -> i64 {
        saturate(div_up(self.nanos, NANO))
    }

    /// Returns the amount in milli-units, rounded up and saturating.
    pub fn millis(self) -> i64 {
        saturate(div_up(self.nanos, NANO / 1000))
    }

    /// Returns the exact amount in nano-units.
    pub fn nanos(self) -> i128 {
        self.nanos
    }

    /// Rounds up to milli-units, the precision of a `ResourceList`.
    #[must_use]
    pub fn rounded_to_millis(self) -> Self {
        const STEP: i128 = NANO / 1000;
        Self {
            nanos: div_up(self.nanos, STEP).saturating_mul(STEP),
            format: self.format,
        }
    }

    /// Returns the notation.
    pub fn format(self) -> Format {
        self.format
    }

    pub fn is_negative(self) -> bool {
        self.nanos < 0
    }

    pub fn is_zero(self) -> bool {
        self.nanos == 0
    }

    /// Returns whether the amount is a whole number of units.
    pub fn is_integer(self) -> bool {
        self.nanos % NANO == 0
    }

    /// Returns the sum in the format of `self`, or of `other` if `self` is zero.
    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        let format = if self.is_zero() { other.format } else { self.format };
        Self {
            nanos: self.nanos.saturating_add(other.nanos),
            format,
        }
    }

    /// Returns the difference in the format of `self`, or of `other` if `self` is zero.
    #[must_use]
    pub fn minus(self, other: Self) -> Self {
        let format = if self.is_zero() { other.format } else { self.format };
        Self {
            nanos: self.nanos.saturating_sub(other.nanos),
            format,
        }
    }

    /// Converts a quantity string to its canonical form. Spaces around it are ignored.
    ///
    /// # Errors
    /// Returns a [`QuantityError`] if `text` is not a valid quantity.
    pub fn canonical(text: &str) -> Result<String, QuantityError> {
        let text = text.trim_matches(|next: char| next.is_whitespace() && !next.is_control());
        text.parse::<Self>().map(|quantity| quantity.to_string())
    }
}

fn saturate(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

/// Rounds away from zero.
fn div_up(value: i128, divisor: i128) -> i128 {
    let quotient = value / divisor;
    if value % divisor == 0 {
        quotient
    } else {
        quotient + value.signum()
    }
}

impl PartialEq for Quantity {
    fn eq(&self, other: &Self) -> bool {
        self.nanos == other.nanos
    }
}

impl Eq for Quantity {}

impl PartialOrd for Quantity {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Quantity {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.nanos.cmp(&other.nanos)
    }
}

impl FromStr for Quantity {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        let (negative, unsigned) = match text.as_bytes().first() {
            Some(b'-') => (true, &text[1..]),
            Some(b'+') => (false, &text[1..]),
            Some(_) => (false, text),
            None => return Err(QuantityError::Syntax),
        };
        let (whole, rest) = split_digits(unsigned);
        let (fraction, suffix) = rest.strip_prefix('.').map_or(("", rest), split_digits);
        let exponent = suffix.trim_start_matches(|next| "eEinumkKMGTP".contains(next));
        if !split_digits(exponent.strip_prefix(['+', '-']).unwrap_or(exponent))
            .1
            .is_empty()
        {
            return Err(QuantityError::Syntax);
        }
        let (numerator, denominator, format) = scale(suffix)?;
        // Kubernetes reads a missing number as zero, except before these suffixes.
        if whole.is_empty() && fraction.is_empty() && (denominator > NANO || matches!(suffix, "Pi" | "Ei")) {
            return Err(QuantityError::Number);
        }
        let nanos = magnitude(whole, fraction, numerator, denominator).min(MAX_UNITS * NANO);
        Ok(Self {
            nanos: if negative { -nanos } else { nanos },
            format,
        })
    }
}

/// Returns the suffix's multiplier as a numerator and denominator, and its notation.
fn scale(suffix: &str) -> Result<(i128, i128, Format), QuantityError> {
    let decimal = |exponent: u32| Ok((10_i128.pow(exponent), 1, Format::DecimalSi));
    let fractional = |exponent: u32| Ok((1, 10_i128.pow(exponent), Format::DecimalSi));
    let binary = |exponent: u32| Ok((1_i128 << exponent, 1, Format::BinarySi));
    match suffix {
        "n" => fractional(9),
        "u" => fractional(6),
        "m" => fractional(3),
        "" => decimal(0),
        "k" => decimal(3),
        "M" => decimal(6),
        "G" => decimal(9),
        "T" => decimal(12),
        "P" => decimal(15),
        "E" => decimal(18),
        "Ki" => binary(10),
        "Mi" => binary(20),
        "Gi" => binary(30),
        "Ti" => binary(40),
        "Pi" => binary(50),
        "Ei" => binary(60),
        _ => {
            let exponent: i32 = suffix
                .strip_prefix(['e', 'E'])
                .and_then(|digits| digits.parse().ok())
                .ok_or(QuantityError::Suffix)?;
            let power = 10_i128.pow(exponent.unsigned_abs().min(30));
            Ok(if exponent < 0 {
                (1, power, Format::DecimalExponent)
            } else {
                (power, 1, Format::DecimalExponent)
            })
        }
    }
}

/// Returns `whole.fraction * numerator / denominator` in nano-units, rounded up and saturating.
fn magnitude(whole: &str, fraction: &str, numerator: i128, denominator: i128) -> i128 {
    let mut digits: i128 = 0;
    let mut decimal_places: u32 = 0;
    let mut has_dropped_digits = false;
    for (index, digit) in whole.bytes().chain(fraction.bytes()).enumerate() {
        if index >= whole.len() {
            if decimal_places >= 18 {
                has_dropped_digits |= digit != b'0';
                continue;
            }
            decimal_places += 1;
        }
        digits = digits.saturating_mul(10).saturating_add(i128::from(digit - b'0'));
    }
    let digits = digits.saturating_add(i128::from(has_dropped_digits));
    // multiply in steps, so that small numbers with long fractions stay exact
    let divisor = denominator.saturating_mul(10_i128.pow(decimal_places));
    let Some(scaled) = digits.checked_mul(numerator) else {
        return i128::MAX;
    };
    let (units, remainder) = (scaled / divisor, scaled % divisor);
    let Some(units) = units.checked_mul(NANO) else {
        return i128::MAX;
    };
    // `remainder < divisor`. If the product overflows, the precision lost by dividing first is less than a nano-unit.
    let nanos = match remainder.checked_mul(NANO) {
        Some(product) => div_up(product, divisor),
        None => div_up(remainder, (divisor / NANO).max(1)),
    };
    units.saturating_add(nanos)
}

impl fmt::Display for Quantity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const DECIMAL: [&str; 10] = ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"];
        const BINARY: [&str; 7] = ["", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"];
        if self.nanos == 0 {
            return f.write_str("0");
        }
        // below 1 Ki, and for fractions, binary quantities are written as decimal ones
        let binary = self.format == Format::BinarySi && self.nanos % NANO == 0 && (self.nanos / NANO).abs() >= 1024;
        if binary {
            let (mut value, mut step) = (self.nanos / NANO, 0);
            while value % 1024 == 0 && step + 1 < BINARY.len() {
                value /= 1024;
                step += 1;
            }
            return write!(f, "{value}{}", BINARY[step]);
        }
        let (mut value, mut step) = (self.nanos, 0);
        while value % 1000 == 0 && step + 1 < DECIMAL.len() {
            value /= 1000;
            step += 1;
        }
        if self.format == Format::DecimalExponent {
            let exponent = i32::try_from(step).unwrap_or(0) * 3 - 9;
            return if exponent == 0 {
                write!(f, "{value}")
            } else {
                write!(f, "{value}e{exponent}")
            };
        }
        write!(f, "{value}{}", DECIMAL[step])
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn canonical_forms_match_upstream() {
        for (text, expected) in [
            ("0", "0"),
            ("0Mi", "0"),
            ("-0", "0"),
            ("1.5", "1500m"),
            ("1.5Gi", "1536Mi"),
            ("1024Mi", "1Gi"),
            ("0.5Ki", "512"),
            ("1000m", "1"),
            ("100m", "100m"),
            ("1000k", "1M"),
            ("1024", "1024"),
            ("1000", "1k"),
            ("1e3", "1e3"),
            ("1E3", "1e3"),
            ("12e4", "120e3"),
            ("1E", "1E"),
            ("0.1m", "100u"),
            ("1.0000000001", "1000000001n"),
            (".5", "500m"),
            ("5.", "5"),
            ("+7", "7"),
            ("-7Mi", "-7Mi"),
            ("500Mi", "500Mi"),
            ("1.1Mi", "1153433600m"),
            ("100000", "100k"),
            ("9223372036854775808", "9223372036854775807"),
            ("64Gi", "64Gi"),
        ] {
            assert_eq!(Quantity::canonical(text).as_deref(), Ok(expected), "{text}");
        }
    }

    #[test]
    fn invalid_quantities_are_rejected() {
        for (text, expected) in [
            ("", QuantityError::Syntax),
            ("abc", QuantityError::Syntax),
            ("1 Mi", QuantityError::Syntax),
            ("1.1.1", QuantityError::Syntax),
            ("Ei", QuantityError::Number),
            ("1mm", QuantityError::Suffix),
            ("1e", QuantityError::Suffix),
            ("--1", QuantityError::Suffix),
        ] {
            assert_eq!(text.parse::<Quantity>().unwrap_err(), expected, "{text}");
        }
    }

    #[test]
    fn comparison_and_arithmetic_use_the_numeric_value() {
        let q = |text: &str| text.parse::<Quantity>().unwrap();
        assert_eq!(q("1"), q("1000m"));
        assert!(q("1Gi") > q("1G"));
        assert_eq!(q("100m").plus(q("1")).to_string(), "1100m");
        assert_eq!(q("0").plus(q("1Gi")).to_string(), "1Gi");
        assert_eq!(q("1Gi").minus(q("512Mi")).to_string(), "512Mi");
        assert_eq!((q("1.5").millis(), q("1.5").units(), q("-1.5").units()), (1500, 2, -2));
    }

    proptest! {
        #[test]
        fn formatting_round_trips(units in -1_000_000_000_000_i64..1_000_000_000_000, milli in 0_i64..1000,
                                      suffix in prop::sample::select(vec!["", "m", "k", "M", "Ki", "Mi", "e3"])) {
            let text = format!("{units}.{milli:03}{suffix}");
            let quantity: Quantity = text.parse().unwrap();
            let written = quantity.to_string();
            let reparsed: Quantity = written.parse().unwrap();
            prop_assert_eq!(quantity, reparsed);
            prop_assert_eq!(reparsed.to_string(), written);
        }
    }
}
