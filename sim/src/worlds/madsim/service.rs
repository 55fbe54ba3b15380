//! Runs a user's service on the nodes' hosts. It starts its own embedded node, which finds the host's ports here.

mod wrong_time;

use super::cluster::Cluster;
use super::disk::MachineDisk;
use super::hosts::{Subnet, address, address_behind_proxy};
use super::machine::ProcessState;
use super::world::{MachineHandle, SharedWorld, World, kind};
use super::{tcp_faults, time_servers};
use crate::checkers::oracle::{Rule, excuses};
use crate::support::streams::Stream;
use crate::trace::{NodeEventKind, Party, story};
use crate::worlds::real_nodes::{lock, node_index};
use engine::ids::{LogIndex, Term};
use engine::replica::OpenError;
use engine::storage::StorageError;
use madsim::runtime::Handle;
use madsim::task::NodeId as HostId;
use madsim_tokio::sync::Semaphore;
use node::claims::DirectoryIdRegistry;
use node::{ClockPort, DiskPort, MachinePorts, NodeConfig, RunOptions};
use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::error::Error;
use std::iter::successors;
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

/// A service that has not returned this long after it was asked to stop is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// The error that ends a simulated service, and fails its run.
pub type ServiceError = Box<dyn Error + Send + Sync>;

pub(super) type Service =
    Arc<dyn Fn(Host) -> Pin<Box<dyn Future<Output = Result<(), ServiceError>>>> + Send + Sync>;
type Store = Arc<Mutex<Option<Box<dyn Any + Send>>>>;

thread_local! {
    /// Each run has a thread of its own.
    static PROCESSES: RefCell<BTreeMap<HostId, Weak<Process>>> = RefCell::default();
}

/// What one process of a simulated service knows of its host.
#[derive(Clone, Debug)]
pub struct Host(Arc<Process>);

#[derive(Debug)]
struct Process {
    cluster: Cluster,
    machine: MachineHandle,
    config: NodeConfig,
    seed: u64,
    /// The feature level, while the host runs an older release.
    old_level: Option<u16>,
    /// Has no permits, and is closed at the request to stop.
    stop: Semaphore,
    store: Store,
}

impl Host {
    /// The number of this host's node, from 1.
    #[must_use]
    pub fn number(&self) -> u64 {
        self.0.machine.node
    }

    /// The cluster, with the addresses of all nodes.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        &self.0.cluster
    }

    /// Random numbers that differ from process to process.
    #[must_use]
    pub fn stream(&self, name: &str) -> Stream {
        Stream::new(self.0.seed, name)
    }

    /// False if this process should run the older build of a rolling upgrade.
    #[must_use]
    pub fn is_upgraded(&self) -> bool {
        self.0.old_level.is_none()
    }

    /// Completes when the process is asked to stop, as by SIGTERM. It is killed three seconds later.
    pub async fn stop_requested(&self) {
        drop(self.0.stop.acquire().await);
    }
}

/// For the crate `embed`.
#[doc(hidden)]
impl Host {
    #[must_use]
    pub fn current() -> Option<Self> {
        Handle::try_current().ok()?;
        PROCESSES.with_borrow(|all| all.get(&madsim::plugin::node())?.upgrade().map(Self))
    }

    #[must_use]
    pub fn address_of(node: u64) -> String {
        address(node)
    }

    #[must_use]
    pub fn ports(
        &self,
    ) -> (NodeConfig, MachinePorts<impl DiskPort + use<>, impl ClockPort + use<>>, RunOptions) {
        let Process { machine, config, seed, .. } = &*self.0;
        let (disk, never) = (MachineDisk::new(machine.clone()), Box::pin(std::future::pending()));
        let mut ports =
            MachinePorts::new(disk, DirectoryIdRegistry::default(), machine.clone(), *seed, never);
        let (world, mut options) = (machine.shared.lock(), RunOptions::default());
        ports.window =
            (world.scenario.streams.window_bytes > 0).then(|| Arc::new(machine.clone()) as _);
        options.threads = self.stream("threads").pick(&[0, 0, 2]);
        options.time_servers = time_servers::server_addresses(world.time_servers.len());
        options.level_max = self.0.old_level.unwrap_or(options.level_max);
        (config.clone(), ports, options)
    }

