//! Timing rules for simulated bandwidth and CPU cost: slow links and long turns may slow a cluster, but must not
//! disrupt it.
//!
//! The limit on work per turn is always checked. The other rules apply only in scenarios whose only faults are process
//! restarts. Each simulator reports turns and arriving messages here. Next: `elections`, `rations`, `transfers` and
//! `catch_up`.

mod catch_up;
mod elections;
mod rations;
mod transfers;

use super::Violation;
use crate::checkers::coverage::{Coverage, SlowEvent};
use crate::history::CommittedLog;
use crate::scenario::{PerformanceModel, Scenario};
use catch_up::CatchUp;
use elections::{Elections, LeaderView};
use engine::engine::RoleName;
use engine::ids::{LogIndex, NodeId};
use engine::raft::{Body, Message};
use engine::replica::Replica;
use queues::Queues;
use transfers::{ReceivedSnapshotChunk, Transfers};

/// The time limit for an election or a catch-up, as a multiple of one election timeout plus one round trip. A healthy
/// cluster needs only a few such periods.
const TIME_LIMIT_ELECTION_ROUNDS: u64 = 20;

/// A completed iteration (turn) of a node's event loop.
pub(crate) struct Turn<'a> {
    pub(crate) at_us: u64,
    pub(crate) node: NodeId,
    pub(crate) replica: &'a Replica<Queues>,
}

/// The state of the timing rules in one run.
#[derive(Debug)]
pub(crate) struct TimelinessOracle {
    physics: PerformanceModel,
    is_gentle: bool,
    election_timeout_us: u64,
    /// The incarnation number of each member's process; `None` while it is down.
    lives: Vec<Option<u64>>,
    elections: Elections,
    transfers: Transfers,
    catch_up: CatchUp,
    coverage: Coverage,
}

impl TimelinessOracle {
    pub(crate) fn new(scenario: &Scenario) -> Self {
        let (physics, members) = (scenario.performance_model(), scenario.nodes as usize);
        let election_timeout_us = scenario.engine.election_timeout_ms * 1_000;
        let round_trip_us = physics.peers.map_or(0, |link| link.round_trip_us);
        let patience_us = TIME_LIMIT_ELECTION_ROUNDS * (election_timeout_us + round_trip_us);
        Self {
            physics,
            is_gentle: scenario.has_only_restart_faults(),
            election_timeout_us,
            lives: vec![None; members],
            elections: Elections::new(members, patience_us),
            transfers: Transfers::default(),
            catch_up: CatchUp::new(members, physics, patience_us),
            coverage: Coverage::default(),
        }
    }

    /// The stressful situations, such as long frames and long turns, that the run has covered.
    pub(crate) const fn coverage(&self) -> &Coverage {
        &self.coverage
    }

    /// Records, for coverage, that a frame kept a link busy for `busy_us`.
    pub(crate) fn note_frame_duration(&mut self, is_among_peers: bool, busy_us: u64) {
        if busy_us > self.election_timeout_us {
            let strain = if is_among_peers { SlowEvent::LongFrame } else { SlowEvent::LongCall };
            self.coverage.add_slow_event(strain);
        }
    }

    /// Checks the timing rules after a node's event-loop turn. `life_of` gives the incarnation number of a node's
    /// process, unless that is down or stopping.
    pub(crate) fn check_after_turn(
        &mut self,
        turn: &Turn<'_>,
        life_of: impl Fn(NodeId) -> Option<u64>,
        log: &CommittedLog,
    ) -> Result<(), Violation> {
        let Turn { at_us, node, replica } = *turn;
        let work = replica.last_turn_work();
        rations::check(at_us, node, work)?;
        if !self.is_gentle {
            return Ok(());
        }
        let work_us = self.physics.work_us(work.units);
        if work_us > self.election_timeout_us / 10 {
            self.coverage.add_slow_event(SlowEvent::LongTurn);
        }
        self.track_restarts(at_us, life_of);
        while let Some(entry) = log.entry(LogIndex(self.catch_up.last_index().0 + 1)) {
            self.catch_up.record_commit(at_us, entry.payload.len() as u64);
        }
        if self.lives[member_index(node)].is_none() && replica.raft().is_leader() {
            self.elections.note_leader_draining(at_us);
        }
        if self.lives[member_index(node)].is_some() {
            let raft = replica.raft();
            if raft.role() == RoleName::Candidate {
                self.elections.note_candidate(node, raft.term());
            }
            let view = LeaderView { term: raft.term(), leader: raft.leader() };
            if self.elections.check_view(at_us, node, view)? {
                self.catch_up.restart_tracking_of_all(at_us);
                if self.elections.count() > 1 && self.physics.peers.is_some() {
                    self.coverage.add_slow_event(SlowEvent::FailOver);
                }
            }
            self.catch_up.record_applied(node, replica.applied_index(), work_us);
        }
        if self.elections.has_agreed_leader() { self.catch_up.check(at_us) } else { Ok(()) }
    }

    fn track_restarts(&mut self, at_us: u64, life_of: impl Fn(NodeId) -> Option<u64>) {
        for (node, known) in (1..).map(NodeId).zip(&mut self.lives) {
            let life = life_of(node);
            if std::mem::replace(known, life) == life {
                continue;
            }
            self.elections.note_stopped(at_us, node);
            self.catch_up.stop_tracking(node);
            if life.is_some() {
                self.elections.on_node_started(at_us, node);
                self.catch_up.start_tracking(at_us, node);
            }
        }
    }

    /// Checks a message that reaches `node`; `life` is the incarnation number of its process.
    pub(crate) fn on_message_received(
        &mut self,
        at_us: u64,
        from: NodeId,
        (node, life): (NodeId, u64),
        message: &Message,
    ) -> Result<(), Violation> {
        let Body::Snapshot { meta, offset, chunk, .. } = &message.body else { return Ok(()) };
        if !self.is_gentle {
            return Ok(());
        }
        let (last, size, len) = (meta.last.index, meta.bytes, chunk.len() as u64);
        let chunk = ReceivedSnapshotChunk {
            from,
            term: message.term,
            life,
            last,
            size,
            offset: *offset,
            len,
        };
        if self.transfers.on_chunk_received(at_us, node, chunk)? {
            self.catch_up.extend_deadline_for_snapshot(at_us, node, size);
            let link = self.physics.link(node.0, Some(from.0));
            if link.is_some_and(|link| link.transfer_time_us(size) > self.election_timeout_us) {
                self.coverage.add_slow_event(SlowEvent::LongTransfer);
            }
        }
        Ok(())
    }

    /// A node has installed a snapshot.
    pub(crate) fn on_snapshot_installed(&mut self, node: NodeId) {
        self.transfers.installed(node);
    }
}

fn member_index(node: NodeId) -> usize {
    usize::try_from(node.0 - 1).expect("nodes are few")
}
