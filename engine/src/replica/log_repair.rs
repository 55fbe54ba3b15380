//! Log repair: fetches the entries of a given log from whichever disks have them, committed or not (Alagappan et al.,
//! "Protocol-Aware Recovery for Consensus-Based Storage", FAST 2018, §3.4).
//!
//! In the paper a corrupt node is elected first, and repairs itself as the leader. Here a hole may hide a change of the
//! voters, so the repair comes first. One request is in flight. Each pass tries every [`Goal`] on every source, this
//! node's own disk first, and stays with a source while that has entries.
//! Next: `server` for the other side, `raft::log_outline` for how entries are recognised.

mod server;

use super::{Effects, Replica};
use crate::agreement::LEVEL_LOG_REPAIR;
use crate::ids::{LogIndex, LogPosition, NodeId};
use crate::raft::{Body, LogOutline, Member, Membership, Message};
use crate::record::Record;
use crate::state_machine::StateMachine;
use crate::storage::Stranded;
use crate::time::{Micros, Now};
use crate::wire::peer::{LogRepairBody, LogRepairMessage};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Goal {
    /// Without a leader: the log that this node had before the corruption.
    OwnLog,
    /// Without a leader: a later log that a peer is repairing. Only this node may have a snapshot that it continues.
    PeerLog,
    /// A record that `engine::repair` does not get, because no holder knows it to be committed.
    MissingRecord,
}

#[derive(Default, Debug)]
pub(super) struct LogRepair {
    /// Whether the driver carries these messages.
    pub(super) is_enabled: bool,
    pub(super) outbox: Vec<(NodeId, LogRepairMessage)>,
    /// When the next request is due, or the one in flight has timed out; `None` while there is nothing to ask for.
    pub(super) due_at: Option<Micros>,
    own_log: Option<LogOutline>,
    peer_log: Option<LogOutline>,
    /// For each voter, the end of the latest log that it has asked for since there was a leader.
    requested_ends: BTreeMap<NodeId, LogPosition>,
    /// The rest of this pass, from its end.
    attempts: Vec<(Goal, NodeId)>,
    in_flight: Option<(Goal, NodeId)>,
    /// Whether this pass has brought entries.
    has_progressed: bool,
    /// Missing records before this one have been tried.
    missing_from: LogIndex,
    /// [`Engine::repaired`](crate::engine::Engine::repaired) before the last pause.
    repaired: u64,
}

