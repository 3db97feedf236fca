//! For how many transactions a round waits. Pure.
//!
//! Callers that each wait for their answer come back soon after it. Left alone they fall into many small rounds. Two halves that take turns need
//! the fewest, and still keep raft and the callers' threads busy at the same time.

/// A round of more saves little, and the first of them would wait longer.
const ENOUGH_MAX: usize = 32;

/// What was seen of the callers.
#[derive(Default)]
pub(crate) struct Company {
    /// The most that were unanswered at once, since a round last waited in vain.
    callers: usize,
}

impl Company {
    /// A round leaves when it has so many.
    pub(crate) fn enough(&self) -> usize {
        (self.callers / 2).clamp(1, ENOUGH_MAX)
    }

    /// A round of `size` has ended, and so many are `waiting` for the next one.
    pub(crate) fn ended(&mut self, size: usize, waiting: usize) {
        // one that was not filled shows that callers have left
        let known = if size < self.enough() { 0 } else { self.callers };
        self.callers = known.max(size + waiting);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What is enough after rounds of these sizes, with so many waiting at their ends.
    fn enough_after(rounds: &[(usize, usize)]) -> usize {
        let mut company = Company::default();
        rounds.iter().for_each(|(size, waiting)| company.ended(*size, *waiting));
        company.enough()
    }

    #[test]
    fn a_few_callers_never_wait() {
        assert_eq!([enough_after(&[]), enough_after(&[(1, 0); 9]), enough_after(&[(1, 2), (2, 1)])], [1; 3]);
    }

    #[test]
    fn a_round_waits_for_half_of_the_callers() {
        assert_eq!(enough_after(&[(1, 15)]), 8);
        assert_eq!(enough_after(&[(1, 15), (15, 0), (8, 2)]), 8);
        assert_eq!(enough_after(&[(500, 500)]), ENOUGH_MAX);
    }

    #[test]
    fn after_a_crowd_a_lone_caller_waits_once() {
        assert_eq!(enough_after(&[(500, 500), (500, 0), (1, 0)]), 1);
    }
}
