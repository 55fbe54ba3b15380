//! Makes one mistake or change after another, and in between follows the advice of the manual and the nodes' logs.

use super::sites::{Command, Member, Site, Volume};
use super::{Deployment, State};
use crate::hardware::damage::{Decay, decay};
use crate::hardware::disk::SimDisk;
use crate::support::streams::Stream;
use crate::trace::Party;
use crate::worlds::madsim::machine::ProcessState;
use crate::worlds::real_nodes::node_index;
use engine::ids::{ClusterId, LogIndex};
use engine::storage::disk::{Disk, FileName};
use madsim::runtime::Handle;
use madsim::task::NodeId as Host;
use madsim_tokio::time::sleep;
use node::claims::MetadataStore;
use std::time::Duration;

/// How often the supervisor restarts processes, and the operator looks at a site.
const LOOK_INTERVAL_MS: u64 = 250;
/// A site without a leader for this long is restored.
const LEADER_PATIENCE_US: u64 = 8_000_000;
/// So is one that has not got all its voters back by then.
const VOTERS_PATIENCE_US: u64 = 30_000_000;

struct Operator {
    deployment: Deployment,
    hosts: Vec<Host>,
    stream: Stream,
}

pub(super) async fn run(deployment: Deployment, hosts: Vec<Host>) {
    let stream = deployment.cluster.stream("operator");
    let mut operator = Operator { deployment, hosts, stream };
    while !operator.deployment.cluster.is_repaired() {
        operator.pause(0, 4_000).await;
        let site = operator.act().await;
        if !operator.stream.one_in(4) {
            operator.recover(site, 12_000_000).await;
        }
    }
    operator.stop_all(Site::Staging);
    operator.recover(Site::Production, u64::MAX).await;
    operator.deployment.lock().is_recovered = true;
}

impl Operator {
    /// Returns the site that may need repairs.
    async fn act(&mut self) -> Site {
        let has_staging = self.deployment.lock().sites.machine(4).command.is_some();
        let site =
            if has_staging && self.stream.one_in(4) { Site::Staging } else { Site::Production };
        let one = self.stream.between(*site.machines().start(), *site.machines().end());
        let other = site.machines().start() + (one + self.stream.between(0, 1)) % 3;
        match self.stream.weighted(&[2, 4, 1, 3, 3, 1, 4]) {
            0 => self.empty(one),
            1 => self.return_volume(site, one),
            2 => self.swap(one, other),
            3 => {
                self.say("reinstalls");
                self.stop_all(site);
                site.machines().for_each(|it| self.empty(it));
                self.start_all(site, None).await;
            }
            4 => return self.copy_to_staging().await,
            5 => self.mistype_list(one.min(3)).await,
            _ => self.restore_clumsily(site, [one, other]).await,
        }
        site
    }

    /// Waits, while the supervisor restarts what has exited.
    async fn pause(&mut self, min_ms: u64, max_ms: u64) {
        let mut left_ms = self.stream.between(min_ms, max_ms);
        while left_ms > 0 {
            let step_ms = left_ms.min(LOOK_INTERVAL_MS);
            sleep(Duration::from_millis(step_ms)).await;
            left_ms -= step_ms;
            for machine in 1..=6 {
                if self.deployment.cluster.shared.lock().machine(machine).process
                    == ProcessState::Stopped
                {
                    self.restart(machine);
                }
            }
        }
    }

    fn say(&self, what: &str) {
        self.deployment
            .cluster
            .shared
            .lock()
            .trace_text(Party::World, format_args!("the operator {what}"));
    }

    fn kill(&self, machine: u64) {
        Handle::current().kill(self.hosts[node_index(machine)]);
        self.deployment.lock().sites.machine_mut(machine).led_us = None;
        self.deployment
            .cluster
            .shared
            .lock()
            .machine(machine)
            .end_incarnation(ProcessState::Killed);
    }

    fn restart(&self, machine: u64) {
        self.kill(machine);
        Handle::current().restart(self.hosts[node_index(machine)]);
    }

    fn set_command(&self, machine: u64, command: Option<Command>) {
        self.deployment.lock().sites.machine_mut(machine).command = command;
        self.restart(machine);
    }

    fn stop_all(&self, site: Site) {
        site.machines().for_each(|it| self.set_command(it, None));
    }

    async fn start_all(&mut self, site: Site, restore: Option<ClusterId>) {
        let spread_ms = self.stream.pick(&[0, 100, 2_000]);
        for machine in site.machines() {
            self.set_command(machine, Some(Command { restore, ..Command::usual(site) }));
            self.pause(0, spread_ms).await;
        }
    }

    /// Restarts a machine on another volume, and returns the one that it had.
    fn attach(&self, machine: u64, (volume, disk): (Volume, SimDisk)) -> (Volume, SimDisk) {
        self.restart(machine);
        let mut state = self.deployment.lock();
        let (slot, mut world) =
            (state.sites.machine_mut(machine), self.deployment.cluster.shared.lock());
        (slot.attached_us, slot.has_unusable_copy) = (world.now_us(), false);
        (
            std::mem::replace(&mut slot.volume, volume),
            std::mem::replace(&mut world.machine(machine).disk, disk),
        )
    }

