//! The start command that all machines have: it reopens a volume, or asks the listed members what to do with it.

use super::checker::{Deployment, PodObserver};
use crate::checkers::oracle::Rule;
use crate::trace::NodeEventKind;
use crate::worlds::madsim::disk::MachineDisk;
use crate::worlds::madsim::hosts::{address, address_behind_proxy};
use crate::worlds::madsim::machine::ProcessState;
use crate::worlds::madsim::service::ServiceError;
use crate::worlds::madsim::tcp_faults;
use crate::worlds::madsim::volume::{Volume, Volumes};
use crate::worlds::madsim::world::{MachineHandle, kind};
use crate::worlds::real_nodes::{lock, node_index};
use engine::ids::NodeId;
use engine::state_machine::MachineName;
use engine::storage::{Identity, StorageError, Store};
use madsim::runtime::Handle;
use madsim_tokio::time::sleep;
use node::bootstrap::{
    Admission, ClusterSelector, FirstStart, InitialState, Plan, founder_identity,
};
use node::claims::{DirectoryIdRegistry, MetadataStore};
use node::security::Security;
use node::{NodeConfig, NodeError, Ports, RunOptions, Shutdown};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// madsim frees a port only once the tasks of its connections are dropped.
pub(in crate::worlds::madsim) const PORT_RELEASE_DELAY: Duration = Duration::from_millis(2);

/// Returns the process's configuration, seed and stop signal.
pub(in crate::worlds::madsim) fn begin_incarnation(
    port: &MachineHandle,
) -> (NodeConfig, u64, Shutdown) {
    let (world, machine) = (&mut *port.shared.lock(), port.node);
    let now_us = world.now_us();
    let (mut config, seed) =
        world.machines[node_index(machine)].start_incarnation(&world.scenario, now_us);
    let life = world.machine(machine).life;
    world.hash_event(kind::START, machine, [life, seed]);
    world.trace_node_event(machine, NodeEventKind::Starts, &format!("starts incarnation {life}"));
    if tcp_faults::needs_fault_proxies(&world.scenario) {
        config.listen = address_behind_proxy(machine);
        madsim_tokio::spawn(tcp_faults::run_fault_proxy(port.clone(), life));
    }
    (config, seed, Box::pin(world.machine(machine).shutdown()))
}

/// Runs one process.
pub(super) async fn run(deployment: Deployment, machine: u64) {
    let port = MachineHandle { shared: deployment.cluster.shared.clone(), node: machine };
    let (config, seed, shutdown) = begin_incarnation(&port);
    let result = start(&deployment, port.clone(), config, seed, shutdown).await;
    let mut world = port.shared.lock();
    world.trace_node_event(machine, NodeEventKind::Refuses, &format!("exits: {result:?}"));
    world.machine(machine).end_incarnation(ProcessState::Stopped);
    let is_rejected = matches!(
        result.as_ref().map_err(|it| it.downcast_ref()),
        Err(Some(NodeError::Forgetful { .. } | NodeError::OtherCluster { .. }))
    );
    if is_rejected && Volumes::lost_in_bootstrap(&world.volumes) > 1 {
        // Its directory was accepted by a volume that was lost, whose successor has met only a later one.
        lock(&deployment.checker).is_excused = true;
    } else if let Err(error) = result {
        world.report_violation(Rule::Recovery, format!("n{machine} has stopped: {error}"));
    }
    drop(world);
    Handle::current().kill(madsim::plugin::node());
}

async fn start(
    deployment: &Deployment,
    mut port: MachineHandle,
    mut config: NodeConfig,
    seed: u64,
    mut shutdown: Shutdown,
) -> Result<(), ServiceError> {
    let (shared, machine) = (port.shared.clone(), port.node);
    let metadata = shared.lock().volumes[node_index(machine)].attached.metadata.clone();
    if Store::read_identity(&mut port) == Err(StorageError::NoIdentity) {
        let identity = madsim_tokio::select! {
            biased;
            () = &mut shutdown => return Ok(()),
            identity = apply(deployment, machine, metadata.clone(), &config.listen) => identity?,
        };
        sleep(PORT_RELEASE_DELAY).await;
        match Store::format(&mut port, &identity) {
            Err(StorageError::Disk(error)) if error.is_full => return Ok(()),
            formatted => formatted?,
        }
    }
    config.identity = Store::read_identity(&mut port)?;
    let identity = &config.identity;
    lock(&deployment.checker).on_start(&mut shared.lock(), machine, identity);
    let mut options = RunOptions::default();
    options.security =
        shared.lock().secret.as_ref().map(|it| Security::new(it, identity, false)).transpose()?;
    let ports = Ports {
        disk: MachineDisk::new(port.clone()),
        claims: DirectoryIdRegistry::open_in(metadata, identity)?,
        clock: port,
        seed,
        shutdown,
        window: None,
        observer: Some(Box::new(PodObserver {
            deployment: deployment.clone(),
            machine,
            node: identity.node,
            cluster: identity.cluster,
        })),
    };
    Ok(Box::pin(node::run_with(config, ports, options)).await?)
}

/// Waits for an identity. A spare machine first waits for the moment at which the member list grows.
async fn apply(
    deployment: &Deployment,
    machine: u64,
    metadata: MetadataStore,
    listen: &str,
) -> Result<Identity, ServiceError> {
    let Deployment { cluster, checker } = deployment;
    if machine > lock(checker).listed {
        after_bootstrap(deployment, "growth").await;
        lock(checker).listed = cluster.addresses().len() as u64;
    }
    let members = (1..=lock(checker).listed).map(|it| (NodeId(it), address(it))).collect();
    let founder = founder_identity("orders", NodeId(machine), members)?;
    let selector = ClusterSelector::NamedLike(founder.cluster);
    let plan = Plan::new(founder, selector, MachineName::Queues, InitialState::Empty);
    let first_start =
        FirstStart::new(plan, metadata)?.with_secrets(cluster.shared.lock().secret.as_slice())?;
    match first_start.listen(Some(listen), cluster.options(), || None).await?.await? {
        Admission::Member(identity) => Ok(identity),
        Admission::Restore => Err("it has nothing to restore".into()),
    }
}

/// Waits for a random moment at which the cluster exists.
async fn after_bootstrap(Deployment { cluster, .. }: &Deployment, stream: &str) {
    let at = Duration::from_millis(cluster.stream(stream).between(0, 10_000));
    while cluster.elapsed() < at || !Volumes::is_bootstrapped(&cluster.shared.lock().volumes) {
        sleep(POLL_INTERVAL).await;
    }
}

/// An empty node on another host, which was given the address of the first machine by mistake.
pub(super) async fn run_duplicate(deployment: Deployment) {
    after_bootstrap(&deployment, "duplicate's start").await;
    let result = apply(&deployment, 1, Volume::new((0, 0)).metadata, "0.0.0.0:7400").await;
    let what =
        format!("a node that is not at the address of n1 has ended its first start: {result:?}");
    deployment.cluster.shared.lock().report_violation(Rule::Membership, what);
}
