//! Scrubbing: rereads stored data in the background, to find damage while other members still have intact copies
//! (Schwarz et al., "Disk Scrubbing in Large Archival Storage Systems", MASCOTS 2004).
//!
//! Owns the position in a round: the live entries in index order, then segment indices, headers, the identity, the vote
//! and the snapshots. Never repairs a record: it marks the entry as missing, and the engine fetches it from another
//! member. Next: `headers` for segment and flush headers, `replica`, which sets the pace.

use super::disk::{DiskOp, FileName, Job, JobId, Lane};
use super::error::{Damage, Damaged};
use super::format;
use super::headers::Headers;
use super::index::Index;
use super::read::ReadPlan;
use super::store::Store;
use super::vote::Vote;
use crate::ids::LogIndex;
use crate::limits::SCRUB_PIECE_BYTES;
use crate::record::Record;
use alloc::boxed::Box;
use alloc::vec;
use bytes::Bytes;
use core::fmt;
use xxhash_rust::xxh3::Xxh3;

/// More than any identity file has: a few members, each with an address.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// The progress of the current round.
#[derive(Default)]
pub(super) struct Scrub {
    /// The next entry to check.
    next: LogIndex,
    /// The next read ends before this entry. Set after a longer read failed.
    end: Option<LogIndex>,
    /// The next segment whose index is checked.
    segment: u64,
    pub(super) headers: Headers,
    /// Whether this round has checked the identity and the vote, and whether any round found the identity damaged.
    has_identity: bool,
    has_vote: bool,
    is_identity_damaged: bool,
    /// The snapshot that is being read, or was read last in this round; 0 if none was.
    snapshot: LogIndex,
    /// Bytes of it that have been read, and their checksum so far.
    read: u64,
    digest: Option<Box<Xxh3>>,
}

impl Scrub {
    /// Starts with the damage that recovery has already reported.
    pub(super) fn knowing(damaged: &[Damaged]) -> Self {
        Self { headers: Headers::knowing(damaged), ..Self::default() }
    }

    /// The next round begins.
    fn begin_again(&mut self) {
        let mut headers = core::mem::take(&mut self.headers);
        headers.begin_again();
        let is_identity_damaged = self.is_identity_damaged;
        *self = Self { headers, is_identity_damaged, ..Self::default() };
    }
}

impl fmt::Debug for Scrub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { next, segment, headers, snapshot, read, .. } = self;
        let mut scrub = f.debug_tuple("Scrub");
        scrub.field(next).field(segment).field(headers).field(snapshot).field(read).finish()
    }
}

/// The data that a scrub job reads.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScrubPlan {
    /// The records of consecutive entries.
    Entries(ReadPlan),
    /// The index of a segment.
    Index {
        /// The segment's number.
        segment: u64,
        /// Bytes of the index.
        len: u64,
    },
    /// Headers of a segment and its flushes.
    Headers {
        /// The segment's number.
        segment: u64,
        /// Bytes from its start.
        offset: u64,
        /// Bytes that are read.
        len: u64,
        /// Bytes of the segment.
        bytes: u64,
    },
    /// A record whose flush header is damaged. It is read in order to be rewritten.
    Exposed(ReadPlan),
    /// The identity file.
    Identity,
    /// The vote file.
    Vote,
    /// A piece of a snapshot's state. The first piece is read together with the header and the description.
    Snapshot {
        /// The snapshot's last entry.
        index: LogIndex,
        /// Bytes from the beginning of its state.
        offset: u64,
        /// Bytes of the piece.
        len: u64,
    },
}

impl ScrubPlan {
    /// Which file is read.
    #[must_use]
    pub fn file(&self) -> FileName {
        match self {
            Self::Entries(plan) => plan.file(),
            Self::Index { segment, .. } => FileName::Index(*segment),
            Self::Headers { segment, .. } => FileName::Segment(*segment),
            Self::Exposed(plan) => plan.file(),
            Self::Identity => FileName::Identity,
            Self::Vote => FileName::Vote,
            Self::Snapshot { index, .. } => FileName::Snapshot(*index),
        }
    }

    /// Bytes that count towards the scrub's pace, without gaps between records; 0 for reads that are not paced.
    #[must_use]
    pub fn kept_bytes(&self) -> u64 {
        match self {
            Self::Entries(plan) => plan.record_bytes(),
            Self::Index { len, .. } | Self::Headers { len, .. } | Self::Snapshot { len, .. } => {
                *len
            }
            Self::Exposed(_) | Self::Identity | Self::Vote => 0,
        }
    }
}

/// The result of a scrub job.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Scrubbed {
    /// No new damage was found.
    Whole,
    /// This entry's record is damaged, and the entry is now missing.
    Record(LogIndex),
    /// This segment's index is damaged. The next recovery scans the segment and rebuilds the index.
    Index(u64),
    /// A header, the identity or the vote file is damaged. Only the next recovery needs it.
    File(Damaged),
    /// The snapshot up to this entry is damaged.
    Snapshot(LogIndex),
}

