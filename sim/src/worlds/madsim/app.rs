//! Your application on a simulated cluster: your own code as clients, with your own checks.
//!
//! [`Simulation`] runs real nodes and the real client library, like any madsim run, with the faults that its seed
//! draws. Your code comes in two forms. *Programs* ([`Simulation::program`]) are processes on machines of their own,
//! which are killed and started again like nodes are. The *story* ([`Simulation::run`]) is never killed: it drives the
//! run and judges it at the end. Both see the cluster through [`Cluster`], and time, network and entropy through
//! madsim.
//!
//! ```no_run
//! use client::ReceiveMode;
//! use sim::app::{Simulation, each_seed};
//!
//! each_seed(0..100, |seed| {
//!     Simulation::from_seed(seed).run(|cluster| async move {
//!         let client = cluster.connect().await;
//!         let orders = client.queue("orders");
//!         orders.send("boots".into(), Default::default()).await.map_err(|e| e.to_string())?;
//!         cluster.repaired().await;
//!         let found = orders.receive(1, ReceiveMode::Take).await;
//!         match found {
//!             Ok(found) if found.len() == 1 => Ok(()),
//!             other => Err(format!("one order was sent, and {other:?} came")),
//!         }
//!     })
//! });
//! ```
//!
//! Whatever your code does must come from the seed: no system clock, no system entropy, no order of hash maps, no
//! threads. [`each_seed`] runs the first seed twice and compares, to detect nondeterminism.

use super::admin::Admin;
pub use super::cluster::Cluster;
use super::course::RunningCluster;
use super::faults::Faults;
use super::hosts::Subnet;
use super::service::{self, Service};
pub use super::service::{Host, ServiceError};
use super::shrinking;
pub use super::shrinking::each_seed;
use super::world::{SharedWorld, World, kind};
use super::{process, simulate, time_servers};
use crate::checkers::oracle::{Rule, Violation};
use crate::checkers::outcome::Outcome;
use crate::scenario::Scenario;
use crate::support::streams::Stream;
use crate::sweep;
pub use crate::sweep::{SEED_VARIABLE, find_failure};
use crate::trace::{Party, Trace};
use crate::worlds::real_nodes::pause::pause_us;
use ::madsim::runtime::{Handle, NodeHandle};
use core::fmt::Display;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Default time limit of the closure given to [`Simulation::run`], in simulated time from the end of the fault phase.
const TIME_LIMIT_DEFAULT: Duration = Duration::from_secs(120);
/// Shortest time between two kills of a user's program, in microseconds.
const KILL_GAP_US_MIN: u64 = 20_000;
/// Longest time before a killed program restarts, in microseconds.
const DOWN_US_MAX: u64 = 2_000_000;

type BoxedFuture = Pin<Box<dyn Future<Output = ()> + Send>>;
type Program = Arc<dyn Fn(Cluster) -> BoxedFuture + Send + Sync>;

/// A builder for one simulated run of a user's application against a cluster.
pub struct Simulation {
    scenario: Scenario,
    programs: Vec<(String, Program)>,
    service: Option<Service>,
    limit: Duration,
    pub(super) has_gateways: bool,
    pub(super) is_secured: bool,
}

