//! Converts resource quantities to numbers.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::api::resource::Quantity;

/// Resource names to amounts, as in `limits` and `requests`.
pub type ResourceList = BTreeMap<String, Quantity>;

/// Parses a quantity into nano-units. Returns `None` if the text is not a valid quantity.
pub fn nanos(text: &str) -> Option<i128> {
    trierarch_api::Quantity::from_option(text.trim()).map(trierarch_api::Quantity::nanos)
}

/// Returns the amount in milli-units, rounded up and clamped to the range of `i64`.
pub fn millis(quantity: &Quantity) -> i64 {
    clamp(div_ceil(nanos(&quantity.0).unwrap_or(0), 1_000_000))
}

/// Returns the amount in whole units, rounded up.
pub fn units(quantity: &Quantity) -> i64 {
    clamp(div_ceil(nanos(&quantity.0).unwrap_or(0), 1_000_000_000))
}

/// Returns `value / divisor` rounded up, as the downward API prints resources.
pub fn divided(value: &Quantity, divisor: &Quantity) -> i64 {
    let divisor = match nanos(&divisor.0).unwrap_or(0) {
        0 => 1_000_000_000,
        n => n,
    };
    clamp(div_ceil(nanos(&value.0).unwrap_or(0), divisor))
}

/// Returns the named resource, or `None` if it is not in the list or is invalid.
pub(crate) fn get(list: Option<&ResourceList>, name: &str) -> Option<trierarch_api::Quantity> {
    list?.get(name)?.0.trim().parse().ok()
}

/// Returns the named resource in milli-units, or `None` if it is not in the list.
pub fn get_millis(list: Option<&ResourceList>, name: &str) -> Option<i64> {
    list?.get(name).map(millis)
}

/// Returns the named resource in whole units, or `None` if it is not in the list.
pub fn get_units(list: Option<&ResourceList>, name: &str) -> Option<i64> {
    list?.get(name).map(units)
}

fn div_ceil(value: i128, by: i128) -> i128 {
    let quotient = value.div_euclid(by);
    if value.rem_euclid(by) > 0 {
        quotient + 1
    } else {
        quotient
    }
}

fn clamp(value: i128) -> i64 {
    i64::try_from(value).unwrap_or(if value < 0 { i64::MIN } else { i64::MAX })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_become_numbers() {
        for (text, millis_expected) in [
            ("1", 1000),
            ("100m", 100),
            ("1.5", 1500),
            ("0.5", 500),
            ("1Ki", 1_024_000),
            ("2e3", 2_000_000),
            ("1E3", 1_000_000),
            ("1u", 1),
            ("-1", -1000),
        ] {
            assert_eq!(millis(&Quantity(text.to_owned())), millis_expected, "{text}");
        }
        assert_eq!(units(&Quantity("64Mi".to_owned())), 64 << 20);
        assert_eq!(units(&Quantity("1500m".to_owned())), 2);
        assert_eq!(nanos("many"), None);
        assert_eq!(nanos(""), None);
        assert_eq!(nanos("Gi"), None);
    }

    #[test]
    fn a_divisor_rounds_up() {
        let q = |t: &str| Quantity(t.to_owned());
        assert_eq!(divided(&q("250m"), &q("1")), 1);
        assert_eq!(divided(&q("250m"), &q("1m")), 250);
        assert_eq!(divided(&q("64Mi"), &q("1Mi")), 64);
        assert_eq!(divided(&q("32Mi"), &q("0")), 32 << 20);
    }
}
