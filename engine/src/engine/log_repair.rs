//! What `replica::log_repair` asks of the engine, and hands to it.

use super::{Effects, Engine};
use crate::agreement::LEVEL_LOG_REPAIR;
use crate::ids::{LogIndex, NodeId, Term};
use crate::raft::{LogOutline, VotersAt};
use crate::record::Record;
use crate::state_machine::StateMachine;
use crate::time::Now;
use alloc::collections::BTreeSet;
use alloc::vec;
use alloc::vec::Vec;

impl<S: StateMachine> Engine<S> {
    /// A term's first entry names the term before it. Nothing else may show which entry belongs into a hole there.
    pub(super) fn previous_term_to_record(&self) -> Option<Term> {
        let is_due = self.raft.wants_first_entry() && self.own_level() >= LEVEL_LOG_REPAIR;
        self.raft.term_at(self.raft.last_index()).filter(|term| is_due && *term > Term::ZERO)
    }

    pub(crate) fn note_peer_voters(&mut self, voters: VotersAt) {
        self.raft.note_peer_voters(voters);
    }

    /// Appends records of the log `target`. Returns whether any continued this log.
    pub(crate) fn append_repaired(
        &mut self,
        now: Now,
        target: &LogOutline,
        is_electable: bool,
        records: Vec<Record>,
        effects: &mut Effects<S>,
    ) -> bool {
        let has_grown = self.raft.append_repaired(
            target,
            is_electable,
            records,
            now.monotonic,
            &mut self.outputs,
        );
        self.process_raft_outputs(now, effects);
        has_grown
    }

    /// The first entry from `from` on whose record is missing and needed. Only a leader needs uncommitted ones.
    pub(crate) fn next_missing_record(&self, from: LogIndex) -> Option<LogIndex> {
        let next = self.repair.next_wanted(from);
        next.filter(|index| *index <= self.raft.commit_index() || self.raft.is_leader())
    }

    /// Takes such a record. The archive holds only committed ones, so a leader just passes the others on.
    pub(crate) fn take_missing_record(
        &mut self,
        now: Now,
        record: Record,
        effects: &mut Effects<S>,
    ) {
        for follower in self.raft.followers().iter().filter(|it| it.next_index == record.index()) {
            self.raft.on_fetched(follower.node, vec![record.clone()], &mut self.outputs);
        }
        self.archive_missing_records(vec![record], effects);
        self.process_raft_outputs(now, effects);
    }

    /// No member has supplied this record. Replication cannot get a follower past it, but a snapshot can.
    pub(crate) fn bypass_missing_record(&mut self, index: LogIndex) {
        if index <= self.raft.base().index || index > self.applied_index {
            return;
        }
        if self.snapshot_index() < self.applied_index {
            self.snapshots.request_snapshot_covering(self.applied_index);
        } else {
            // The log starts at the previous snapshot, and a further one may need these followers for a commit.
            self.raft.send_snapshot_instead_of(index, self.turned_at);
        }
    }

    /// The nodes that may have entries: the members, and those that a shortened log does not name yet.
    pub(crate) fn log_repair_sources(&self, stranded: impl Iterator<Item = NodeId>) -> Vec<NodeId> {
        let membership = self.raft.membership();
        let unknown = BTreeSet::from_iter(
            self.known_peers().chain(stranded).filter(|node| !membership.was_given_out(*node)),
        );
        let others = membership.members().iter().map(|it| it.node).chain(unknown);
        let me = self.raft.node();
        [me].into_iter().chain(others.filter(|node| *node != me)).collect()
    }
}
