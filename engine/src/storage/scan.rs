//! The recovery scan: finds the flushes in a segment, and which of them are torn or damaged.
//!
//! Owns the decision between torn and damaged, on which durability rests. Never truncates or repairs anything. Next:
//! `recovery::replay`, which builds the log from the results.
//!
//! A flush starts only after the previous one was synced. So a bad flush with a valid one anywhere after it was once
//! durable and is now damaged: it is a *hole*, and truncating it would forget acknowledged entries. A bad flush with
//! nothing after it is either torn (never acknowledged) or damaged. A torn write lacks sectors: the file ends early, or
//! they read as zeros or as `filler`. So a bad flush that has all its sectors is damaged, and a hole. If sectors may be
//! absent, one log alone cannot distinguish the two cases (Alagappan et al., "Protocol-Aware Recovery for
//! Consensus-Based Storage", FAST 2018), so the flush is truncated, but counts as possibly acknowledged.
//!
//! In a flush over old bytes (see `format`), an absent sector may hold anything, even whole records. So such a
//! flush is torn if it is bad and the last, and if it is damaged only its digest tells its records from old ones.
//!
//! After a hole the scan resumes at the next valid flush. A header's checksum covers its location, so no header is
//! mistaken for another. Each header repeats the previous flush's span of entries.

use super::disk::{Disk, DiskOp, FileName};
use super::error::StorageError;
use super::filler;
use super::format::{
    self, FLUSH_ALIGNMENT, FLUSH_HEADER_BYTES, FlushHeader, Owner, Place, RESET_HEADER_BYTES,
    SEGMENT_FIRST, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::prefix::{if_intact, u64_at};
use crate::hlc::Hlc;
use crate::ids::{LogIndex, LogPosition, Term};
use crate::limits::bounds;
use crate::record::damage::Damage;
use crate::record::{EntryKind, RECORD_HEADER_BYTES, Record, RecordError};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// An aligned run of this many zeros may be an unwritten part of a torn flush. Sector sizes are multiples of it.
const BLANK_BYTES: usize = 32;

/// What is known of a segment before it is read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Expected {
    /// The segment's number.
    pub segment: u64,
    /// The sequence of its first flush; `None` if the log before it is gone.
    pub sequence: Option<u64>,
    /// Whether no later segment exists: only then can its end be torn.
    pub is_last: bool,
    /// Whether recovery can continue if this is the last segment and nothing in it is intact. That requires term and
    /// vote to be known from the vote file.
    pub may_be_lost: bool,
}

/// An intact record found by a scan.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScannedRecord {
    /// Its index; unless it is archived, it replaces whatever the log holds from there on.
    pub index: LogIndex,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The leader's stamp on the entry.
    pub hlc: Hlc,
    /// Whether it is a copy of a committed entry: it says nothing about where the log ends.
    pub is_archived: bool,
    /// Bytes from the segment's start.
    pub offset: u64,
    /// Bytes, header included.
    pub len: usize,
}

/// A flush with an intact header.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ScannedFlush {
    /// The verified header.
    pub header: FlushHeader,
    /// Bytes from the segment's start to the header.
    pub offset: u64,
    /// Its intact records, in file order.
    pub records: Vec<ScannedRecord>,
    /// The offset and payload of each membership record.
    pub memberships: Vec<(u64, Bytes)>,
    /// Where and how it is damaged, if it is.
    pub damage: Option<(u64, Damage)>,
}

impl ScannedFlush {
    pub(super) fn empty() -> Self {
        Self {
            header: FlushHeader::default(),
            offset: 0,
            records: Vec::new(),
            memberships: Vec::new(),
            damage: None,
        }
    }

    /// Clears this value for the next flush, reusing its memory.
    pub(super) fn begin(&mut self, header: FlushHeader, offset: u64) {
        (self.header, self.offset, self.damage) = (header, offset, None);
        self.records.clear();
        self.memberships.clear();
    }

