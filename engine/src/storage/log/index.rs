//! The index of a closed segment: what a scan of it would find, so that it need not be read.
//!
//! Owns the layout of the index file, which is written before the next segment begins. The index is redundant: if it is
//! absent or damaged, the segment is scanned. Never decides which segments are loaded from their indices. Next:
//! `recovery::replay`, which does.
//!
//! An index is used only if its checksum is valid, it matches the segment's length, header and last flush, the next
//! segment continues with the following flush, and nothing before it is missing or damaged.
//! Otherwise the segment is read, and its index written again. An index is durable before the next segment has a
//! header, so a damaged one is reported as damage. The last segment has none: one that a power failure left there is
//! deleted before anything is appended.
//!
//! ```text
//!  index
//!  0        8     11  12     16      24      32      40       48       56       64         72      80
//!  +--------+-----+---+------+-------+-------+-------+--------+--------+--------+----------+-------+------+
//!  |checksum|"PHX"|ver| zero |segment|segment| first | first  | last   |offset  | checksum |end of |tokens|
//!  |  u64   |     |u8 | u32  |  u64  | bytes | index |sequence|sequence|of last |of last   |the log|      |
//!  +--------+-----+---+------+-------+-------+-------+--------+--------+--------+----------+-------+------+
//! ```
//!
//! The checksum covers the rest of the file and is seeded with cluster, node and group, as those of
//! flushes are. `first index` and `first sequence` are those of the segment's header; `last sequence`,
//! `offset of last` and `checksum of last` those of its last flush, whose header must be found there.
//! `end of the log` is one more than the greatest index that the segment appends to the log.
//!
//! The tokens are LEB128 numbers, one group for each record and one for the end of each flush. Flag bits select the
//! numbers that follow. An omitted number has the value predicted from the previous record or flush. A stored number is
//! the zigzag difference from that prediction, except that flush bits 4, 16, 32 and 64 store plain values.
//!
//! ```text
//!  record         32 x bytes + bits; [1: index] [2: term] [4: it is archived] [8: payload of a membership]
//!  end of flush   0; bits; [1: commit] [2: term] [4: vote] [8: first of the entries] [16: their count]
//!                 [32: first and count of the flush before] [64: term and index of what is vouched for]
//! ```

use crate::hlc::Hlc;
use crate::ids::{LogIndex, NodeId, Term};
use crate::raft::LogPosition;
use crate::record::{EntryKind, RECORD_HEADER_BYTES, Record};
use crate::storage::format::{
    EntrySpan, FLUSH_HEADER_BYTES, FORMAT_VERSION, FlushHeader, Owner, Place,
};
use crate::storage::prefix::{Prefix, u64_at};
use crate::storage::scan::{ScannedFlush, ScannedRecord};
use alloc::vec::Vec;
use bytes::Bytes;

/// Bytes before the tokens.
const INDEX_HEADER_BYTES: usize = 80;
const INDEX: Prefix = Prefix(*b"PHX", FORMAT_VERSION);

const HAS_INDEX: u64 = 1;
const HAS_TERM: u64 = 2;
const IS_ARCHIVED: u64 = 4;
const IS_MEMBERSHIP: u64 = 8;
/// A record's token is its length times this, plus its flag bits.
const RECORD_BITS: u64 = 32;

const HAS_COMMIT: u64 = 1;
const HAS_HARD_TERM: u64 = 2;
const HAS_VOTE: u64 = 4;
const HAS_FIRST: u64 = 8;
const HAS_COUNT: u64 = 16;
const HAS_PREVIOUS: u64 = 32;
const HAS_VOUCHED: u64 = 64;
// The bits of a flush's end are one byte of LEB128.
const _: () = assert!(HAS_VOUCHED << 1 <= 0x80);

/// Predicts the next record and flush header from the previous ones. Each array is `[log, archived]`.
#[derive(Clone, Debug)]
struct Predictor {
    last: FlushHeader,
    /// The index after that of the last record.
    next: [u64; 2],
    /// The term of the last record.
    term: [u64; 2],
    /// The current flush's first log entry, record counts and record bytes.
    first: Option<LogIndex>,
    counts: [u32; 2],
    records_bytes: u64,
}