impl Store {
    /// Plans the next scrub job for the read lane; `None` if there is nothing to read.
    /// [`take_scrubbed`](Self::take_scrubbed) must follow.
    pub fn plan_scrub(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        if let Some(planned) = self.plan_exposed(id) {
            return Some(planned);
        }
        let end = self.scrub.end.take().unwrap_or(LogIndex(u64::MAX));
        if let Some(first) = self.next_kept(self.scrub.next) {
            let limit = end.max(first.next());
            let (job, plan) = self.plan_read(first, limit, SCRUB_PIECE_BYTES, id)?;
            self.scrub.next = plan.end();
            return Some((job, ScrubPlan::Entries(plan)));
        }
        if let Some((segment, len)) = self.segments.next_index(self.scrub.segment) {
            self.scrub.segment = segment + 1;
            let read_len = usize::try_from(len).ok()?;
            let op = DiskOp::Read { file: FileName::Index(segment), offset: 0, len: read_len };
            let job = Job { id, lane: Lane::Read, ops: vec![op] };
            return Some((job, ScrubPlan::Index { segment, len }));
        }
        // Skip an empty log: its one header would make up the whole round, and be paced to take a day.
        if self.live_bytes() > 0 {
            let planned = self.plan_headers(id).or_else(|| self.plan_identity(id));
            let planned = planned.or_else(|| self.plan_vote(id));
            if planned.is_some() {
                return planned;
            }
        }
        self.plan_snapshot(id)
    }

    /// Plans the read of the identity file, once per round.
    fn plan_identity(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        if core::mem::replace(&mut self.scrub.has_identity, true) {
            return None;
        }
        let op = DiskOp::Read { file: FileName::Identity, offset: 0, len: IDENTITY_BYTES_MAX };
        Some((Job { id, lane: Lane::Read, ops: vec![op] }, ScrubPlan::Identity))
    }

    /// Plans the read of the vote file, once per round.
    fn plan_vote(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        let is_done = core::mem::replace(&mut self.scrub.has_vote, true);
        (!is_done)
            .then(|| (Job { id, lane: Lane::Read, ops: vec![Vote::read_op()] }, ScrubPlan::Vote))
    }

    /// The next piece of a snapshot; none if all have been read.
    fn plan_snapshot(&mut self, id: JobId) -> Option<(Job, ScrubPlan)> {
        let (index, bytes) = match &self.scrub.digest {
            Some(_) => self.snapshots.next_after(self.scrub.snapshot.previous())?,
            None => match self.snapshots.next_after(self.scrub.snapshot) {
                Some(next) => next,
                None => {
                    self.scrub.begin_again();
                    return None;
                }
            },
        };
        if self.scrub.digest.is_none() || index != self.scrub.snapshot {
            self.scrub.snapshot = index;
            self.scrub.read = 0;
            self.scrub.digest = Some(Box::new(Xxh3::new()));
        }
        let offset = self.scrub.read;
        let len = (bytes - offset).min(SCRUB_PIECE_BYTES as u64);
        let head = if offset == 0 { self.snapshots.read_head(index) } else { None };
        let piece = self.snapshots.read(index, offset, SCRUB_PIECE_BYTES)?;
        let job = Job { id, lane: Lane::Read, ops: head.into_iter().chain([piece]).collect() };
        Some((job, ScrubPlan::Snapshot { index, offset, len }))
    }

    /// Bytes that a round reads.
    #[must_use]
    pub fn scrubbed_bytes(&self) -> u64 {
        // With small flushes, checking the headers means reading the whole segments.
        self.live_bytes() + self.bytes() + self.segments.index_bytes() + self.snapshots.bytes()
    }

    /// The first entry from `index` on that is kept.
    fn next_kept(&self, index: LogIndex) -> Option<LogIndex> {
        let mut in_log = (index.max(self.entries.first()).0..self.entries.end().0).map(LogIndex);
        let in_log = in_log.find(|index| self.slot(*index).is_some());
        let archived = self.archive.next_from(index);
        [in_log, archived].into_iter().flatten().min()
    }

