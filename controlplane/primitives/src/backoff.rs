//! Exponential backoff: delays that double up to a limit, and never overflow.
//!
//! A delay is any type of duration or number, and must not be negative. The caller adds jitter if it needs any.

use std::ops::{Add, Sub};

/// Returns twice `delay`, but at most `max`. Use it in a loop that keeps its current delay.
pub fn doubled<D: Copy + Ord + Add<Output = D> + Sub<Output = D>>(delay: D, max: D) -> D {
    let delay = delay.min(max);
    delay + delay.min(max - delay)
}

/// Returns `first` doubled `doublings` times, but at most `max`. Use it where failures are counted.
pub fn exponential<D: Copy + Ord + Add<Output = D> + Sub<Output = D>>(first: D, doublings: u32, max: D) -> D {
    let mut delay = first.min(max);
    for _ in 0..doublings {
        let next = doubled(delay, max);
        if next == delay {
            break;
        }
        delay = next;
    }
    delay
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    #[test]
    fn delays_double_up_to_the_limit() {
        let seconds = |doublings| exponential(Duration::from_secs(10), doublings, Duration::from_secs(300)).as_secs();
        assert_eq!([0, 1, 2, 4, 5, u32::MAX].map(seconds), [10, 20, 40, 160, 300, 300]);
    }

    #[test]
    fn extreme_delays_do_not_overflow() {
        assert_eq!(doubled(Duration::MAX, Duration::MAX), Duration::MAX);
        assert_eq!(
            exponential(Duration::from_nanos(1), u32::MAX, Duration::MAX),
            Duration::MAX
        );
        assert_eq!(exponential(Duration::ZERO, u32::MAX, Duration::MAX), Duration::ZERO);
    }

    proptest! {
        #[test]
        fn doubling_equals_a_multiplication_that_cannot_overflow(delay: u64, max: u64) {
            prop_assert_eq!(u128::from(doubled(delay, max)), (u128::from(delay) * 2).min(max.into()));
        }

        #[test]
        fn repeated_doubling_equals_a_shift(first: u32, doublings in 0_u32..64, max: u64) {
            let delay = exponential(u64::from(first), doublings, max);
            prop_assert_eq!(u128::from(delay), (u128::from(first) << doublings).min(max.into()));
        }
    }
}