impl Predictor {
    fn begin(first_index: LogIndex, first_sequence: u64) -> Self {
        Self {
            last: FlushHeader { sequence: first_sequence - 1, ..FlushHeader::default() },
            next: [first_index.0; 2],
            term: [0; 2],
            first: None,
            counts: [0; 2],
            records_bytes: 0,
        }
    }

    fn take_record(&mut self, index: u64, term: u64, len: u64, is_archived: bool) {
        let kind = usize::from(is_archived);
        (self.next[kind], self.term[kind]) = (index.wrapping_add(1), term);
        self.counts[kind] += 1;
        self.records_bytes += len;
        if !is_archived {
            self.first = self.first.or(Some(LogIndex(index)));
        }
    }

    /// The predicted header of the current flush, without its digest.
    fn likely_flush(&self) -> FlushHeader {
        let [log_count, archived_count] = self.counts;
        FlushHeader {
            records_bytes: u32::try_from(self.records_bytes).unwrap_or(u32::MAX),
            record_count: log_count.saturating_add(archived_count),
            archived_count,
            sequence: self.last.sequence + 1,
            hard_state: self.last.hard_state,
            record_digest: 0,
            entries: EntrySpan {
                first: self.first.unwrap_or(LogIndex(self.next[0])),
                count: log_count,
            },
            previous: self.last.entries,
            vouched: self.last.vouched,
        }
    }

    /// The predicted `vouched` of a flush: its value if no entry is missing.
    fn likely_vouched(&self, header: &FlushHeader) -> LogPosition {
        match self.counts[0] {
            0 => self.last.vouched,
            _ => LogPosition {
                term: Term(self.term[0]),
                index: LogIndex(header.entries.end().0.wrapping_sub(1)),
            },
        }
    }

    fn take_flush(&mut self, header: FlushHeader) {
        self.last = header;
        (self.first, self.counts, self.records_bytes) = (None, [0; 2], 0);
    }
}

fn put(tokens: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        tokens.push(number as u8 | 0x80);
        number >>= 7;
    }
    tokens.push(number as u8);
}

/// Appends `number - likely` in zigzag encoding, which is short for small differences of either sign.
fn put_difference(tokens: &mut Vec<u8>, likely: u64, number: u64) {
    let difference = number.wrapping_sub(likely) as i64;
    put(tokens, ((difference << 1) ^ (difference >> 63)) as u64);
}

/// An index that is built while its segment is written or scanned.
#[derive(Clone, Debug)]
pub(crate) struct IndexDraft {
    first_index: LogIndex,
    first_sequence: u64,
    tokens: Vec<u8>,
    predictor: Predictor,
    /// Where the last flush begins; 0 if there is none.
    last_offset: u64,
    log_end: LogIndex,
    /// Whether everything in the segment is known and whole.
    is_whole: bool,
}

impl IndexDraft {
    /// An empty index for the segment whose header has these values.
    pub(crate) fn begin(first_index: LogIndex, first_sequence: u64) -> Self {
        Self {
            first_index,
            first_sequence,
            tokens: Vec::new(),
            predictor: Predictor::begin(first_index, first_sequence),
            last_offset: 0,
            log_end: LogIndex::ZERO,
            is_whole: true,
        }
    }

    /// A draft that ignores its input and yields no index.
    pub(crate) fn none() -> Self {
        Self { is_whole: false, ..Self::begin(LogIndex(1), 1) }
    }

    /// Adds a record.
    pub(super) fn push_record(&mut self, record: &Record, is_archived: bool) {
        let membership = (record.kind() == EntryKind::Membership).then(|| record.payload());
        self.push(record.index(), record.term(), record.bytes().len(), is_archived, membership);
    }