    /// The payload of `record`, if it is a membership entry of this flush.
    pub(super) fn membership_in(&self, record: &ScannedRecord) -> Option<&Bytes> {
        let of_record = |(offset, _): &&(u64, Bytes)| *offset == record.offset;
        self.memberships.iter().find(of_record).map(|(_, payload)| payload)
    }
}

/// One result of a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Found<'a> {
    /// A flush with an intact header; its records may be damaged.
    Flush(&'a ScannedFlush),
    /// An unknown number of damaged flushes, up to the next valid one or the segment's end.
    Gap {
        /// Bytes from the segment's start.
        offset: u64,
        /// What is wrong.
        damage: Damage,
    },
}

/// The part of a file that was read last. A sliding window is cheaper than reading the whole file: its memory is
/// reused, and stays in the processor's cache.
#[derive(Debug)]
struct Window<'a, D: Disk> {
    disk: &'a mut D,
    file: FileName,
    /// Bytes of the file.
    len: usize,
    /// Where `bytes` begin.
    offset: usize,
    bytes: Bytes,
}

impl<'a, D: Disk> Window<'a, D> {
    fn of(disk: &'a mut D, file: FileName, len: u64) -> Self {
        let len = usize::try_from(len).unwrap_or(usize::MAX);
        Self { disk, file, len, offset: 0, bytes: Bytes::new() }
    }

    /// `len` bytes from `start` on; fewer at the end of the file.
    fn at(&mut self, start: usize, len: usize) -> Result<&[u8], StorageError> {
        let end = start.saturating_add(len).min(self.len);
        let start = start.min(end);
        if start < self.offset || end > self.offset + self.bytes.len() {
            // Free the buffer first, so that the read can reuse its memory.
            self.bytes = Bytes::new();
            let len = bounds::SCAN_WINDOW_BYTES.cap(self.len - start).max(end - start);
            let op = DiskOp::Read { file: self.file, offset: start as u64, len };
            self.bytes = self.disk.perform(&op)?;
            self.offset = start;
        }
        let read_end = end.min(self.offset + self.bytes.len());
        Ok(&self.bytes[start - self.offset..read_end - self.offset])
    }
}

/// What the bytes after the last durable flush may have held.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum RemovedTail {
    /// Nothing that was ever durable.
    Unwritten,
    /// One flush, whose intact header says that the log ended here.
    UpTo(LogPosition),
    /// Any number of flushes.
    Unknown,
}

/// A result that has not been returned yet.
#[derive(Clone, Copy, Debug)]
enum Next {
    /// The flush that was scanned last.
    Flush,
    Gap(u64, Damage),
}

/// A scan of a segment. Yields flushes and gaps one at a time, in file order, reusing its memory.
#[derive(Debug)]
pub struct Scan<'a, D: Disk> {
    owner: &'a Owner,
    expected: Expected,
    window: Window<'a, D>,
    header: Option<SegmentHeader>,
    is_torn: bool,
    is_lost: bool,
    flush: ScannedFlush,
    next: VecDeque<Next>,
    is_after_gap: bool,
    /// The offset and sequence at which the next flush is expected.
    start: usize,
    due: u64,
    /// Bytes from this offset on are torn, or filler.
    end: usize,
    /// The end of the flush that was scanned last, if it was written over old bytes.
    old_bytes_start: Option<usize>,
    last_flush_offset: u64,
}

