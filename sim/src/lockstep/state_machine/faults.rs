//! What a scenario's faults do to a cluster that replicates a user's state machine.
//!
//! Omits ambushes and permanent disk damage, which needs the other world's damage budget. Both find bugs in the engine,
//! not in the state machine. Next: `cluster` schedules the faults.

use super::cluster::{Cluster, Event};
use crate::lockstep::node::Standstill;
use crate::oracle::Violation;
use crate::scenario::{Fault, follow_time_server};
use crate::trace::{Party, What, phrase};
use engine::engine::RoleName;
use engine::state_machine::StateMachine;

impl<S: StateMachine> Cluster<'_, S> {
    pub(super) fn on_fault(&mut self, fault: Fault) -> Result<(), Violation> {
        let now_us = self.now_us;
        self.tell(Party::World, || What::Fault(phrase::fault(&fault)));
        let does_links = self.links.apply_fault(&fault, self.scenario.nodes);
        if does_links || self.apply_machine_fault(&fault) {
            return Ok(());
        }
        match fault {
            Fault::Lag { node, by_ms, for_ms } => {
                self.links.lag(node, now_us, by_ms.saturating_mul(1_000));
                if by_ms > 0 {
                    self.follow_up(for_ms, Fault::Lag { node, by_ms: 0, for_ms: 0 });
                }
            }
            Fault::Crash { node } => self.stop(node, true),
            Fault::CrashAll => (1..=self.scenario.nodes).for_each(|node| self.stop(node, true)),
            Fault::Kill { node } => self.stop(node, false),
            Fault::Restart { node } => self.start_node(node)?,
            Fault::Resume { node } => self.resume(node),
            Fault::ClockRate { node, ppm } => self.set_clock_rate(node, ppm),
            Fault::TimeServer { nodes, by_ms, slew_ppm } => {
                let steps = follow_time_server(&nodes, by_ms, slew_ppm);
                steps.into_iter().for_each(|(after_ms, step)| self.follow_up(after_ms, step));
            }
            Fault::StrikeLeader { blow, for_ms } => {
                let leaders =
                    self.nodes.iter().filter(|machine| machine.role.0 == RoleName::Leader);
                let leader = leaders.max_by_key(|machine| machine.role.1).map(|leader| leader.id.0);
                let strikes = leader.map_or(Vec::new(), |leader| blow.against(leader, for_ms));
                strikes.into_iter().for_each(|(after_ms, step)| self.follow_up(after_ms, step));
            }
            Fault::Ambush { .. }
            | Fault::DiskRot { .. }
            | Fault::DiskMisdirect { .. }
            | Fault::DiskLies { .. }
            | Fault::DiskVanish { .. } => {}
            other => unreachable!("already applied to a link or a machine: {other:?}"),
        }
        Ok(())
    }

    pub(super) fn follow_up(&mut self, after_ms: u64, fault: Fault) {
        let at_us = self.now_us.saturating_add(after_ms.saturating_mul(1_000));
        self.events.push(at_us, Event::Fault(fault));
    }

    pub(super) fn stop(&mut self, node: u64, is_power_lost: bool) {
        let is_torn = self.scenario.disk.torn_writes;
        self.node(node).stop(Standstill::Crashed, is_power_lost, is_torn);
    }

    /// Applies a fault that affects only one machine; false if it is not such a fault.
    fn apply_machine_fault(&mut self, fault: &Fault) -> bool {
        let now_us = self.now_us;
        matches!(fault.nodes()[..], [node] if self.node(node).apply_fault(now_us, fault))
    }

    fn resume(&mut self, node: u64) {
        let now_us = self.now_us;
        self.node(node).resume(now_us);
        self.schedule_turn(node);
    }

    fn set_clock_rate(&mut self, node: u64, ppm: i64) {
        let now_us = self.now_us;
        self.node(node).set_clock_rate(now_us, ppm);
        self.schedule_deadline(node);
    }

    /// Ends all faults. Each client completes one more operation, to show that all are served.
    pub(super) fn repair(&mut self) -> Result<(), Violation> {
        self.is_healed = true;
        self.links.repair();
        for node in 1..=self.scenario.nodes {
            let now_us = self.now_us;
            self.node(node).repair(now_us);
            self.set_clock_rate(node, 0);
            self.start_node(node)?;
            self.resume(node);
        }
        for (client, it) in (0..).zip(&mut self.clients) {
            it.left = Some(1);
            self.events.push(self.now_us, Event::Wake { client, asked: it.asked });
        }
        Ok(())
    }
}
