//! Who holds which message until when: leases, and the delays that a nack asks for.
//!
//! Owns the deadlines, in log time, and the tokens that fence them. A message is held here exactly
//! while its slot says leased or delayed. Never iterates the table; the deadlines are ordered.
//! Next: `deadlines` for their order, `machine` for what happens when one passes.
//!
//! Memory: 40 bytes in the table and 24 in the order, and their slack, for each message held.

use super::deadlines::Deadlines;
use super::garbage::Garbage;
use super::messages::SlotNo;
use super::protocol::command::Held;
use super::table::{Table, beside, fold};
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::limits::PREFETCH_MAX;

/// A lease or delay, which hides a message from receives.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hold {
    pub(super) position: Position,
    /// When it becomes available.
    pub(super) until: Hlc,
    /// The lease's token; zero for a delay, which cannot be settled.
    pub(super) token: LeaseToken,
    pub(super) slot: SlotNo,
}

/// All leases and delays.
#[derive(Debug)]
pub(super) struct Leases {
    table: Table<Hold>,
    deadlines: Deadlines,
    frozen: Option<Frozen>,
}

/// Holds that have ended since the open snapshot began.
#[derive(Debug)]
struct Frozen {
    ended: Table<Hold>,
    /// A lease with a greater token is newer than the snapshot.
    token_last: LeaseToken,
}

/// Messages of nearby entries are leased and settled together, so they share a shard.
fn hash(Position { index, offset }: Position) -> u64 {
    beside(fold(index.0 / 16, 0), fold(index.0, u64::from(offset)))
}

impl Frozen {
    fn find(&self, position: Position) -> Option<&Hold> {
        self.ended.find(hash(position), |hold| hold.position == position)
    }

    /// Keeps the first hold to end for each message: only that hold can predate the snapshot.
    fn keep(&mut self, hold: Hold) {
        if hold.token <= self.token_last && self.find(hold.position).is_none() {
            self.ended.insert(hash(hold.position), hold, |other| hash(other.position));
        }
    }
}

impl Leases {
    pub(super) fn new() -> Self {
        Self { table: Table::new(), deadlines: Deadlines::new(), frozen: None }
    }

    /// Holds a message that is not held.
    pub(super) fn insert(&mut self, hold: Hold) {
        self.table.insert(hash(hold.position), hold, |other| hash(other.position));
        self.deadlines.insert((hold.until, hold.position));
    }

    /// The hold on a message.
    pub(super) fn find(&self, position: Position) -> Option<&Hold> {
        self.table.find(hash(position), |hold| hold.position == position)
    }

    /// Loads the holds on these messages into the CPU cache, many at a time.
    pub(super) fn prefetch(&self, positions: impl Iterator<Item = Position>) {
        let mut holds = positions.filter_map(|it| self.table.find_all(hash(it)).next()).peekable();
        while let Some(first) = holds.peek() {
            let mut some = [*first; PREFETCH_MAX];
            some.iter_mut().zip(&mut holds).for_each(|(place, hold)| *place = hold);
            // A hold may lie across two cache lines.
            let ends = some.iter().map(|it| it.position.index.0 ^ u64::from(it.slot));
            core::hint::black_box(ends.fold(0, |all, it| all ^ it));
        }
    }

    /// Removes the hold on a message, whatever its token.
    pub(super) fn remove(&mut self, position: Position) -> Option<Hold> {
        self.remove_if(position, |_| true)
    }

    /// Ends the lease that `held` names, if it is current, unexpired and satisfies `of_queue`. An earlier receiver's
    /// token is too low and has no effect.
    pub(super) fn settle(
        &mut self,
        held: Held,
        now: Hlc,
        of_queue: impl FnOnce(&Hold) -> bool,
    ) -> Option<Hold> {
        if held.token == LeaseToken::ZERO {
            return None;
        }
        let is_current = |hold: &Hold| hold.token == held.token && hold.until > now;
        self.remove_if(held.position, |hold| is_current(hold) && of_queue(hold))
    }

    fn remove_if(
        &mut self,
        position: Position,
        is_wanted: impl FnOnce(&Hold) -> bool,
    ) -> Option<Hold> {
        let is_it = |hold: &Hold| hold.position == position;
        let found = self.table.find_entry(hash(position), is_it)?;
        if !is_wanted(found.get()) {
            return None;
        }
        let (hold, _) = found.remove();
        self.table.trim(hash(position), |other| hash(other.position));
        let was_there = self.deadlines.remove((hold.until, hold.position));
        assert!(was_there, "each hold has its deadline");
        if let Some(frozen) = &mut self.frozen {
            frozen.keep(hold);
        }
        Some(hold)
    }

    /// Preserves the current holds for [`frozen`](Self::frozen).
    pub(super) fn freeze(&mut self, token_last: LeaseToken) {
        self.frozen = Some(Frozen { ended: Table::new(), token_last });
    }

    /// The hold on a message that was held when the holds were frozen.
    pub(super) fn frozen(&self, position: Position) -> Option<&Hold> {
        let ended = self.frozen.as_ref().and_then(|frozen| frozen.find(position));
        ended.or_else(|| self.find(position))
    }

    pub(super) fn thaw(&mut self, garbage: &mut Garbage) {
        self.frozen.take().into_iter().for_each(|frozen| frozen.ended.discard(garbage));
    }

    /// Removes and returns the earliest expired hold.
    pub(super) fn take_due(&mut self, now: Hlc) -> Option<Hold> {
        let (until, position) = self.deadlines.first()?;
        if until > now {
            return None;
        }
        Some(self.remove(position).expect("each deadline has its hold"))
    }

    /// The expired holds, the earliest first.
    pub(super) fn due(&self, now: Hlc) -> impl Iterator<Item = &Hold> {
        let due = self.deadlines.iter().take_while(move |(until, _)| *until <= now);
        due.map(|(_, position)| self.find(position).expect("each deadline has its hold"))
    }

    /// When the first hold ends.
    pub(super) fn next_deadline(&self) -> Option<Hlc> {
        self.deadlines.first().map(|(until, _)| until)
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        self.table.discard(garbage);
        self.deadlines.discard(garbage);
        self.frozen.into_iter().for_each(|frozen| frozen.ended.discard(garbage));
    }

    /// Messages held.
    pub(super) fn len(&self) -> usize {
        assert!(self.table.len() == self.deadlines.len(), "each hold has its deadline");
        self.table.len()
    }
}
