//! Keeps fencing tokens rising across a restore.
//!
//! A restored cluster has forgotten the terms and revisions that were issued after its backup. So the operator can start
//! it in a higher *epoch*, whose numbers begin above all that a lower one can reach in practice. By default, a custom state
//! machine continues from the time in microseconds, which also tells two restores of one backup apart.

use crate::ids::Term;
use crate::time::Micros;

const NUMBERS_PER_EPOCH: u64 = 1_000_000_000_000_000;
const NUMBERS_PER_SECOND: u64 = 1_000_000;

/// The highest epoch. Its numbers still fit a signed 64-bit column.
pub const EPOCH_MAX: u16 = 9_000;

/// A fencing epoch is out of range.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "the fencing epoch is {given}; it must be above the old cluster's, which is {old}, and at most {EPOCH_MAX}"
)]
pub struct EpochError {
    given: u16,
    old: u64,
}

/// The term after which a cluster restarts in `epoch`, if its data has reached the term `last`.
///
/// # Errors
/// The epoch is not above that of `last`.
pub fn term_before(epoch: Option<u16>, last: Term) -> Result<Term, EpochError> {
    let old = last.0 / NUMBERS_PER_EPOCH;
    match epoch {
        None => Ok(last),
        Some(given) if u64::from(given) <= old || given > EPOCH_MAX => {
            Err(EpochError { given, old })
        }
        Some(epoch) => Ok(Term(u64::from(epoch) * NUMBERS_PER_EPOCH)),
    }
}

/// The number at which the epoch of `term` begins.
#[must_use]
pub fn epoch_start(term: Term) -> u64 {
    term.0 - term.0 % NUMBERS_PER_EPOCH
}

/// The number from which the cluster of `term` has continued after its last restore; 0 if there was none.
#[must_use]
pub fn restore_point(term: Term) -> u64 {
    if epoch_start(term) == 0 { 0 } else { term.0 - term.0 % NUMBERS_PER_SECOND }
}

/// As [`term_before`], for a state machine that may issue tokens. No other restore may use the same second of `utc`.
///
/// # Errors
/// As [`term_before`].
pub fn fenced_term_before(epoch: Option<u16>, last: Term, utc: Micros) -> Result<Term, EpochError> {
    // An operator who counts epochs does not know of one that was entered by default.
    let is_taken_by_default = |epoch| {
        u64::from(epoch) == last.0 / NUMBERS_PER_EPOCH && restore_point(last) > epoch_start(last)
    };
    if epoch.is_some_and(|it| !is_taken_by_default(it)) {
        return term_before(epoch, last);
    }
    let now = utc.0 - utc.0 % NUMBERS_PER_SECOND;
    let in_next_epoch = epoch_start(last) + NUMBERS_PER_EPOCH + now % NUMBERS_PER_EPOCH;
    Ok(Term(if now > last.0.max(NUMBERS_PER_EPOCH) { now } else { in_next_epoch }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_restore_continues_above_its_backup_whatever_the_clock_says() {
        let (epoch, now) = (NUMBERS_PER_EPOCH, 1_800_000_000_000_000);
        for (given, last, utc, expected) in [
            (None, 7, now + 5, now),
            (None, epoch + 7, now, now),
            (None, 7, 0, epoch),
            (None, now + 7, now, now + epoch),
            (None, 5 * epoch + 7, now, now + 5 * epoch),
            (Some(1), 7, now, epoch),
            (Some(1), now - 999_993, now, now),
            (Some(2), now + 7, now, 2 * epoch),
        ] {
            assert_eq!(fenced_term_before(given, Term(last), Micros(utc)), Ok(Term(expected)));
            assert_eq!(restore_point(Term(expected + 9)), expected);
        }
        assert!(fenced_term_before(Some(1), Term(epoch + 7), Micros(now)).is_err());
    }
}