    /// Adds a record; with its payload if it is a membership.
    fn push(
        &mut self,
        index: LogIndex,
        term: Term,
        len: usize,
        is_archived: bool,
        membership: Option<&[u8]>,
    ) {
        if !self.is_whole {
            return;
        }
        let kind = usize::from(is_archived);
        let (likely_index, likely_term) = (self.predictor.next[kind], self.predictor.term[kind]);
        let mut bits = if is_archived { IS_ARCHIVED } else { 0 };
        bits |= if index.0 == likely_index { 0 } else { HAS_INDEX };
        bits |= if term.0 == likely_term { 0 } else { HAS_TERM };
        bits |= if membership.is_some() { IS_MEMBERSHIP } else { 0 };
        let tokens = &mut self.tokens;
        put(tokens, len as u64 * RECORD_BITS + bits);
        if bits & HAS_INDEX > 0 {
            put_difference(tokens, likely_index, index.0);
        }
        if bits & HAS_TERM > 0 {
            put_difference(tokens, likely_term, term.0);
        }
        tokens.extend_from_slice(membership.unwrap_or_default());
        if !is_archived {
            self.log_end = self.log_end.max(index.next());
        }
        self.predictor.take_record(index.0, term.0, len as u64, is_archived);
    }

    /// One more than the greatest index that was appended to the log.
    pub(crate) fn log_end(&self) -> LogIndex {
        self.log_end
    }

    /// Ends the flush that begins at `offset`, after its records were added.
    pub(super) fn end_flush(&mut self, header: &FlushHeader, offset: u64) {
        if !self.is_whole {
            return;
        }
        let likely = self.predictor.likely_flush();
        let (now, before) = (&header.hard_state, &likely.hard_state);
        let vouched = self.predictor.likely_vouched(header);
        let bit = |is_likely: bool, bit: u64| if is_likely { 0 } else { bit };
        let bits = bit(now.commit == before.commit, HAS_COMMIT)
            | bit(now.term == before.term, HAS_HARD_TERM)
            | bit(now.voted_for == before.voted_for, HAS_VOTE)
            | bit(header.entries.first == likely.entries.first, HAS_FIRST)
            | bit(header.entries.count == likely.entries.count, HAS_COUNT)
            | bit(header.previous == likely.previous, HAS_PREVIOUS)
            | bit(header.vouched == vouched, HAS_VOUCHED);
        let tokens = &mut self.tokens;
        tokens.extend_from_slice(&[0, bits as u8]);
        if bits & HAS_COMMIT > 0 {
            put_difference(tokens, before.commit.0, now.commit.0);
        }
        if bits & HAS_HARD_TERM > 0 {
            put_difference(tokens, before.term.0, now.term.0);
        }
        if bits & HAS_VOTE > 0 {
            put(tokens, now.voted_for.unwrap_or(NodeId::ZERO).0);
        }
        if bits & HAS_FIRST > 0 {
            put_difference(tokens, likely.entries.first.0, header.entries.first.0);
        }
        if bits & HAS_COUNT > 0 {
            put(tokens, header.entries.count.into());
        }
        if bits & HAS_PREVIOUS > 0 {
            put(tokens, header.previous.first.0);
            put(tokens, header.previous.count.into());
        }
        if bits & HAS_VOUCHED > 0 {
            put(tokens, header.vouched.term.0);
            put(tokens, header.vouched.index.0);
        }
        self.last_offset = offset;
        self.predictor.take_flush(*header);
    }

    /// Adds a scanned flush.
    pub(crate) fn take(&mut self, flush: &ScannedFlush) {
        for record in &flush.records {
            let membership = flush.membership_in(record).map(|payload| &payload[..]);
            self.push(record.index, record.term, record.len, record.is_archived, membership);
        }
        self.end_flush(&flush.header, flush.offset);
    }

