//! Keeps fencing tokens rising across a restore.
//!
//! A restored cluster has forgotten the terms and revisions that were issued after its backup. So the operator can start
//! it in a higher *epoch*, whose numbers begin above all that a lower one can reach in practice.

use crate::ids::Term;

const NUMBERS_PER_EPOCH: u64 = 1_000_000_000_000_000;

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
