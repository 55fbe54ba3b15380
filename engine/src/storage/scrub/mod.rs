//! Scrubbing: rereads stored data in the background, to find damage while other members still have intact copies
//! (Schwarz et al., "Disk Scrubbing in Large Archival Storage Systems", MASCOTS 2004).
//!
//! Owns the position in a round: the live entries in index order, then segment indices, headers, the identity, the vote
//! and the snapshots. Never repairs a record: it marks the entry as missing, and the engine fetches it from another
//! member. Next: `headers` for segment and flush headers, `replica`, which sets the pace.

mod headers;
mod plan;
mod snapshots;

pub use plan::{ScrubPlan, Scrubbed};

use super::archive::Archive;
use super::disk::{DiskOp, FileName, Job, JobId};
use super::format;
use super::log::{Index, Log, Vote};
use super::snapshots::Snapshots;
use crate::ids::LogIndex;
use crate::limits::bounds::SCRUB_PIECE_BYTES;
use crate::record::Record;
use crate::record::damage::{Damage, Damaged};
use bytes::Bytes;
use core::mem::replace;
use headers::Headers;
use snapshots::SnapshotScrub;

/// More than any identity file has: a few members, each with an address.
const IDENTITY_BYTES_MAX: usize = 64 * 1024;

/// The parts of the store that a scrub checks, and in which it marks the damage.
pub(super) struct Stored<'a> {
    pub(super) log: &'a mut Log,
    pub(super) archive: &'a mut Archive,
    pub(super) snapshots: &'a Snapshots,
}

/// The scrub of one store.
#[derive(Default, Debug)]
pub(super) struct Scrub {
    round: Round,
    headers: Headers,
    /// A damaged identity is reported only once. The node cannot repair it: only the operator knows all its contents.
    is_identity_damaged: bool,
    /// Number of headers and files, other than snapshots, found damaged.
    damaged: u64,
}

/// The progress of the current round.
#[derive(Default, Debug)]
struct Round {
    /// The next entry to check.
    next: LogIndex,
    /// The next read ends before this entry. Set after a longer read failed.
    end: Option<LogIndex>,
    /// The next segment whose index is checked.
    segment: u64,
    /// Whether the identity and the vote have been checked.
    has_identity: bool,
    has_vote: bool,
    snapshots: SnapshotScrub,
}

impl Scrub {
    /// Starts with the damage that recovery has already reported.
    pub(super) fn knowing(damaged: &[Damaged]) -> Self {
        Self { headers: Headers::knowing(damaged), ..Self::default() }
    }

    pub(super) fn damaged(&self) -> u64 {
        self.damaged
    }

    /// The next job; `None` at the end of a round. `is_idle` says that no write is under way.
    pub(super) fn plan(
        &mut self,
        stored: &Stored<'_>,
        is_idle: bool,
        id: JobId,
    ) -> Option<(Job, ScrubPlan)> {
        let Stored { log, archive, snapshots } = stored;
        while let Some(index) = self.headers.next_exposed() {
            if let Some(plan) = archive.plan_read(log, index..index.next(), 0) {
                return Some((Job::read(id, [plan.op()]), ScrubPlan::Exposed(plan)));
            }
        }
        let end = self.round.end.take().unwrap_or(LogIndex(u64::MAX));
        if let Some(first) = next_kept(log, archive, self.round.next) {
            let plan =
                archive.plan_read(log, first..end.max(first.next()), SCRUB_PIECE_BYTES.get())?;
            self.round.next = plan.end();
            return Some((Job::read(id, [plan.op()]), ScrubPlan::Entries(plan)));
        }
        if let Some((segment, len)) = log.segments().next_index(self.round.segment) {
            self.round.segment = segment + 1;
            let read_len = usize::try_from(len).ok()?;
            let op = DiskOp::Read { file: FileName::Index(segment), offset: 0, len: read_len };
            return Some((Job::read(id, [op]), ScrubPlan::Index { segment, len }));
        }
        // Skip an empty log: its one header would make up the whole round, and be paced to take a day.
        if log.entries().bytes() + archive.places().bytes() > 0
            && let Some((op, plan)) = self.headers.plan(log, is_idle).or_else(|| self.plan_file())
        {
            return Some((Job::read(id, [op]), plan));
        }
        if self.round.snapshots.is_done(snapshots) {
            self.round = Round::default();
            self.headers.begin_again();
            return None;
        }
        self.round.snapshots.plan(snapshots, id)
    }

    /// The read of the identity, then that of the vote, each once per round.
    fn plan_file(&mut self) -> Option<(DiskOp, ScrubPlan)> {
        if !replace(&mut self.round.has_identity, true) {
            let op = DiskOp::Read { file: FileName::Identity, offset: 0, len: IDENTITY_BYTES_MAX };
            return Some((op, ScrubPlan::Identity));
        }
        (!replace(&mut self.round.has_vote, true)).then(|| (Vote::read_op(), ScrubPlan::Vote))
    }

