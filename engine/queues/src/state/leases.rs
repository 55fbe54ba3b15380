//! The leases and delays that hide messages from receives, together called *holds*.
//!
//! Owns the deadlines, in log time or as dates, and the tokens that fence them. A message has a record here exactly while its state
//! is leased or delayed.
//! Next: `holds` for finding them, `deadlines` for their order, `verbs::timers` for what happens when one passes.
//!
//! Each lease or delay takes 40 bytes in the table and 24 in the sorted deadlines, plus unused capacity.

use crate::protocol::message::LeaseRef;
use crate::store::deadlines::{Deadline, Deadlines};
use crate::store::garbage::Garbage;
use crate::store::holds::{LeaseOrDelay, LeasesAndDelays, date_of};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};

/// All leases and delays.
#[derive(Debug)]
pub(crate) struct Leases {
    holds: LeasesAndDelays,
    deadlines: Deadlines,
    /// The deadlines that are dates. They are sorted apart, so that a correction of log time moves them all at once.
    dates: Deadlines,
    /// How far log time is ahead of UTC; a copy from the timeline.
    pub(crate) ahead_millis: u64,
    frozen: Option<EndedLeasesForSnapshot>,
}

/// The leases and delays that have ended since the snapshot in progress began, kept for it to read.
#[derive(Debug)]
struct EndedLeasesForSnapshot {
    ended: LeasesAndDelays,
    /// The last lease token issued before the snapshot began; a lease with a greater token is newer than the snapshot.
    token_last: LeaseToken,
}

impl EndedLeasesForSnapshot {
    /// Saves an ended lease or delay for the snapshot in progress. Keeps only the first one per message, since any
    /// later one began after the snapshot.
    fn save_for_snapshot(&mut self, hold: LeaseOrDelay) {
        if hold.token <= self.token_last && self.ended.find(hold.position).is_none() {
            self.ended.insert(hold);
        }
    }
}

impl Leases {
    pub(crate) fn new() -> Self {
        Self {
            holds: LeasesAndDelays::default(),
            deadlines: Deadlines::new(),
            dates: Deadlines::new(),
            ahead_millis: 0,
            frozen: None,
        }
    }

    /// When a lease or delay with this end is over.
    #[inline]
    pub(crate) fn in_log_time(&self, until: Hlc) -> Hlc {
        date_of(until).map_or(until, |date| date.after_millis(self.ahead_millis))
    }

    #[inline]
    fn deadlines_with(&mut self, until: Hlc) -> &mut Deadlines {
        if date_of(until).is_some() { &mut self.dates } else { &mut self.deadlines }
    }

    #[inline]
    fn first_deadline(&self) -> Option<Deadline> {
        let first = self.deadlines.first();
        if self.dates.len() == 0 {
            return first;
        }
        let date = self.dates.first().map(|(until, position)| (self.in_log_time(until), position));
        first.into_iter().chain(date).min()
    }

    /// Adds a lease or delay for a message that has none.
    pub(crate) fn insert(&mut self, hold: LeaseOrDelay) {
        self.holds.insert(hold);
        self.deadlines_with(hold.until).insert((hold.until, hold.position));
    }

    /// The lease or delay on the message at `position`.
    pub(crate) fn find(&self, position: Position) -> Option<&LeaseOrDelay> {
        self.holds.find(position)
    }

    /// Loads the leases and delays of these messages into the CPU cache, many at a time.
    pub(crate) fn prefetch(&self, positions: impl Iterator<Item = Position>) {
        self.holds.prefetch(positions);
    }

    /// Removes a message's lease or delay, whatever its token.
    pub(crate) fn remove(&mut self, position: Position) -> Option<LeaseOrDelay> {
        self.remove_if(position, |_| true)
    }

    /// Ends the lease that `lease` names, if it is current, unexpired and satisfies `of_queue`. A stale token from an
    /// earlier delivery has no effect.
    pub(crate) fn settle(
        &mut self,
        lease: LeaseRef,
        now: Hlc,
        of_queue: impl FnOnce(&LeaseOrDelay) -> bool,
    ) -> Option<LeaseOrDelay> {
        if lease.token == LeaseToken::ZERO {
            return None;
        }
        let is_current = |hold: &LeaseOrDelay| hold.token == lease.token && hold.until > now;
        self.remove_if(lease.position, |hold| is_current(hold) && of_queue(hold))
    }

    fn remove_if(
        &mut self,
        position: Position,
        is_wanted: impl FnOnce(&LeaseOrDelay) -> bool,
    ) -> Option<LeaseOrDelay> {
        let hold = self.holds.remove_if(position, is_wanted)?;
        let was_there = self.deadlines_with(hold.until).remove((hold.until, hold.position));
        assert!(was_there, "each hold has its deadline");
        if let Some(frozen) = &mut self.frozen {
            frozen.save_for_snapshot(hold);
        }
        Some(hold)
    }

    /// Preserves the current leases and delays for [`find_at_snapshot_start`](Self::find_at_snapshot_start).
    pub(crate) fn freeze(&mut self, token_last: LeaseToken) {
        self.frozen =
            Some(EndedLeasesForSnapshot { ended: LeasesAndDelays::default(), token_last });
    }

    /// A message's lease or delay as of the start of the snapshot. The message must have had one then.
    pub(crate) fn find_at_snapshot_start(&self, position: Position) -> Option<&LeaseOrDelay> {
        let ended = self.frozen.as_ref().and_then(|frozen| frozen.ended.find(position));
        ended.or_else(|| self.find(position))
    }

    pub(crate) fn thaw(&mut self, garbage: &mut Garbage) {
        self.frozen.take().into_iter().for_each(|frozen| frozen.ended.discard(garbage));
    }

    /// Removes and returns the earliest expired lease or delay.
    pub(crate) fn take_due(&mut self, now: Hlc) -> Option<LeaseOrDelay> {
        let (until, position) = self.first_deadline()?;
        if until > now {
            return None;
        }
        Some(self.remove(position).expect("each deadline has its hold"))
    }

    /// The expired leases and delays, the earliest first.
    pub(crate) fn due(&self, now: Hlc) -> impl Iterator<Item = &LeaseOrDelay> {
        let dates = self.dates.iter().map(|(until, position)| (self.in_log_time(until), position));
        let (mut others, mut dates) = (self.deadlines.iter().peekable(), dates.peekable());
        let merged = core::iter::from_fn(move || {
            let is_first = |date: &Deadline| others.peek().is_none_or(|other| date < other);
            dates.next_if(is_first).or_else(|| others.next())
        });
        let due = merged.take_while(move |(until, _)| *until <= now);
        due.map(|(_, position)| self.find(position).expect("each deadline has its hold"))
    }

    /// When the next lease or delay ends.
    pub(crate) fn next_deadline(&self) -> Option<Hlc> {
        self.first_deadline().map(|(until, _)| until)
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.holds.discard(garbage);
        self.deadlines.discard(garbage);
        self.dates.discard(garbage);
        self.frozen.into_iter().for_each(|frozen| frozen.ended.discard(garbage));
    }

    /// The number of leased or delayed messages.
    pub(crate) fn len(&self) -> usize {
        assert!(
            self.holds.len() == self.deadlines.len() + self.dates.len(),
            "each hold has its deadline"
        );
        self.holds.len()
    }
}