    fn shelve(&self, machine: u64, new: (Volume, SimDisk)) {
        let (volume, disk) = self.attach(machine, new);
        self.deployment.lock().sites.shelf.push((machine, volume, disk));
    }

    fn new_volume(&self) -> (Volume, SimDisk) {
        let now_us = self.deployment.now_us();
        (self.deployment.lock().sites.new_volume(now_us), SimDisk::new())
    }

    fn empty(&self, machine: u64) {
        self.say(&format!("gives n{machine} an empty volume"));
        self.shelve(machine, self.new_volume());
    }

    /// Usually to the machine that had it.
    fn return_volume(&mut self, site: Site, wrong_machine: u64) {
        let mut state = self.deployment.lock();
        let shelf = &mut state.sites.shelf;
        let places = Vec::from_iter((0..shelf.len()).filter(|at| Site::of(shelf[*at].0) == site));
        if places.is_empty() {
            return;
        }
        let (machine, volume, disk) = shelf.remove(self.stream.pick(&places));
        drop(state);
        let machine = if self.stream.one_in(5) { wrong_machine } else { machine };
        self.say(&format!("gives n{machine} an earlier volume"));
        self.shelve(machine, (volume, disk));
    }

    fn swap(&self, one: u64, other: u64) {
        self.say(&format!("swaps the volumes of n{one} and n{other}"));
        let taken = self.attach(one, self.new_volume());
        let taken = self.attach(other, taken);
        self.attach(one, taken);
    }

    /// Discards all that staging has had.
    fn clear_staging(&self) {
        self.stop_all(Site::Staging);
        Site::Staging.machines().for_each(|it| _ = self.attach(it, self.new_volume()));
        self.deployment.lock().sites.shelf.retain(|it| Site::of(it.0) != Site::Staging);
    }

    async fn copy_to_staging(&mut self) -> Site {
        let Some(original) = self.complete_history(Site::Production) else {
            return Site::Production;
        };
        self.say("copies production to staging");
        self.clear_staging();
        let now_us = self.deployment.now_us();
        let history = self.deployment.lock().checker.on_copy(original.history, now_us);
        for machine in Site::Production.machines() {
            let (mut copy, _) = self.new_volume();
            let state = self.deployment.lock();
            let volume = &state.sites.machine(machine).volume;
            if let (
                MetadataStore::Simulated { files: from, .. },
                MetadataStore::Simulated { files: to, .. },
            ) = (&volume.metadata, &copy.metadata)
            {
                to.lock().clone_from(&from.lock());
            }
            copy.member = volume.member.map(|it| Member { history, is_new_copy: true, ..it });
            drop(state);
            let disk = self.deployment.cluster.shared.lock().machine(machine).disk.clone();
            self.attach(machine + 3, (copy, disk));
        }
        // An original that is down cannot tell its copy that it is one.
        let down = Vec::from_iter(Site::Production.machines().filter(|_| self.stream.one_in(2)));
        down.iter().for_each(|it| self.set_command(*it, None));
        let restore = self.stream.one_in(4).then_some(original.cluster);
        self.start_all(Site::Staging, restore).await;
        self.pause(0, 3_000).await;
        down.iter().for_each(|it| self.set_command(*it, Some(Command::usual(Site::Production))));
        self.pause(0, 3_000).await;
        Site::Staging
    }

    /// Installs two nodes of staging with a list that has a machine of production.
    async fn mistype_list(&mut self, wrong: u64) {
        if self.complete_history(Site::Production).is_none() {
            return;
        }
        self.say(&format!("installs staging with n{wrong} in its list"));
        self.clear_staging();
        for machine in [4, 5] {
            self.set_command(machine, Some(Command { listed: [4, 5, wrong], restore: None }));
        }
        self.pause(1_000, 4_000).await;
        self.start_all(Site::Staging, None).await;
    }

    async fn restore_clumsily(&mut self, site: Site, [one, other]: [u64; 2]) {
        let Some(cluster) = self.deployment.lock().sites.member(one).map(|it| it.cluster) else {
            return;
        };
        let mishap = self.stream.between(0, 4);
        if mishap == 0 {
            // Its replacement may be half filled.
            self.empty(one);
            self.pause(1_900, 2_600).await;
        }
        self.stop_all(site);
        match mishap {
            0 | 1 => self.empty(other),
            2 | 3 => self.harm(one, cluster, mishap == 2),
            _ => {}
        }
        self.say(&format!("restores {cluster}"));
        let restoring = Some(Command { restore: Some(cluster), ..Command::usual(site) });
        // A harmed volume must not run again, so the first is moved aside in any case.
        self.set_command(one, restoring);
        self.pause(10, 20).await;
        while self.deployment.lock().sites.member(one).is_some_and(|it| it.cluster == cluster) {
            self.set_command(one, restoring);
            self.pause(LOOK_INTERVAL_MS, LOOK_INTERVAL_MS).await;
        }
        if self.stream.one_in(3) {
            self.set_command(other, restoring);
            self.pause(100, 1_000).await;
            self.say("abandons the restore");
            self.start_all(site, None).await;
        } else {
            self.start_all(site, Some(cluster)).await;
        }
    }

