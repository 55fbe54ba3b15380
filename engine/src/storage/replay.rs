//! Rebuilds the log from its segments, in order.
//!
//! Owns the result (slots, terms, memberships, the last hard state, holes) and the choice of the segments that are
//! loaded from their indices instead of scanned. Never judges bytes: `scan` does. Next: `generation`, which joins the
//! log to a snapshot.
//!
//! Each flush records its own span of entries and that of the previous flush. So one destroyed flush leaves holes at
//! known indices. If several in a row are destroyed, only the last one's span is known. They may have replaced any
//! entry that was not known to be committed before them, so all such entries are dropped.

use super::HardState;
use super::archive::Archive;
use super::disk::{Disk, DiskOp, FileName};
use super::entries::{Entries, Slot};
use super::error::{Damage, Damaged, StorageError};
use super::format::{EntrySpan, FLUSH_HEADER_BYTES, Owner, ResetMark, SegmentHeader};
use super::index::{self, Contradiction, Index};
use super::recovery::{Files, SEGMENT_FIRST, read_file};
use super::scan::{Expected, Found, Scan, ScannedFlush, ScannedRecord};
use super::segments::Segments;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, Term};
use crate::raft::{LogPosition, Membership};
use alloc::vec::Vec;
use bytes::Bytes;

/// Most consecutive missing entries that are kept as holes. After a larger gap the log restarts.
const HOLE_ENTRIES_MAX: u64 = 1 << 20;
/// Most places of damage that are remembered.
const DAMAGED_MAX: usize = 1_000;

/// What the vote file and the snapshots say.
#[derive(Clone, Copy)]
pub(super) struct SideFiles {
    /// Whether the vote file is intact, so that the node cannot vote twice if the log's end is destroyed.
    pub(super) has_vote: bool,
    /// The last entry in the newest whole snapshot.
    pub(super) snapshot: Option<LogIndex>,
}

/// The last segment that has a header.
#[derive(Clone, Copy)]
pub(super) struct Tail {
    pub(super) segment: u64,
    /// Bytes up to the end of its last whole flush.
    pub(super) bytes: u64,
    pub(super) last_flush_offset: u64,
}

/// The log as far as it has been read.
pub(super) struct Replay {
    /// With holes where records are missing.
    pub(super) entries: Entries,
    /// Copies, and the committed entries of discarded logs.
    pub(super) archive: Archive,
    pub(super) segments: Segments,
    pub(super) hard_state: HardState,
    pub(super) has_flush: bool,
    /// From the log's first entry on.
    pub(super) term_runs: Vec<(LogIndex, Term)>,
    pub(super) memberships: Vec<(LogIndex, Membership)>,
    /// The last entry's stamp, if it was read.
    pub(super) last_stamp: Option<Hlc>,
    pub(super) next_sequence: u64,
    /// The last flush's span of entries.
    pub(super) last_span: EntrySpan,
    /// The `vouched` position in the last flush.
    pub(super) vouched: LogPosition,
    pub(super) torn_bytes: u64,
    pub(super) tail: Tail,
    /// The last segment's file, which may have no header.
    pub(super) segment_last: u64,
    /// The mark of the log's last reset.
    pub(super) reset: Option<ResetMark>,
    /// Where damage was found, in the order of the log.
    pub(super) damaged: Vec<Damaged>,
    /// Damaged index files. They cause no missing entries.
    pub(super) damaged_indices: Vec<Damaged>,
    /// Whether the last flush of the last segment is damaged. The only proof that it was durable may be the torn data
    /// that is about to be truncated.
    pub(super) is_tail_damaged: bool,
    /// The index of the last segment, as far as that was read.
    pub(super) index: index::Draft,
    /// Whether to build an index while the current segment is scanned.
    wants_index: bool,
    /// Segment number and size of each index that this replay rebuilt.
    pub(super) written_indices: Vec<(u64, u64)>,
    /// Whether any segment was taken from its index, and not read.
    pub(super) has_indexed: bool,
    /// Whether `next_sequence` is known to be right.
    knows_next_sequence: bool,
    /// Whether flushes may be missing before the next one.
    may_miss_flushes: bool,
    /// Whether a segment header before the next flush is damaged or missing: it may have reset the log.
    is_header_missing: bool,
    /// The first sequence in the last intact segment header.
    header_sequence: u64,
}