    /// Encodes the index; `None` if the draft was given up or the segment has no flush.
    pub(crate) fn finish(&self, owner: &Owner, segment: u64) -> Option<Bytes> {
        if !self.is_whole || self.last_offset == 0 {
            return None;
        }
        let last = &self.predictor.last;
        let place = Place { segment, offset: self.last_offset };
        let mut bytes = Vec::with_capacity(INDEX_HEADER_BYTES + self.tokens.len());
        bytes.resize(16, 0);
        for number in [
            segment,
            self.last_offset + last.flush_bytes(),
            self.first_index.0,
            self.first_sequence,
            last.sequence,
            self.last_offset,
            u64_at(&last.encode(owner, place), 0),
            self.log_end.0,
        ] {
            bytes.extend_from_slice(&number.to_le_bytes());
        }
        assert_eq!(bytes.len(), INDEX_HEADER_BYTES);
        bytes.extend_from_slice(&self.tokens);
        INDEX.write(&mut bytes, |rest| owner.checksum(rest));
        Some(Bytes::from(bytes))
    }
}

/// The index of a segment, with its checksum verified.
#[derive(Clone, Debug)]
pub(crate) struct Index {
    /// The segment's number.
    segment: u64,
    /// Bytes of the segment's file.
    pub(crate) segment_bytes: u64,
    /// As in the segment's header.
    pub(crate) first_index: LogIndex,
    pub(crate) first_sequence: u64,
    /// The segment's last flush.
    pub(crate) last_sequence: u64,
    pub(crate) last_offset: u64,
    last_checksum: u64,
    /// One more than the greatest index that the segment appends to the log.
    pub(crate) log_end: LogIndex,
    bytes: Bytes,
}

impl Index {
    /// Decodes the index of this segment of `owner`'s log; `None` if the bytes are damaged or are not that index.
    pub(crate) fn decode(owner: &Owner, segment: u64, bytes: Bytes) -> Option<Self> {
        let head = bytes.get(..INDEX_HEADER_BYTES)?;
        let number = |at: usize| u64_at(head, 16 + 8 * at);
        INDEX.check(&bytes, |rest| owner.checksum(rest)).ok()?;
        let index = Self {
            segment: number(0),
            segment_bytes: number(1),
            first_index: LogIndex(number(2)),
            first_sequence: number(3),
            last_sequence: number(4),
            last_offset: number(5),
            last_checksum: number(6),
            log_end: LogIndex(number(7)),
            bytes,
        };
        (index.segment == segment && index.first_sequence > 0).then_some(index)
    }

    /// Whether `bytes`, read at `last_offset`, are still the flush header that the index was written for.
    pub(crate) fn ends_with(&self, owner: &Owner, bytes: &[u8]) -> bool {
        let place = Place { segment: self.segment, offset: self.last_offset };
        FlushHeader::decode(owner, place, bytes).is_ok_and(|header| {
            header.sequence == self.last_sequence
                // The index does not know whether the flush lies over old bytes.
                && u64_at(&header.encode(owner, place), 0) == self.last_checksum
                && self.last_offset.checked_add(header.flush_bytes()) == Some(self.segment_bytes)
        })
    }

    /// The flushes of the segment, the first of which begins at `offset`.
    pub(crate) fn flushes(&self, offset: u64) -> Flushes<'_> {
        Flushes {
            index: self,
            tokens: &self.bytes[INDEX_HEADER_BYTES..],
            predictor: Predictor::begin(self.first_index, self.first_sequence),
            offset,
            flush: ScannedFlush::empty(),
        }
    }
}

/// An index is malformed or inconsistent.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Contradiction;

/// The flushes in an index, as a scan would find them, but without stamps and digests.
pub(crate) struct Flushes<'a> {
    index: &'a Index,
    /// The tokens not yet decoded.
    tokens: &'a [u8],
    predictor: Predictor,
    offset: u64,
    flush: ScannedFlush,
}

