//! The start command, with `--node` and perhaps `--restore-volumes`. The real code decides; only files are simulated.

use super::checker::PodObserver;
use super::sites::{Command, KeptCopy, Member, Site};
use super::{Deployment, State};
use crate::hardware::disk::SimDisk;
use crate::trace::{NodeEventKind, Party};
use crate::worlds::madsim::disk::MachineDisk;
use crate::worlds::madsim::hosts::address;
use crate::worlds::madsim::machine::ProcessState;
use crate::worlds::madsim::service::ServiceError;
use crate::worlds::madsim::supervised::pod::{PORT_RELEASE_DELAY, begin_incarnation};
use crate::worlds::madsim::world::MachineHandle;
use engine::ids::{ClusterId, LogIndex, LogPosition, NodeId};
use engine::state_machine::MachineName;
use engine::storage::{Identity, Rescue, Store};
use madsim::runtime::Handle;
use madsim_tokio::time::sleep;
use node::bootstrap::{
    Admission, ClusterSelector, ExaminedCopy, FirstStart, GROUP, InitialState, Plan,
    keep_live_entries, name_id,
};
use node::claims::DirectoryIdRegistry;
use node::security::Security;
use node::{NodeConfig, Ports, RunOptions, Shutdown};
use std::time::Duration;

/// A supervisor's pause after a failure.
const RESTART_DELAY: Duration = Duration::from_secs(1);

struct Pod {
    deployment: Deployment,
    port: MachineHandle,
    command: Command,
    began_us: u64,
}

/// Runs one process.
pub(super) async fn run(deployment: Deployment, machine: u64) {
    let port = MachineHandle { shared: deployment.cluster.shared.clone(), node: machine };
    let (config, seed, mut shutdown) = begin_incarnation(&port);
    let (command, has_failed) = {
        let mut state = deployment.lock();
        let machine = state.sites.machine_mut(machine);
        (machine.command, std::mem::take(&mut machine.has_failed))
    };
    if has_failed {
        let at_us = deployment.now_us() + RESTART_DELAY.as_micros() as u64;
        deployment.lock().sites.machine_mut(machine).restarted_us = at_us;
        sleep(RESTART_DELAY).await;
    }
    let began_us = deployment.now_us();
    let result = match command {
        Some(command) => {
            let pod = Pod { deployment: deployment.clone(), port: port.clone(), command, began_us };
            Box::pin(pod.start(config, seed, shutdown)).await
        }
        None => {
            (&mut shutdown).await;
            Ok(())
        }
    };
    let error = result.err().map(|error| error.to_string());
    if let Some(error) = &error {
        let State { sites, checker, .. } = &mut *deployment.lock();
        sites.machine_mut(machine).has_failed = true;
        deployment.report(checker.on_failure(sites, machine, began_us, error));
    }
    let mut world = port.shared.lock();
    world.trace_node_event(machine, NodeEventKind::Refuses, &format!("exits: {error:?}"));
    world.machine(machine).end_incarnation(ProcessState::Stopped);
    drop(world);
    Handle::current().kill(madsim::plugin::node());
}

impl Pod {
    fn member(&self) -> Option<Member> {
        self.deployment.lock().sites.member(self.port.node).copied()
    }

    fn list(&self) -> Vec<(NodeId, String)> {
        (1..).map(NodeId).zip(self.command.listed.map(address)).collect()
    }

    async fn start(
        mut self,
        mut config: NodeConfig,
        seed: u64,
        mut shutdown: Shutdown,
    ) -> Result<(), ServiceError> {
        let (shared, machine) = (self.port.shared.clone(), self.port.node);
        if let Some(member) = self.member().filter(|it| Some(it.cluster) == self.command.restore) {
            self.move_aside(member);
        }
        if self.member().is_none() {
            madsim_tokio::select! {
                biased;
                () = &mut shutdown => return Ok(()),
                filled = self.fill_directory(&config) => filled?,
            }
            sleep(PORT_RELEASE_DELAY).await;
        }
        let (identity, member) =
            (Store::read_identity(&mut self.port)?, self.member().expect("it was filled"));
        let metadata = self.deployment.lock().sites.machine(machine).volume.metadata.clone();
        let mut claims = DirectoryIdRegistry::open_in(metadata, &identity)?;
        config.identity = claims.locate(identity, Some(address(machine)), self.list());
        let Member { node, history, .. } = member;
        shared.lock().trace_text(
            Party::Node(machine),
            format_args!("runs as node {node} of history {history}"),
        );
        let mut options = RunOptions::default();
        let secret = shared.lock().secret.clone();
        options.security =
            secret.map(|it| Security::new(&it, &config.identity, false)).transpose()?;
        let observer =
            PodObserver { deployment: self.deployment, machine, member, applied: LogIndex::ZERO };
        let ports = Ports {
            disk: MachineDisk::new(self.port.clone()),
            claims,
            clock: self.port,
            seed,
            shutdown,
            window: None,
            observer: Some(Box::new(observer)),
        };
        Ok(Box::pin(node::run_with(config, ports, options)).await?)
    }