impl<'a, D: Disk> Scan<'a, D> {
    /// Begins to scan a segment whose file has `len` bytes.
    ///
    /// # Errors
    /// [`StorageError::Disk`], [`StorageError::Foreign`] or [`StorageError::UnknownVersion`]. [`StorageError::Damaged`]
    /// if the last segment had durable contents, none of them is intact, and [`Expected::may_be_lost`] is false. Other
    /// damage is a result of the scan, not an error.
    pub fn begin(
        disk: &'a mut D,
        owner: &'a Owner,
        expected: Expected,
        len: u64,
    ) -> Result<Self, StorageError> {
        let file = FileName::Segment(expected.segment);
        let mut window = Window::of(disk, file, len);
        let header = take_segment_header(owner, expected, window.at(0, RESET_HEADER_BYTES)?)?;
        let mut scan = Self {
            owner,
            expected,
            end: window.len,
            window,
            header: None,
            is_torn: false,
            is_lost: false,
            flush: ScannedFlush::empty(),
            next: VecDeque::new(),
            is_after_gap: false,
            start: 0,
            due: 0,
            old_bytes_start: None,
            last_flush_offset: 0,
        };
        match header {
            Ok(header) => scan.start_after(header),
            Err(damage) => {
                scan.due = expected.sequence.unwrap_or(0);
                match scan.next_flush(SEGMENT_HEADER_BYTES, scan.due)? {
                    Some(first) => scan.start = first,
                    None if !expected.is_last => scan.start = scan.end,
                    None => return scan.without_header(damage),
                }
                scan.find_gap(0, damage);
            }
        }
        Ok(scan)
    }

    fn start_after(&mut self, header: SegmentHeader) {
        let (index, sequence) = (header.first_index, header.first_sequence);
        self.header = Some(header);
        self.start = header.header_bytes();
        self.due = self.expected.sequence.unwrap_or(sequence);
        if sequence > self.due {
            self.find_gap(0, Damage::Chain { index, sequence });
            self.due = sequence;
        }
    }

    /// Judges a last segment in which neither the header nor any flush is whole. The header is synced
    /// before the first flush is written; the first segment's before the directory gets its identity.
    fn without_header(mut self, damage: Damage) -> Result<Self, StorageError> {
        let is_first = self.expected.segment == SEGMENT_FIRST;
        let is_lost =
            is_first || self.expected.sequence.is_none() || self.window.len > RESET_HEADER_BYTES;
        if is_lost && !self.expected.may_be_lost {
            let file = FileName::Segment(self.expected.segment);
            return Err(StorageError::Damaged { file, offset: 0, damage });
        }
        (self.is_torn, self.is_lost, self.end) = (true, is_lost, 0);
        Ok(self)
    }

    /// The segment's header; `None` if that is torn or damaged.
    #[must_use]
    pub fn header(&self) -> Option<&SegmentHeader> {
        self.header.as_ref()
    }

    /// Whether the header is torn, as it is when the power failed while the segment was being created.
    #[must_use]
    pub fn is_torn(&self) -> bool {
        self.is_torn
    }

