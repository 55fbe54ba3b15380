//! The primitive faults of links and machines, and their end when the fault phase is over.
//!
//! Next: `injector` for faults of several steps, and `queues::faults` for those that only the queues' test has.

use super::event::Event;
use super::node::{DownReason, node_index};
use super::world::{CheckResult, SimulationTest, World};
use crate::scenario::Fault;
use crate::trace::{Party, TraceEventKind};
use crate::worlds::injector::Injection;
use engine::engine::RoleName;

impl<T: SimulationTest> World<'_, T> {
    pub(super) fn on_fault(&mut self, fault: Fault) -> CheckResult {
        let (now_us, machines) = (self.now_us, self.scenario.machines());
        let leaders =
            self.nodes.iter().filter(|it| it.is_running() && it.role.0 == RoleName::Leader);
        let leader = leaders.max_by_key(|it| it.role.1).map(|it| it.id.0);
        let injection = T::RUNNER.resolve(&fault, machines, leader);
        self.trace_step(Party::World, || TraceEventKind::Fault(injection.describe(&fault)));
        if injection != Injection::Primitive {
            for (after_ms, step) in injection.into_steps() {
                match after_ms {
                    0 => self.on_fault(step)?,
                    _ => self.schedule_follow_up(after_ms, step),
                }
            }
            return Ok(());
        }
        if self.links.apply_fault(&fault, machines) || self.apply_machine_fault(&fault) {
            return Ok(());
        }
        match fault {
            Fault::Lag { node, by_ms, for_ms } => {
                self.links.set_inbound_lag(node, now_us, by_ms.saturating_mul(1_000));
                if by_ms > 0 {
                    let end = Fault::Lag { node, by_ms: 0, for_ms: 0 };
                    self.schedule_follow_up(for_ms, end);
                }
            }
            Fault::SlowIo { node, io, delay_ms, for_ms } => {
                let until_us = self.scenario.fault_end_us(now_us, for_ms);
                self.node(node).drive.slow_io.add(io, delay_ms, until_us);
            }
            Fault::Crash { node } => self.crash(node, true),
            Fault::CrashAll => (1..=machines).for_each(|node| self.crash(node, true)),
            Fault::Kill { node } => self.crash(node, false),
            Fault::Restart { node } => T::start_node(self, node)?,
            Fault::Resume { node } => self.resume(node),
            Fault::ClockRate { node, ppm } => self.set_clock_rate(node, ppm),
            other => T::on_fault(self, other)?,
        }
        Ok(())
    }

    pub(super) fn schedule_follow_up(&mut self, after_ms: u64, fault: Fault) {
        let at_us = self.now_us.saturating_add(after_ms.saturating_mul(1_000));
        self.events.push(at_us, Event::FollowUp(fault));
    }

    /// Stops a node's process, with or without a power failure.
    pub(super) fn crash(&mut self, node: u64, is_power_lost: bool) {
        let is_power_lost = is_power_lost && T::loses_power(self, node);
        self.node(node).stop(DownReason::Crashed, is_power_lost);
    }

    /// Applies a fault that affects only one machine; false if it is not such a fault.
    fn apply_machine_fault(&mut self, fault: &Fault) -> bool {
        let now_us = self.now_us;
        matches!(fault.nodes()[..], [node] if self.node(node).apply_fault(now_us, fault))
    }

    fn resume(&mut self, node: u64) {
        self.nodes[node_index(node)].resume(self.now_us);
        self.schedule_turn(node);
    }

    fn set_clock_rate(&mut self, node: u64, ppm: i64) {
        self.nodes[node_index(node)].set_clock_rate(self.now_us, ppm);
        self.schedule_deadline(node);
    }

    /// The fault phase is over: everything is repaired, and every node runs again.
    pub(super) fn end_fault_phase(&mut self) -> CheckResult {
        self.is_healed = true;
        self.links.repair();
        for node in 1..=self.scenario.machines() {
            self.nodes[node_index(node)].repair(self.now_us);
            self.set_clock_rate(node, 0);
            T::before_restart(self, node);
            T::start_node(self, node)?;
            self.resume(node);
        }
        T::on_fault_phase_end(self);
        Ok(())
    }
}