impl Simulation {
    /// A cluster of 1 to 5 nodes whose network, disks, clocks and machines fail at random, as determined by the seed,
    /// for 3 to 20 simulated seconds; then everything is repaired.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        // A lowered limit of connections fits the scenario's own clients, and the application may have more.
        let scenario = Scenario::without_performance_model(seed).without_capacity_bounds();
        Self::of(scenario.without_bounds(&["CLIENT_CONNECTIONS_MAX"]))
    }

    /// A fault-free cluster of three nodes.
    #[must_use]
    pub fn calm(seed: u64) -> Self {
        let text = format!("seed = {seed}\nnodes = 3\nfaults_ms = 1\nhealing_ms = 20000\n");
        Self::of(Scenario::parse(&text).expect("the calm scenario is valid"))
    }

    /// A cluster of 1 to 5 hosts that each run `service`, which starts an embedded node with `posthaste::machine`. Their
    /// networks, clocks, processes and power fail for 8 simulated seconds. An error of `service` fails the run.
    #[must_use]
    pub fn service<F, R>(seed: u64, service: F) -> Self
    where
        F: Fn(Host) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), ServiceError>> + 'static,
    {
        Self::service_in(Scenario::for_service(seed), service)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn service_in<F, R>(scenario: Scenario, service: F) -> Self
    where
        F: Fn(Host) -> R + Send + Sync + 'static,
        R: Future<Output = Result<(), ServiceError>> + 'static,
    {
        Self { service: Some(Arc::new(move |host| Box::pin(service(host)))), ..Self::of(scenario) }
    }

    /// Begins a [`service`](Self::service) at the previous released feature level, and restarts each host with the
    /// newest during the faults. [`Host::is_upgraded`] lets the service choose its own types likewise.
    #[must_use]
    pub fn rolling_upgrade(mut self) -> Self {
        self.scenario.add_service_upgrades();
        self
    }

    /// Uses the nodes, network, disks and faults of a scenario, but not its clients.
    #[must_use]
    pub fn of(scenario: Scenario) -> Self {
        Self {
            scenario,
            programs: Vec::new(),
            service: None,
            limit: TIME_LIMIT_DEFAULT,
            has_gateways: false,
            is_secured: false,
        }
    }

    /// Whether a clock of this run goes wrong, or a time server that is not outvoted. A lease may then end earlier or later
    /// than it should.
    #[must_use]
    pub fn has_clock_faults(&self) -> bool {
        self.scenario.has_wrong_time()
    }

    /// Adds your program, on its own machine. During the fault phase its process is occasionally killed at an await and
    /// restarted, losing its memory. A program that returns runs again only at such a restart.
    #[must_use]
    pub fn program<F, R>(mut self, name: &str, program: F) -> Self
    where
        F: Fn(Cluster) -> R + Send + Sync + 'static,
        R: Future<Output = ()> + Send + 'static,
    {
        self.programs.push((name.to_owned(), Arc::new(move |it| Box::pin(program(it)))));
        self
    }

    /// Sets the time limit of the closure given to [`run`](Self::run), in simulated time from the end of
    /// the fault phase. The default is 120 s.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Runs until `story`, your test body, ends and the cluster has converged. The verdict is a failure if `story`
    /// returns an error, your code panics, or the cluster violates one of its own rules.
    ///
    /// # Panics
    /// Never: a panic inside the run becomes the verdict.
    #[must_use]
    pub fn run<F, R, E>(mut self, story: F) -> Outcome
    where
        F: FnOnce(Cluster) -> R + Send + 'static,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        if self.service.is_none() {
            return self.run_traced(sweep::trace_for_user_test(), story);
        }
        shrinking::run_service(self.scenario.clone(), |scenario, trace| {
            self.scenario = scenario;
            self.run_traced(trace, story)
        })
    }

    /// Like [`run`](Self::run), but writes to `trace`.
    ///
    /// # Panics
    /// As [`run`](Self::run).
    #[must_use]
    pub fn run_traced<F, R, E>(self, trace: Trace, story: F) -> Outcome
    where
        F: FnOnce(Cluster) -> R + Send + 'static,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        let seed = self.scenario.seed;
        let outcome = simulate(self.scenario.clone(), |_| self.run_phases(trace, story));
        outcome.unwrap_or_else(|message| Outcome::crashed(seed, message))
    }

    async fn run_phases<R, E: Display>(
        self,
        trace: Trace,
        story: impl FnOnce(Cluster) -> R,
    ) -> Outcome
    where
        R: Future<Output = Result<(), E>> + Send + 'static,
    {
        let Self { scenario, programs, service, limit, has_gateways, is_secured } = self;
        let shared = SharedWorld::new(scenario.clone(), trace);
        shared.lock().has_gateways = has_gateways;
        if is_secured {
            shared.lock().secret = Some([5; 32].into());
        }
        let cluster = Cluster::new(&shared);
        let nodes = match &service {
            Some(service) => service::start_all(&shared, &cluster, service),
            None => {
                super::client_beliefs::check_from_now_on(&shared);
                process::start_all(&shared)
            }
        };
        let admin = Admin::start(&shared);
        time_servers::start(&shared);
        let story_host = Subnet::Application.host(1, "story");
        let programs = UserPrograms::start(&cluster, programs);
        let program_hosts = programs.hosts.iter().map(|(_, host)| host);
        let hosts = [&story_host, &admin.host].into_iter().chain(program_hosts);
        let faults = Faults::new(&shared, nodes, hosts);
        let ending = Arc::new(OnceLock::new());
        let (running, end) = (story(cluster.clone()), Arc::clone(&ending));
        story_host.spawn(async move { end.set(running.await.map_err(|error| error.to_string())) });
        ::madsim::task::spawn(programs.kill_and_restart(scenario.clone()));

        let deadline_us = scenario.healed_us() + limit.as_micros() as u64;
        let on_repair = || cluster.is_repaired.store(true, Ordering::Relaxed);
        let obstacles = |world: &World| {
            // A service's nodes are observed only by its story.
            let mut found =
                if service.is_some() { Vec::new() } else { world.convergence_blockers(&[], true) };
            match ending.get().cloned() {
                None => found.insert(0, "the story has not come to its end".to_owned()),
                Some(end) => {
                    end.map_err(|it| Violation::new(Rule::Application, world.now_us(), it))?
                }
            }
            Ok(found)
        };
        let stage = RunningCluster { shared: shared.clone(), scenario, faults, admin };
        let result = stage.run_to_convergence(deadline_us, on_repair, obstacles).await;
        let outcome = shared.lock().outcome(result);
        shared.release();
        outcome
    }
}

