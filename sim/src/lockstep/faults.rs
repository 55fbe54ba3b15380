//! Injects faults on schedule, and ends them all when the fault phase is over.

use super::client::Client;
use super::event::Event;
use super::node::{Node, Standstill};
use super::world::World;
use crate::oracle::Violation;
use crate::scenario::{Blow, Fault, Moment, follow_time_server};
use crate::trace::{Party, What, phrase};
use crate::workload::{Intent, body_of, mint};
use engine::engine::RoleName;
use engine::hlc::Hlc;
use engine::queue::{Command, Message, ReceiveMode};

/// The queue of the probe, which no other client uses.
const PROBE_QUEUE: &str = "probe";

impl World<'_> {
    pub(super) fn on_fault(&mut self, fault: Fault) -> Result<(), Violation> {
        if self.trace.is_read() {
            self.tell(Party::World, What::Fault(phrase::fault(&fault)));
        }
        let now_us = self.now_us;
        let does_links = self.links.apply_fault(&fault, self.scenario.machines());
        if does_links || self.apply_machine_fault(&fault) {
            return Ok(());
        }
        match fault {
            Fault::Lag { node, by_ms, for_ms } => {
                self.links.lag(node, now_us, by_ms.saturating_mul(1_000));
                if by_ms > 0 {
                    let end = Fault::Lag { node, by_ms: 0, for_ms: 0 };
                    self.follow_up(for_ms, end);
                }
            }
            Fault::StrikeLeader { blow, for_ms } => self.strike_leader(blow, for_ms)?,
            Fault::Ambush { moments, blink } => self.ambush = (moments.into(), blink),
            Fault::Crash { node } => self.crash(node, true),
            Fault::CrashAll => {
                for node in 1..=self.scenario.machines() {
                    self.crash(node, true);
                }
            }
            Fault::Kill { node } => self.crash(node, false),
            Fault::Restart { node } => self.start_node(node)?,
            Fault::Resume { node } => self.resume(node),
            Fault::TimeServer { nodes, by_ms, slew_ppm } => {
                for (after_ms, step) in follow_time_server(&nodes, by_ms, slew_ppm) {
                    match after_ms {
                        0 => self.on_fault(step)?,
                        _ => self.follow_up(after_ms, step),
                    }
                }
            }
            Fault::ClockRate { node, ppm } => self.set_clock_rate(node, ppm),
            Fault::DiskRot { node, how } => self.rot(node, how),
            Fault::DiskMisdirect { node } => self.misdirect(node),
            Fault::DiskLies { node, lies } => self.node(node).set_lying(lies),
            Fault::DiskVanish { node } => self.vanish(node),
            other => unreachable!("already applied to a link or a machine: {other:?}"),
        }
        Ok(())
    }

    /// Triggers the next ambush if it waits for this moment of a leader.
    pub(super) fn spring_ambush(&mut self, leader: u64, moment: Moment) {
        let (moments, blink) = &mut self.ambush;
        let is_caught = moment == Moment::Committed && self.ambushed == Some(leader);
        if moments.front() == Some(&moment) && !is_caught {
            moments.pop_front();
            self.ambushed = Some(leader);
            self.events.push(self.now_us, Event::Ambush { leader, blink: *blink });
        }
    }

    /// The leader is cut off, and its followers may lose power and come back.
    pub(super) fn on_ambush(&mut self, leader: u64, blink: bool) -> Result<(), Violation> {
        if self.is_healed {
            return Ok(());
        }
        self.tell_words(leader, format_args!("is cut off, followers lose power: {blink}"));
        self.links.heal();
        self.links.partition(&[leader]);
        for node in (1..=self.scenario.machines()).filter(|node| blink && *node != leader) {
            let machine = self.node(node);
            if machine.replica.is_some() && machine.role.0 == RoleName::Follower {
                self.crash(node, true);
                self.start_node(node)?;
            }
        }
        if blink {
            self.repeat_lately_sent();
        }
        Ok(())
    }

    fn strike_leader(&mut self, blow: Blow, for_ms: u64) -> Result<(), Violation> {
        let leads = |machine: &&Node| machine.is_running() && machine.role.0 == RoleName::Leader;
        let leaders = self.nodes.iter().filter(leads);
        let Some(leader) = leaders.max_by_key(|machine| machine.role.1) else { return Ok(()) };
        let mut strikes = blow.against(leader.id.0, for_ms).into_iter();
        let (_, first) = strikes.next().expect("a blow begins at once");
        strikes.for_each(|(after_ms, fault)| self.follow_up(after_ms, fault));
        self.on_fault(first)
    }

    pub(super) fn follow_up(&mut self, after_ms: u64, fault: Fault) {
        let at_us = self.now_us.saturating_add(after_ms.saturating_mul(1_000));
        self.events.push(at_us, Event::FollowUp(fault));
    }

    /// Stops a node. If its syncs lie, a power failure loses acknowledged data, and so happens only if others have it.
    pub(super) fn crash(&mut self, node: u64, is_power_lost: bool) {
        if is_power_lost {
            self.node(node).power.begin();
        }
        let loses_promises = is_power_lost && self.node(node).is_lying && !self.strike(node);
        let is_power_lost = is_power_lost && !loses_promises;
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

    /// The fault phase is over: everything is repaired, the workload ends, and the probe begins.
    pub(super) fn repair(&mut self) -> Result<(), Violation> {
        self.is_healed = true;
        self.links.repair();
        for node in 1..=self.scenario.machines() {
            let now_us = self.now_us;
            self.node(node).repair(now_us);
            self.set_clock_rate(node, 0);
            self.find_damage(node);
            self.start_node(node)?;
            self.resume(node);
        }
        for client in 0..self.clients.len() {
            self.clients[client].stop_generating();
            self.start_client(client as u64);
        }
        self.admin.stop();
        self.users.stop();
        self.send_probe();
        Ok(())
    }

    /// A node whose build is too old for the cluster gets the new one.
    pub(super) fn upgrade_old_builds(&mut self) -> Result<(), Violation> {
        let level = |machine: &Node| machine.replica.as_ref().map(|it| it.agreement().level);
        let Some(agreed) = self.nodes.iter().filter_map(level).max() else { return Ok(()) };
        for node in 1..=self.scenario.machines() {
            while let Node { id, life, replica: Some(_), .. } = *self.node(node)
                && self.scenario.level(id, life) < agreed
            {
                self.crash(node, false);
                self.start_node(node)?;
            }
        }
        Ok(())
    }

    /// A fresh client sends a message and receives it.
    pub(super) fn send_probe(&mut self) {
        let client = self.clients.len() as u64;
        let id = mint(client, 1);
        let message = Message {
            id,
            from: "probe".to_owned(),
            to: PROBE_QUEUE.to_owned(),
            sent_at: Hlc::ZERO,
            headers: Vec::new(),
            body: body_of(id, 16),
        };
        let queue = PROBE_QUEUE.to_owned();
        let script = vec![
            Intent::Command(Command::Send { messages: vec![message] }),
            Intent::Command(Command::Receive { queue, max: 100, mode: ReceiveMode::Take }),
        ];
        self.clients.push(Client::scripted(self.scenario, client, script));
        self.wakes.push(None);
        self.start_client(client);
    }
}
