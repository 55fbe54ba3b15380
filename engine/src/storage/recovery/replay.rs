//! Rebuilds the log from its segments, in order.
//!
//! Owns the chain of flushes with its gaps, and the choice of the segments that are loaded from their indices instead
//! of scanned. Never judges bytes: `scan` does. Next: `rebuilt_log` for what each flush does to the log.
//!
//! Each flush records its own span of entries and that of the previous flush. So one destroyed flush leaves holes at
//! known indices. If several in a row are destroyed, only the last one's span is known. They may have replaced any
//! entry that was not known to be committed before them, so all such entries are dropped.

use super::rebuilt_log::RebuiltLog;
use super::tail::{Tail, close_damaged_tail, cut_and_sync_tail};
use crate::ids::LogIndex;
use crate::limits::bounds;
use crate::probes;
use crate::record::damage::{Damage, Damaged};
use crate::storage::directory::{Files, perform_unless_full, read_file, read_replaceable};
use crate::storage::disk::{Disk, DiskOp, FileName};
use crate::storage::error::StorageError;
use crate::storage::format::{
    EntrySpan, FLUSH_HEADER_BYTES, Owner, RESET_HEADER_BYTES, SEGMENT_FIRST, SegmentHeader,
};
use crate::storage::log::{Contradiction, Index, IndexDraft, Segments};
use crate::storage::scan::{Expected, Found, RemovedTail, Scan, ScannedFlush};
use alloc::vec::Vec;

/// What the vote file and the snapshots say.
#[derive(Clone, Copy)]
pub(super) struct SideFiles {
    /// Whether the vote file is intact, so that the node cannot vote twice if the log's end is destroyed.
    pub(super) has_vote: bool,
    /// The last entry in the newest whole snapshot.
    pub(super) snapshot: Option<LogIndex>,
}

impl SideFiles {
    /// Whether anything is left without the last segment. If that is also the `first` one, a snapshot must cover any
    /// deleted earlier segments.
    fn may_lose(self, segment: u64, first: u64) -> bool {
        segment > first || first == SEGMENT_FIRST || self.snapshot.is_some()
    }
}

/// What the next flush is expected to continue.
#[derive(Default)]
struct Chain {
    next_sequence: u64,
    /// The last flush's span of entries.
    last_span: EntrySpan,
    /// Whether `next_sequence` is known to be right.
    knows_next_sequence: bool,
    /// Whether flushes may be missing before the next one.
    may_miss_flushes: bool,
    /// Whether a segment header before the next flush is damaged or missing: it may have reset the log.
    is_header_missing: bool,
    /// The first sequence in the last intact segment header.
    header_sequence: u64,
}

/// What a replay does with index files.
#[derive(Default)]
struct Indices {
    /// Whether to build an index while the current segment is scanned.
    is_wanted: bool,
    /// Whether any segment was taken from its index, and not read.
    is_any_used: bool,
    /// Damaged index files. They cause no missing entries.
    damaged: Vec<Damaged>,
}

/// One pass over the segments.
pub(super) struct Replay<'a> {
    owner: &'a Owner,
    files: &'a Files,
    /// The last segment's file, which may have no header.
    segment_last: u64,
    log: RebuiltLog,
    chain: Chain,
    segments: Segments,
    tail: Tail,
    removed_tail: RemovedTail,
    /// Whether flushes are missing after the last intact one.
    ends_with_gap: bool,
    /// Whether the node may start only if other members can replace what is missing.
    needs_peers: bool,
    torn_bytes: u64,
    /// The index of the tail, as far as that was read.
    index: IndexDraft,
    indices: Indices,
    /// Where damage was found, in the order of the log.
    damaged: Vec<Damaged>,
}

/// The result of a [`Replay`], with the files ready for the next flush.
pub(super) struct Replayed {
    pub(super) log: RebuiltLog,
    pub(super) segments: Segments,
    pub(super) index: IndexDraft,
    pub(super) next_sequence: u64,
    pub(super) last_span: EntrySpan,
    pub(super) torn_bytes: u64,
    pub(super) damaged: Vec<Damaged>,
}