impl SideFiles {
    /// Whether recovery can continue without its last segment. If that is also the `first` one, a snapshot must cover
    /// any deleted earlier segments.
    fn may_lose(self, segment: u64, first: u64) -> bool {
        self.has_vote && (segment > first || first == SEGMENT_FIRST || self.snapshot.is_some())
    }
}

impl Replay {
    /// Replays the segments of `files`. A segment whose log entries are all before `end` is loaded from its index, if
    /// that is intact. Closed segments that turn out to lack a usable index get a new one.
    pub(super) fn of(
        disk: &mut impl Disk,
        owner: &Owner,
        files: &Files,
        side_files: SideFiles,
        end: Option<LogIndex>,
    ) -> Result<Self, StorageError> {
        let (first, _) = *files.segments.first().expect("there is a segment");
        let (segment_last, _) = *files.segments.last().expect("there is a segment");
        let mut replay = Self::new(first, segment_last);
        let mut end = end;
        let mut had_gap = false;
        for (number, len) in &files.segments {
            let (number, len) = (*number, *len);
            while replay.tail.segment + 1 < number {
                replay.miss_segment();
            }
            had_gap = replay.may_miss_flushes;
            let mut lacks_index = number < segment_last && files.index_bytes(number).is_none();
            if let Some(before) = end.filter(|_| number < segment_last) {
                match replay.find_index(disk, owner, files, number)? {
                    Some((header, index)) if index.log_end <= before => {
                        replay.take_index(number, &header, &index)?;
                        continue;
                    }
                    // Later segments hold later entries, so they are scanned too.
                    Some(_) => end = None,
                    None => lacks_index = true,
                }
            }
            // The second to last segment becomes the tail if the last one is torn.
            replay.wants_index = lacks_index || number + 1 >= segment_last;
            let expected = Expected {
                segment: number,
                sequence: replay.knows_next_sequence.then_some(replay.next_sequence),
                is_last: number == segment_last,
                may_be_lost: side_files.may_lose(number, first),
            };
            let scan = Scan::begin(disk, owner, expected, len)?;
            if scan.is_lost() {
                replay.discard_segment(number, side_files.snapshot);
                continue;
            }
            let durable_bytes = replay.take_segment(number, scan)?;
            replay.torn_bytes += len - durable_bytes;
            if lacks_index {
                replay.write_index(disk, owner, number)?;
                // Decide as the next recovery will with this index, so that both get the same result.
                end = end.filter(|before| replay.index.log_end() <= *before);
            }
        }
        // A segment is deleted only after a later one holds the log's last term and vote.
        let has_lost_vote = first > SEGMENT_FIRST && !replay.has_flush;
        if replay.may_miss_flushes || has_lost_vote {
            replay.judge_end(side_files, had_gap)?;
        }
        Ok(replay)
    }

    /// Handles damage at the log's end, where no later flush shows what is missing. Recovery continues only with an
    /// intact vote file, and only if the damage is confined to a last segment that is replaced, now or earlier.
    fn judge_end(&mut self, side_files: SideFiles, had_gap: bool) -> Result<(), StorageError> {
        let is_given_up = !had_gap && self.ends_with_replacement();
        let is_refused = !side_files.has_vote || (self.may_miss_flushes && !is_given_up);
        self.accept_damaged_end();
        if is_refused {
            let Damaged { file, offset, damage } =
                *self.damaged.last().expect("damage was recorded");
            return Err(StorageError::Damaged { file, offset, damage });
        }
        Ok(())
    }

    fn new(first: u64, segment_last: u64) -> Self {
        Self {
            entries: Entries::beginning_at(LogIndex(1)),
            archive: Archive::default(),
            segments: Segments::one(first, LogIndex(1), 0),
            hard_state: HardState::default(),
            has_flush: false,
            term_runs: Vec::new(),
            memberships: Vec::new(),
            last_stamp: None,
            next_sequence: 1,
            last_span: EntrySpan::none_before(LogIndex(1)),
            vouched: LogPosition::default(),
            torn_bytes: 0,
            tail: Tail { segment: first - 1, bytes: 0, last_flush_offset: 0 },
            segment_last,
            reset: None,
            damaged: Vec::new(),
            damaged_indices: Vec::new(),
            is_tail_damaged: false,
            index: index::Draft::begin(LogIndex(1), 1),
            wants_index: false,
            written_indices: Vec::new(),
            has_indexed: false,
            knows_next_sequence: first == SEGMENT_FIRST,
            may_miss_flushes: false,
            is_header_missing: false,
            header_sequence: 1,
        }
    }

