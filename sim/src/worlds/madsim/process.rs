//! A node's process: the real `node::run_with` with a simulated machine's disk and clocks, and its gateway if it has
//! one.
//!
//! Starts each incarnation, and checks that a process exits only for an allowed reason. Next: `faults`, which kills and
//! restarts it.

use super::disk::MachineDisk;
use super::flow_control::BandwidthLimit;
use super::hosts::{Subnet, address_behind_proxy, http_address, metrics_address};
use super::machine::ProcessState;
use super::watcher::NodeObserver;
use super::world::{MachineHandle, SharedWorld, World, kind};
use super::{tcp_faults, time_servers};
use crate::checkers::oracle::excuses::{self, AcceptedDownReason};
use crate::checkers::oracle::{Rule, Violation};
use crate::support::streams::Stream;
use crate::trace::NodeEventKind;
use crate::worlds::real_nodes::node_index;
use engine::ids::NodeId;
use madsim::runtime::Handle;
use madsim::task::{NodeId as Host, spawn_local};
use madsim_tokio::net::TcpListener;
use node::claims::DirectoryIdRegistry;
use node::security::Security;
use node::{ClockPort, NodeError, Ports, RunOptions, WallClockReading};
use rand::RngExt;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Where clients reach a cluster that is behind a proxy.
const PUBLIC_URL: &str = "https://mq.example.test/mq";

/// Starts all nodes, and returns their hosts in the order of their numbers.
pub(super) fn start_all(shared: &SharedWorld) -> Vec<Host> {
    let machines = shared.lock().scenario.machines();
    let start = |node| {
        let shared = shared.clone();
        Subnet::Nodes
            .spawn_host(node, &format!("n{node}"), move || run_node(shared.clone(), node))
            .id()
    };
    (1..=machines).map(start).collect()
}

/// Runs a node's process from its start until it ends.
async fn run_node(shared: SharedWorld, node: u64) {
    let (config, mut ports, options, relay) = {
        let world = &mut *shared.lock();
        let port = MachineHandle { shared: shared.clone(), node };
        let now_us = world.now_us();
        let (mut config, seed) =
            world.machines[node_index(node)].start_incarnation(&world.scenario, now_us);
        let life = world.machine(node).life;
        let mut options = RunOptions::default();
        options.level_max = world.scenario.level(NodeId(node), life);
        options.threads =
            Stream::decision(world.scenario.seed, "edges", [node, life]).rng().random_range(0..=2);
        options.time_servers = time_servers::server_addresses(world.time_servers.len());
        options.security = world.secret.as_ref().map(|secret| {
            Security::new(secret, &config.identity, false).expect("deriving keys needs no entropy")
        });
        world.hash_event(kind::START, node, [life, seed]);
        world.trace_node_event(node, NodeEventKind::Starts, &format!("starts incarnation {life}"));
        let ports = Ports {
            disk: MachineDisk::new(port.clone()),
            claims: DirectoryIdRegistry::default(),
            clock: port.clone(),
            seed,
            shutdown: Box::pin(world.machine(node).shutdown()),
            window: (world.scenario.streams.window_bytes > 0)
                .then(|| Arc::new(port.clone()) as Arc<_>),
            observer: Some(Box::new(NodeObserver::new(&shared, NodeId(node), life)) as Box<_>),
        };
        let relay = tcp_faults::needs_fault_proxies(&world.scenario).then(|| {
            config.listen = address_behind_proxy(node);
            tcp_faults::run_fault_proxy(port, life)
        });
        (config, ports, options, relay)
    };
    let relay = relay.map(madsim_tokio::spawn);
    let has_gateway = shared.lock().has_gateways;
    if has_gateway {
        let mut config = ::gateway::Config::new(config.identity.clone(), options.security.clone());
        config.has_encrypted_disks = true;
        config.threads = shared.lock().scenario.gateway_edges();
        ports.window.get_or_insert_with(|| Arc::new(BandwidthLimit));
        ports = start_gateway(MachineHandle { shared: shared.clone(), node }, config)
            .await
            .attach(ports);
    }
    let result = node::run_with(config, ports, options).await;
    relay.inspect(|relay| relay.abort());
    let mut world = shared.lock();
    world.trace_node_event(node, NodeEventKind::Refuses, &format!("exits: {result:?}"));
    world.hash_event(kind::STOP, node, [3, 0]);
    let result = check_exit(&mut world, node, result);
    world.record_if_violation(result);
    drop(world);
    if has_gateway {
        // Kill the host so that connections are refused; madsim would otherwise keep the HTTP port bound.
        Handle::current().kill(madsim::plugin::node());
    }
}

