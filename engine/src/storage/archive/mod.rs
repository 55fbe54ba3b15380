//! The archive: live entries that have left the log, and copies that repair holes in it.
//!
//! Owns their places, the copies that wait to be written, and cleaning. Never decides what is live: the engine does. An
//! entry may lie in the log or here, so looking one up and marking it as damaged are done here for both. The methods of
//! `Store` with the same names state the contracts. Next: `places` for the map, `copies`, `cleaning`.

mod cleaning;
mod copies;
mod packed_places;
mod places;

pub use cleaning::CleaningPlan;
pub(crate) use places::Places;

use super::log::{Log, Slot};
use super::read::ReadPlan;
use crate::ids::LogIndex;
use crate::limits::Limits;
use crate::record::Record;
use alloc::vec::Vec;
use bytes::Bytes;
use cleaning::Cleaning;
use copies::{Copies, PendingCopy};
use core::ops::Range;

/// Overhead of a record that holds a single message, bytes. It counts as live, since relocation would not free it.
const BYTES_AROUND_A_BODY: u64 = 96;

#[derive(Debug, Default)]
pub(super) struct Archive {
    places: Places,
    copies: Copies,
    cleaning: Cleaning,
    /// Whether `settle` has reduced the archive to the live entries.
    is_settled: bool,
    /// Number of records found damaged.
    damaged: u64,
}

impl Archive {
    pub(super) fn new(places: Places, limits: &Limits) -> Self {
        Self { places, cleaning: Cleaning::new(limits.slack_bytes), ..Self::default() }
    }

    pub(super) fn places(&self) -> &Places {
        &self.places
    }

    pub(super) fn places_mut(&mut self) -> &mut Places {
        &mut self.places
    }

    pub(super) fn damaged(&self) -> u64 {
        self.damaged
    }

    /// Where an entry lies, if it is durable and not replaced.
    pub(super) fn slot(&self, log: &Log, index: LogIndex) -> Option<Slot> {
        self.places.locate(log.entries(), index)
    }

    pub(super) fn plan_read(
        &self,
        log: &Log,
        range: Range<LogIndex>,
        bytes_max: usize,
    ) -> Option<ReadPlan> {
        let slots = (range.start.0..range.end.0).map_while(|index| self.slot(log, LogIndex(index)));
        ReadPlan::of(range.start, slots, bytes_max)
    }

    /// Takes over the committed entries before `end` from a log that is about to be reset.
    pub(super) fn take_committed(&mut self, log: &Log, end: LogIndex) {
        self.places.take_committed(log.entries(), log.commit(), end);
    }

    /// Drops entries that are no longer live, and cancels their repairs.
    pub(super) fn release(&mut self, release: &[LogIndex]) {
        for index in release {
            self.places.remove(*index);
        }
        self.copies.forget_repairs(|index| release.binary_search(&index).is_ok());
    }

    /// Takes over the entries in `keep` from a log that is about to be purged up to `first`.
    pub(super) fn keep(&mut self, log: &Log, first: LogIndex, keep: &[LogIndex]) {
        let log_first = log.entries().first();
        for index in keep.iter().copied().filter(|index| (log_first..first).contains(index)) {
            if let Some(slot) = log.entries().slot(index) {
                self.places.insert(index, slot);
            }
        }
        // The copy that repaired a damaged entry is kept only if the entry is.
        self.places.retain(log_first, first, |index| keep.binary_search(&index).is_ok());
    }

    pub(super) fn settle(
        &mut self,
        log: &Log,
        range: Range<LogIndex>,
        live: &[LogIndex],
    ) -> Vec<LogIndex> {
        assert!(live.is_sorted(), "live entries come in order");
        let is_last = range.end == LogIndex(u64::MAX);
        self.is_settled |= is_last;
        let log_first = log.entries().first();
        let (live, _) = live.split_at(live.partition_point(|index| *index < log_first));
        let mut rest = live.iter().copied().peekable();
        let range = range.start..range.end.min(log_first);
        self.places.retain(range.start, range.end, |index| {
            while rest.next_if(|live| *live < index).is_some() {}
            rest.peek() == Some(&index)
        });
        self.copies
            .forget_repairs(|index| range.contains(&index) && live.binary_search(&index).is_err());
        let needed = live.iter().copied().chain(log.entries().holes().filter(|_| is_last));
        needed.filter(|index| self.slot(log, *index).is_none()).collect()
    }