    fn note_damage(&mut self, segment: u64, offset: u64, damage: Damage) {
        self.index.give_up();
        if self.damaged.len() < DAMAGED_MAX {
            self.damaged.push(Damaged { file: FileName::Segment(segment), offset, damage });
        }
    }

    /// Discards a last segment in which nothing is intact. Its contents count as never written, until another member
    /// reports otherwise. The replacement segment skips a sequence, so that later recoveries still see the gap.
    fn discard_segment(&mut self, number: u64, snapshot: Option<LogIndex>) {
        self.note_damage(number, 0, Damage::SegmentHeader);
        self.is_tail_damaged = true;
        self.next_sequence += 1;
        if number == self.segments.first() {
            self.begin_entries(snapshot.map_or(LogIndex(1), LogIndex::next));
        }
    }

    /// Whether the last segment replaced a discarded one, and so skips a sequence: see `discard_segment`. Its first
    /// flush may be torn.
    fn ends_with_replacement(&self) -> bool {
        let last = self.damaged.last().map(|damaged| damaged.damage);
        matches!(last, Some(Damage::Chain { sequence, .. }) if sequence >= self.next_sequence)
    }

    /// Accepts damage that no flush follows. The next flush will continue from the known end of the log.
    fn accept_damaged_end(&mut self) {
        if self.damaged.is_empty() {
            let damage = Damage::FlushHeader { sequence: self.next_sequence };
            self.note_damage(self.tail.segment, self.tail.bytes, damage);
        }
        self.may_miss_flushes = false;
        self.last_span = EntrySpan::none_before(self.entries.end());
        self.next_sequence = self.next_sequence.max(self.header_sequence);
    }

    /// Records a missing segment between two others.
    fn miss_segment(&mut self) {
        let number = self.tail.segment + 1;
        self.note_damage(number, 0, Damage::MissingSegment);
        self.begin_segment(number, self.entries.end(), 0);
        (self.may_miss_flushes, self.is_header_missing) = (true, true);
    }

    fn begin_segment(&mut self, number: u64, first_index: LogIndex, header_bytes: u64) {
        if number > self.segments.first() {
            self.segments.begin(first_index, header_bytes);
        } else {
            self.segments = Segments::one(number, first_index, header_bytes);
        }
        self.tail = Tail { segment: number, bytes: header_bytes, last_flush_offset: 0 };
        self.is_tail_damaged = false;
    }

    /// The header and index of a segment, if the index can replace a scan: nothing is missing or damaged before the
    /// segment, and the next segment continues where it ends.
    fn find_index(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        files: &Files,
        segment: u64,
    ) -> Result<Option<(SegmentHeader, Index)>, StorageError> {
        let Some(bytes) = files.index_bytes(segment) else { return Ok(None) };
        let Some(segment_bytes) = files.segment_bytes(segment) else { return Ok(None) };
        let Some(next) = files.read_header(disk, owner, segment + 1)? else { return Ok(None) };
        let read = match read_file(disk, FileName::Index(segment), bytes) {
            // A medium error counts as damage.
            Err(StorageError::Disk(error)) if error.is_damage() => Bytes::new(),
            read => read?,
        };
        let Some(index) = Index::decode(owner, segment, read) else {
            let (file, offset, damage) = (FileName::Index(segment), 0, Damage::Index);
            self.damaged_indices.push(Damaged { file, offset, damage });
            return Ok(None);
        };
        let Some(header) = files.read_header(disk, owner, segment)? else { return Ok(None) };
        let (file, offset) = (FileName::Segment(segment), index.last_offset);
        let last = disk.perform(&DiskOp::Read { file, offset, len: FLUSH_HEADER_BYTES })?;
        let is_due = !self.knows_next_sequence || header.first_sequence == self.next_sequence;
        let is_of_segment = index.segment_bytes == segment_bytes
            && (index.first_index, index.first_sequence)
                == (header.first_index, header.first_sequence)
            && index.ends_with(owner, &last);
        let goes_on = next.first_sequence == index.last_sequence + 1;
        let is_usable = is_due && is_of_segment && goes_on && !self.may_miss_flushes;
        Ok(is_usable.then_some((header, index)))
    }