    /// Handles the result of a [`plan_scrub`](Self::plan_scrub) job; `reads` is empty if the file was deleted. For
    /// `is_outdated` see [`ReadPlan::decode_whole`].
    pub fn take_scrubbed(
        &mut self,
        plan: &ScrubPlan,
        reads: &[Bytes],
        is_outdated: impl Fn(&Record) -> bool,
    ) -> Scrubbed {
        match plan {
            ScrubPlan::Entries(_) if reads.is_empty() => Scrubbed::Whole,
            ScrubPlan::Entries(plan) => {
                let (_, unreadable) = plan.decode_whole(self.record_seed(), reads, is_outdated);
                let Some(index) = unreadable else { return Scrubbed::Whole };
                // The entries after the damaged one have not been checked.
                self.scrub.next = self.scrub.next.min(index.next());
                // The entry may have been released meanwhile.
                let is_new_damage = self.slot(index).is_some() && self.mark_unreadable(plan, index);
                if is_new_damage { Scrubbed::Record(index) } else { Scrubbed::Whole }
            }
            ScrubPlan::Index { .. } if reads.is_empty() => Scrubbed::Whole,
            ScrubPlan::Index { segment, .. } => self.take_index(*segment, reads),
            // The file was deleted meanwhile; continue with the later segments.
            ScrubPlan::Headers { .. } | ScrubPlan::Exposed(_) if reads.is_empty() => {
                Scrubbed::Whole
            }
            ScrubPlan::Headers { segment, bytes, .. } => {
                self.take_headers(*segment, *bytes, &reads[0])
            }
            ScrubPlan::Exposed(plan) => {
                let (records, unreadable) =
                    plan.decode_whole(self.record_seed(), reads, is_outdated);
                self.archive(records);
                let is_new_damage =
                    unreadable.is_some_and(|index| self.mark_unreadable(plan, index));
                if is_new_damage { Scrubbed::Record(plan.first()) } else { Scrubbed::Whole }
            }
            ScrubPlan::Identity => self.take_identity(reads.first()),
            ScrubPlan::Vote => self.take_vote(reads.first()),
            ScrubPlan::Snapshot { index, offset, len } => {
                let (piece, head) = match reads {
                    [head, piece] => (piece.clone(), Some(head)),
                    reads => (reads.first().cloned().unwrap_or_default(), None),
                };
                let is_whole = |head: &Bytes| format::is_snapshot_head(&self.owner, *index, head);
                // The state is useless without an intact header and description.
                let piece = if head.is_none_or(is_whole) { piece } else { Bytes::new() };
                self.take_piece(*index, *offset, *len, &piece)
            }
        }
    }

    /// Handles a failed read of a [`plan_scrub`](Self::plan_scrub) job. A plan of several records is retried with its
    /// first half, to isolate the damaged one.
    pub fn take_unscrubbed(&mut self, plan: &ScrubPlan) -> Scrubbed {
        match plan {
            ScrubPlan::Entries(entries) => match entries.half() {
                Some(end) => {
                    self.scrub.next = self.scrub.next.min(entries.first());
                    self.scrub.end = Some(end);
                    Scrubbed::Whole
                }
                None => self.take_scrubbed(plan, &[Bytes::new()], |_| false),
            },
            ScrubPlan::Headers { segment, bytes, .. } => self.take_no_headers(*segment, *bytes),
            ScrubPlan::Index { .. }
            | ScrubPlan::Exposed(_)
            | ScrubPlan::Identity
            | ScrubPlan::Vote => self.take_scrubbed(plan, &[Bytes::new()], |_| false),
            ScrubPlan::Snapshot { index, offset, len } => {
                self.take_piece(*index, *offset, *len, &Bytes::new())
            }
        }
    }

    /// Reports a damaged identity only once. The node cannot repair it, since only the operator knows all its contents.
    fn take_identity(&mut self, read: Option<&Bytes>) -> Scrubbed {
        let identity = format::decode_identity(read.map_or(&[], |bytes| &bytes[..]));
        let is_own = identity.is_ok_and(|it| {
            (it.cluster, it.group, it.node)
                == (self.owner.cluster, self.owner.group, self.owner.node)
        });
        if is_own || core::mem::replace(&mut self.scrub.is_identity_damaged, true) {
            return Scrubbed::Whole;
        }
        self.damaged += 1;
        let (file, offset, damage) = (FileName::Identity, 0, Damage::Identity);
        Scrubbed::File(Damaged { file, offset, damage })
    }

    fn take_index(&mut self, segment: u64, reads: &[Bytes]) -> Scrubbed {
        let read = reads.first().cloned().unwrap_or_default();
        let is_there = self.segments.next_index(segment).is_some_and(|(found, _)| found == segment);
        if !is_there || Index::decode(&self.owner, segment, read).is_some() {
            return Scrubbed::Whole;
        }
        self.segments.note_index(segment, 0);
        self.damaged += 1;
        Scrubbed::Index(segment)
    }

    fn take_piece(&mut self, index: LogIndex, offset: u64, len: u64, piece: &Bytes) -> Scrubbed {
        let state_bytes = self.snapshots.next_after(index.previous());
        let Some((_, state_bytes)) = state_bytes.filter(|(found, _)| *found == index) else {
            // A newer snapshot has replaced this one meanwhile.
            self.scrub.digest = None;
            return Scrubbed::Whole;
        };
        let Some(digest) = &mut self.scrub.digest else { return Scrubbed::Whole };
        digest.update(piece);
        self.scrub.read = offset + len;
        let is_short = (piece.len() as u64) < len;
        if self.scrub.read < state_bytes && !is_short {
            return Scrubbed::Whole;
        }
        let is_whole = !is_short && self.snapshots.checksum(index) == Some(digest.digest());
        self.scrub.digest = None;
        if is_whole { Scrubbed::Whole } else { Scrubbed::Snapshot(index) }
    }
}