    /// Whether the segment had durable contents and none of them is intact.
    #[must_use]
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    /// The next flush or gap; `None` at the end of the durable bytes.
    ///
    /// # Errors
    /// [`StorageError::UnknownVersion`].
    pub fn next_found(&mut self) -> Result<Option<Found<'_>>, StorageError> {
        self.advance()?;
        Ok(self.next.pop_front().map(|next| match next {
            Next::Flush => Found::Flush(&self.flush),
            Next::Gap(offset, damage) => Found::Gap { offset, damage },
        }))
    }

    /// Whether the scan has no further results.
    ///
    /// # Errors
    /// As [`next_found`](Self::next_found).
    pub fn is_at_end(&mut self) -> Result<bool, StorageError> {
        self.advance()?;
        Ok(self.next.is_empty())
    }

    /// The header of the next flush, even if a gap precedes it.
    ///
    /// # Errors
    /// As [`next_found`](Self::next_found).
    pub fn peek_flush(&mut self) -> Result<Option<&FlushHeader>, StorageError> {
        if !self.next.iter().any(|next| matches!(next, Next::Flush)) {
            self.find_next()?;
        }
        let is_there = self.next.iter().any(|next| matches!(next, Next::Flush));
        Ok(is_there.then_some(&self.flush.header))
    }

    /// The flush that was returned last, and the bytes of its records, up to the end of the file.
    ///
    /// # Errors
    /// The disk failed.
    pub(super) fn last_flush(&mut self) -> Result<(&ScannedFlush, &[u8]), StorageError> {
        let start = usize::try_from(self.flush.offset).unwrap_or(usize::MAX);
        let len = self.flush.header.records_bytes as usize;
        let bytes = self.window.at(start.saturating_add(FLUSH_HEADER_BYTES), len)?;
        Ok((&self.flush, bytes))
    }

    /// Where the last flush that was found begins; 0 if there was none.
    #[must_use]
    pub fn last_flush_offset(&self) -> u64 {
        self.last_flush_offset
    }

    /// The end of the durable bytes, valid once the scan is finished; 0 if the header is torn. Any bytes after it are a
    /// torn tail, or filler.
    #[must_use]
    pub fn durable_bytes(&self) -> u64 {
        self.end as u64
    }

    /// The bytes after the durable ones that are neither filler nor known to be old, valid once the scan is finished.
    pub(super) fn torn_bytes(&mut self) -> Result<u64, StorageError> {
        self.written_bytes_from(self.end)
    }

    /// Classifies the torn bytes, once the scan is finished.
    pub(super) fn removed_tail(&mut self) -> Result<RemovedTail, StorageError> {
        // A message may look like filler, but a header cannot.
        let header = self.window.at(self.end, FLUSH_HEADER_BYTES)?;
        if self.is_torn
            || header.chunks(FLUSH_ALIGNMENT).any(filler::is_unit)
            || self.torn_bytes()? == 0
        {
            return Ok(RemovedTail::Unwritten);
        }
        let Some(header) = self.flush_header(self.end)? else { return Ok(RemovedTail::Unknown) };
        Ok(match self.written_bytes_from(self.end + header.flush_bytes() as usize)? {
            0 => RemovedTail::UpTo(header.vouched),
            _ => RemovedTail::Unknown,
        })
    }

    fn written_bytes_from(&mut self, from: usize) -> Result<u64, StorageError> {
        let mut torn = 0;
        let end = self.window.len.min(self.old_bytes_start.unwrap_or(usize::MAX));
        for start in (from..end).step_by(FLUSH_ALIGNMENT) {
            let unit = self.window.at(start, FLUSH_ALIGNMENT)?;
            torn += if filler::is_unit(unit) { 0 } else { unit.len() as u64 };
        }
        Ok(torn)
    }

    /// Ends the scan at `from` if only filler follows. A segment after which recovery began another may still have
    /// some, if the power failed before it was cut off.
    fn end_at_filler(&mut self, from: usize) -> Result<(), StorageError> {
        for start in (from..self.end).step_by(FLUSH_ALIGNMENT) {
            if !filler::is_unit(self.window.at(start, FLUSH_ALIGNMENT)?) {
                return Ok(());
            }
        }
        self.end = self.end.min(from);
        Ok(())
    }

    fn advance(&mut self) -> Result<(), StorageError> {
        if self.next.is_empty() { self.find_next() } else { Ok(()) }
    }

    /// Scans the next flush, if any, and queues it with the gaps around it.
    fn find_next(&mut self) -> Result<(), StorageError> {
        self.end_at_filler(self.start)?;
        if self.start >= self.end {
            return Ok(());
        }
        let (start, due) = (self.start, self.due);
        let flush = self.scan_flush(start, due)?;
        let (from, sequence) = match flush {
            Ok(()) => {
                let end = start as u64 + self.flush.header.flush_bytes();
                let end = usize::try_from(end).unwrap_or(usize::MAX).min(self.window.len);
                (end, self.flush.header.sequence + 1)
            }
            Err(_) => (start + FLUSH_ALIGNMENT, due),
        };
        let is_whole = flush.is_ok() && self.flush.damage.is_none();
        let next = if is_whole { Some(from) } else { self.next_flush(from, sequence)? };
        if next.is_none() && self.expected.is_last {
            if flush.is_err() || self.may_be_torn()? {
                self.end = start;
                return Ok(());
            }
            self.end = from;
        }
        match flush {
            Ok(()) => self.find_flush(start as u64, due),
            Err(damage) => self.find_gap(start as u64, damage),
        }
        if next.is_none() {
            self.end_at_filler(from)?;
        }
        let next = next.unwrap_or(self.end);
        if next > from && sequence > due {
            self.find_gap(from as u64, Damage::FlushHeader { sequence });
        }
        (self.start, self.due) = (next, sequence);
        Ok(())
    }

    /// Whether the bad flush may be torn: the file ends within it, or zeros, filler or old bytes may be unwritten sectors.
    fn may_be_torn(&mut self) -> Result<bool, StorageError> {
        let (header, start) = (&self.flush.header, self.flush.offset as usize);
        if self.window.len - start < header.flush_bytes() as usize || self.old_bytes_start.is_some()
        {
            return Ok(true);
        }
        let flush = self.window.at(start, header.flush_bytes() as usize)?;
        if filler::is_left_in(flush) {
            return Ok(true);
        }
        let (start, len) = (start + FLUSH_HEADER_BYTES, header.records_bytes as usize);
        let records = self.window.at(start, len)?;
        let (first, rest) = records.split_at(len.min(start.next_multiple_of(BLANK_BYTES) - start));
        let is_blank = |bytes: &[u8]| !bytes.is_empty() && bytes.iter().all(|byte| *byte == 0);
        Ok(is_blank(first) || rest.chunks(BLANK_BYTES).any(is_blank))
    }

    fn find_gap(&mut self, offset: u64, damage: Damage) {
        self.next.push_back(Next::Gap(offset, damage));
        self.is_after_gap = true;
    }

    fn find_flush(&mut self, offset: u64, due: u64) {
        let found = self.flush.header.sequence;
        if due > 0 && found > due && !self.is_after_gap {
            self.find_gap(offset, Damage::FlushSequence { found, expected: due });
        }
        self.last_flush_offset = offset;
        self.next.push_back(Next::Flush);
        self.is_after_gap = false;
    }

    /// Reads the flush at `start` into `self.flush`, noting any damage. The inner error means that there is no valid
    /// header with a sequence of at least `due`.
    fn scan_flush(&mut self, start: usize, due: u64) -> Result<Result<(), Damage>, StorageError> {
        let Some(header) = self.flush_header(start)? else {
            return Ok(Err(Damage::FlushHeader { sequence: due }));
        };
        if header.sequence < due {
            let found = header.sequence;
            return Ok(Err(Damage::FlushSequence { found, expected: due }));
        }
        let end = start as u64 + header.flush_bytes();
        let end = usize::try_from(end).unwrap_or(usize::MAX);
        let sequence = header.sequence;
        self.flush.begin(header, start as u64);
        let is_over_old_bytes =
            FlushHeader::is_over_old_bytes(self.window.at(start, FLUSH_HEADER_BYTES)?);
        self.old_bytes_start = is_over_old_bytes.then_some(end);
        if end > self.window.len {
            self.flush.damage = Some((start as u64, Damage::FlushShort { sequence }));
        }
        let records_start = start + FLUSH_HEADER_BYTES;
        let bytes = self.window.at(records_start, end - records_start)?;
        let (records, padding) = bytes.split_at(bytes.len().min(header.records_bytes as usize));
        let has_digest = take_records(self.owner, self.expected.segment, &mut self.flush, records)?;
        if is_over_old_bytes && !has_digest {
            self.flush.records.clear();
        }
        if self.flush.damage.is_none() && padding.iter().any(|byte| *byte != 0) {
            let offset = (records_start + records.len()) as u64;
            self.flush.damage = Some((offset, Damage::Padding { sequence }));
            keep_certain(&mut self.flush);
        }
        Ok(Ok(()))
    }

    fn flush_header(&mut self, start: usize) -> Result<Option<FlushHeader>, StorageError> {
        let place = Place { segment: self.expected.segment, offset: start as u64 };
        let bytes = self.window.at(start, FLUSH_HEADER_BYTES)?;
        let header = FlushHeader::decode(self.owner, place, bytes);
        Ok(if_intact(header, self.window.file, place.offset)?.filter(FlushHeader::is_sound))
    }

    /// The offset of the first flush at or after `from` whose sequence is at least `sequence`.
    fn next_flush(&mut self, from: usize, sequence: u64) -> Result<Option<usize>, StorageError> {
        let first = from.next_multiple_of(FLUSH_ALIGNMENT);
        for start in (first..self.window.len).step_by(FLUSH_ALIGNMENT) {
            if self.flush_header(start)?.is_some_and(|header| header.sequence >= sequence) {
                return Ok(Some(start));
            }
        }
        Ok(None)
    }
}