    /// Replays a segment from its index.
    fn take_index(
        &mut self,
        segment: u64,
        header: &SegmentHeader,
        index: &Index,
    ) -> Result<(), StorageError> {
        let header_bytes = header.header_bytes() as u64;
        self.begin_segment(segment, header.first_index, header_bytes);
        self.take_header(header);
        let mut flushes = index.flushes(header_bytes);
        let (file, offset, damage) = (FileName::Index(segment), 0, Damage::Index);
        while let Some(flush) = flushes
            .next_flush()
            .map_err(|Contradiction| StorageError::Damaged { file, offset, damage })?
        {
            self.take_flush(segment, flush)?;
        }
        // An index holds no stamps.
        self.last_stamp = None;
        self.segments.grow(index.segment_bytes - header_bytes);
        self.tail =
            Tail { segment, bytes: index.segment_bytes, last_flush_offset: index.last_offset };
        (self.has_indexed, self.index) = (true, index::Draft::none());
        Ok(())
    }

    /// Writes the index of a segment that was read and is whole, so that the next start need not read it.
    fn write_index(
        &mut self,
        disk: &mut impl Disk,
        owner: &Owner,
        segment: u64,
    ) -> Result<(), StorageError> {
        let Some(index) = self.index.finish(owner, segment) else { return Ok(()) };
        let (file, len) = (FileName::Index(segment), index.len() as u64);
        let ops = [
            DiskOp::Write { file, offset: 0, parts: Vec::from([index]) },
            // A damaged index may have been longer.
            DiskOp::Truncate { file, len },
            DiskOp::Sync { file },
        ];
        for op in &ops {
            match disk.perform(op) {
                Ok(_) => {}
                // An index is optional, so a full disk must not fail the recovery.
                Err(error) if error.is_full => return Ok(()),
                Err(error) => return Err(error.into()),
            }
        }
        self.written_indices.push((segment, len));
        Ok(())
    }

    /// Replays a segment from a scan. Returns how many of its bytes belong to the log.
    fn take_segment(
        &mut self,
        number: u64,
        mut scan: Scan<'_, impl Disk>,
    ) -> Result<u64, StorageError> {
        let header = scan.header().copied();
        // A reset takes effect only with the segment's first flush.
        let is_reset = header.is_some_and(|header| header.reset.is_some());
        let is_empty_reset = is_reset && scan.is_at_end()?;
        let is_unwritten = scan.is_torn() || (number == self.segment_last && is_empty_reset);
        if is_unwritten && number > self.segments.first() {
            // The segment has no header, or is a reset without a flush: the log continues in the previous segment.
            return Ok(0);
        }
        let header_bytes = header.map_or(0, |header| header.header_bytes() as u64);
        let first_index = match header {
            Some(header) => header.first_index,
            // Without the header, the segment's first flush shows where the log ended before it.
            None => {
                let told = scan.peek_flush()?.map(|flush| flush.previous.end());
                told.unwrap_or(self.entries.end()).max(self.entries.end())
            }
        };
        self.begin_segment(number, first_index, header_bytes);
        match &header {
            Some(header) => self.take_header(header),
            None => self.is_header_missing = true,
        }
        self.index = match header.filter(|_| self.wants_index) {
            Some(header) => index::Draft::begin(header.first_index, header.first_sequence),
            None => index::Draft::none(),
        };
        while let Some(found) = scan.next_found()? {
            match found {
                Found::Gap { offset, damage } => {
                    self.note_damage(number, offset, damage);
                    self.may_miss_flushes = true;
                }
                Found::Flush(flush) => {
                    self.index.take(flush);
                    self.take_flush(number, flush)?;
                }
            }
        }
        if is_empty_reset {
            // The reset's first flush was durable before a later segment was created, so it is damaged, not torn.
            let damage = Damage::FlushHeader { sequence: self.next_sequence };
            self.note_damage(number, header_bytes, damage);
            self.may_miss_flushes = true;
        }
        let (bytes, last_flush_offset) = (scan.durable_bytes(), scan.last_flush_offset());
        self.segments.grow(bytes - header_bytes);
        self.tail = Tail { segment: number, bytes, last_flush_offset };
        Ok(bytes)
    }