/// Starts the gateway of a node's process.
async fn start_gateway(
    port: MachineHandle,
    mut config: ::gateway::Config,
) -> ::gateway::GatewayHandle {
    let (is_tour, has_proxy) = {
        let scenario = &port.shared.lock().scenario;
        (scenario.runs(crate::scenario::WorkloadKind::Tour), scenario.is_tour_behind_proxy())
    };
    if has_proxy {
        config.public_url = Some(PUBLIC_URL.parse().expect("it is a URL"));
        config.trusted_proxies = vec!["10.0.0.0/16".parse().expect("it is a network")];
    }
    let metrics = if is_tour { Some(start_metrics(port.node, &config).await) } else { None };
    let listener = TcpListener::bind(http_address(port.node)).await;
    let listener = listener.expect("the address is this machine's own");
    let seed = {
        let mut world = port.shared.lock();
        let life = world.machine(port.node).life;
        Stream::decision(world.scenario.seed, "gateway", [port.node, life]).rng().random()
    };
    let wall_millis = Arc::new(move || port.clone().wall().time.as_millis());
    let (service, attachment) = ::gateway::prepare(config);
    spawn_local(service.run(::gateway::Ports::new(listener, seed, wall_millis)));
    metrics.into_iter().fold(attachment, ::gateway::GatewayHandle::with_observer)
}

async fn start_metrics(node: u64, config: &::gateway::Config) -> Box<dyn node::Observer> {
    let listener = TcpListener::bind(metrics_address(node)).await;
    let security = Arc::new(config.security.clone().map_or_else(OnceLock::new, OnceLock::from));
    let (endpoint, observer) =
        ::gateway::metrics::Endpoint::new(security, config.lifecycle.clone());
    spawn_local(endpoint.run(listener.expect("the address is this machine's own")));
    observer
}

/// Handles a process that exited by itself, which is allowed only on request or after a disk fault.
fn check_exit(
    world: &mut World,
    node: u64,
    result: Result<(), NodeError>,
) -> Result<(), Violation> {
    let now_us = world.now_us();
    let machine = &mut world.machines[node_index(node)];
    let violation = |what: String| Err(Violation::new(Rule::Recovery, now_us, what));
    match result {
        Err(NodeError::Disk { reason } | NodeError::Halted { reason })
            if machine.has_broken_disk || machine.is_struck =>
        {
            // The same failure twice means that restarts do not help: the node must be replaced.
            let stopped_before = machine.last_failure.as_ref() == Some(&reason);
            engine::probes::Probe("a real node on a faulty disk stops twice for the same reason")
                .hit_if(stopped_before);
            machine.last_failure = Some(reason.clone());
            machine.end_incarnation(match stopped_before {
                true => ProcessState::Refuses(AcceptedDownReason::StopsAgain),
                false => ProcessState::DiskFailed(reason),
            });
            Ok(())
        }
        Err(NodeError::Open(error)) => {
            let excuse =
                excuses::check(now_us, machine.id, &error, &machine.disk, &world.scenario)?;
            machine.end_incarnation(ProcessState::Refuses(excuse));
            Ok(())
        }
        Err(error) => violation(format!("node {node} stopped, and its disk is sound: {error}")),
        Ok(()) if machine.is_stopping() => {
            machine.end_incarnation(ProcessState::Stopped);
            Ok(())
        }
        Ok(()) => violation(format!("node {node} stopped, and nobody asked it to")),
    }
}

impl ClockPort for MachineHandle {
    fn wall(&mut self) -> WallClockReading {
        let mut world = self.shared.lock();
        let now_us = world.now_us();
        let now = world.machine(self.node).clock.now(now_us);
        WallClockReading { time: now.wall, error: now.wall_error }
    }

    fn steady(&mut self) -> Option<Duration> {
        let mut world = self.shared.lock();
        let now_us = world.now_us();
        Some(Duration::from_micros(world.machine(self.node).clock.steady_time_at(now_us).0))
    }
}