    pub(super) fn mark_damaged(&mut self, log: &mut Log, index: LogIndex) {
        let is_in_log = log.entries().slot(index).is_some();
        if is_in_log {
            log.make_hole(index);
        }
        if is_in_log || self.places.remove(index).is_some() {
            self.damaged += 1;
        }
    }

    pub(super) fn mark_unreadable(
        &mut self,
        log: &mut Log,
        plan: &ReadPlan,
        index: LogIndex,
    ) -> bool {
        if self.slot(log, index).is_some() && self.slot(log, index) == plan.slot(index) {
            self.mark_damaged(log, index);
        }
        self.slot(log, index).is_none()
    }

    pub(super) fn sparse(&self, entries: &[(LogIndex, u32)], parts: u64) -> Vec<(LogIndex, u64)> {
        let weigh = |(index, live): &(LogIndex, u32)| {
            let bytes = self.places.slot(*index)?.len() as u64;
            let live = u64::from(*live) + BYTES_AROUND_A_BODY;
            (live * parts < bytes).then(|| (*index, bytes - live))
        };
        entries.iter().filter_map(weigh).collect()
    }

    pub(super) fn queue_repairs(&mut self, records: Vec<Record>) {
        self.copies.queue_repairs(records);
    }

    /// Dequeues the copies for a flush that has `records_bytes` of new entries.
    #[inline]
    pub(super) fn copies_that_fit(&mut self, log: &Log, records_bytes: u64) -> Vec<PendingCopy> {
        if self.copies.peek().is_none() {
            return Vec::new();
        }
        self.copies.dequeue(&self.places, records_bytes, log.room_beside(records_bytes))
    }

    /// Has `write` add a copy to the flush. The entry's old slot counts until that flush is durable.
    #[inline(never)]
    pub(super) fn write_copy(&mut self, copy: PendingCopy, write: impl FnOnce(Record) -> Slot) {
        self.copies.begin(copy, write);
    }

    /// The flush is durable. Returns the finished and cancelled repairs.
    pub(super) fn flush_done(&mut self, log: &Log) -> Vec<LogIndex> {
        self.copies.take_copied(&mut self.places, log.entries())
    }

    pub(super) fn set_slack(&mut self, bytes: u64) {
        self.cleaning.set_slack(bytes);
    }

    /// `is_idle` says that no write is under way.
    pub(super) fn plan_cleaning(&mut self, log: &Log, is_idle: bool) -> Option<CleaningPlan> {
        if !self.is_settled {
            return None;
        }
        self.cleaning.plan(log, &mut self.places, self.copies.moves_bytes(), is_idle)
    }

    pub(super) fn take_cleaned(
        &mut self,
        log: &mut Log,
        plan: &CleaningPlan,
        reads: &[Bytes],
    ) -> Vec<LogIndex> {
        self.cleaning.read_done();
        let mut damaged = Vec::new();
        for (index, slot, record) in plan.decode(log.owner().record_seed(), reads) {
            // The file may have been deleted, or the entry released, while the job ran.
            if reads.is_empty() || self.places.slot(index) != Some(slot) {
                continue;
            }
            if let Some(record) = record {
                self.copies.queue_move(record, slot);
            } else {
                self.mark_damaged(log, index);
                damaged.push(index);
            }
        }
        damaged
    }

    pub(super) fn take_uncleaned(&mut self, log: &mut Log, plan: &CleaningPlan) -> Vec<LogIndex> {
        if self.cleaning.retry_half(plan) {
            return Vec::new();
        }
        self.take_cleaned(log, plan, &[Bytes::new()])
    }
}