impl<'a> Replay<'a> {
    /// Replays the segments of `files`. A segment whose log entries are all before `end` is loaded from its index, if
    /// that is intact. Closed segments that turn out to lack a usable index get a new one.
    pub(super) fn of(
        disk: &mut impl Disk,
        owner: &'a Owner,
        files: &'a Files,
        side_files: SideFiles,
        mut end: Option<LogIndex>,
    ) -> Result<Self, StorageError> {
        let (first, segment_last) = files.log_segments()?.into_inner();
        let mut replay = Self::new(owner, files, first, segment_last);
        let mut had_gap = false;
        for (number, len) in files.segments().filter(|(number, _)| *number >= first) {
            while replay.tail.segment + 1 < number {
                replay.miss_segment();
            }
            had_gap = replay.chain.may_miss_flushes;
            let mut lacks_index =
                number < segment_last && files.bytes(FileName::Index(number)).is_none();
            if let Some(before) = end.filter(|_| number < segment_last) {
                match replay.find_index(disk, number)? {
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
            replay.indices.is_wanted = lacks_index || number + 1 >= segment_last;
            let expected = Expected {
                segment: number,
                sequence: replay.chain.knows_next_sequence.then_some(replay.chain.next_sequence),
                is_last: number == segment_last,
                may_be_lost: side_files.has_vote,
            };
            let scan = Scan::begin(disk, owner, expected, len)?;
            if scan.is_lost() {
                replay.discard_segment(number, side_files.snapshot);
                replay.needs_peers |= !side_files.may_lose(number, first);
                continue;
            }
            replay.torn_bytes += replay.take_segment(number, scan)?;
            if lacks_index {
                replay.write_index(disk, number)?;
                // Decide as the next recovery will with this index, so that both get the same result.
                end = end.filter(|before| replay.index.log_end() <= *before);
            }
        }
        // A segment is deleted only after a later one holds the log's last term and vote.
        let has_lost_vote = first > SEGMENT_FIRST && replay.log.last_flush().is_none();
        if replay.chain.may_miss_flushes || has_lost_vote {
            replay.judge_end(side_files, had_gap)?;
        }
        Ok(replay)
    }

    pub(super) fn log(&self) -> &RebuiltLog {
        &self.log
    }

    pub(super) fn removed_tail(&self) -> RemovedTail {
        self.removed_tail
    }

    pub(super) fn ends_with_gap(&self) -> bool {
        self.ends_with_gap
    }

    /// Whether any segment is corrupt or missing.
    pub(super) fn is_damaged(&self) -> bool {
        !self.damaged.is_empty()
    }

    /// Why a node without peers must not start.
    pub(super) fn refusal(&self) -> Option<StorageError> {
        let &Damaged { file, offset, damage } = self.damaged.last().filter(|_| self.needs_peers)?;
        Some(StorageError::Damaged { file, offset, damage })
    }

    pub(super) fn has_used_indices(&self) -> bool {
        self.indices.is_any_used
    }

    /// Readies the files for entries after `last`: keeps only the indices of closed segments, and mends the tail.
    pub(super) fn finish(
        mut self,
        disk: &mut impl Disk,
        last: LogIndex,
    ) -> Result<Replayed, StorageError> {
        let Chain { next_sequence, last_span, .. } = self.chain;
        // This replay, or one that was given up, may have written indices.
        for (number, bytes) in Files::list(disk)?.indices() {
            probes::Probe("recovery changes the size of an index")
                .hit_if(self.files.bytes(FileName::Index(number)).is_some_and(|it| it != bytes));
            if (self.segments.first()..self.tail.segment).contains(&number) {
                self.segments.note_index(number, bytes);
            } else {
                disk.perform(&DiskOp::Delete { file: FileName::Index(number) })?;
            }
        }
        if self.tail.is_damaged {
            probes::Probe("a missing segment precedes a last one without a header")
                .hit_if(self.tail.is_missing && self.tail.segment >= self.segments.first());
            let next =
                SegmentHeader::new(self.owner, self.tail.segment + 1, last.next(), next_sequence);
            close_damaged_tail(disk, &self.tail, &next)?;
            self.begin_segment(next.segment, next.first_index, next.header_bytes() as u64);
            self.index = IndexDraft::begin(next.first_index, next_sequence);
        } else {
            let file_bytes = self.files.bytes(FileName::Segment(self.tail.segment));
            let must_cut = self.torn_bytes > 0 || file_bytes > Some(self.tail.bytes);
            cut_and_sync_tail(disk, &self.tail, self.segment_last, must_cut)?;
        }
        self.damaged.append(&mut self.indices.damaged);
        let Self { log, segments, index, torn_bytes, damaged, .. } = self;
        Ok(Replayed { log, segments, index, next_sequence, last_span, torn_bytes, damaged })
    }

    fn new(owner: &'a Owner, files: &'a Files, first: u64, segment_last: u64) -> Self {
        Self {
            owner,
            files,
            segment_last,
            log: RebuiltLog::new(),
            chain: Chain {
                next_sequence: 1,
                last_span: EntrySpan::none_before(LogIndex(1)),
                knows_next_sequence: first == SEGMENT_FIRST,
                header_sequence: 1,
                ..Chain::default()
            },
            segments: Segments::one(first, LogIndex(1), 0),
            tail: Tail { segment: first - 1, is_missing: true, ..Tail::default() },
            removed_tail: RemovedTail::Unwritten,
            ends_with_gap: false,
            needs_peers: false,
            torn_bytes: 0,
            index: IndexDraft::begin(LogIndex(1), 1),
            indices: Indices::default(),
            damaged: Vec::new(),
        }
    }

    /// Handles damage at the log's end, where no later flush shows what is missing. Recovery continues only with an
    /// intact vote file. It also needs peers, unless the damage is confined to a last segment that is replaced, now or
    /// earlier.
    fn judge_end(&mut self, side_files: SideFiles, had_gap: bool) -> Result<(), StorageError> {
        let is_given_up = !had_gap && self.ends_with_replacement();
        let is_refused = !side_files.has_vote || (self.chain.may_miss_flushes && !is_given_up);
        probes::Probe("the first flush of a replacement segment is torn")
            .hit_if(!is_refused && self.chain.may_miss_flushes && self.torn_bytes > 0);
        self.needs_peers |= is_refused;
        self.ends_with_gap = self.chain.may_miss_flushes;
        // No flush may follow the corrupt bytes in their own segment.
        self.tail.is_damaged |= is_refused && self.tail.segment < self.segment_last;
        self.accept_damaged_end();
        self.refusal().filter(|_| !side_files.has_vote).map_or(Ok(()), Err)
    }

    fn note_damage(&mut self, segment: u64, offset: u64, damage: Damage) {
        self.index = IndexDraft::none();
        if !bounds::RECOVERY_DAMAGES_MAX.is_reached_by(self.damaged.len()) {
            self.damaged.push(Damaged { file: FileName::Segment(segment), offset, damage });
        }
    }

    /// Discards a last segment in which nothing is intact. The replacement segment skips a sequence,
    /// so that later recoveries still see the gap.
    fn discard_segment(&mut self, number: u64, snapshot: Option<LogIndex>) {
        self.note_damage(number, 0, Damage::SegmentHeader);
        self.tail.is_damaged = true;
        probes::SEGMENT_DISCARDED.hit();
        self.removed_tail = RemovedTail::Unknown;
        self.chain.next_sequence += 1;
        if number == self.segments.first() {
            self.log.restart(snapshot.map_or(LogIndex(1), LogIndex::next), None);
        }
    }

    /// Whether the last segment replaced a discarded one, and so skips a sequence: see `discard_segment`. Its first
    /// flush may be torn.
    fn ends_with_replacement(&self) -> bool {
        let last = self.damaged.last().map(|damaged| damaged.damage);
        matches!(last, Some(Damage::Chain { sequence, .. }) if sequence >= self.chain.next_sequence)
    }

    /// Accepts damage that no flush follows. The next flush will continue from the known end of the log.
    fn accept_damaged_end(&mut self) {
        if self.damaged.is_empty() {
            self.removed_tail = RemovedTail::Unknown;
            let damage = Damage::FlushHeader { sequence: self.chain.next_sequence };
            self.note_damage(self.tail.segment, self.tail.bytes, damage);
        }
        self.chain.may_miss_flushes = false;
        self.chain.last_span = EntrySpan::none_before(self.log.entries().end());
        self.chain.next_sequence = self.chain.next_sequence.max(self.chain.header_sequence);
    }

    /// Records a missing segment between two others.
    fn miss_segment(&mut self) {
        probes::SEGMENT_MISSING.hit();
        let number = self.tail.segment + 1;
        self.note_damage(number, 0, Damage::MissingSegment);
        self.begin_segment(number, self.log.entries().end(), 0);
        self.tail.is_missing = true;
        (self.chain.may_miss_flushes, self.chain.is_header_missing) = (true, true);
    }

    fn begin_segment(&mut self, number: u64, first_index: LogIndex, header_bytes: u64) {
        if number > self.segments.first() {
            self.segments.begin(first_index, header_bytes);
        } else {
            self.segments = Segments::one(number, first_index, header_bytes);
        }
        self.tail = Tail { segment: number, bytes: header_bytes, ..Tail::default() };
    }

    /// The header and index of a segment, if the index can replace a scan: nothing is missing or damaged before the
    /// segment, and the next segment continues where it ends.
    fn find_index(
        &mut self,
        disk: &mut impl Disk,

        segment: u64,
    ) -> Result<Option<(SegmentHeader, Index)>, StorageError> {
        let Self { owner, files, .. } = *self;
        let Some(bytes) = files.bytes(FileName::Index(segment)) else { return Ok(None) };
        let Some(segment_bytes) = files.bytes(FileName::Segment(segment)) else { return Ok(None) };
        let Some(next) = self.read_header(disk, segment + 1)? else { return Ok(None) };
        let read = read_replaceable(disk, FileName::Index(segment), bytes)?;
        let Some(index) = Index::decode(owner, segment, read) else {
            let (file, offset, damage) = (FileName::Index(segment), 0, Damage::Index);
            self.indices.damaged.push(Damaged { file, offset, damage });
            return Ok(None);
        };
        let Some(header) = self.read_header(disk, segment)? else { return Ok(None) };
        let (file, offset) = (FileName::Segment(segment), index.last_offset);
        let last = disk.perform(&DiskOp::Read { file, offset, len: FLUSH_HEADER_BYTES })?;
        let is_due =
            !self.chain.knows_next_sequence || header.first_sequence == self.chain.next_sequence;
        let is_of_segment = index.segment_bytes == segment_bytes
            && (index.first_index, index.first_sequence)
                == (header.first_index, header.first_sequence)
            && index.ends_with(owner, &last);
        let goes_on = next.first_sequence == index.last_sequence + 1;
        let is_usable = is_due && is_of_segment && goes_on && !self.chain.may_miss_flushes;
        Ok(is_usable.then_some((header, index)))
    }

    /// The header of a segment, if the segment exists and the header is intact.
    fn read_header(
        &self,
        disk: &mut impl Disk,
        number: u64,
    ) -> Result<Option<SegmentHeader>, StorageError> {
        let file = FileName::Segment(number);
        if self.files.bytes(file).is_none() {
            return Ok(None);
        }
        let bytes = read_file(disk, file, RESET_HEADER_BYTES as u64)?;
        Ok(SegmentHeader::decode_own(self.owner, number, &bytes))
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
        self.log.forget_stamp();
        self.segments.grow(index.segment_bytes - header_bytes);
        (self.tail.bytes, self.tail.last_flush_offset) = (index.segment_bytes, index.last_offset);
        (self.indices.is_any_used, self.index) = (true, IndexDraft::none());
        Ok(())
    }

    /// Writes the index of a segment that was read and is whole, so that the next start need not read it.
    fn write_index(&mut self, disk: &mut impl Disk, segment: u64) -> Result<(), StorageError> {
        let Some(index) = self.index.finish(self.owner, segment) else { return Ok(()) };
        let (file, len) = (FileName::Index(segment), index.len() as u64);
        let ops = [
            DiskOp::Write { file, offset: 0, parts: Vec::from([index]) },
            // A damaged index may have been longer.
            DiskOp::Truncate { file, len },
            DiskOp::Sync { file },
        ];
        // An index is optional, so a full disk must not fail the recovery.
        perform_unless_full(disk, &ops).map(drop)
    }

    /// Replays a segment from a scan. Returns how many of its bytes are torn.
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
            self.removed_tail = self.removed_tail.max(scan.removed_tail()?);
            return Ok(scan.durable_bytes() + scan.torn_bytes()?);
        }
        let header_bytes = header.map_or(0, |header| header.header_bytes() as u64);
        let first_index = match header {
            Some(header) => header.first_index,
            // Without the header, the segment's first flush shows where the log ended before it.
            None => {
                let previous_end = scan.peek_flush()?.map(|flush| flush.previous.end());
                previous_end.unwrap_or(self.log.entries().end()).max(self.log.entries().end())
            }
        };
        self.begin_segment(number, first_index, header_bytes);
        match &header {
            Some(header) => self.take_header(header),
            None => self.chain.is_header_missing = true,
        }
        self.index = match header.filter(|_| self.indices.is_wanted) {
            Some(header) => IndexDraft::begin(header.first_index, header.first_sequence),
            None => IndexDraft::none(),
        };
        while let Some(found) = scan.next_found()? {
            match found {
                Found::Gap { offset, damage } => {
                    self.note_damage(number, offset, damage);
                    self.chain.may_miss_flushes = true;
                }
                Found::Flush(flush) => {
                    self.index.take(flush);
                    self.take_flush(number, flush)?;
                }
            }
        }
        if is_empty_reset {
            // The reset's first flush was durable before a later segment was created, so it is damaged, not torn.
            let damage = Damage::FlushHeader { sequence: self.chain.next_sequence };
            self.note_damage(number, header_bytes, damage);
            self.chain.may_miss_flushes = true;
        }
        let (bytes, last_flush_offset) = (scan.durable_bytes(), scan.last_flush_offset());
        self.segments.grow(bytes - header_bytes);
        (self.tail.bytes, self.tail.last_flush_offset) = (bytes, last_flush_offset);
        self.removed_tail = self.removed_tail.max(scan.removed_tail()?);
        scan.torn_bytes()
    }

