//! Leases and delays by the position of their message.
//!
//! A queue delivers in log order, and most receivers settle in that order. So the latest leases and delays are in a
//! sorted deque, which is read sequentially, whereas a hash table would cost a cache miss for each. The rest are in a
//! hash table. No reply depends on which of the two stores a record. Next: `leases`, which uses it.

use super::garbage::Garbage;
use super::slab::NONE;
use super::table::{Table, folded_multiply, with_shard_bits_of};
use alloc::collections::VecDeque;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};
use engine::limits::PREFETCH_MAX;
use engine::limits::bounds::RECENT_HOLDS_MAX;

/// Marks the end of a delay as a date, which is in UTC rather than in log time. No stamp has this bit.
const DATE_FLAG: u64 = 1 << 63;
/// The end of the delay that hides an expired message while expiry is suspended. Log time never reaches it.
pub const UNTIL_EXPIRY_RESUMES: Hlc = Hlc(1 << 62);

/// The end of a delay that stays at this UTC time when log time is corrected. Since level 11.
pub(crate) fn until_date(unix_millis: u64) -> Hlc {
    Hlc(Hlc::from_millis(unix_millis).0 | DATE_FLAG)
}

/// The UTC time of an end that [`until_date`] has made.
#[inline]
pub(crate) fn date_of(until: Hlc) -> Option<Hlc> {
    (until.0 & DATE_FLAG != 0).then_some(Hlc(until.0 & !DATE_FLAG))
}

/// A lease or delay, which hides a message from receives.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeaseOrDelay {
    pub(crate) position: Position,
    /// When the message becomes available. For a delay, `Leases::in_log_time` converts it.
    pub(crate) until: Hlc,
    /// The lease's token; zero for a delay, which cannot be settled.
    pub(crate) token: LeaseToken,
    pub(crate) slot: u32,
}

impl LeaseOrDelay {
    fn is_removed(&self) -> bool {
        self.slot == NONE
    }
}

/// A map from a message's log position to its lease or delay.
#[derive(Default, Debug)]
pub(crate) struct LeasesAndDelays {
    /// The latest leases and delays, sorted by position. A removed one stays as a tombstone until it reaches either
    /// end.
    recent: VecDeque<LeaseOrDelay>,
    table: Table<LeaseOrDelay>,
    table_len: usize,
}

/// Hashes a position so that nearby log entries share a shard, because their messages are leased and settled together.
fn hash(Position { index, offset }: Position) -> u64 {
    with_shard_bits_of(
        folded_multiply(index.0 / 16, 0),
        folded_multiply(index.0, u64::from(offset)),
    )
}

impl LeasesAndDelays {
    /// Adds a lease or delay for a message that has none.
    #[inline]
    pub(crate) fn insert(&mut self, hold: LeaseOrDelay) {
        if self.recent.back().is_some_and(|last| last.position >= hold.position) {
            return self.insert_into_table(hold);
        }
        if RECENT_HOLDS_MAX.is_reached_by(self.recent.len()) {
            self.insert_into_table(self.recent[0]);
            self.remove_recent(0);
        }
        self.recent.push_back(hold);
    }

    fn insert_into_table(&mut self, hold: LeaseOrDelay) {
        self.table.insert(hash(hold.position), hold, |other| hash(other.position));
        self.table_len += 1;
    }

    #[inline]
    fn find_recent(&self, position: Position) -> Option<usize> {
        let (first, last) = (self.recent.front()?.position, self.recent.back()?.position);
        if position <= first || position > last {
            return (position == first).then_some(0);
        }
        let at = self.recent.binary_search_by_key(&position, |hold| hold.position).ok()?;
        (!self.recent[at].is_removed()).then_some(at)
    }

    #[inline]
    fn remove_recent(&mut self, at: usize) {
        self.recent[at].slot = NONE;
        while self.recent.front().is_some_and(LeaseOrDelay::is_removed) {
            self.recent.pop_front();
        }
        while self.recent.back().is_some_and(LeaseOrDelay::is_removed) {
            self.recent.pop_back();
        }
    }

    pub(crate) fn find(&self, position: Position) -> Option<&LeaseOrDelay> {
        let recent = self.find_recent(position).map(|at| &self.recent[at]);
        recent.or_else(|| self.table.find(hash(position), |hold| hold.position == position))
    }

    /// Removes a message's lease or delay, if there is one and it satisfies `is_wanted`.
    #[inline]
    pub(crate) fn remove_if(
        &mut self,
        position: Position,
        is_wanted: impl FnOnce(&LeaseOrDelay) -> bool,
    ) -> Option<LeaseOrDelay> {
        if let Some(at) = self.find_recent(position) {
            let hold = Some(self.recent[at]).filter(is_wanted)?;
            self.remove_recent(at);
            return Some(hold);
        }
        let found = self.table.find_entry(hash(position), |hold| hold.position == position);
        let (hold, _) = found.filter(|found| is_wanted(found.get()))?.remove();
        self.table.trim(hash(position), |other| hash(other.position));
        self.table_len -= 1;
        Some(hold)
    }

    /// Loads the leases and delays of these messages into the CPU cache, many at a time.
    pub(crate) fn prefetch(&self, positions: impl Iterator<Item = Position>) {
        if self.table_len == 0 {
            return;
        }
        let mut holds =
            positions.filter_map(|it| self.table.candidates(hash(it)).next()).peekable();
        while let Some(first) = holds.peek() {
            let mut some = [*first; PREFETCH_MAX];
            some.iter_mut().zip(&mut holds).for_each(|(place, hold)| *place = hold);
            // Read two fields, because a record may span two cache lines.
            let ends = some.iter().map(|it| it.position.index.0 ^ u64::from(it.slot));
            core::hint::black_box(ends.fold(0, |all, it| all ^ it));
        }
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.table.discard(garbage);
    }

    /// Counts the leases and delays. Slow.
    pub(crate) fn len(&self) -> usize {
        assert!(self.table.len() == self.table_len, "counts_agree");
        self.table_len + self.recent.iter().filter(|hold| !hold.is_removed()).count()
    }
}
