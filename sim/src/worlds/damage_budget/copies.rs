//! Finds the intact copies on a disk without the engine's recovery, and remembers which were corrupted.
//!
//! A copy counts only if the whole flush around it is intact, and no later one has replaced the entry.

use engine::ids::{LogIndex, NodeId, Term};
use engine::raft::LogPosition;
use engine::record::Record;
use engine::storage::disk::FileName;
use engine::storage::format::{
    FLUSH_ALIGNMENT, FLUSH_HEADER_BYTES, FlushHeader, Owner, Place, SnapshotHeader, decode_snapshot,
};
use std::collections::{BTreeMap, BTreeSet};

use crate::hardware::damage::files_in_use;
use crate::hardware::disk::{Pending, SimDisk, UnsyncedOutcome};
use crate::scenario::{CLUSTER, GROUP};

/// The vote file starts with a checksum, a header, the term and the vote, of eight bytes each.
const VOTE_BYTES: usize = 32;

/// The segment and offset of a flush, which order it by age.
type Location = (u64, u64);

/// What is intact on one disk.
#[derive(Default)]
pub(super) struct Copies {
    /// The newest copy of each entry.
    entries: BTreeMap<LogPosition, Location>,
    /// The terms of the entries that were not truncated, which only marks them as replaced.
    current: BTreeMap<LogIndex, Term>,
    pub(super) snapshots: BTreeSet<LogIndex>,
}

impl Copies {
    pub(super) fn on(node: NodeId, disk: &SimDisk, unsynced: &UnsyncedOutcome) -> Self {
        let (mut disk, mut copies) = (disk.clone(), Self::default());
        disk.crash_with(|_, _| unsynced.clone());
        for file in BTreeSet::from_iter(files_in_use(&mut disk).into_iter().map(|(file, _)| file)) {
            let bytes = disk.contents(file).unwrap_or_default();
            match file {
                FileName::Segment(number) => copies.add_segment(node, number, &bytes),
                FileName::Snapshot(index) => {
                    let header = SnapshotHeader::decode(&bytes);
                    if header.is_ok_and(|it| decode_snapshot(&it, &bytes.into()).is_ok()) {
                        copies.snapshots.insert(index);
                    }
                }
                _ => {}
            }
        }
        copies
    }

    fn add_segment(&mut self, node: NodeId, segment: u64, bytes: &[u8]) {
        let owner = Owner::new(CLUSTER, GROUP, node);
        for start in (0..bytes.len()).step_by(FLUSH_ALIGNMENT) {
            let place = Place { segment, offset: start as u64 };
            for entry in intact_flush(&owner, place, &bytes[start..]).unwrap_or_default() {
                let newest = self.entries.entry(entry).or_default();
                *newest = (segment, place.offset).max(*newest);
                if self.current.insert(entry.index, entry.term).is_some_and(|it| it != entry.term) {
                    self.current.retain(|index, _| *index <= entry.index);
                }
            }
        }
    }
}

/// The entries of the flush at the start of `bytes`, if there is one and all of it is intact.
fn intact_flush(owner: &Owner, place: Place, bytes: &[u8]) -> Option<Vec<LogPosition>> {
    let header = FlushHeader::decode(owner, place, bytes).ok()?;
    let mut rest = bytes.get(FLUSH_HEADER_BYTES..header.flush_bytes() as usize)?;
    let mut entries = Vec::new();
    for _ in 0..header.record_count {
        let head = Record::verify(owner.record_seed(), rest).ok()?;
        entries.push(LogPosition { term: head.term, index: head.index });
        rest = &rest[head.len..];
    }
    rest.iter().all(|byte| *byte == 0).then_some(entries)
}

/// Whether a power failure has torn the term and vote in the vote file, or still can.
pub(super) fn may_have_torn_vote(node: NodeId, disk: &SimDisk) -> bool {
    let is_vote =
        |it: &Pending| matches!(it, Pending::Write { file: FileName::Vote, offset: 0, .. });
    let bytes = disk.contents(FileName::Vote).unwrap_or_default();
    let is_intact =
        bytes.get(..VOTE_BYTES).and_then(<[u8]>::split_first_chunk).is_some_and(|(sum, rest)| {
            u64::from_le_bytes(*sum) == Owner::new(CLUSTER, GROUP, node).checksum(rest)
        });
    disk.pending().iter().any(is_vote) || disk.may_be_torn(FileName::Vote) && !is_intact
}

/// The corruption that a run has injected so far.
#[derive(Clone, Default, Debug)]
pub(crate) struct CorruptionLedger {
    /// For each entry, its newest corrupted copy on each node.
    entries: BTreeMap<LogPosition, BTreeMap<NodeId, Location>>,
    /// The newest corrupted snapshot.
    pub(super) snapshot: LogIndex,
    /// The nodes that may refuse to start, or lack data without knowing it.
    pub(super) unreliable: BTreeSet<NodeId>,
    /// Whether there may be no quorum of intact nodes.
    pub(super) relies_on_single_copies: bool,
}

impl CorruptionLedger {
    pub(super) fn record(&mut self, node: NodeId, before: &Copies, after: &Copies) {
        for (entry, location) in &before.entries {
            if after.entries.get(entry) != Some(location) {
                let newest = self.entries.entry(*entry).or_default().entry(node).or_default();
                *newest = *location.max(newest);
            }
        }
        let corrupted = before.snapshots.difference(&after.snapshots).copied();
        self.snapshot = corrupted.fold(self.snapshot, LogIndex::max);
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = LogPosition> {
        self.entries.keys().copied()
    }

    /// A copy that is older than a corrupted one does not count: its node may delete it at any time.
    pub(super) fn has_copy(&self, node: NodeId, copies: &Copies, entry: LogPosition) -> bool {
        let is_intact =
            copies.entries.get(&entry) > self.entries.get(&entry).and_then(|it| it.get(&node));
        let is_current = copies.current.get(&entry.index) == Some(&entry.term);
        engine::probes::Probe("a truncated entry does not count as an intact copy")
            .hit_if(is_intact && !is_current);
        is_intact && is_current
    }

    /// Whether the cluster has to recover without an operator.
    pub(crate) fn forbids_operator(&self) -> bool {
        self.relies_on_single_copies && self.unreliable.is_empty()
    }
}
