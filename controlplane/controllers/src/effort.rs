//! How soon a key is decided again. An owner of a thousand pods is woken by each of their changes, and looks at all of them each time: when such
//! decisions take more than their share of the time, changes gather for a moment first.

use jiff::{SignedDuration, Timestamp};

/// Long decisions of one controller get one part in so many of the time.
const SHARE: i32 = 40;
/// Shorter ones are not counted.
const SHORT: SignedDuration = SignedDuration::from_micros(100);
/// So much time may be saved up, for decisions that need not wait.
const SAVED_MAX: SignedDuration = SignedDuration::from_millis(400);
const REST_MAX: SignedDuration = SignedDuration::from_millis(100);

/// What one controller has spent.
#[derive(Default)]
pub(crate) struct Effort {
    /// When its share will have covered all decisions so far.
    covered_at: Timestamp,
}

impl Effort {
    /// Counts a decision, and returns until when its key rests.
    pub(crate) fn spent(&mut self, began: Timestamp, ended: Timestamp) -> Option<Timestamp> {
        let took = ended.duration_since(began);
        if took < SHORT {
            return None;
        }
        self.covered_at = (self.covered_at.max(ended - SAVED_MAX) + took.min(SAVED_MAX) * SHARE).min(ended + REST_MAX);
        Some(self.covered_at).filter(|at| *at > ended)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// How many decisions of this length are made in ten seconds about a key that always has changes, and its longest rest.
    fn decisions(micros: i64) -> (i64, SignedDuration) {
        let start = Timestamp::from_second(1_800_000_000).unwrap();
        let (mut effort, mut now, mut count, mut longest) = (Effort::default(), start, 0, SignedDuration::ZERO);
        while now < start + SignedDuration::from_secs(10) {
            let ended = now + SignedDuration::from_micros(micros);
            now = effort.spent(now, ended).unwrap_or(ended);
            (count, longest) = (count + 1, longest.max(now.duration_since(ended)));
        }
        (count, longest)
    }

    #[test]
    fn long_decisions_get_their_share_and_never_rest_for_long() {
        assert_eq!(decisions(50), (200_000, SignedDuration::ZERO));
        assert_eq!(decisions(1000).0, 260);
        assert_eq!(decisions(50_000).1, REST_MAX);
    }

    #[test]
    fn the_first_ones_after_a_pause_do_not_rest() {
        let (mut effort, now) = (Effort::default(), Timestamp::from_second(1_800_000_000).unwrap());
        assert!((0..10).all(|_| effort.spent(now - SignedDuration::from_millis(1), now).is_none()));
    }
}
