//! Reports when a repair is complete.
//!
//! Counts the repaired entries and decides when to report them. When a peer shows that the log lacks an acknowledged
//! entry, this module also decides whether the log's end was damaged, which is repaired, or the directory was replaced
//! by an older copy, which is fatal. Never repairs: `repair` fetches records, Raft replicates the log's end again,
//! `snapshots` replaces a damaged snapshot. Next: `repair`.

use super::{Effect, Effects, Engine, Event};
use crate::ids::file_name::FileName;
use crate::ids::{LogIndex, NodeId};
use crate::raft::{LogPosition, Recovered};
use crate::record::damage::Damaged;
use crate::state_machine::StateMachine;
use alloc::format;
use alloc::string::String;

/// Counts the repairs since the engine started, and tracks whether one is still in progress.
#[derive(Debug, Default)]
pub(super) struct RepairCount {
    /// The number of repaired entries.
    entries: u64,
    /// How many of `entries` were already reported.
    told: u64,
    /// Whether anything was found damaged or missing since the last report.
    is_awaited: bool,
    /// If damage truncated the log: its last index after the truncation, and its last index before.
    shortened: Option<(LogIndex, LogIndex)>,
    /// Whether recovery may have shortened the log: it cut off a torn write, or found damage.
    was_cut: bool,
    /// Whether the log lacked a write at startup that an operator had discarded.
    lacks_discarded_write: bool,
    /// If a snapshot is damaged: the repair is complete only once there is a snapshot newer than this index.
    outdated: Option<LogIndex>,
}

impl RepairCount {
    /// Creates the counter, with a repair pending if recovery found damage.
    pub(super) fn from_recovered(recovered: &Recovered) -> Self {
        let has_vouched = recovered.vouched > LogPosition::default();
        Self {
            is_awaited: has_vouched || !recovered.damaged.is_empty(),
            shortened: has_vouched.then_some((recovered.last_index, recovered.vouched.index)),
            was_cut: recovered.torn_bytes > 0
                || recovered.damaged.iter().any(is_log_segment_damage),
            ..Self::default()
        }
    }

    pub(super) fn repaired_entries(&self) -> u64 {
        self.entries
    }

    /// Notes that a repair is pending.
    pub(super) fn mark_pending(&mut self) {
        self.is_awaited = true;
    }

    /// Counts one repaired entry.
    pub(super) fn count_repaired_entry(&mut self) {
        self.entries += 1;
    }
}

impl<S: StateMachine> Engine<S> {
    pub(crate) fn note_possibly_acknowledged(
        &mut self,
        end: LogPosition,
        reconfigured: LogPosition,
        lacks_discarded_write: bool,
    ) {
        self.raft.note_possibly_acknowledged(end);
        self.raft.note_reconfiguration(reconfigured);
        self.repair.count.was_cut |= self.raft.has_uncertain_tail();
        self.repair.count.lacks_discarded_write = lacks_discarded_write;
    }

    /// Starts a repair if the log ends before this node's saved position, unless an operator has given up that end.
    pub(super) fn heal_up_to_saved_position(&mut self) {
        let count = &mut self.repair.count;
        if !count.lacks_discarded_write && self.raft.heal_up_to_saved_position() {
            count.shortened = Some((self.raft.last_index(), self.raft.vouched().index));
            (count.was_cut, count.is_awaited) = (true, true);
        }
    }

    #[cold]
    pub(super) fn on_committed_entry_conflict(
        &mut self,
        leader: NodeId,
        entry: LogPosition,
        effects: &mut Effects<S>,
    ) {
        let (node, committed) = (self.raft.node(), self.raft.known_committed());
        let LogPosition { term, index } = entry;
        let reason = format!(
            "committed entries conflict with the leader's log: node {node} has committed up to entry {committed}, but \
             node {leader} has a different entry {index}, of term {term}. The other nodes have lost acknowledged data, \
             and this may be the only copy, so keep this data directory. `recover-from-lost-quorum` makes a separate \
             cluster from it"
        );
        self.fail_without_disk_fault(reason, effects);
    }

    /// Handles a damaged snapshot file by requesting a new snapshot at once.
    pub(super) fn on_snapshot_damaged(&mut self, index: LogIndex) {
        self.snapshots.request_snapshot_covering(index);
        self.repair.count.outdated = self.raft.snapshot().map(|meta| meta.last.index);
        self.repair.count.mark_pending();
    }

    /// Handles the discovery that the log lacks an entry that this node once acknowledged. If recovery truncated the
    /// log, the cause was disk damage rather than a torn write, and the entries are fetched again. Otherwise the node
    /// stops.
    #[cold]
    pub(super) fn on_acknowledged_entry_missing(
        &mut self,
        acknowledged: LogPosition,
        effects: &mut Effects<S>,
    ) {
        let (node, last_index) = (self.raft.node(), self.raft.last_index());
        if !self.repair.count.was_cut && !self.repair.count.lacks_discarded_write {
            let reason = stale_directory_error(node, last_index, acknowledged);
            return self.fail_without_disk_fault(reason, effects);
        }
        crate::probes::Probe("a node learns that it acknowledged a discarded write")
            .hit_if(!self.repair.count.was_cut);
        self.raft.heal_up_to(acknowledged);
        self.repair.count.shortened = Some((last_index, acknowledged.index));
        self.repair.count.mark_pending();
        let (index, is_snapshot) = (acknowledged.index, false);
        effects.push(Effect::Event(Event::Damaged { index, is_snapshot }));
    }

    /// Emits `Repaired` once a pending repair is complete.
    pub(super) fn report_repaired(&mut self, effects: &mut Effects<S>) {
        if !self.repair.count.is_awaited || !self.repair.is_done() || self.raft.is_healing() {
            return;
        }
        let snapshot = self.raft.snapshot().map(|meta| meta.last.index);
        let last_index = self.raft.last_index();
        let count = &mut self.repair.count;
        if count.outdated.is_some() && snapshot <= count.outdated {
            return;
        }
        if let Some((from, to)) = count.shortened.take() {
            // Count only up to the current last index: truncated entries that no other member had were uncommitted, and
            // stay gone.
            count.entries += to.min(last_index).0.saturating_sub(from.0);
        }
        let entries = count.entries - count.told;
        (count.told, count.is_awaited, count.outdated) = (count.entries, false, None);
        effects.push(Effect::Event(Event::Repaired { entries }));
    }
}

fn is_log_segment_damage(damaged: &Damaged) -> bool {
    matches!(damaged.file, FileName::Segment(_))
}

/// The fatal error for a log that ends before an acknowledged entry.
fn stale_directory_error(
    node: NodeId,
    last: LogIndex,
    LogPosition { term, index }: LogPosition,
) -> String {
    format!(
        "stale data directory on node {node}: its log ends at entry {last}, but it has acknowledged entry {index} of \
         term {term}; remove node {node} from the cluster, and rejoin with an empty directory. Keep this one until \
         you have verified that the cluster has all its data"
    )
}
