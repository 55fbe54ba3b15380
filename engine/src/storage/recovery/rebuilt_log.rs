//! The log as the flushes that were replayed so far leave it.
//!
//! Owns slots, holes, terms, memberships and the last hard state. Never knows of files or of the order of flushes:
//! `replay` does. Next: `choose_snapshot`, which joins the log to a snapshot.

use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::limits::bounds;
use crate::raft::{LogOutline, Membership};
use crate::record::damage::Damage;
use crate::storage::archive::Places;
use crate::storage::disk::FileName;
use crate::storage::error::StorageError;
use crate::storage::format::{EntrySpan, FlushHeader, ResetMark};
use crate::storage::log::{Entries, ReconfigurationMark, Slot};
use crate::storage::scan::{ScannedFlush, ScannedRecord};
use crate::storage::stranded::{Origin, Stranded};
use alloc::vec::Vec;

pub(super) struct RebuiltLog {
    /// With holes where records are missing.
    entries: Entries,
    /// Copies, and the committed entries of discarded logs.
    archive: Places,
    /// From the log's first entry on.
    term_runs: Vec<(LogIndex, Term)>,
    memberships: Vec<(LogIndex, Membership)>,
    /// The last entry's stamp, if it was read.
    last_stamp: Option<Hlc>,
    /// The mark of the log's last reset.
    reset: Option<ResetMark>,
    last_flush: Option<FlushHeader>,
    /// Unlike `term_runs`, claims nothing about a hole between two terms.
    outline: LogOutline,
    stranded: Stranded,
    reconfiguration: ReconfigurationMark,
    /// Whether the next flush is the first after a reset.
    is_reset_unflushed: bool,
}

/// The part of a [`RebuiltLog`] that the node starts with.
pub(super) struct Kept {
    pub(super) entries: Entries,
    pub(super) archive: Places,
    pub(super) stranded: Stranded,
    pub(super) memberships: Vec<(LogIndex, Membership)>,
    pub(super) last_stamp: Option<Hlc>,
}

impl RebuiltLog {
    pub(super) fn new() -> Self {
        Self {
            entries: Entries::beginning_at(LogIndex(1)),
            archive: Places::default(),
            term_runs: Vec::new(),
            memberships: Vec::new(),
            last_stamp: None,
            reset: None,
            last_flush: None,
            outline: LogOutline::default(),
            stranded: Stranded::default(),
            reconfiguration: ReconfigurationMark::default(),
            is_reset_unflushed: false,
        }
    }

    pub(super) fn entries(&self) -> &Entries {
        &self.entries
    }

    pub(super) fn term_runs(&self) -> &[(LogIndex, Term)] {
        &self.term_runs
    }

    pub(super) fn reset(&self) -> Option<ResetMark> {
        self.reset
    }

    pub(super) fn last_flush(&self) -> Option<FlushHeader> {
        self.last_flush
    }

    pub(super) fn reconfiguration(&self) -> ReconfigurationMark {
        self.reconfiguration
    }

    pub(super) fn membership(&self) -> Option<&Membership> {
        self.memberships.last().map(|(_, membership)| membership)
    }

    pub(super) fn commit(&self) -> LogIndex {
        self.last_flush.map_or(LogIndex::ZERO, |header| header.hard_state.commit)
    }

    /// The log's last index, even if that entry is missing.
    pub(super) fn last_index(&self) -> LogIndex {
        self.entries.end().previous()
    }

