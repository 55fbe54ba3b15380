//! Salvage: makes a new one-node cluster of queues from whatever is readable in corrupt directories.
//!
//! Owns the choice of snapshot and entries. A node cannot apply a log with holes, so the log is applied here, and the new
//! directory gets a snapshot with the bodies that it refers to. Never writes to a source.
//! Next: `replay`; docs/guide/salvage.md has the rules.

mod replay;

pub use crate::machine::salvage::{LostMessage, QueueLosses};
pub use engine::storage::Survey;

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::cmp::Reverse;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, LogPosition, NodeId, Term};
use engine::limits::Limits;
use engine::raft::{HardState, Membership, Snapshot, SnapshotMeta};
use engine::record::Record;
use engine::record::checksum::RunningChecksum;
use engine::state_machine::RestoreError;
use engine::storage::disk::Disk;
use engine::storage::{Identity, LogWriter, StorageError};
use replay::Replay;

/// Bytes of records that are written at a time.
const PIECE_BYTES: usize = 8 * 1024 * 1024;

/// Why nothing can be salvaged.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SalvageError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(
        "no snapshot and no log entry is readable; use another member's directory, or restore a backup"
    )]
    Empty,
    #[error(
        "the data at entry {index} is intact, but cannot be applied: {reason}; run the release that wrote it"
    )]
    Unsupported { index: LogIndex, reason: String },
    #[error(
        "entry {index} has become unreadable; copy the directory to a working disk, and salvage that copy"
    )]
    Vanished { index: LogIndex },
    #[error(
        "node {node} has committed entry {index}, and node {other} has another in its place, so a majority was once \
         started on older copies. Both have acknowledged data; salvage their directories separately"
    )]
    Forked { node: NodeId, index: LogIndex, other: NodeId },
}

/// Consecutive entries that no source has.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LostEntries {
    pub first: LogIndex,
    pub last: LogIndex,
    /// The timestamp of the previous entry, if there is one.
    pub after: Option<Hlc>,
    /// The timestamp of the next entry, if there is one.
    pub before: Option<Hlc>,
}

/// What a salvage saves, and what it cannot.
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct Report {
    /// The last entry of the snapshot that is used; 0 without one.
    pub snapshot: LogIndex,
    /// The newer snapshots, which are corrupt.
    pub unusable_snapshots: Vec<LogIndex>,
    pub last_index: LogIndex,
    pub messages: u64,
    /// At most one range for each readable entry, and one at the end.
    pub lost_entries: Vec<LostEntries>,
    pub losses: QueueLosses,
}

/// The salvaged state, before it is written.
pub struct Salvage<'a, D> {
    /// The most up-to-date log first (Raft §5.4.1).
    sources: Vec<Survey<'a, D>>,
    replay: Replay,
    /// The entries with bodies of salvaged messages, each with the number of its source.
    live: Vec<(LogIndex, usize)>,
    report: Report,
}

impl<'a, D: Disk> Salvage<'a, D> {
    /// Applies the readable entries, and verifies every body. `limits` are those of the cluster's first start, and the
    /// random `id_secret` replaces a lost one. `tell` gets an index and the last index, in two passes.
    ///
    /// # Errors
    /// See [`SalvageError`].
    ///
    /// # Panics
    /// Unless there are sources, all of one cluster.
    pub fn of(
        mut sources: Vec<Survey<'a, D>>,
        limits: &Limits,
        id_secret: u64,
        mut tell: impl FnMut(u64, u64),
    ) -> Result<Self, SalvageError> {
        assert!(sources.iter().all(|it| it.whose().cluster == sources[0].whose().cluster));
        sources.sort_by_key(|it| Reverse(it.reached()));
        let (best, others) = sources.split_first_mut().expect("there is a source");
        for source in others {
            if let Some(index) = source.conflict_with(best)? {
                let (node, other) = (source.whose().node, best.whose().node);
                return Err(SalvageError::Forked { node, index, other });
            }
        }
        let mut salvage = Self {
            sources,
            replay: Replay::new(limits),
            live: Vec::new(),
            report: Report::default(),
        };
        salvage.restore_snapshot(limits)?;
        let reached = salvage.sources[0].reached().index;
        let end = salvage.report.unusable_snapshots.iter().copied().fold(reached, Ord::max);
        while let Some(record) = salvage.next_record()? {
            let index = record.index();
            if index > salvage.replay.last.index.next() {
                salvage.note_lost(index.previous(), Some(record.hlc()));
                salvage.replay.skip_to(&record, id_secret);
            }
            let applied = salvage.replay.apply(&record);
            applied
                .map_err(|error| SalvageError::Unsupported { index, reason: error.to_string() })?;
            tell(index.0, end.0);
        }
        let last_index = salvage.replay.last.index;
        if last_index == LogIndex::ZERO {
            return Err(SalvageError::Empty);
        }
        if end > last_index {
            salvage.note_lost(end, None);
        }
        salvage.verify_bodies(|index| tell(index.0, end.0))?;
        let (messages, losses) = salvage.replay.queues.finish();
        salvage.report = Report { last_index, messages, losses, ..salvage.report };
        Ok(salvage)
    }

    #[must_use]
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// The entries with the bodies of the saved messages, in ascending order.
    pub fn live_entries(&self) -> impl Iterator<Item = LogIndex> {
        self.live.iter().map(|(index, _)| *index)
    }

