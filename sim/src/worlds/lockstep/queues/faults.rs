//! The primitive faults that test the engine: partitions that isolate a leader when a chosen event occurs, wrong time
//! servers, and upgrades.
//!
//! Next: `damage` for the faults of disks.

use super::{QueueTest, QueueTestEvent};
use crate::scenario::{Fault, IsolationTrigger};
use crate::worlds::lockstep::node::{Node, NodeInput};
use crate::worlds::lockstep::world::{CheckResult, SimulationTest, World};
use engine::engine::RoleName;

impl World<'_, QueueTest> {
    pub(super) fn on_engine_fault(&mut self, fault: Fault) -> CheckResult {
        match fault {
            Fault::Ambush { moments, blink } => self.own.ambush = (moments.into(), blink),
            Fault::WrongTime { walls, by_ms, .. } => {
                let ahead_us = by_ms.saturating_mul(1_000);
                self.own.time_servers.set_clock_error(ahead_us);
                let machines = self.nodes.iter_mut().filter(|_| walls);
                machines.for_each(|machine| machine.clock.set_wall_offset(self.now_us, ahead_us));
            }
            Fault::Outage { for_ms } => {
                let span_us = for_ms.saturating_mul(1_000);
                self.on_fault(Fault::CrashAll)?;
                self.own.time_servers.skipped_us += span_us;
                self.nodes
                    .iter_mut()
                    .for_each(|machine| machine.clock.skip_true_time(self.now_us, span_us));
            }
            // Every node gets the operator's request; all but the leader refuse it.
            Fault::DecideOnTime { decision } => (1..=self.scenario.machines())
                .for_each(|node| self.queue_input(node, NodeInput::Decision(decision.into()))),
            Fault::DiskRot { node, how } => self.corrupt_disk(node, how)?,
            Fault::CorruptLastWrite { node, byte, blanks_sector } => {
                self.corrupt_last_write(node, byte, blanks_sector)?
            }
            Fault::DiskMisdirect { node } => self.misdirect(node),
            Fault::DiskLies { node, lies } => self.node(node).drive.set_syncs_ignored(lies),
            Fault::Send => self.send_extra_message(),
            Fault::DiskVanish { node } => self.wipe_disk(node),
            other => unreachable!("already applied to a link or a machine: {other:?}"),
        }
        Ok(())
    }

    /// Partitions `leader` off if the next pending event-triggered fault (`ambush`) waits for the event `moment`.
    pub(super) fn isolate_leader_if_triggered(&mut self, leader: u64, moment: IsolationTrigger) {
        let (moments, blink) = &mut self.own.ambush;
        let is_caught = moment == IsolationTrigger::Committed && self.own.ambushed == Some(leader);
        if moments.front() == Some(&moment) && !is_caught {
            moments.pop_front();
            self.own.ambushed = Some(leader);
            let blink = *blink;
            self.schedule_after(0, QueueTestEvent::Ambush { leader, blink });
        }
    }

    /// Partitions the leader from all other nodes. With `blink`, its followers also lose power and restart at once.
    pub(super) fn on_leader_isolation(&mut self, leader: u64, blink: bool) -> CheckResult {
        if self.is_healed {
            return Ok(());
        }
        let also = if blink { ", and its followers restart" } else { "" };
        self.trace_text(leader, format_args!("is partitioned from all other nodes{also}"));
        self.links.heal();
        self.links.partition(&[leader]);
        for node in (1..=self.scenario.machines()).filter(|node| blink && *node != leader) {
            let machine = self.node(node);
            if machine.replica.is_some() && machine.role.0 == RoleName::Follower {
                self.crash(node, true);
                QueueTest::start_node(self, node)?;
            }
        }
        if blink {
            self.resend_recent_messages();
        }
        Ok(())
    }

    /// Restarts each node whose build is too old for the agreed feature level, until it runs a newer build.
    pub(super) fn upgrade_old_builds(&mut self) -> CheckResult {
        let level = |machine: &Node| machine.replica.as_ref().map(|it| it.agreement().level);
        let Some(agreed) = self.nodes.iter().filter_map(level).max() else { return Ok(()) };
        for node in 1..=self.scenario.machines() {
            while let Node { level, replica: Some(_), .. } = *self.node(node)
                && level < agreed
            {
                self.crash(node, false);
                QueueTest::start_node(self, node)?;
            }
        }
        Ok(())
    }
}