    fn move_aside(&self, member: Member) {
        let (machine, now_us) = (self.port.node, self.deployment.now_us());
        let sites = &mut self.deployment.lock().sites;
        let disk = std::mem::take(&mut self.port.shared.lock().machine(machine).disk);
        let empty = sites.new_volume(now_us);
        let volume = &mut sites.machine_mut(machine).volume;
        volume.copies = std::mem::replace(volume, empty).copies;
        volume.copies.push(KeptCopy { member, disk });
    }

    async fn fill_directory(&self, config: &NodeConfig) -> Result<(), ServiceError> {
        let (Deployment { cluster, .. }, machine) = (&self.deployment, self.port.node);
        let (metadata, unrestored, mut copy) = {
            let state = self.deployment.lock();
            let volume = &state.sites.machine(machine).volume;
            let copy =
                volume.copies.iter().rfind(|it| Some(it.member.cluster) == self.command.restore);
            (
                volume.metadata.clone(),
                volume.copies.last().map(|it| it.member.cluster),
                copy.cloned(),
            )
        };
        let examine = |it: &mut KeptCopy| {
            ExaminedCopy::of(&mut it.disk, &config.limits, LogPosition::default())
        };
        let examined =
            copy.as_mut().map(examine).transpose().map_err(|error| self.refuse_copy(&error))?;
        let initial = (self.command.restore.map(InitialState::Volumes))
            .or(unrestored.map(InitialState::Unrestored))
            .unwrap_or(InitialState::Empty);
        let (name, number) =
            (name_id("orders"), machine + 1 - Site::of(machine).machines().start());
        let founder = Identity::founder(name, GROUP, NodeId(number), self.list());
        let plan =
            Plan::new(founder, ClusterSelector::NamedLike(name), MachineName::Queues, initial);
        let secret = cluster.shared.lock().secret.clone();
        let first_start = FirstStart::new(plan, metadata)?.with_secrets(secret.as_slice())?;
        let offer = examined.as_ref().map(ExaminedCopy::offer);
        let admission = first_start
            .listen(Some(&config.listen), cluster.options(), move || offer)
            .await?
            .await?;

        let (mut disk, times) = (SimDisk::new(), [self.began_us, self.deployment.now_us()]);
        let (identity, history) = match admission {
            Admission::Member(identity) => {
                Store::format(&mut disk, &identity)?;
                let State { sites, checker, .. } = &mut *self.deployment.lock();
                let history = checker.on_admission(sites, machine, &identity, times);
                self.deployment.report(history.clone().map(drop));
                (identity, history.map_err(|(_, what)| what)?)
            }
            Admission::Restore => {
                if let Some(flaw) = examined.and_then(|it| it.flaw) {
                    return Err(self.refuse_copy(&flaw));
                }
                let mut copy = copy.expect("it was offered");
                let identity = self.restore(&mut copy.disk, &mut disk, name)?;
                let State { sites, checker, .. } = &mut *self.deployment.lock();
                let history = checker.on_restore(sites, (machine, copy.member), &identity, times);
                (identity, history)
            }
        };
        cluster.shared.lock().machine(machine).disk = disk;
        let Identity { cluster, node, .. } = identity;
        let member = Member {
            history,
            cluster,
            node,
            intact_up_to: LogIndex::ZERO,
            has_log: false,
            is_new_copy: false,
        };
        self.deployment.lock().sites.machine_mut(machine).volume.member = Some(member);
        Ok(())
    }

    fn restore(
        &self,
        copy: &mut SimDisk,
        to: &mut SimDisk,
        name: ClusterId,
    ) -> Result<Identity, ServiceError> {
        let mut rescue = Rescue::open(copy)?;
        keep_live_entries(&mut rescue)?;
        let mut random =
            self.port.shared.lock().machine(self.port.node).stream.next_u64().to_le_bytes();
        random[..4].copy_from_slice(&name.0[..4]);
        let (node, members) =
            (rescue.next_node(), vec![(rescue.next_node(), address(self.port.node))]);
        let identity =
            Identity::founder(ClusterId::mint(random, GROUP, &members), GROUP, node, members);
        rescue.copy(to, &identity, drop)?;
        Ok(identity)
    }

    fn refuse_copy(&self, flaw: &dyn std::fmt::Display) -> ServiceError {
        self.deployment.lock().sites.machine_mut(self.port.node).has_unusable_copy = true;
        format!("cannot restore from its copy: {flaw}").into()
    }
}
