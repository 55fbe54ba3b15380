//! A lagging member catches up if its link's bandwidth exceeds the write rate.
//!
//! Each member must keep up with a hypothetical ideal member, which receives every entry exactly once over a link with
//! two thirds of the real bandwidth. After a restart or an election, the ideal member first receives the whole log. If
//! the write rate exceeds that bandwidth, the ideal member falls behind too, so the deadline is always achievable.

use super::member_index;
use crate::checkers::oracle::{Rule, Violation};
use crate::scenario::PerformanceModel;
use crate::support::wire::{FifoLink, transfer_time_us};
use engine::ids::{LogIndex, NodeId};

/// The bytes that an entry needs on a link besides its payload: its header, its frame, and the frame that commits it.
const ENTRY_OVERHEAD_BYTES: u64 = 128;

/// A hypothetical member that gets each entry exactly once. It sets the deadlines for a real member to catch up.
#[derive(Clone, Copy, Debug)]
struct IdealMember {
    since_us: u64,
    wire: FifoLink,
    /// The entry that the ideal member is receiving, and when its transfer ends.
    next: (LogIndex, u64),
}

#[derive(Debug)]
pub(super) struct CatchUp {
    physics: PerformanceModel,
    patience_us: u64,
    /// For each log entry: when it was committed, and how many bytes it takes to replicate it.
    entries: Vec<(u64, u64)>,
    applied: Vec<LogIndex>,
    twins: Vec<Option<IdealMember>>,
}

impl CatchUp {
    pub(super) fn new(members: usize, physics: PerformanceModel, patience_us: u64) -> Self {
        let (applied, twins) = (vec![LogIndex::ZERO; members], vec![None; members]);
        Self { physics, patience_us, entries: Vec::new(), applied, twins }
    }

    pub(super) const fn last_index(&self) -> LogIndex {
        LogIndex(self.entries.len() as u64)
    }

    /// Records the commit time and the size of the next entry.
    pub(super) fn record_commit(&mut self, at_us: u64, payload_bytes: u64) {
        self.entries.push((at_us, payload_bytes + ENTRY_OVERHEAD_BYTES));
    }

    /// Starts tracking a member, on the assumption that it lacks the whole log.
    pub(super) fn start_tracking(&mut self, at_us: u64, node: NodeId) {
        let bytes = self.entries.iter().map(|(_, bytes)| bytes).sum();
        let mut wire = FifoLink::default();
        let next = (
            self.last_index(),
            wire.enqueue_transfer(at_us, allowed_transfer_us(&self.physics, bytes)).end,
        );
        self.twins[member_index(node)] = Some(IdealMember { since_us: at_us, wire, next });
    }

    /// Restarts the tracking of every running member, because there is a new leader.
    pub(super) fn restart_tracking_of_all(&mut self, at_us: u64) {
        for node in (1..=self.twins.len() as u64).map(NodeId) {
            if self.twins[member_index(node)].is_some() {
                self.start_tracking(at_us, node);
            }
        }
    }

    pub(super) fn stop_tracking(&mut self, node: NodeId) {
        self.twins[member_index(node)] = None;
    }

    pub(super) fn extend_deadline_for_snapshot(&mut self, at_us: u64, node: NodeId, bytes: u64) {
        let transfer_time_us = allowed_transfer_us(&self.physics, bytes);
        if let Some(twin) = &mut self.twins[member_index(node)] {
            twin.wire.enqueue_transfer(at_us.saturating_sub(self.patience_us), transfer_time_us);
            twin.next.1 += transfer_time_us;
        }
    }

    /// Records that a member has applied up to `index`, in a turn that took `work_us`. Its catch-up deadline is
    /// extended by that processing time.
    pub(super) fn record_applied(&mut self, node: NodeId, index: LogIndex, work_us: u64) {
        self.applied[member_index(node)] = index;
        if let Some(twin) = &mut self.twins[member_index(node)] {
            twin.wire.enqueue_transfer(0, work_us);
        }
    }

    pub(super) fn check(&mut self, at_us: u64) -> Result<(), Violation> {
        for (at, twin) in self.twins.iter_mut().enumerate() {
            let Some(IdealMember { since_us, wire, next: (index, due_us) }) = twin else {
                continue;
            };
            while *due_us + self.patience_us < at_us {
                if self.applied[at] < *index {
                    let explanation = format!(
                        "node {} has applied {} of {} entries; with two thirds of its link since {} ms it would \
                         have had entry {index} at {} ms",
                        at + 1,
                        self.applied[at],
                        self.entries.len(),
                        *since_us / 1_000,
                        *due_us / 1_000
                    );
                    return Err(Violation::new(Rule::CatchUp, at_us, explanation));
                }
                let Some(&(committed_us, bytes)) = self.entries.get(index.0 as usize) else {
                    break;
                };
                *index = index.next();
                *due_us = wire
                    .enqueue_transfer(committed_us, allowed_transfer_us(&self.physics, bytes))
                    .end;
            }
        }
        Ok(())
    }
}

/// The time allowed for reading `bytes` from disk and sending them to a lagging member, in microseconds.
fn allowed_transfer_us(physics: &PerformanceModel, bytes: u64) -> u64 {
    let link_us = physics.peers.map_or(0, |link| link.transfer_time_us(bytes));
    (link_us + transfer_time_us(bytes, physics.read_bytes_per_second)) * 3 / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Link;

    const SECOND_US: u64 = 1_000_000;

    /// The first second at which a member that applies one entry every `every_s` seconds misses its catch-up deadline.
    /// An entry is committed each second, and occupies the link for `takes_ms`.
    fn late_at_s(takes_ms: u64, every_s: u64) -> Option<u64> {
        let mut physics = PerformanceModel::default();
        physics.peers = Some(Link { round_trip_us: 0, bytes_per_second: 1_000_000 });
        let mut catch_up = CatchUp::new(1, physics, 3 * SECOND_US);
        catch_up.start_tracking(0, NodeId(1));
        (1..100).find(|second| {
            catch_up.record_commit(second * SECOND_US, takes_ms * 1_000);
            catch_up.record_applied(NodeId(1), LogIndex(second / every_s), 0);
            catch_up.check(second * SECOND_US).is_err_and(|it| it.rule == Rule::CatchUp)
        })
    }

    #[test]
    fn a_member_that_falls_behind_on_a_link_with_room_is_noticed() {
        assert_eq!(late_at_s(500, 1), None);
        assert_eq!(late_at_s(500, 2), Some(9));
    }

    #[test]
    fn a_member_on_a_link_that_is_slower_than_the_writes_may_fall_behind() {
        assert_eq!(late_at_s(2_000, 2), None);
    }
}