    /// The store of the host's state machine, which outlives the process.
    pub fn store<T: Any + Clone + Send>(&self, create: impl FnOnce() -> T) -> T {
        let mut store = lock(&self.0.store);
        store
            .get_or_insert_with(|| Box::new(create()))
            .downcast_ref::<T>()
            .expect("it has one type")
            .clone()
    }

    #[must_use]
    pub fn is_traced(&self) -> bool {
        self.0.machine.shared.lock().trace.is_read()
    }

    /// Traces the command at an entry and offset, unless another node has applied it first.
    pub fn note_command(&self, place: (LogIndex, u32), term: Term, words: impl FnOnce() -> String) {
        let mut world = self.0.machine.shared.lock();
        if world.last_traced_command < Some(place) {
            world.last_traced_command = Some(place);
            world.trace_step(Party::World, || story::entry(place.0, term, &words()));
        }
    }

    /// Lets faults aim at the leader.
    pub fn note_leadership(&self, term: Term) {
        let mut world = self.0.machine.shared.lock();
        world.last_leader = world.last_leader.max(Some((term, self.number())));
        world.hash_event(kind::ROLE, self.number(), [term.0, 0]);
        drop(world);
        self.cluster().note(&format!("n{}", self.number()), &format!("leads in term {term}"));
    }
}

/// Starts the service on each node's host.
pub(super) fn start_all(shared: &SharedWorld, cluster: &Cluster, service: &Service) -> Vec<HostId> {
    let nodes = shared.lock().scenario.machines();
    let start = |node| {
        let (machine, store) = (MachineHandle { shared: shared.clone(), node }, Store::default());
        let (cluster, service) = (cluster.clone(), service.clone());
        let process = move || run(machine.clone(), cluster.clone(), store.clone(), service.clone());
        Subnet::Nodes.spawn_host(node, &format!("n{node}"), process).id()
    };
    let hosts = Vec::from_iter((1..=nodes).map(start));
    shared.lock().service_hosts.clone_from(&hosts);
    hosts
}

/// Whether the node could not open its directory on a full disk, where no node could. It is started again later.
fn is_for_lack_of_space(error: &(dyn Error + 'static), world: &World, node: u64) -> bool {
    let machine = &world.machines[node_index(node)];
    let open = successors(Some(error), |&it| it.source()).find_map(|it| it.downcast_ref());
    open.is_some_and(|it| {
        matches!(it, OpenError::Storage(StorageError::Disk(error)) if error.is_full)
            && excuses::check(world.now_us(), machine.id, it, &machine.disk, &world.scenario)
                .is_ok()
    })
}

async fn run(machine: MachineHandle, cluster: Cluster, store: Store, service: Service) {
    let (shared, node) = (machine.shared.clone(), machine.node);
    let (process, asked_to_stop) = {
        let world = &mut *shared.lock();
        let now_us = world.now_us();
        let (mut config, seed) =
            world.machines[node_index(node)].start_incarnation(&world.scenario, now_us);
        let life = world.machine(node).life;
        world.hash_event(kind::START, node, [life, seed]);
        world.trace_node_event(node, NodeEventKind::Starts, &format!("starts incarnation {life}"));
        if tcp_faults::needs_fault_proxies(&world.scenario) {
            config.listen = address_behind_proxy(node);
            madsim_tokio::spawn(tcp_faults::run_fault_proxy(machine.clone(), life));
        }
        let (old_level, stop) = (world.scenario.old_service_level(node, life), Semaphore::new(0));
        let process = Process { cluster, machine, config, seed, old_level, stop, store };
        (Arc::new(process), world.machine(node).shutdown())
    };
    PROCESSES.with_borrow_mut(|all| all.insert(madsim::plugin::node(), Arc::downgrade(&process)));
    let supervisor = async {
        asked_to_stop.await;
        process.stop.close();
        madsim_tokio::time::sleep(STOP_TIMEOUT).await;
    };
    let result = madsim_tokio::select! {
        biased;
        result = service(Host(process.clone())) => result,
        () = supervisor => Ok(()),
    };
    let mut world = shared.lock();
    world.trace_node_event(node, NodeEventKind::Refuses, &format!("exits: {result:?}"));
    world.machine(node).end_incarnation(ProcessState::Stopped);
    if let Err(error) = result
        && !is_for_lack_of_space(&*error, &world, node)
    {
        world.report_violation(
            Rule::Application,
            format!("the service on node {node} has failed: {error}"),
        );
    }
    drop(world);
    Handle::current().kill(madsim::plugin::node());
}