/// Verifies the records in `bytes` and adds them to `flush`. If the flush is damaged, keeps only the records whose role
/// is certain. Returns whether the checksums that the records state, the damaged ones too, make up the flush's digest.
fn take_records(
    owner: &Owner,
    segment: u64,
    flush: &mut ScannedFlush,
    bytes: &[u8],
) -> Result<bool, StorageError> {
    let header = flush.header;
    let log_count = header.record_count.saturating_sub(header.archived_count);
    let sequence = header.sequence;
    let start = flush.offset + FLUSH_HEADER_BYTES as u64;
    let (mut at, mut digest, mut count) = (0, 0, 0);
    while at < bytes.len() {
        let (rest, offset) = (&bytes[at..], start + at as u64);
        let head = match Record::verify(owner.record_seed(), rest) {
            Ok(head) => head,
            Err(RecordError::Unknown { version, .. }) => {
                let file = FileName::Segment(segment);
                return Err(StorageError::UnknownVersion { file, offset, version });
            }
            Err(error) => {
                let damage = Damage::Record { sequence, error };
                flush.damage = flush.damage.or(Some((offset, damage)));
                // The length field may be intact, so try it to find the next record.
                let Ok(Some(len)) = Record::peek_len(rest) else { break };
                digest = format::chain_digest(digest, u64_at(rest, 0));
                at += len.max(RECORD_HEADER_BYTES);
                count += 1;
                continue;
            }
        };
        digest = format::chain_digest(digest, head.checksum);
        if head.kind == EntryKind::Membership {
            let payload = Bytes::copy_from_slice(&rest[RECORD_HEADER_BYTES..head.len]);
            flush.memberships.push((offset, payload));
        }
        flush.records.push(ScannedRecord {
            index: head.index,
            term: head.term,
            hlc: head.hlc,
            is_archived: count >= log_count,
            offset,
            len: head.len,
        });
        at += head.len;
        count += 1;
    }
    let has_digest = digest == header.record_digest && at == bytes.len();
    if flush.damage.is_none() && !has_digest {
        flush.damage = Some((flush.offset, Damage::Digest { sequence }));
        // The wrong record cannot be identified, so none is trusted.
        flush.records.clear();
    }
    if flush.damage.is_some() {
        keep_certain(flush);
    }
    Ok(has_digest)
}