    fn take_header(&mut self, header: &SegmentHeader) {
        self.chain.header_sequence = header.first_sequence;
        let is_beginning = self.log.last_flush().is_none() && self.damaged.is_empty();
        if header.reset.is_some() {
            self.log.restart(header.first_index, header.reset);
            self.segments.need_from(header.segment);
        } else if is_beginning {
            self.log.restart(header.first_index, None);
        }
        if is_beginning {
            (self.chain.next_sequence, self.chain.knows_next_sequence) =
                (header.first_sequence, true);
            self.chain.last_span = EntrySpan::none_before(header.first_index);
        }
    }

    fn take_flush(&mut self, segment: u64, flush: &ScannedFlush) -> Result<(), StorageError> {
        let header = &flush.header;
        if self.chain.may_miss_flushes {
            self.resume_after_gap(header.previous, header.sequence);
        }
        if let Some((offset, damage)) = flush.damage {
            self.note_damage(segment, offset, damage);
        }
        self.log.take_flush(segment, flush)?;
        self.tail.is_damaged = flush.damage.is_some();
        self.segments.flushed(segment);
        self.chain.last_span = header.entries;
        (self.chain.next_sequence, self.chain.knows_next_sequence) = (header.sequence + 1, true);
        Ok(())
    }

    /// Resumes at flush `sequence` after a gap. `previous` is the span of the flush before it.
    fn resume_after_gap(&mut self, previous: EntrySpan, sequence: u64) {
        self.chain.may_miss_flushes = false;
        let missing = sequence.saturating_sub(self.chain.next_sequence);
        let is_known =
            self.chain.knows_next_sequence && !core::mem::take(&mut self.chain.is_header_missing);
        if is_known && missing == 0 {
            return;
        }
        if !is_known || missing > 1 {
            probes::FLUSHES_MISSING.hit();
            self.log.truncate(self.log.commit().next().max(self.log.entries().first()));
        }
        self.log.end_with_holes(previous);
    }
}