/// The user's programs, each on its own simulated host.
struct UserPrograms {
    cluster: Cluster,
    hosts: Vec<(String, NodeHandle)>,
}

impl UserPrograms {
    fn start(cluster: &Cluster, programs: Vec<(String, Program)>) -> Self {
        let hosts = (2..).zip(programs).map(|(number, (name, program))| {
            let cluster = cluster.clone();
            let host =
                Subnet::Application.spawn_host(number, &name, move || program(cluster.clone()));
            (name, host)
        });
        Self { cluster: cluster.clone(), hosts: hosts.collect() }
    }

    /// Kills and restarts programs until the fault phase ends, then restarts any that are down.
    async fn kill_and_restart(self, scenario: Scenario) {
        let handle = Handle::current();
        let mut stream = Stream::new(scenario.seed, "programs");
        let gap_us_max = (scenario.healed_us() / 2).max(KILL_GAP_US_MIN);
        // For each program: the time of its next kill or restart, and whether it is running.
        let mut lives: Vec<(u64, bool)> = Vec::new();
        for _ in &self.hosts {
            lives.push((stream.skewed(KILL_GAP_US_MIN, gap_us_max), true));
        }
        while !self.cluster.is_repaired() {
            // A random pause, so that kills do not fall only on whole milliseconds.
            pause_us(stream.between(100, 2_000)).await;
            let now_us = self.cluster.shared.lock().now_us();
            for (number, (due_us, is_alive)) in lives.iter_mut().enumerate() {
                if *due_us > now_us || now_us >= scenario.healed_us() {
                    continue;
                }
                *is_alive = !*is_alive;
                let host = self.trace_kill_or_restart(number, *is_alive);
                if *is_alive {
                    handle.restart(host.id());
                    *due_us = now_us + stream.skewed(KILL_GAP_US_MIN, gap_us_max);
                } else {
                    handle.kill(host.id());
                    *due_us = now_us + stream.skewed(1_000, DOWN_US_MAX);
                }
            }
        }
        for (number, _) in lives.iter().enumerate().filter(|(_, (_, is_alive))| !is_alive) {
            handle.restart(self.trace_kill_or_restart(number, true).id());
        }
    }

    /// Traces a program's kill or restart, and returns its machine.
    fn trace_kill_or_restart(&self, number: usize, is_alive: bool) -> &NodeHandle {
        let (name, host) = &self.hosts[number];
        let mut world = self.cluster.shared.lock();
        world.hash_event(kind::OTHER, number as u64, [u64::from(is_alive), 0]);
        let what = if is_alive { "restarts" } else { "is killed" };
        world.trace_text(Party::Program(name.clone()), format_args!("{what}"));
        host
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::worlds::lockstep::time_servers::TimeServers;
    use engine::timekeeping::PACKET_BYTES;
    use madsim_tokio::net::UdpSocket;

    #[test]
    fn the_time_servers_that_the_nodes_are_given_answer() {
        let question = [0; PACKET_BYTES];
        let seed =
            (0..100).find(|seed| TimeServers::from_seed(*seed).answer(0, &question, 0).is_some());
        let simulation = Simulation::calm(seed.expect("half of all seeds have time servers"));
        let outcome = simulation.limit(Duration::from_secs(5)).run(async move |cluster| {
            cluster.repaired().await;
            let socket = UdpSocket::bind("0.0.0.0:0").await?;
            socket.send_to(time_servers::server_addresses(1).remove(0), &question).await?;
            socket.recv_from(&mut [0; PACKET_BYTES]).await.map(drop)
        });
        assert!(outcome.verdict.is_ok(), "{}", outcome.verdict);
    }
}
