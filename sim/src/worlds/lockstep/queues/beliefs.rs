//! Compares what a node believes with the truth, after each of its turns. Next: `oracle::beliefs`, `oracle::guards`,
//! `oracle::stalls` and `oracle::stored` for the rules.

use super::QueueTest;
use crate::checkers::oracle::{Rule, stored};
use crate::worlds::lockstep::node::node_index;
use crate::worlds::lockstep::world::{CheckResult, World};
use engine::ids::NodeId;
use engine::raft::Message;
use engine::replica::Replica;
use std::sync::Arc;

impl World<'_, QueueTest> {
    /// Records a message that a node sends, and checks it against the guards.
    pub(super) fn note_sent(&mut self, from: u64, to: u64, message: &Message) -> CheckResult {
        self.own.beliefs.on_send(self.now_us, (NodeId(from), NodeId(to)), message)?;
        self.note_flush(from);
        match (&mut self.own.guards, &self.nodes[node_index(from)].replica) {
            (Some(guards), Some(it)) => guards.on_send(self.now_us, it.raft(), NodeId(to), message),
            _ => Ok(()),
        }
    }

    fn note_flush(&mut self, node: u64) {
        if let Some(hard_state) = self.node(node).seen.flushed.take() {
            self.own.guards.iter_mut().for_each(|it| it.on_flushed(NodeId(node), hard_state));
        }
    }

    pub(super) fn check_beliefs(&mut self, node: u64) -> CheckResult {
        self.note_flush(node);
        let (at_us, machine) = (self.now_us, &mut self.nodes[node_index(node)]);
        let Some(replica) = &machine.replica else { return Ok(()) };
        let now = machine.clock.now(at_us).monotonic;
        machine.seen.stalls.after_turn((at_us, now), replica, self.own.stall_settings)?;
        if let Some(guards) = &mut self.own.guards {
            guards.after_turn(at_us, replica.raft())?;
        }
        if replica.failure().is_none()
            && machine.seen.stalls.is_write_lane_idle()
            && !std::mem::replace(&mut machine.seen.is_store_checked, true)
        {
            let moment = (at_us, machine.driver.turns);
            stored::check(moment, replica, &machine.drive.disk, self.record_seed)?;
        }
        // Disks that all ignore syncs make every belief wrong, and such a run is to show the loss.
        if !self.scenario.disk.lying_sync {
            self.own.beliefs.after_turn(at_us, now, replica.raft(), &self.committed)?;
        }
        self.check_own_disk(node)
    }

    /// What a node takes for durable is on its disk, and it is unfit to lead while a write is stalled.
    fn check_own_disk(&self, node: u64) -> CheckResult {
        let machine = &self.nodes[node_index(node)];
        let Some(raft) = machine.replica.as_ref().map(Replica::raft) else { return Ok(()) };
        let index = raft.durable_index();
        if let Some(term) = raft.term_at(index).filter(|it| !machine.has_stored_entry(index, *it)) {
            let what =
                format!("node {node} takes entry {index} of term {term} for durable too early");
            return self.fail(Rule::Beliefs, what);
        }
        // Both adapt: the election timeout to the round-trip time, and the allowance to disks that are always slow.
        let patience = raft.election_timeout() + raft.election_timeout() + raft.disk_allowance();
        let waits = machine.drive.durable.waits(machine.clock.now(self.now_us).monotonic);
        // A node does not wait for the writes of repaired records.
        let is_repairing = || machine.drive.is_struck && !machine.reports_no_damage();
        // A new membership may shorten the timeout after the node has judged itself in this turn.
        let [before, now] = &machine.seen.memberships;
        if waits < patience || !raft.is_fit() || is_repairing() || !Arc::ptr_eq(before, now) {
            return Ok(());
        }
        let what =
            format!("node {node} has been writing a record for {waits}, and takes itself for fit");
        self.fail(Rule::Stalls, what)
    }
}
