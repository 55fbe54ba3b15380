//! The log as Raft sees it: the term of every entry, a cache of recent entries, and the durable index.
//!
//! Owns no file: a [`Persist`] goes out, its [`IoId`] comes back. An entry evicted from the cache is read through the
//! store. Entries up to the base are purged, and a snapshot replaces them.
//! Next: `storage` for the log on disk, `membership_history` for membership entries.

use super::membership::Membership;
use super::membership_history::MembershipHistory;
use super::persist::{HardState, IoId, Persist, Recovered};
use super::snapshot::{Reset, SnapshotMeta};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, Term, term_in_runs};
use crate::limits::bounds;
use crate::record::{EntryKind, Record};
use crate::time::Micros;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

#[derive(Clone, Hash, Debug)]
pub(super) struct Log {
    /// The position before the first entry; 0 until something is purged.
    base: LogPosition,
    /// First index and term of each run of entries with equal terms, starting with the base's run. Terms increase
    /// strictly.
    term_runs: Vec<(LogIndex, Term)>,
    memberships: MembershipHistory,
    /// To be carried by the next persist.
    reset: Option<Box<Reset>>,
    last_index: LogIndex,
    last_stamp: Hlc,
    /// The newest entries, without gaps up to the last.
    cache: VecDeque<Record>,
    /// Entries that a purge took from the cache. They are freed in rations, because there may be a million.
    purged: Vec<Record>,
    /// The bytes in `cache` and `purged`.
    cache_bytes: usize,
    /// First entry that no persist has carried yet.
    persist_from: LogIndex,
    /// Persists that are under way, oldest first.
    in_flight: VecDeque<InFlight>,
    last_io: IoId,
    durable_io: IoId,
    durable_index: LogIndex,
}

#[derive(Clone, Copy, Hash, Debug)]
struct InFlight {
    io: IoId,
    issued_at: Micros,
    /// The last entry that this persist makes durable. Lowered when entries are truncated, so that a late completion
    /// never counts for their replacements.
    last_index: LogIndex,
}

impl Log {
    pub(super) fn new(founding: Membership, recovered: &Recovered) -> Self {
        Self {
            base: recovered.base,
            term_runs: recovered.term_runs.clone(),
            memberships: MembershipHistory::new(founding, recovered),
            reset: None,
            last_index: recovered.last_index,
            last_stamp: recovered.last_stamp,
            cache: VecDeque::new(),
            purged: Vec::new(),
            cache_bytes: 0,
            persist_from: recovered.last_index.next(),
            in_flight: VecDeque::new(),
            last_io: IoId::default(),
            durable_io: IoId::default(),
            durable_index: recovered.last_index,
        }
    }

    /// The position before the first entry.
    pub(super) fn base(&self) -> LogPosition {
        self.base
    }

    pub(super) fn memberships(&self) -> &MembershipHistory {
        &self.memberships
    }

    pub(super) fn last_index(&self) -> LogIndex {
        self.last_index
    }

    pub(super) fn last_stamp(&self) -> Hlc {
        self.last_stamp
    }

    pub(super) fn durable_index(&self) -> LogIndex {
        self.durable_index
    }

    pub(super) fn last(&self) -> LogPosition {
        let term = self.term_runs.last().map_or(Term::ZERO, |(_, term)| *term);
        LogPosition { term, index: self.last_index }
    }