    /// The highest term that any source has seen.
    #[must_use]
    pub fn term(&self) -> Term {
        self.sources.iter().map(Survey::term).fold(self.replay.last.term, Ord::max)
    }

    /// The id of the new cluster's only member: higher than every id that the old cluster is known to have used.
    #[must_use]
    pub fn next_node(&self) -> NodeId {
        let founders = self.sources.iter().filter_map(Survey::identity).flat_map(|it| &it.members);
        let known =
            founders.map(|(node, _)| *node).chain(self.sources.iter().map(|it| it.whose().node));
        known.fold(self.replay.node_last, Ord::max).next()
    }

    /// Writes an empty directory under a new identity, whose terms are above `term`. No node starts from an interrupted
    /// copy. `tell` gets the number of entries copied, and their total.
    ///
    /// # Errors
    /// [`StorageError::NotEmpty`], or a disk failed.
    ///
    /// # Panics
    /// If the new identity has the old cluster's id.
    pub fn write(
        &mut self,
        target: &mut impl Disk,
        identity: &Identity,
        term: Term,
        mut tell: impl FnMut(u64, u64),
    ) -> Result<(), SalvageError> {
        assert_ne!(identity.cluster, self.sources[0].whose().cluster, "the cluster id must be new");
        let (last, stamp, state) = (self.replay.last, self.replay.stamp, self.replay.encode());
        let mut checksum = RunningChecksum::default();
        checksum.update(&state);
        let meta = SnapshotMeta {
            last,
            stamp,
            base: last,
            term_runs: vec![(last.index, last.term)],
            membership: (LogIndex::ZERO, Membership::founding(identity.members.clone())),
            bytes: state.len() as u64,
            checksum: checksum.value(),
        };
        let hard_state = HardState { term: last.term, commit: last.index, voted_for: None };
        let mut copy = LogWriter::begin(target, identity, hard_state)?;
        copy.write_snapshot(Snapshot { meta, bytes: state.into() }, last)?;
        let (mut records, mut bytes) = (Vec::new(), 0);
        for (done, &(index, source)) in (0..).zip(&self.live) {
            let record =
                self.sources[source].read(index)?.ok_or(SalvageError::Vanished { index })?;
            bytes += record.bytes().len();
            records.push(record);
            if bytes >= PIECE_BYTES {
                copy.archive(&core::mem::take(&mut records))?;
                bytes = 0;
                tell(done, self.live.len() as u64);
            }
        }
        copy.archive(&records)?;
        Ok(copy.finish(None, LogPosition { term: term.max(self.term()), ..last }, stamp)?)
    }

    /// Restores the newest snapshot that is usable in any source.
    fn restore_snapshot(&mut self, limits: &Limits) -> Result<(), SalvageError> {
        let all = BTreeSet::from_iter(self.sources.iter().flat_map(Survey::snapshots));
        for index in all.into_iter().rev() {
            for source in &mut self.sources {
                match source.read_snapshot(index)?.map(|it| Replay::restore(&it, limits)) {
                    Some(Ok(replay)) => {
                        (self.replay, self.report.snapshot) = (replay, index);
                        return Ok(());
                    }
                    Some(Err(error @ RestoreError::Version { .. })) => {
                        return Err(SalvageError::Unsupported { index, reason: error.to_string() });
                    }
                    Some(Err(RestoreError::Damaged { .. })) | None => {}
                }
            }
            self.report.unusable_snapshots.push(index);
        }
        Ok(())
    }

    /// The next readable entry. A source fills a hole in a better one only with a term between those around the hole.
    fn next_record(&mut self) -> Result<Option<Record>, SalvageError> {
        let (last, reached) = (self.replay.last, self.sources[0].reached());
        let mut best: Option<(LogPosition, usize)> = None;
        for (number, source) in self.sources.iter().enumerate() {
            let mut after = last.index;
            // An entry with a lower term than the last was replaced.
            let end =
                best.map_or(LogPosition { index: reached.index.next(), ..reached }, |(it, _)| it);
            while let Some(next) = source.first_after(after).filter(|it| it.index < end.index) {
                if (last.term..=end.term).contains(&next.term) {
                    best = Some((next, number));
                    break;
                }
                after = next.index;
            }
        }
        let Some((LogPosition { index, .. }, source)) = best else { return Ok(None) };
        self.sources[source].read(index)?.ok_or(SalvageError::Vanished { index }).map(Some)
    }

    fn note_lost(&mut self, last: LogIndex, before: Option<Hlc>) {
        let (first, after) =
            (self.replay.last.index.next(), Some(self.replay.stamp).filter(|it| *it > Hlc::ZERO));
        self.report.lost_entries.push(LostEntries { first, last, after, before });
    }

    /// Finds a source for the body of each message, and removes the messages without one.
    fn verify_bodies(&mut self, mut tell: impl FnMut(LogIndex)) -> Result<(), StorageError> {
        let queues = &mut self.replay.queues;
        'entries: for bodies in queues.bodies().chunk_by(|a, b| a.entry() == b.entry()) {
            let index = bodies[0].entry();
            tell(index);
            for (number, source) in self.sources.iter_mut().enumerate() {
                if source.read(index)?.is_some_and(|record| queues.are_in(bodies, &record)) {
                    self.live.push((index, number));
                    continue 'entries;
                }
            }
            queues.remove_lost(bodies);
        }
        Ok(())
    }
}