    fn take_header(&mut self, header: &SegmentHeader) {
        self.header_sequence = header.first_sequence;
        let is_beginning = !self.has_flush && self.damaged.is_empty();
        if header.reset.is_some() {
            self.begin_entries(header.first_index);
            self.reset = header.reset;
            self.segments.need_from(header.segment);
        } else if is_beginning {
            self.begin_entries(header.first_index);
        }
        if is_beginning {
            (self.next_sequence, self.knows_next_sequence) = (header.first_sequence, true);
            self.last_span = EntrySpan::none_before(header.first_index);
        }
    }

    /// Restarts the log at `first`. Earlier committed entries stay valid and move to the archive.
    fn begin_entries(&mut self, first: LogIndex) {
        let given_up = core::mem::replace(&mut self.entries, Entries::beginning_at(first));
        self.archive.take_committed(&given_up, self.hard_state.commit, first);
        self.reset = None;
        self.term_runs.clear();
        self.memberships.clear();
        self.last_stamp = None;
    }

    fn take_flush(&mut self, segment: u64, flush: &ScannedFlush) -> Result<(), StorageError> {
        let header = &flush.header;
        if self.may_miss_flushes {
            self.resume_after_gap(header.previous, header.sequence);
        }
        let first = flush.records.iter().find(|record| !record.is_archived);
        let first = first.map_or(header.entries.first, |first| first.index);
        if first > self.entries.end() {
            // An earlier recovery found records missing up to here, and continued from a snapshot that covers them.
            self.begin_entries(first);
        }
        if let Some((offset, damage)) = flush.damage {
            self.note_damage(segment, offset, damage);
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
        self.hard_state = header.hard_state;
        self.vouched = header.vouched;
        (self.has_flush, self.knows_next_sequence) = (true, true);
        self.is_tail_damaged = flush.damage.is_some();
        self.segments.flushed(segment);
        self.last_span = header.entries;
        self.next_sequence = header.sequence + 1;
        Ok(())
    }

    /// Resumes at flush `sequence` after a gap. `previous` is the span of the flush before it.
    fn resume_after_gap(&mut self, previous: EntrySpan, sequence: u64) {
        self.may_miss_flushes = false;
        let missing = sequence.saturating_sub(self.next_sequence);
        let is_known = self.knows_next_sequence && !core::mem::take(&mut self.is_header_missing);
        if is_known && missing == 0 {
            return;
        }
        if !is_known || missing > 1 {
            self.truncate(self.hard_state.commit.next().max(self.entries.first()));
        }
        self.end_with_holes(previous);
    }

    /// Ends the log with `span`, whose entries become holes.
    fn end_with_holes(&mut self, span: EntrySpan) {
        self.truncate(span.first);
        if span.first < self.entries.first()
            || span.end().0 > self.entries.end().0 + HOLE_ENTRIES_MAX
        {
            self.begin_entries(span.first);
        }
        if self.entries.end() < span.end() {
            // The known stamp is of an earlier entry, and would be wrong if a copy filled the last hole.
            self.last_stamp = None;
        }
        self.entries.append_holes(span.end());
    }

    fn truncate(&mut self, from: LogIndex) {
        if from < self.entries.end() {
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
        }
        if index > self.entries.end() {
            let file = FileName::Segment(segment);
            let damage = Damage::Order { index, last: self.entries.end().previous() };
            return Err(StorageError::Damaged { file, offset: record.offset, damage });
        }
        self.entries.put(index, Slot::new(segment, record.offset, record.len));
        self.last_stamp = Some(record.hlc);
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

    /// The log's last index, even if that entry is missing.
    pub(super) fn last_index(&self) -> LogIndex {
        self.entries.end().previous()
    }

    /// The term of an entry; `None` if the entry is missing.
    pub(super) fn term_at(&self, index: LogIndex) -> Option<Term> {
        self.entries.slot(index)?;
        self.term_runs.iter().rfind(|(first, _)| *first <= index).map(|(_, term)| *term)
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