    /// The term of an entry; `None` if the entry is missing.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.entries.slot(index)?;
        self.term_runs.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
    }

    pub(super) fn has_last_stamp(&self) -> bool {
        self.last_stamp.is_some()
    }

    pub(super) fn forget_stamp(&mut self) {
        self.last_stamp = None;
    }

    /// Keeps the entries after `base` up to `last`, and archives the earlier ones.
    pub(super) fn keep(mut self, base: LogIndex, last: LogIndex) -> Kept {
        let last_stamp = self.last_stamp.filter(|_| last == self.last_index());
        self.strand_from(last.next());
        self.memberships.retain(|(index, _)| *index > base && *index <= last);
        let Self { mut entries, mut archive, memberships, mut stranded, .. } = self;
        archive.take_committed(&entries, base, base.next());
        // The log ends before the first missing record, until that is repaired.
        entries.truncate(last.next());
        entries.forget_until(base.next());
        // Within the log's range, keep only the copies that fill a hole.
        let is_filled = |(index, slot): &(LogIndex, Slot)| entries.slot(*index) == Some(*slot);
        let filled: Vec<(LogIndex, Slot)> = archive.iter().filter(is_filled).collect();
        for index in archive.indices_from(entries.end()) {
            stranded.insert(index, archive.slot(index).expect("it is listed"), Origin::Archive);
        }
        archive.retain(entries.first(), LogIndex(u64::MAX), |_| false);
        for (index, slot) in filled {
            entries.make_hole(index);
            archive.insert(index, slot);
        }
        Kept { entries, archive, stranded, memberships, last_stamp }
    }

    /// Remembers the entries from `from` on, which are about to leave the log.
    fn strand_from(&mut self, from: LogIndex) {
        for index in (from.max(self.entries.first()).0..self.entries.end().0).map(LogIndex) {
            if let Some((slot, term)) = self.entries.slot(index).zip(self.outline.term_at(index)) {
                self.stranded.insert(index, slot, Origin::Log(term));
            }
        }
        self.stranded.add_outline(self.outline.clone());
        let newest = self.stranded.membership.iter().chain(self.memberships.last());
        self.stranded.membership = newest.max_by_key(|(index, _)| *index).cloned();
    }

    /// Restarts the log at `first`. Earlier committed entries stay valid and move to the archive.
    pub(super) fn restart(&mut self, first: LogIndex, reset: Option<ResetMark>) {
        self.strand_from(first.min(self.commit().next()));
        (self.outline, self.is_reset_unflushed) = (LogOutline::default(), reset.is_some());
        let given_up = core::mem::replace(&mut self.entries, Entries::beginning_at(first));
        self.archive.take_committed(&given_up, self.commit(), first);
        self.reset = reset;
        self.term_runs.clear();
        self.memberships.clear();
        self.last_stamp = None;
    }

    pub(super) fn take_flush(
        &mut self,
        segment: u64,
        flush: &ScannedFlush,
    ) -> Result<(), StorageError> {
        let header = &flush.header;
        // A damaged flush may lack its first records, which are holes and no gap in the log.
        let first = flush.records.iter().find(|it| !it.is_archived && flush.damage.is_none());
        let first = first.map_or(header.entries.first, |first| first.index);
        if first > self.entries.end() {
            // An earlier recovery found records missing up to here, and continued from a snapshot that covers them.
            self.restart(first, None);
        }
        if first < self.entries.first() && self.reset.is_some() {
            // An earlier recovery could not use the snapshot of the reset, and continued from an older one.
            self.restart(first, None);
        }
        if flush.damage.is_some() {
            self.end_with_holes(header.entries);
        }
        for record in &flush.records {
            let slot = Slot::new(segment, record.offset, record.len);
            if !record.is_archived && flush.damage.is_none() {
                self.take_record(segment, flush, record)?;
            } else {
                if !self.fill_again(record, slot) {
                    self.fill(segment, flush, record)?;
                }
                if record.is_archived {
                    self.archive.insert(record.index, slot);
                }
            }
        }
        if header.entries.count == 0 {
            // An earlier recovery may have ended the log here because of damage.
            self.end_with_holes(header.entries);
        }
        self.last_flush = Some(*header);
        self.take_header(flush);
        Ok(())
    }

    fn take_header(&mut self, flush: &ScannedFlush) {
        let FlushHeader { entries, hard_state, .. } = flush.header;
        self.outline.note_committed(hard_state.commit.min(entries.end().previous()));
        let is_change = |it: &ScannedRecord| !it.is_archived && flush.membership_in(it).is_some();
        if core::mem::take(&mut self.is_reset_unflushed)
            || flush.header.replaces_entries()
            || !flush.memberships.is_empty() && flush.records.iter().any(is_change)
        {
            self.reconfiguration = ReconfigurationMark::of(&flush.header);
        }
    }

    /// Ends the log with `span`, whose entries become holes.
    pub(super) fn end_with_holes(&mut self, span: EntrySpan) {
        self.truncate(span.first);
        if span.first < self.entries.first()
            || bounds::HOLE_ENTRIES_MAX
                .is_exceeded_by(span.end().0.saturating_sub(self.entries.end().0))
        {
            self.restart(span.first, None);
        }
        if self.entries.end() < span.end() {
            // The known stamp is of an earlier entry, and would be wrong if a copy filled the last hole.
            self.last_stamp = None;
        }
        self.entries.append_holes(span.end());
    }

    pub(super) fn truncate(&mut self, from: LogIndex) {
        if from < self.entries.end() {
            self.strand_from(from);
            self.outline.truncate_after(LogIndex(from.0.saturating_sub(1)));
            self.last_stamp = None;
        }
        self.entries.truncate(from);
        while self.term_runs.last().is_some_and(|(first, _)| *first >= from) {
            self.term_runs.pop();
        }
        while self.memberships.last().is_some_and(|(last, _)| *last >= from) {
            self.memberships.pop();
        }
    }

    fn take_record(
        &mut self,
        segment: u64,
        flush: &ScannedFlush,
        record: &ScannedRecord,
    ) -> Result<(), StorageError> {
        let (index, term) = (record.index, record.term);
        self.truncate(index);
        let last_term = self.term_runs.last().map_or(Term::ZERO, |(_, term)| *term);
        let is_before_first = index < self.entries.first();
        if term < last_term || (is_before_first && self.reset.is_some()) || index == LogIndex::ZERO
        {
            let file = FileName::Segment(segment);
            let damage = Damage::Order { index, last: self.entries.end().previous() };
            return Err(StorageError::Damaged { file, offset: record.offset, damage });
        }
        if term > last_term || self.term_runs.is_empty() {
            self.term_runs.push((index, term));
        }
        if let Some(membership) = membership_in(segment, flush, record)? {
            self.memberships.push((index, membership));
        }
        if is_before_first {
            // The segments with the earlier entries were deleted, and this record replaces all entries read so far.
            self.entries = Entries::beginning_at(index);
            self.outline = LogOutline::default();
        }
        if index > self.entries.end() {
            let file = FileName::Segment(segment);
            let damage = Damage::Order { index, last: self.entries.end().previous() };
            return Err(StorageError::Damaged { file, offset: record.offset, damage });
        }
        self.entries.put(index, Slot::new(segment, record.offset, record.len));
        self.last_stamp = Some(record.hlc);
        self.outline.insert(LogPosition { term, index });
        Ok(())
    }

    /// If an earlier copy already fills the entry's hole, replaces it and returns true. The newest copy wins because
    /// the segment with the older one may be deleted.
    fn fill_again(&mut self, record: &ScannedRecord, slot: Slot) -> bool {
        let before = self.archive.slot(record.index).filter(|_| record.is_archived);
        let is_filled = before.is_some() && self.entries.slot(record.index) == before;
        if is_filled {
            self.entries.make_hole(record.index);
            self.entries.fill(record.index, slot);
        }
        is_filled
    }

    /// Fills the record's hole, if there is one, and inserts its term and membership in index order.
    fn fill(
        &mut self,
        segment: u64,
        flush: &ScannedFlush,
        record: &ScannedRecord,
    ) -> Result<(), StorageError> {
        let (index, term) = (record.index, record.term);
        let at = self.term_runs.partition_point(|(first, _)| *first <= index);
        let before = at.checked_sub(1).map(|at| self.term_runs[at].1);
        let after = self.term_runs.get(at).map(|(_, term)| *term);
        let fits = before.is_none_or(|before| before <= term) && after.is_none_or(|t| term <= t);
        let slot = Slot::new(segment, record.offset, record.len);
        if !fits || !self.entries.fill(index, slot) {
            return Ok(());
        }
        self.outline.insert(LogPosition { term, index });
        if before != Some(term) {
            match self.term_runs.get_mut(at) {
                Some((first, next)) if *next == term => *first = index,
                Some(_) | None => self.term_runs.insert(at, (index, term)),
            }
        }
        if let Some(membership) = membership_in(segment, flush, record)? {
            let at = self.memberships.partition_point(|(other, _)| *other < index);
            self.memberships.insert(at, (index, membership));
        }
        Ok(())
    }
}

fn membership_in(
    segment: u64,
    flush: &ScannedFlush,
    record: &ScannedRecord,
) -> Result<Option<Membership>, StorageError> {
    let Some(payload) = flush.membership_in(record) else { return Ok(None) };
    let file = FileName::Segment(segment);
    let membership = Membership::decode(payload);
    membership.map(Some).map_err(|_| StorageError::UnknownMembership { index: record.index, file })
}
