//! Error bounds of the stamps in the log, relative to true time.
//!
//! The leader knows the bound as it stamps, and logs a wider bound before the first entry that needs it. So every
//! member knows the bound of every message, across leaders, at a few bytes per change and none per message.
//! Next: `engine::stamping` for when a leader logs a bound.

use super::ClusterTime;
use crate::encoding::{self, WireError};
use crate::ids::LogIndex;
use crate::record::EntryKind;
use crate::record::control::Control;
use crate::time::Micros;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// The number of changes kept; older changes are merged into their widest bound.
const REMEMBERED: usize = 64;
/// Bounds are powers of two in milliseconds, up to this exponent. A wider bound counts as unknown.
const EXPONENT_MAX: u8 = 10;
/// Stamps are whole milliseconds.
const RESOLUTION: Micros = Micros::from_millis(1);

/// The error bound of stamps, starting at an entry.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
#[non_exhaustive]
pub struct StampBound {
    /// The first entry to which the bound applies.
    pub from: LogIndex,
    /// The maximum error in milliseconds, a power of two; `None` if unknown.
    pub within_millis: Option<u16>,
    /// Whether the bound comes from time servers, and not from the assumed accuracy of wall clocks.
    pub is_known: bool,
}

impl StampBound {
    /// The bound needed for a stamp of log time `log`, made at cluster time `time`.
    pub(crate) fn needed(log: Micros, time: Option<ClusterTime>) -> Self {
        let Some(ClusterTime { claim, is_known, .. }) = time else { return Self::default() };
        let off = claim.latest.since(log).max(log.since(claim.earliest)) + RESOLUTION;
        let millis = off.0.div_ceil(1_000).next_power_of_two();
        let within_millis =
            u16::try_from(millis).ok().filter(|millis| *millis <= 1 << EXPONENT_MAX);
        Self { from: LogIndex::ZERO, within_millis, is_known: is_known && within_millis.is_some() }
    }

    /// Whether a stamp within `other` may violate this bound.
    pub(crate) fn promises_more_than(&self, other: &Self) -> bool {
        let is_nearer = match (self.within_millis, other.within_millis) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(near), Some(far)) => near < far,
        };
        is_nearer || self.is_known && !other.is_known
    }

    /// The tightest bound that covers both.
    pub(crate) fn or(&self, other: &Self) -> Self {
        Self {
            from: self.from,
            within_millis: self.within_millis.zip(other.within_millis).map(|(a, b)| a.max(b)),
            is_known: self.is_known && other.is_known,
        }
    }

    /// Appends the payload of the entry that sets this bound.
    pub(crate) fn write(&self, payload: &mut Vec<u8>) {
        payload.push(Control::StampBound.tag());
        encoding::encode_into(&(self.within_millis, self.is_known), payload);
    }

    /// The bound that an entry sets, if any.
    ///
    /// # Errors
    /// The payload is damaged.
    pub fn read(
        kind: EntryKind,
        index: LogIndex,
        payload: &[u8],
    ) -> Result<Option<Self>, WireError> {
        let said = Control::StampBound.read(kind, "a timestamp error bound", payload)?;
        Ok(said.map(|(within_millis, is_known)| Self { from: index, within_millis, is_known }))
    }
}

/// The history of the bounds in the log.
#[derive(Clone, PartialEq, Eq, Hash, Default, Debug, Encode, Decode)]
pub struct StampBounds {
    /// One bound that covers all evicted changes, starting at the first of them.
    older: Option<StampBound>,
    /// In ascending order of `from`.
    changes: VecDeque<StampBound>,
}

impl StampBounds {
    /// The error bound of an entry's stamp.
    #[must_use]
    pub fn of(&self, index: LogIndex) -> StampBound {
        let later = self.changes.partition_point(|bound| bound.from <= index);
        let known = match later.checked_sub(1) {
            Some(at) => Some(self.changes[at]),
            None => self.older.filter(|older| older.from <= index),
        };
        known.unwrap_or_default()
    }

    /// The bound of the latest entries.
    #[must_use]
    pub fn latest(&self) -> StampBound {
        self.changes.back().copied().unwrap_or_default()
    }

    /// Records a bound from the log.
    pub fn push(&mut self, bound: StampBound) {
        self.changes.push_back(bound);
        if self.changes.len() > REMEMBERED
            && let Some(oldest) = self.changes.pop_front()
        {
            self.older = Some(self.older.map_or(oldest, |older| older.or(&oldest)));
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a test may fail")]
mod tests {
    use super::super::Claim;
    use super::*;

    fn bound(from: u64, within_millis: Option<u16>) -> StampBound {
        StampBound { from: LogIndex(from), within_millis, is_known: within_millis.is_some() }
    }

    #[test]
    fn a_bound_is_the_next_power_of_two_above_what_may_be_wrong() {
        let time = |error| ClusterTime {
            claim: Claim::around(Micros::from_secs(100), Micros(error)),
            is_known: true,
            claims: 3,
            voters: 3,
        };
        let needed = |log, error| StampBound::needed(Micros(log), Some(time(error))).within_millis;
        assert_eq!(needed(100_000_000, 3_000), Some(4));
        assert_eq!(needed(100_000_000, 3_001), Some(8));
        assert_eq!(needed(99_990_000, 3_000), Some(16), "the stamp itself is off by 10 ms");
        assert_eq!(needed(100_000_000, 1_024_000), None);
        assert_eq!(StampBound::needed(Micros(1), None), StampBound::default());
    }

    #[test]
    fn every_entry_has_the_bound_that_was_said_before_it() {
        let mut bounds = StampBounds::default();
        bounds.push(bound(5, Some(8)));
        bounds.push(bound(9, None));
        let within = |index| bounds.of(LogIndex(index)).within_millis;
        assert_eq!([4, 5, 8, 9, 100].map(within), [None, Some(8), Some(8), None, None]);
        assert_eq!(bounds.latest(), bound(9, None));
        for index in 10..200 {
            bounds.push(bound(index, Some(16)));
        }
        assert_eq!(bounds.changes.len(), REMEMBERED);
        assert_eq!(bounds.of(LogIndex(7)), bound(5, None), "one of them was not known");
        assert_eq!(bounds.of(LogIndex(4)), bound(0, None));
        assert_eq!(bounds.of(LogIndex(199)), bound(199, Some(16)));
    }

    #[test]
    fn an_entry_says_what_was_written_into_it_and_others_say_nothing() {
        let mut payload = Vec::new();
        bound(0, Some(16)).write(&mut payload);
        let read = |kind| StampBound::read(kind, LogIndex(7), &payload).unwrap();
        assert_eq!(read(EntryKind::Control), Some(bound(7, Some(16))));
        assert_eq!(read(EntryKind::Commands), None);
        assert!(
            StampBound::read(EntryKind::Control, LogIndex(7), &[Control::StampBound.tag()])
                .is_err()
        );
    }
}