    /// Deletes the oldest segment of a stopped node, or flips a bit.
    fn harm(&mut self, machine: u64, cluster: ClusterId, deletes: bool) {
        let mut state = self.deployment.lock();
        let member = state.sites.machine_mut(machine).volume.member.as_mut();
        let Some(member) = member.filter(|it| it.cluster == cluster) else { return };
        member.intact_up_to = LogIndex::ZERO;
        self.say(&format!("finds the volume of n{machine} harmed"));
        let mut world = self.deployment.cluster.shared.lock();
        let disk = &mut world.machine(machine).disk;
        let files = disk.list().unwrap_or_default().into_iter().map(|(file, _)| file);
        let segments = Vec::from_iter(files.filter(|it| matches!(it, FileName::Segment(_))));
        match segments.iter().min() {
            Some(oldest) if deletes && segments.len() > 1 => disk.lose_file(*oldest),
            _ => drop(decay(disk, Decay::Bit, &mut self.stream)),
        }
    }

    /// A node that leads at this site.
    fn leader(&self, site: Site) -> Option<Member> {
        let (now_us, state) = (self.deployment.now_us(), self.deployment.lock());
        let leads =
            |it: &u64| state.sites.machine(*it).led_us.is_some_and(|at| now_us - at < 1_000_000);
        state.sites.member(site.machines().find(leads)?).copied()
    }

    /// The leader, if each machine of the site has one of its three voters.
    fn complete_history(&self, site: Site) -> Option<Member> {
        let leader = self.leader(site)?;
        let State { sites, checker, .. } = &*self.deployment.lock();
        let membership = checker.membership(leader.history);
        let votes = |it: &Member| it.history == leader.history && membership.is_voter(it.node);
        let is_complete = site.machines().all(|it| sites.member(it).is_some_and(votes));
        (is_complete && membership.members().len() == 3 && !membership.is_joint()).then_some(leader)
    }

    /// Follows advice until the site is whole again, or for `span_us`.
    async fn recover(&mut self, site: Site, span_us: u64) {
        let began_us = self.deployment.now_us();
        let (mut led_us, mut restored_us) = (began_us, began_us);
        while self.complete_history(site).is_none() && self.deployment.now_us() - began_us < span_us
        {
            self.pause(1_000, 2_000).await;
            let now_us = self.deployment.now_us();
            site.machines().for_each(|it| self.rename_unusable_copy(it));
            if let Some(leader) = self.leader(site) {
                led_us = now_us;
                site.machines()
                    .filter(|it| self.is_outsider(*it, leader))
                    .for_each(|it| self.empty(it));
            }
            if now_us - led_us > LEADER_PATIENCE_US || now_us - restored_us > VOTERS_PATIENCE_US {
                self.restore_or_reinstall(site).await;
                (led_us, restored_us) = (now_us, now_us);
            }
        }
    }

    /// Whether a machine has a node of another history than the leader, or a removed one.
    fn is_outsider(&self, machine: u64, leader: Member) -> bool {
        let State { sites, checker, .. } = &*self.deployment.lock();
        let membership = checker.membership(leader.history);
        sites.member(machine).is_some_and(|it| {
            it.history != leader.history
                || membership.was_given_out(it.node) && !membership.contains(it.node)
        })
    }

    fn rename_unusable_copy(&self, machine: u64) {
        let mut state = self.deployment.lock();
        let slot = state.sites.machine_mut(machine);
        if std::mem::take(&mut slot.has_unusable_copy) {
            self.say(&format!("renames the copy on n{machine}"));
            let cluster = slot.command.and_then(|it| it.restore);
            slot.volume.copies.retain(|it| Some(it.member.cluster) != cluster);
        }
    }

    /// Restores the latest history of which the site has any data.
    async fn restore_or_reinstall(&mut self, site: Site) {
        self.stop_all(site);
        let (latest, members) = {
            let sites = &self.deployment.lock().sites;
            let volumes = site.machines().map(|it| &sites.machine(it).volume);
            let all = volumes.flat_map(|it| it.copies.iter().map(|it| it.member).chain(it.member));
            (
                all.max_by_key(|it| it.history),
                Vec::from_iter(site.machines().map(|it| sites.member(it).copied())),
            )
        };
        let cluster = latest.map(|it| it.cluster);
        self.say(&format!("gives up waiting, and restores {cluster:?}"));
        for (machine, member) in site.machines().zip(members) {
            if cluster.is_none() || member.is_some_and(|it| Some(it.cluster) != cluster) {
                self.empty(machine);
            }
        }
        self.start_all(site, cluster).await;
    }
}