/// Keeps the records of a damaged flush whose role (log entry or copy) is certain. Keeps none if one persist replaced
/// entries of another within the flush, since a record could belong to either.
fn keep_certain(flush: &mut ScannedFlush) {
    let span = flush.header.entries;
    let log_count = flush.header.record_count.saturating_sub(flush.header.archived_count);
    if log_count != span.count {
        flush.records.clear();
    }
    let has_archived = flush.header.archived_count > 0;
    flush.records.retain_mut(|record| {
        record.is_archived = !(span.first..span.end()).contains(&record.index);
        has_archived || !record.is_archived
    });
}

/// The segment's header, or what is wrong with it.
fn take_segment_header(
    owner: &Owner,
    expected: Expected,
    bytes: &[u8],
) -> Result<Result<SegmentHeader, Damage>, StorageError> {
    let file = FileName::Segment(expected.segment);
    let Some(header) = if_intact(SegmentHeader::decode(bytes), file, 0)? else {
        return Ok(Err(Damage::SegmentHeader));
    };
    owner.require_own(file, header.whose())?;
    if header.segment != expected.segment {
        return Ok(Err(Damage::SegmentHeader));
    }
    let (index, sequence) = (header.first_index, header.first_sequence);
    let is_earlier = expected.sequence.is_some_and(|due| sequence < due);
    if index == LogIndex::ZERO || is_earlier {
        return Ok(Err(Damage::Chain { index, sequence }));
    }
    Ok(Ok(header))
}