impl Flushes<'_> {
    /// The next flush; `None` after the last.
    pub(crate) fn next_flush(&mut self) -> Result<Option<&ScannedFlush>, Contradiction> {
        if self.tokens.is_empty() {
            let is_all = self.predictor.last.sequence == self.index.last_sequence
                && self.offset == self.index.segment_bytes;
            return if is_all { Ok(None) } else { Err(Contradiction) };
        }
        self.flush.begin(FlushHeader::default(), self.offset);
        let mut offset = self.offset + FLUSH_HEADER_BYTES as u64;
        loop {
            let token = self.number()?;
            if token == 0 {
                break;
            }
            offset = self.take_record(token, offset)?;
        }
        self.end_flush()?;
        self.offset =
            self.offset.checked_add(self.flush.header.flush_bytes()).ok_or(Contradiction)?;
        if self.offset > self.index.segment_bytes {
            return Err(Contradiction);
        }
        Ok(Some(&self.flush))
    }

    /// Decodes one record. Returns the offset of the next.
    fn take_record(&mut self, token: u64, offset: u64) -> Result<u64, Contradiction> {
        let (len, bits) = (token / RECORD_BITS, token % RECORD_BITS);
        let end = offset.checked_add(len).filter(|end| *end <= self.index.segment_bytes);
        let end = end.ok_or(Contradiction)?;
        let payload_len = len.checked_sub(RECORD_HEADER_BYTES as u64).ok_or(Contradiction)?;
        let is_archived = bits & IS_ARCHIVED > 0;
        let kind = usize::from(is_archived);
        let index = self.likely_or(bits & HAS_INDEX > 0, self.predictor.next[kind])?;
        let term = self.likely_or(bits & HAS_TERM > 0, self.predictor.term[kind])?;
        if bits & IS_MEMBERSHIP > 0 {
            let payload_len = usize::try_from(payload_len).map_err(|_| Contradiction)?;
            let payload = self.tokens.split_off(..payload_len).ok_or(Contradiction)?;
            self.flush.memberships.push((offset, Bytes::copy_from_slice(payload)));
        }
        self.predictor.take_record(index, term, len, is_archived);
        self.flush.records.push(ScannedRecord {
            index: LogIndex(index),
            term: Term(term),
            hlc: Hlc::ZERO,
            is_archived,
            offset,
            len: usize::try_from(len).map_err(|_| Contradiction)?,
        });
        Ok(end)
    }

    fn end_flush(&mut self) -> Result<(), Contradiction> {
        let bits = self.number()?;
        let mut header = self.predictor.likely_flush();
        let hard_state = &mut header.hard_state;
        let (commit, term) = (hard_state.commit.0, hard_state.term.0);
        hard_state.commit = LogIndex(self.likely_or(bits & HAS_COMMIT > 0, commit)?);
        hard_state.term = Term(self.likely_or(bits & HAS_HARD_TERM > 0, term)?);
        if bits & HAS_VOTE > 0 {
            let node = NodeId(self.number()?);
            hard_state.voted_for = (node != NodeId::ZERO).then_some(node);
        }
        let first = self.likely_or(bits & HAS_FIRST > 0, header.entries.first.0)?;
        header.entries.first = LogIndex(first);
        if bits & HAS_COUNT > 0 {
            header.entries.count = self.count()?;
        }
        if bits & HAS_PREVIOUS > 0 {
            header.previous = EntrySpan { first: LogIndex(self.number()?), count: self.count()? };
        }
        header.vouched = self.predictor.likely_vouched(&header);
        if bits & HAS_VOUCHED > 0 {
            let (term, index) = (Term(self.number()?), LogIndex(self.number()?));
            header.vouched = LogPosition { term, index };
        }
        if !header.is_sound() {
            return Err(Contradiction);
        }
        self.predictor.take_flush(header);
        self.flush.header = header;
        Ok(())
    }

    fn number(&mut self) -> Result<u64, Contradiction> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = *self.tokens.split_off_first().ok_or(Contradiction)?;
            number |= u64::from(byte & 0x7F) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Contradiction)
    }

    fn count(&mut self) -> Result<u32, Contradiction> {
        u32::try_from(self.number()?).map_err(|_| Contradiction)
    }

    fn likely_or(&mut self, is_there: bool, likely: u64) -> Result<u64, Contradiction> {
        if !is_there {
            return Ok(likely);
        }
        let zigzag = self.number()?;
        let difference = (zigzag >> 1) ^ (zigzag & 1).wrapping_neg();
        Ok(likely.wrapping_add(difference))
    }
}