    /// Checks what a job has read.
    pub(super) fn take(
        &mut self,
        stored: Stored<'_>,
        plan: &ScrubPlan,
        reads: &[Bytes],
        is_outdated: impl Fn(&Record) -> bool,
    ) -> Scrubbed {
        let Stored { log, archive, snapshots } = stored;
        let (owner, read) = (*log.owner(), reads.last().cloned().unwrap_or_default());
        let found = match plan {
            ScrubPlan::Identity => {
                let identity = format::decode_identity(&read);
                let is_own = identity.is_ok_and(|identity| identity.whose() == owner.whose());
                let damaged = Damaged { file: plan.file(), offset: 0, damage: Damage::Identity };
                let is_new_damage = !is_own && !replace(&mut self.is_identity_damaged, true);
                is_new_damage.then_some(Scrubbed::File(damaged))
            }
            ScrubPlan::Vote => {
                let vote = Vote::decode(&owner, &read).ok().flatten();
                vote.is_none().then_some(Scrubbed::File(Vote::DAMAGED))
            }
            ScrubPlan::Snapshot { index, len, .. } => {
                let piece: &[u8] = match reads {
                    // The state is useless without an intact header and description.
                    [head, _] if !format::is_snapshot_head(&owner, *index, head) => &[],
                    _ => &read,
                };
                Some(self.round.snapshots.take(snapshots, *len, piece))
            }
            // The segment was deleted meanwhile.
            _ if reads.is_empty() => None,
            ScrubPlan::Entries(plan) => {
                let (_, damaged) = plan.decode_whole(owner.record_seed(), reads, is_outdated);
                let Some(index) = damaged else { return Scrubbed::Whole };
                // The entries after the damaged one have not been checked.
                self.round.next = self.round.next.min(index.next());
                // The entry may have been released meanwhile.
                let kept = archive.slot(log, index).map(|_| index);
                kept.filter(|_| archive.mark_unreadable(log, plan, index)).map(Scrubbed::Record)
            }
            ScrubPlan::Exposed(plan) => {
                let (records, damaged) = plan.decode_whole(owner.record_seed(), reads, is_outdated);
                archive.queue_repairs(records);
                damaged.filter(|it| archive.mark_unreadable(log, plan, *it)).map(Scrubbed::Record)
            }
            &ScrubPlan::Index { segment, .. } => {
                let is_kept = log.segments().next_index(segment).is_some_and(|it| it.0 == segment);
                let is_damaged = is_kept && Index::decode(&owner, segment, read).is_none();
                is_damaged.then_some(Scrubbed::Index(segment))
            }
            ScrubPlan::Headers { bytes, .. } => {
                Some(self.headers.take(log, archive.places(), *bytes, &read))
            }
        };
        self.act_on(found.unwrap_or(Scrubbed::Whole), log)
    }

    /// Handles a failed read: tries a shorter one, or treats the bytes as damaged.
    pub(super) fn take_failed(&mut self, stored: Stored<'_>, plan: &ScrubPlan) -> Scrubbed {
        if let ScrubPlan::Entries(entries) = plan
            && let Some(end) = entries.half()
        {
            self.round.next = self.round.next.min(entries.first());
            self.round.end = Some(end);
            Scrubbed::Whole
        } else if let ScrubPlan::Headers { bytes, .. } = plan {
            let found = self.headers.take_failed(stored.log, stored.archive.places(), *bytes);
            self.act_on(found, stored.log)
        } else {
            self.take(stored, plan, &[Bytes::new()], |_| false)
        }
    }

    /// Counts a damaged header or file, and has the log make up for it.
    fn act_on(&mut self, found: Scrubbed, log: &mut Log) -> Scrubbed {
        match found {
            Scrubbed::Whole | Scrubbed::Record(_) | Scrubbed::Snapshot(_) => return found,
            Scrubbed::Index(segment) => log.forget_index(segment),
            Scrubbed::File(Damaged { file: FileName::Vote, .. }) => log.rewrite_vote(),
            // Nearby flushes may be damaged too, so term and vote are written again.
            Scrubbed::File(Damaged { file: FileName::Segment(_), .. }) => log.want_flush(true),
            Scrubbed::File(_) => {}
        }
        self.damaged += 1;
        found
    }
}

/// The first entry from `index` on that is kept.
fn next_kept(log: &Log, archive: &Archive, index: LogIndex) -> Option<LogIndex> {
    let mut in_log = (index.max(log.entries().first()).0..log.entries().end().0).map(LogIndex);
    let in_log = in_log.find(|index| archive.slot(log, *index).is_some());
    let archived = archive.places().next_from(index);
    [in_log, archived].into_iter().flatten().min()
}