impl LogRepair {
    /// Whether a quorum would vote for a log with this end. A peer asks only for logs that reach its own.
    fn is_electable(&self, me: NodeId, membership: &Membership, end: LogPosition) -> bool {
        let would_vote =
            |node| node == me || self.requested_ends.get(&node).is_some_and(|it| *it <= end);
        !membership.incoming().is_empty() && membership.quorum_value(would_vote)
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn continue_log_repair(&mut self, now: Now, effects: &mut Effects<S>) {
        self.update_own_log();
        let (repair, raft) = (&mut self.log_repair, self.engine.raft());
        if raft.leader().is_some() && !repair.requested_ends.is_empty() {
            repair.requested_ends.clear();
        }
        let lacks_log = raft.leader().is_none() && (raft.is_healing() || repair.peer_log.is_some());
        let lacks_record = self.engine.next_missing_record(LogIndex::ZERO).is_some();
        if !repair.is_enabled || !(lacks_log || lacks_record) || self.engine.failure().is_some() {
            (repair.due_at, repair.in_flight, repair.peer_log) = (None, None, None);
            return repair.attempts.clear();
        }
        // A leader, or the ordinary repair, gets the first chance.
        let pause = raft.election_timeout();
        let due_at = repair.due_at.get_or_insert(now.monotonic + pause);
        if lacks_log && let Some(at) = self.engine.long_message_progress_at() {
            *due_at = (at + pause).max(*due_at);
        }
        if *due_at > now.monotonic {
            return;
        }
        if lacks_log && raft.durable_index() < raft.last_index() {
            *due_at = now.monotonic + Micros(pause.0 / 16 + 1);
            return;
        }
        if repair.attempts.is_empty() && repair.in_flight.is_none() {
            self.begin_pass();
        }
        while let Some((goal, source)) = self.log_repair.attempts.pop() {
            self.log_repair.in_flight = Some((goal, source));
            self.log_repair.due_at = Some(now.monotonic + pause + pause);
            if self.request_entries(now, goal, source, effects) {
                return;
            }
        }
        self.end_pass(now.monotonic, pause);
    }

    /// Follows what Raft is healing up to, and releases the stranded records once the durable log has got there.
    fn update_own_log(&mut self) {
        let (raft, own_log) = (self.engine.raft(), &mut self.log_repair.own_log);
        let end = own_log.as_ref().map(LogOutline::last).unwrap_or_default();
        if raft.vouched() > end {
            let log = own_log.insert(LogOutline::ending_at(raft.vouched()));
            if raft.vouched_by().get(&raft.node()) == Some(&raft.vouched()) {
                log.note_committed(raft.vouched().index);
            }
        } else if own_log.is_some() || !self.store.stranded.outlines().is_empty() {
            let index = raft.durable_index();
            let durable = LogPosition { term: raft.term_at(index).unwrap_or_default(), index };
            if durable >= end {
                (*own_log, self.store.stranded) = (None, Stranded::default());
            }
        }
    }

    /// The members according to the entries behind a hole. The log may not name them, and they may not know this node.
    #[doc(hidden)]
    #[must_use]
    pub fn stranded_members(&self) -> &[Member] {
        self.store.stranded.membership.as_ref().map_or(&[], |(_, it)| it.members())
    }

    fn begin_pass(&mut self) {
        let sources =
            self.engine.log_repair_sources(self.stranded_members().iter().map(|it| it.node));
        crate::probes::Probe("a node knows its peers only from stranded entries").hit_if(
            self.raft().membership().members().is_empty() && !self.stranded_members().is_empty(),
        );
        let repair = &mut self.log_repair;
        let is_stalled = repair.has_progressed || repair.repaired == self.engine.repaired();
        let goals = [Goal::OwnLog, Goal::PeerLog].into_iter();
        let goals = goals.chain(is_stalled.then_some(Goal::MissingRecord));
        repair
            .attempts
            .extend(goals.flat_map(|goal| sources.iter().map(move |it| (goal, *it))).rev());
        repair.has_progressed = false;
    }

    fn end_pass(&mut self, now: Micros, pause: Micros) {
        let repair = &mut self.log_repair;
        let has_tried_record = matches!(repair.in_flight.take(), Some((Goal::MissingRecord, _)));
        repair.due_at = Some(if repair.has_progressed { now } else { now + pause });
        if repair.has_progressed {
            return;
        }
        // A peer that still repairs its log will ask again.
        (repair.peer_log, repair.repaired) = (None, self.engine.repaired());
        let tried =
            self.engine.next_missing_record(repair.missing_from).filter(|_| has_tried_record);
        repair.missing_from = tried.map_or(LogIndex::ZERO, LogIndex::next);
        if let Some(index) = tried.filter(|_| self.engine.raft().is_leader()) {
            self.engine.bypass_missing_record(index);
        }
    }

    /// The log of a goal, with all that this node knows about it.
    fn log_of(&self, goal: Goal) -> Option<LogOutline> {
        let mut log = match goal {
            Goal::OwnLog => self.log_repair.own_log.clone()?,
            Goal::PeerLog => self.log_repair.peer_log.clone()?,
            Goal::MissingRecord => self.raft().outline(),
        };
        self.complete_outline(&mut log);
        Some(log)
    }

    fn is_electable(&self, log: &LogOutline) -> bool {
        self.log_repair.is_electable(self.raft().node(), self.raft().membership(), log.last())
    }

    fn first_to_repair(&self, log: &LogOutline) -> Option<LogIndex> {
        self.raft().first_to_repair(log, self.is_electable(log))
    }

    fn complete_outline(&self, log: &mut LogOutline) {
        let current = self.raft().outline();
        let former = self.store.stranded.outlines().iter().rev().chain(&self.log_repair.own_log);
        log.learn_from_all(former.chain([&current]));
    }

    /// Returns whether a request was made.
    fn request_entries(
        &mut self,
        now: Now,
        goal: Goal,
        to: NodeId,
        effects: &mut Effects<S>,
    ) -> bool {
        let Some(log) = self.log_of(goal) else { return false };
        let (first, count) = match goal {
            Goal::OwnLog | Goal::PeerLog => (self.first_to_repair(&log), u32::MAX),
            Goal::MissingRecord => {
                (self.engine.next_missing_record(self.log_repair.missing_from), 1)
            }
        };
        let Some(first) = first else { return false };
        if to != self.raft().node() && self.engine.peer_level(to) < LEVEL_LOG_REPAIR {
            // Every build answers this, and so reports its level to a driver that has no handshake.
            let body = Body::RecordsRequest { indices: Vec::new() };
            let ping = self.raft_output(to, Message { term: self.raft().term(), body });
            effects.extend((goal != Goal::MissingRecord).then_some(ping));
            return false;
        }
        let (log, body) = (log.excerpt(first), LogRepairBody::Request { first, count });
        self.send_log_repair(now, to, LogRepairMessage { log, body }, effects);
        true
    }

    fn send_log_repair(
        &mut self,
        now: Now,
        to: NodeId,
        message: LogRepairMessage,
        effects: &mut Effects<S>,
    ) {
        if to == self.raft().node() {
            self.on_log_repair(now, to, message, effects);
        } else {
            self.log_repair.outbox.push((to, message));
        }
    }

    pub(super) fn on_log_repair(
        &mut self,
        now: Now,
        from: NodeId,
        message: LogRepairMessage,
        effects: &mut Effects<S>,
    ) {
        let LogRepairMessage { log, body } = message;
        crate::probes::Probe("a repair response is the first input of its turn")
            .hit_if(self.is_turn_over && matches!(body, LogRepairBody::Response(..)));
        match body {
            _ if !self.admit_input(0) => {}
            LogRepairBody::Request { first, count } => {
                if self.raft().membership().is_voter(from) {
                    let end = self.log_repair.requested_ends.entry(from).or_default();
                    *end = log.last().max(*end);
                }
                let known = self.log_repair.peer_log.as_ref().map(LogOutline::last);
                if log.last() > known.unwrap_or_default().max(self.raft().vouched())
                    && self.first_to_repair(&log).is_some()
                {
                    self.log_repair.peer_log = Some(log.clone());
                }
                self.serve_entries(now, from, log, (first, count), effects);
            }
            LogRepairBody::Response(records, voters) => {
                self.engine.note_peer_voters(voters);
                let has_progressed = self.take_entries(now, &log, records);
                let repair = &mut self.log_repair;
                repair.has_progressed |= has_progressed;
                if let Some(attempt) = repair.in_flight.filter(|(_, source)| *source == from) {
                    repair.due_at = Some(now.monotonic);
                    if has_progressed && repair.attempts.last() != Some(&attempt) {
                        repair.attempts.push(attempt);
                    }
                }
                self.route_effects(effects);
                self.drain_engine_inputs(now, effects);
            }
        }
    }

    /// Uses a response for every goal that it fits, however late it is. Returns whether it was of use.
    fn take_entries(&mut self, now: Now, log: &LogOutline, records: Vec<Record>) -> bool {
        let LogRepair { own_log, peer_log, .. } = &mut self.log_repair;
        let learners = own_log.iter_mut().chain(peer_log);
        let has_learned = learners.filter_map(|it| it.learn_from(log).then_some(())).count() > 0;
        for goal in [Goal::OwnLog, Goal::PeerLog] {
            let Some(target) = self.log_of(goal) else { continue };
            let (is_electable, records) = (self.is_electable(&target), records.clone());
            if self.engine.append_repaired(now, &target, is_electable, records, &mut self.scratch) {
                return true;
            }
        }
        let Some(record) = records.into_iter().next() else { return has_learned };
        let (index, mut own) = (record.index(), self.raft().outline());
        own.learn_from(log);
        let is_wanted = self.engine.next_missing_record(index) == Some(index)
            && own.contains(LogPosition { term: record.term(), index });
        if is_wanted {
            crate::probes::Probe("a missing record is found by its term").hit();
            self.log_repair.missing_from = index.next();
            self.engine.take_missing_record(now, record, &mut self.scratch);
        }
        is_wanted || has_learned
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::Term;

    #[test]
    fn a_log_is_electable_once_a_quorum_has_asked_for_no_later_one() {
        let end = |term| LogPosition { term: Term(term), index: LogIndex(9) };
        let requested_ends = BTreeMap::from([(NodeId(2), end(3)), (NodeId(3), end(4))]);
        let repair = LogRepair { requested_ends, ..LogRepair::default() };
        let five = Membership::new((1..=5).map(NodeId).collect());
        let verdicts = [3, 4, 5].map(|term| repair.is_electable(NodeId(1), &five, end(term)));
        assert_eq!(verdicts, [false, true, true]);
        assert!(!repair.is_electable(NodeId(1), &Membership::default(), end(5)));
    }
}
