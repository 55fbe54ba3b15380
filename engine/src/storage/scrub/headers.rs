//! Scrubs the headers of segments and flushes. Only recovery needs them: they hold term and vote, and determine which
//! records it finds.
//!
//! Owns the position of this scrub and the damage it has reported. Recovery skips a flush whose header is damaged, even
//! if the records are intact. The running node can still read these records, so it rewrites them as copies, along with
//! term and vote, for the next recovery to find. Never rewrites a header in place: a power failure could then damage
//! the bytes around it.
//! Next: `scrub` for the rest of the scrub, `recovery::rebuilt_log` for how copies fill holes.

use super::plan::{ScrubPlan, Scrubbed};
use crate::ids::LogIndex;
use crate::limits::bounds;
use crate::record::damage::{Damage, Damaged};
use crate::storage::archive::Places;
use crate::storage::disk::{DiskOp, FileName};
use crate::storage::format::{
    FLUSH_ALIGNMENT, FLUSH_HEADER_BYTES, FlushHeader, Place, SEGMENT_HEADER_BYTES, SegmentHeader,
};
use crate::storage::log::{Log, Slot};
use alloc::collections::{BTreeSet, VecDeque};

/// After a flush of at least this many bytes, only the header of the next one is read.
const FLUSH_BYTES_LARGE: u64 = 64 * 1024;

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
        let place = |damaged: &Damaged| {
            let FileName::Segment(number) = damaged.file else { return None };
            Some((number, damaged.offset))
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

    /// Advances past a flush whose header is intact.
    fn pass(&mut self, header: &FlushHeader) {
        self.offset += header.flush_bytes();
        self.due = Some(header.sequence + 1);
        self.is_short = header.flush_bytes() >= FLUSH_BYTES_LARGE;
    }

    /// The next entry to be rewritten because its flush header is damaged.
    pub(super) fn next_exposed(&mut self) -> Option<LogIndex> {
        self.exposed.pop_front()
    }

    /// A read of the next headers, up to the end of what is durable.
    pub(super) fn plan(&mut self, log: &Log, is_idle: bool) -> Option<(DiskOp, ScrubPlan)> {
        let (segment, bytes) = log.segments().next_durable(self.segment, is_idle)?;
        if segment != self.segment {
            self.begin(segment);
        }
        let Headers { offset, is_short, .. } = *self;
        let left = usize::try_from(bytes.saturating_sub(offset)).unwrap_or(usize::MAX);
        let len = if is_short {
            left.min(FLUSH_HEADER_BYTES)
        } else {
            bounds::SCRUB_PIECE_BYTES.cap(left)
        };
        let op = DiskOp::Read { file: FileName::Segment(segment), offset, len };
        Some((op, ScrubPlan::Headers { segment, offset, len: len as u64, bytes }))
    }

    /// Checks the headers in `read`, up to the first damaged one. `bytes` is the length of the whole segment.
    pub(super) fn take(&mut self, log: &Log, places: &Places, bytes: u64, read: &[u8]) -> Scrubbed {
        let (segment, start) = (self.segment, self.offset);
        if start == 0 && self.damaged_at.is_none() {
            let Some(header) = SegmentHeader::decode_own(log.owner(), segment, read) else {
                self.offset = SEGMENT_HEADER_BYTES as u64;
                self.damaged_at = Some(0);
                return self.report_header(0, Damage::SegmentHeader);
            };
            self.offset = header.header_bytes() as u64;
            self.due = Some(header.first_sequence);
        }
        loop {
            let offset = self.offset;
            if offset + FLUSH_HEADER_BYTES as u64 > bytes {
                self.queue_exposed(log, places, bytes);
                self.begin(self.segment + 1);
                return Scrubbed::Whole;
            }
            let at = usize::try_from(offset - start).unwrap_or(usize::MAX);
            let Some(rest) = read.get(at..).filter(|rest| rest.len() >= FLUSH_HEADER_BYTES) else {
                // The next read starts at this header. If not even one header was read, the file has been truncated.
                let is_cut = offset == start && read.len() < FLUSH_HEADER_BYTES;
                return if is_cut { self.take_failed(log, places, bytes) } else { Scrubbed::Whole };
            };
            let header = FlushHeader::decode(log.owner(), Place { segment, offset }, rest);
            let header = header.ok().filter(FlushHeader::is_sound);
            match (header, self.damaged_at) {
                (Some(header), None) if Some(header.sequence) == self.due => {
                    self.pass(&header);
                }
                (Some(header), Some(_)) => {
                    self.queue_exposed(log, places, offset);
                    self.pass(&header);
                }
                (None, Some(_)) => self.offset += FLUSH_ALIGNMENT as u64,
                (Some(_) | None, None) => {
                    self.damaged_at = Some(offset);
                    self.offset += FLUSH_ALIGNMENT as u64;
                    self.is_short = false;
                    let sequence = self.due.unwrap_or_default();
                    return self.report_header(offset, Damage::FlushHeader { sequence });
                }
            }
        }
    }

    /// Handles a failed read of headers by retrying the first header alone. If that fails too, the header is damaged,
    /// and the later headers of the segment cannot be located.
    pub(super) fn take_failed(&mut self, log: &Log, places: &Places, bytes: u64) -> Scrubbed {
        if !self.is_short && self.damaged_at.is_none() {
            self.is_short = true;
            return Scrubbed::Whole;
        }
        let offset = self.damaged_at.unwrap_or(self.offset);
        let sequence = self.due.unwrap_or_default();
        let is_known = self.damaged_at.replace(offset).is_some();
        let damage = Damage::FlushHeader { sequence };
        let found = if is_known { Scrubbed::Whole } else { self.report_header(offset, damage) };
        self.queue_exposed(log, places, bytes);
        self.begin(self.segment + 1);
        found
    }

    /// Reports a damaged header, once.
    fn report_header(&mut self, offset: u64, damage: Damage) -> Scrubbed {
        self.is_new_damage = !bounds::SCRUB_DAMAGES_MAX.is_reached_by(self.known.len())
            && self.known.insert((self.segment, offset));
        if !self.is_new_damage {
            return Scrubbed::Whole;
        }
        let file = FileName::Segment(self.segment);
        Scrubbed::File(Damaged { file, offset, damage })
    }

    /// Queues the entries between the damaged header and `end` for rewriting, as no header covers them. Only committed
    /// entries may be archived; the leader resends the rest.
    fn queue_exposed(&mut self, log: &Log, places: &Places, end: u64) {
        let segment = self.segment;
        let damaged_at = self.damaged_at.take();
        let Some(start) = damaged_at.filter(|_| self.is_new_damage) else { return };
        let is_exposed =
            |slot: Slot| slot.segment() == segment && slot.offset() >= start && slot.offset() < end;
        let in_log = (log.entries().first().0..log.entries().end().0).map(LogIndex);
        let in_log = in_log.filter(|index| *index <= log.commit());
        let in_log = in_log.filter(|index| log.entries().slot(*index).is_some_and(is_exposed));
        let archived = places.iter().filter(|(_, slot)| is_exposed(*slot));
        let exposed = archived.map(|(index, _)| index).chain(in_log);
        self.exposed.extend(exposed);
    }
}
