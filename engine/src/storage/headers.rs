//! Scrubs the headers of segments and flushes. Only recovery needs them: they hold term and vote, and determine which
//! records it finds.
//!
//! Owns the position of this scrub and the damage it has reported. Recovery skips a flush whose header is damaged, even
//! if the records are intact. The running node can still read these records, so it rewrites them as copies, along with
//! term and vote, for the next recovery to find. Never rewrites a header in place: a power failure could then damage
//! the bytes around it.
//! Next: `scrub` for the rest of the scrub, `replay` for how copies fill holes.

use super::disk::{DiskOp, FileName, Job, JobId, Lane};
use super::entries::Slot;
use super::error::{Damage, Damaged};
use super::format::{
    FLUSH_ALIGNMENT, FLUSH_HEADER_BYTES, FlushHeader, Place, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use super::scrub::{ScrubPlan, Scrubbed};
use super::store::Store;
use crate::ids::LogIndex;
use crate::limits::SCRUB_PIECE_BYTES;
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec;
use bytes::Bytes;

/// After a flush of at least this many bytes, only the header of the next one is read.
const FLUSH_BYTES_LARGE: u64 = 64 * 1024;
/// Most damaged locations that are remembered, so that each is reported once. Further ones are not reported.
const KNOWN_MAX: usize = 1_000;

/// The progress of the header scrub.
#[derive(Debug, Default)]
pub(super) struct Headers {
    /// The segment being scrubbed, and the offset at which the next header is expected.
    segment: u64,
    offset: u64,
    /// The sequence expected in that header, if known.
    due: Option<u64>,
    /// Whether only that header is to be read.
    is_short: bool,
    /// The offset of a damaged header, during the search for the next intact one; and whether the damage is new.
    damaged_at: Option<u64>,
    is_new_damage: bool,
    /// Entries of the log and of the archive that the next start would miss.
    exposed: VecDeque<LogIndex>,
    /// Damage already reported, by segment and offset.
    known: BTreeSet<(u64, u64)>,
}

impl Headers {
    /// Starts with the damage that recovery has already reported.
    pub(super) fn knowing(damaged: &[Damaged]) -> Self {
        let place = |damaged: &Damaged| match damaged.file {
            FileName::Segment(number) => Some((number, damaged.offset)),
            FileName::Identity
            | FileName::IdentityTemporary
            | FileName::Index(_)
            | FileName::Snapshot(_)
            | FileName::SnapshotTemporary
            | FileName::Vote => None,
        };
        Self { known: damaged.iter().filter_map(place).collect(), ..Self::default() }
    }

    /// The next round begins.
    pub(super) fn begin_again(&mut self) {
        let (known, exposed) =
            (core::mem::take(&mut self.known), core::mem::take(&mut self.exposed));
        *self = Self { known, exposed, ..Self::default() };
    }

    fn begin(&mut self, segment: u64) {
        (self.segment, self.offset, self.due) = (segment, 0, None);
        (self.is_short, self.damaged_at) = (false, None);
    }

    /// Remembers damage at `offset`. Returns whether to report it.
    fn note(&mut self, offset: u64) -> bool {
        self.is_new_damage =
            self.known.len() < KNOWN_MAX && self.known.insert((self.segment, offset));
        self.is_new_damage
    }

    /// Advances past a flush whose header is intact.
    fn pass(&mut self, header: &FlushHeader) {
        self.offset += header.flush_bytes();
        self.due = Some(header.sequence + 1);
        self.is_short = header.flush_bytes() >= FLUSH_BYTES_LARGE;
    }
}

impl Store {
    /// Plans the read of an entry whose flush header is damaged, so that the entry can be rewritten.
    pub(super) fn plan_exposed(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        while let Some(index) = self.scrub.headers.exposed.pop_front() {
            if let Some((job, plan)) = self.plan_read_one(index, id) {
                return Some((job, ScrubPlan::Exposed(plan)));
            }
        }
        None
    }

    /// A job that reads the next headers, up to the end of what is durable.
    pub(super) fn plan_headers(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        let is_idle = self.under_way.is_none();
        let (segment, bytes) = self.segments.next_durable(self.scrub.headers.segment, is_idle)?;
        if segment != self.scrub.headers.segment {
            self.scrub.headers.begin(segment);
        }
        let Headers { offset, is_short, .. } = self.scrub.headers;
        let len = if is_short { FLUSH_HEADER_BYTES } else { SCRUB_PIECE_BYTES };
        let len = len.min(usize::try_from(bytes.saturating_sub(offset)).unwrap_or(usize::MAX));
        let op = DiskOp::Read { file: FileName::Segment(segment), offset, len };
        let job = Job { id, lane: Lane::Read, ops: vec![op] };
        Some((job, ScrubPlan::Headers { segment, offset, len: len as u64, bytes }))
    }

    /// Checks the headers in `read`, up to the first damaged one. `bytes` is the length of the whole segment.
    pub(super) fn take_headers(&mut self, segment: u64, bytes: u64, read: &Bytes) -> Scrubbed {
        let start = self.scrub.headers.offset;
        if start == 0 && self.scrub.headers.damaged_at.is_none() {
            let Some(header) = self.segment_header(segment, read) else {
                self.scrub.headers.offset = SEGMENT_HEADER_BYTES as u64;
                self.scrub.headers.damaged_at = Some(0);
                return self.report_header(0, Damage::SegmentHeader);
            };
            self.scrub.headers.offset = header.header_bytes() as u64;
            self.scrub.headers.due = Some(header.first_sequence);
        }
        loop {
            let offset = self.scrub.headers.offset;
            if offset + FLUSH_HEADER_BYTES as u64 > bytes {
                self.queue_exposed(bytes);
                self.scrub.headers.begin(segment + 1);
                return Scrubbed::Whole;
            }
            let at = usize::try_from(offset - start).unwrap_or(usize::MAX);
            let Some(rest) = read.get(at..).filter(|rest| rest.len() >= FLUSH_HEADER_BYTES) else {
                // The next read starts at this header. If not even one header was read, the file has been truncated.
                let is_cut = offset == start && read.len() < FLUSH_HEADER_BYTES;
                return if is_cut { self.take_no_headers(segment, bytes) } else { Scrubbed::Whole };
            };
            let header = FlushHeader::decode(&self.owner, Place { segment, offset }, rest);
            let header = header.ok().filter(FlushHeader::is_sound);
            match (header, self.scrub.headers.damaged_at) {
                (Some(header), None) if Some(header.sequence) == self.scrub.headers.due => {
                    self.scrub.headers.pass(&header);
                }
                (Some(header), Some(_)) => {
                    self.queue_exposed(offset);
                    self.scrub.headers.pass(&header);
                }
                (None, Some(_)) => self.scrub.headers.offset += FLUSH_ALIGNMENT as u64,
                (Some(_) | None, None) => {
                    self.scrub.headers.damaged_at = Some(offset);
                    self.scrub.headers.offset += FLUSH_ALIGNMENT as u64;
                    self.scrub.headers.is_short = false;
                    let sequence = self.scrub.headers.due.unwrap_or_default();
                    return self.report_header(offset, Damage::FlushHeader { sequence });
                }
            }
        }
    }

    /// Handles a failed read of headers by retrying the first header alone. If that fails too, the header is damaged,
    /// and the later headers of the segment cannot be located.
    pub(super) fn take_no_headers(&mut self, segment: u64, bytes: u64) -> Scrubbed {
        let headers = &mut self.scrub.headers;
        if !headers.is_short && headers.damaged_at.is_none() {
            headers.is_short = true;
            return Scrubbed::Whole;
        }
        let offset = headers.damaged_at.unwrap_or(headers.offset);
        let sequence = headers.due.unwrap_or_default();
        let is_known = headers.damaged_at.replace(offset).is_some();
        let damage = Damage::FlushHeader { sequence };
        let told = if is_known { Scrubbed::Whole } else { self.report_header(offset, damage) };
        self.queue_exposed(bytes);
        self.scrub.headers.begin(segment + 1);
        told
    }

    fn segment_header(&self, segment: u64, read: &Bytes) -> Option<SegmentHeader> {
        let header = SegmentHeader::decode(read).ok()?;
        let is_own = (header.cluster, header.group, header.node)
            == (self.owner.cluster, self.owner.group, self.owner.node);
        (is_own && header.segment == segment).then_some(header)
    }

    /// Reports a damaged header, once. Also has term and vote rewritten, since nearby flushes may be damaged too.
    fn report_header(&mut self, offset: u64, damage: Damage) -> Scrubbed {
        if !self.scrub.headers.note(offset) {
            return Scrubbed::Whole;
        }
        self.wants_seal = true;
        self.damaged += 1;
        let file = FileName::Segment(self.scrub.headers.segment);
        Scrubbed::File(Damaged { file, offset, damage })
    }

    /// Queues the entries between the damaged header and `end` for rewriting, as no header covers them. Only committed
    /// entries may be archived; the leader resends the rest.
    fn queue_exposed(&mut self, end: u64) {
        let segment = self.scrub.headers.segment;
        let damaged_at = self.scrub.headers.damaged_at.take();
        let Some(start) = damaged_at.filter(|_| self.scrub.headers.is_new_damage) else { return };
        let is_exposed =
            |slot: Slot| slot.segment() == segment && slot.offset() >= start && slot.offset() < end;
        let in_log = (self.entries.first().0..self.entries.end().0).map(LogIndex);
        let in_log = in_log.filter(|index| *index <= self.commit);
        let in_log = in_log.filter(|index| self.entries.slot(*index).is_some_and(is_exposed));
        let archived = self.archive.iter().filter(|(_, slot)| is_exposed(*slot));
        let exposed = archived.map(|(index, _)| index).chain(in_log);
        self.scrub.headers.exposed.extend(exposed);
    }
}