    /// The term of an entry or of the base; `None` outside the log.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        if index > self.last_index || index < self.base.index {
            return None;
        }
        Some(term_in_runs(&self.term_runs, index))
    }

    pub(super) fn matches(&self, position: LogPosition) -> bool {
        self.term_at(position.index) == Some(position.term)
    }

    /// Whether the log has this entry, or has purged its index.
    pub(super) fn has_had(&self, position: LogPosition) -> bool {
        position.index <= self.base.index || self.matches(position)
    }

    /// The last entry at or before `index` whose term is at most `term`: if another log has `term`
    /// at `index`, the two can agree only up to there (§5.3, the optimisation at its end).
    pub(super) fn last_not_after(&self, index: LogIndex, term: Term) -> LogPosition {
        let index = index.min(self.last_index);
        let runs = self.term_runs.partition_point(|(first, t)| *first <= index && *t <= term);
        let Some(run) = runs.checked_sub(1) else { return LogPosition::default() };
        let run_end = self.term_runs.get(runs).map_or(self.last_index, |(f, _)| f.previous());
        LogPosition { term: self.term_runs[run].1, index: run_end.min(index) }
    }

    /// The term runs that cover `base` to `last`, as a snapshot records them.
    pub(super) fn term_runs_between(
        &self,
        base: LogIndex,
        last: LogIndex,
    ) -> Vec<(LogIndex, Term)> {
        let first = self.term_runs.partition_point(|(first, _)| *first <= base).saturating_sub(1);
        let runs = self.term_runs[first..].iter().take_while(|(first, _)| *first <= last);
        runs.copied().collect()
    }

    /// Appends the next entry. A membership entry takes effect at once (§6).
    pub(super) fn append(&mut self, record: Record) {
        assert_eq!(record.index(), self.last_index.next());
        let last_term = self.last().term;
        assert!(record.term() >= last_term);
        if record.kind() == EntryKind::Membership {
            let membership = Membership::decode(record.payload());
            let membership = membership.expect("memberships are validated before appending");
            self.memberships.push(record.index(), membership);
        }
        if record.term() > last_term {
            self.term_runs.push((record.index(), record.term()));
        }
        self.last_index = record.index();
        self.last_stamp = record.hlc();
        self.cache_bytes += record.bytes().len();
        self.cache.push_back(record);
    }

    /// Drops `from` and everything after it.
    pub(super) fn truncate_from(&mut self, from: LogIndex) {
        assert!(from > self.base.index && from <= self.last_index);
        while self.cache.back().is_some_and(|record| record.index() >= from) {
            let record = self.cache.pop_back().expect("checked by the loop");
            self.cache_bytes -= record.bytes().len();
        }
        let kept = self.term_runs.partition_point(|(first, _)| *first < from);
        self.term_runs.truncate(kept);
        self.memberships.truncate_from(from);
        self.last_index = from.previous();
        self.persist_from = self.persist_from.min(from);
        self.durable_index = self.durable_index.min(self.last_index);
        for persist in &mut self.in_flight {
            persist.last_index = persist.last_index.min(self.last_index);
        }
    }

    /// Drops the entries before `first`, which a snapshot covers.
    pub(super) fn purge(&mut self, first: LogIndex) {
        let index = first.previous();
        if index <= self.base.index {
            return;
        }
        let term = self.term_at(index).expect("a purge stays within the log");
        self.base = LogPosition { term, index };
        self.term_runs = self.term_runs_between(index, self.last_index);
        self.memberships.purge(first);
        let count = first.0.saturating_sub(self.cache_first().0) as usize;
        self.purged.extend(self.cache.drain(..count));
        self.free_purged();
    }

    fn free_purged(&mut self) {
        let rest = self.purged.len() - bounds::PASSED_PER_TURN_MAX.cap(self.purged.len());
        let freed: usize = self.purged.drain(rest..).map(|record| record.bytes().len()).sum();
        self.cache_bytes -= freed;
        if rest == 0 {
            self.purged = Vec::new();
        }
    }

    /// Empties the log, which continues after the base of `from`; `snapshot` replaces the dropped entries. Persists in
    /// flight no longer advance the durable index.
    pub(super) fn reset(&mut self, from: &SnapshotMeta, snapshot: &SnapshotMeta) {
        let base = from.base;
        self.base = base;
        let runs = from.term_runs.iter().take_while(|(first, _)| *first <= base.index);
        self.term_runs = Vec::from_iter(runs.last().copied());
        self.memberships.reset(snapshot);
        self.reset = Some(Box::new(Reset { snapshot: snapshot.last.index, base }));
        self.last_index = base.index;
        self.last_stamp = self.last_stamp.max(snapshot.stamp);
        self.cache.clear();
        self.purged = Vec::new();
        self.cache_bytes = 0;
        self.persist_from = base.index.next();
        self.durable_index = LogIndex::ZERO;
        for persist in &mut self.in_flight {
            persist.last_index = LogIndex::ZERO;
        }
    }

    /// Caches the last entries of a recovered log.
    pub(super) fn fill_cache(&mut self, records: Vec<Record>) {
        assert!(self.cache.is_empty());
        assert!(records.last().is_none_or(|last| last.index() == self.last_index));
        self.cache_bytes = records.iter().map(|record| record.bytes().len()).sum();
        self.cache = records.into();
    }

    pub(super) fn cache_first(&self) -> LogIndex {
        LogIndex(self.last_index.0 + 1 - self.cache.len() as u64)
    }

    /// The cached entry at `index`.
    pub(super) fn cached(&self, index: LogIndex) -> Option<&Record> {
        let offset = index.0.checked_sub(self.cache_first().0)?;
        self.cache.get(usize::try_from(offset).ok()?)
    }

    /// Cached entries from `first` on, as many as fit but at least one.
    pub(super) fn cached_run(
        &self,
        first: LogIndex,
        records_max: usize,
        bytes_max: usize,
    ) -> Vec<Record> {
        let Some(offset) = first.0.checked_sub(self.cache_first().0) else { return Vec::new() };
        // With one entry in flight, all that is wanted is the last.
        if first == self.last_index
            && let Some(last) = self.cache.back()
        {
            return alloc::vec![last.clone()];
        }
        let start = usize::try_from(offset).map_or(self.cache.len(), |at| at.min(self.cache.len()));
        let mut bytes = 0;
        let fits = |(at, record): &(usize, &Record)| {
            bytes += record.bytes().len();
            *at < records_max && (bytes <= bytes_max || *at == 0)
        };
        let count = self.cache.range(start..).enumerate().take_while(fits).count();
        let mut run = Vec::with_capacity(count);
        run.extend((start..start + count).map(|at| self.cache[at].clone()));
        run
    }

    /// Evicts the oldest durable entries while more than `bytes_max` are cached. An entry evicted before it is applied
    /// is read back when needed.
    pub(super) fn trim_cache(&mut self, bytes_max: usize) {
        if !self.purged.is_empty() {
            self.free_purged();
        }
        // The index is counted, not read: the oldest record has long left the processor's cache.
        while bounds::LOG_CACHE_BYTES_MAX.note_if(self.cache_bytes > bytes_max)
            && self.cache_first() <= self.durable_index
        {
            let record = self.purged.pop().or_else(|| self.cache.pop_front());
            self.cache_bytes -= record.expect("checked by the loop").bytes().len();
        }
    }

    /// Whether entries wait for a persist to carry them.
    pub(super) fn has_unissued(&self) -> bool {
        self.persist_from <= self.last_index || self.reset.is_some()
    }

    /// Builds the next persist from all entries not yet issued.
    pub(super) fn issue(&mut self, hard_state: HardState, now: Micros) -> Persist {
        let records = self.cached_run(self.persist_from, usize::MAX, usize::MAX);
        Persist { io: self.note_issued(now), hard_state, reset: self.reset.take(), records }
    }

    /// Issues a persist of new entries, unless there are none or a reset is due. Returns it with its first entry.
    #[inline]
    pub(super) fn issue_in_place(&mut self, now: Micros) -> Option<(IoId, LogIndex)> {
        let first = self.persist_from;
        (first <= self.last_index && self.reset.is_none()).then(|| (self.note_issued(now), first))
    }

    #[inline]
    fn note_issued(&mut self, now: Micros) -> IoId {
        self.persist_from = self.last_index.next();
        self.last_io = IoId(self.last_io.0 + 1);
        let (io, last_index) = (self.last_io, self.last_index);
        self.in_flight.push_back(InFlight { io, issued_at: now, last_index });
        io
    }

    /// When the oldest persist that is still under way was issued.
    pub(super) fn oldest_issue(&self) -> Option<Micros> {
        self.in_flight.front().map(|persist| persist.issued_at)
    }

    /// When the newest persist up to `io` that is still under way was issued.
    pub(super) fn issue_time(&self, io: IoId) -> Option<Micros> {
        let covered = self.in_flight.iter().take_while(|persist| persist.io <= io);
        covered.last().map(|persist| persist.issued_at)
    }

    /// When a persist under way was issued that ends after the entry `after`, and at `last` at the latest.
    pub(super) fn issue_time_of_entries(&self, after: LogIndex, last: LogIndex) -> Option<Micros> {
        let newest = self.in_flight.iter().rfind(|persist| persist.last_index <= last)?;
        (newest.last_index > after).then_some(newest.issued_at)
    }

    /// The persist that is issued next.
    pub(super) fn next_io(&self) -> IoId {
        IoId(self.last_io.0 + 1)
    }

    /// The persist that was issued last.
    pub(super) fn last_io(&self) -> IoId {
        self.last_io
    }

    pub(super) fn durable_io(&self) -> IoId {
        self.durable_io
    }

    /// All persists up to `io` are durable. A completion that covers no persist in flight has no effect.
    pub(super) fn on_persisted(&mut self, io: IoId) {
        while self.in_flight.front().is_some_and(|persist| persist.io <= io) {
            let persist = self.in_flight.pop_front().expect("checked by the loop");
            self.durable_io = persist.io;
            // A persist that replaces a longer durable tail covers less than that tail. `max` is right all the same,
            // because `truncate_from` has already lowered `durable_index`.
            self.durable_index = self.durable_index.max(persist.last_index);
        }
    }

    pub(super) fn check_invariants(&self) {
        assert!(self.durable_index <= self.last_index, "durable_within_log");
        assert!(self.durable_io <= self.last_io, "completions_follow_issues");
        assert!(self.persist_from <= self.last_index.next(), "persist_within_log");
        let do_rise = self.term_runs.is_sorted_by(|a, b| a < b && a.1 < b.1);
        assert!(do_rise, "terms_rise_along_the_log");
        assert!(
            self.term_runs.last().is_none_or(|(first, _)| *first <= self.last_index),
            "term_runs_within_log"
        );
        assert!(self.base.index <= self.last_index, "base_within_log");
        assert_eq!(self.term_at(self.base.index), Some(self.base.term), "base_has_its_term");
        self.memberships.check_invariants();
        if let Some(newest) = self.cache.back() {
            assert_eq!(newest.index(), self.last_index, "cache_ends_with_the_log");
            assert_eq!(newest.term(), self.last().term, "cache_agrees_with_term_runs");
            let span = self.last_index.0 - self.cache_first().0 + 1;
            assert_eq!(self.cache.len() as u64, span, "cache_has_no_gaps");
            if let Some(before) = self.cache.iter().rev().nth(1) {
                assert!(before.hlc() < newest.hlc(), "stamps_rise_along_the_log");
            }
        }
        let durable_index = self.durable_index.max(self.base.index);
        assert!(self.cache_first() <= durable_index.next(), "unpersisted_entries_are_cached");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{GroupId, NodeId};
    use crate::record::{ChecksumSeed, RecordBuilder};

    #[test]
    fn a_purge_frees_cached_entries_in_rations() {
        let ration = bounds::PASSED_PER_TURN_MAX.get();
        let last = 3 * ration as u64 + 1;
        let mut log = Log::new(Membership::new(alloc::vec![NodeId(1)]), &Recovered::default());
        for index in (1..=last).map(LogIndex) {
            let (builder, stamp) = (RecordBuilder::with_capacity(0), Hlc::from_millis(index.0));
            let (seed, group) = (ChecksumSeed(0), GroupId(0));
            log.append(builder.seal(seed, group, index, Term(1), stamp, EntryKind::Noop));
        }
        let entry_bytes = log.cache_bytes / last as usize;
        log.purge(LogIndex(last));
        assert_eq!(log.cache_first(), LogIndex(last));
        for left in [2 * ration, ration, 0, 0] {
            assert_eq!(log.cache_bytes, (left + 1) * entry_bytes);
            log.trim_cache(usize::MAX);
        }
    }
}
