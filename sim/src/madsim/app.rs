//! Your application on a simulated cluster: your own code as clients, with your own checks.
//!
//! [`Simulation`] runs real nodes and the real client library, as the rest of this world does, with the
//! faults that its seed draws. Your code comes in two forms. *Programs* ([`Simulation::program`]) are
//! processes on machines of their own, which are killed and started again like nodes are. The *story*
//! ([`Simulation::run`]) is never killed: it drives the run and judges it at the end. Both see the
//! cluster through [`Cluster`], and time, network and entropy through madsim.
//!
//! ```no_run
//! use client::{Client, NewMessage, ReceiveOptions};
//! use sim::app::{Simulation, each_seed};
//!
//! each_seed(0..100, |seed| {
//!     Simulation::from_seed(seed).run(|cluster| async move {
//!         let client = cluster.connect().await;
//!         client.send(NewMessage::to("orders").body("boots")).await.map_err(|e| e.to_string())?;
//!         cluster.repaired().await;
//!         let found = client.receive("orders", ReceiveOptions::default()).await;
//!         match found {
//!             Ok(found) if found.len() == 1 => Ok(()),
//!             other => Err(format!("one order was sent, and {other:?} came")),
//!         }
//!     })
//! });
//! ```
//!
//! Whatever your code does must come from the seed: no system clock, no system entropy, no order of
//! hash maps, no threads. [`each_seed`] runs the first seed twice and compares, so that a slip is noticed.

use super::admin::Admin;
use super::cluster::{POLL_INTERVAL_US, TEARDOWN_DELAY, build_node, run_faults, wait_until};
use super::faults::Faults;
use super::machine::address;
use super::world::{Shared, kind};
use super::{network, pause::pause_us};
use crate::lockstep::clock::EPOCH_US;
use crate::oracle::progress::stuck;
use crate::oracle::{Rule, Violation};
use crate::outcome::Outcome;
use crate::scenario::Scenario;
use crate::streams::Stream;
use crate::sweep;
pub use crate::sweep::{SEED_VARIABLE, each_seed, find_failure};
use crate::trace::{Party, Trace};
use ::madsim::runtime::{Handle, NodeHandle, Runtime};
use ::madsim::task::NodeId as Host;
use client::{Client, Options};
use core::fmt::Display;
use madsim_tokio::time::{Instant, sleep};
use std::future::Future;
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Default time limit of a story, in simulated time from the repair.
const STORY_LIMIT: Duration = Duration::from_secs(120);
/// Shortest time between two deaths of a program, microseconds.
const KILL_GAP_US_MIN: u64 = 20_000;
/// Longest time before a killed program restarts, in microseconds.
const DOWN_US_MAX: u64 = 2_000_000;

type Running = Pin<Box<dyn Future<Output = ()> + Send>>;
type Program = Arc<dyn Fn(Cluster) -> Running + Send + Sync>;

/// A run of an application, before it begins.
pub struct Simulation {
    scenario: Scenario,
    programs: Vec<(String, Program)>,
    limit: Duration,
}

impl Simulation {
    /// A cluster of 1 to 5 nodes whose network, disks, clocks and machines fail as the seed draws it, for
    /// 3 to 20 simulated seconds; then everything is repaired.
    #[must_use]
    pub fn from_seed(seed: u64) -> Self {
        Self::of(Scenario::from_seed(seed))
    }

    /// Three nodes, and nothing ever fails.
    #[must_use]
    pub fn calm(seed: u64) -> Self {
        let text = format!("seed = {seed}\nnodes = 3\nfaults_ms = 1\nhealing_ms = 20000\n");
        Self::of(Scenario::parse(&text).expect("the calm scenario is valid"))
    }

    /// Uses the nodes, network, disks and faults of a scenario, but not its clients.
    #[must_use]
    pub fn of(scenario: Scenario) -> Self {
        Self { scenario, programs: Vec::new(), limit: STORY_LIMIT }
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

    /// Sets the story's time limit, in simulated time from the repair. The default is 120 s.
    #[must_use]
    pub fn limit(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// Runs until the story ends and the cluster has converged. The verdict is a failure if the story returns an error,
    /// your code panics, or the cluster violates one of its own rules.
    ///
    /// # Panics
    /// Never: a panic inside the run becomes the verdict.
    #[must_use]
    pub fn run<F, R, E>(self, story: F) -> Outcome
    where
        F: FnOnce(Cluster) -> R + Send + 'static,
        R: Future<Output = Result<(), E>> + Send + 'static,
        E: Display,
    {
        self.run_traced(sweep::users_trace(), story)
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
        let config = ::madsim::Config { net: network(&self.scenario), ..Default::default() };
        // A thread of its own: madsim seeds the hash maps of a thread once, at its first runtime.
        let run = std::thread::spawn(move || {
            sweep::guarded(|| {
                let runtime = Runtime::with_seed_and_config(seed, config);
                let story = |cluster| {
                    let ending = story(cluster);
                    async { ending.await.map_err(|error| error.to_string()) }
                };
                runtime.block_on(self.course(trace, story))
            })
        });
        let crashed = |message| Outcome::crashed(seed, message);
        match run.join() {
            Ok(Ok(outcome)) => outcome,
            Ok(Err(message)) => crashed(message),
            Err(_) => crashed(
                "the thread of a run ended without a word: no result and no panic message"
                    .to_owned(),
            ),
        }
    }

    async fn course<F, R>(self, trace: Trace, story: F) -> Outcome
    where
        F: FnOnce(Cluster) -> R,
        R: Future<Output = Result<(), String>> + Send + 'static,
    {
        let Self { scenario, programs, limit } = self;
        let shared = Shared::new(scenario.clone(), trace);
        let nodes = (1..=scenario.machines()).map(|node| build_node(&shared, node)).collect();
        let cluster = Cluster::new(&shared);
        let admin = Admin::start(&shared);
        let stage = Handle::current().create_node().name("story").ip(ip(0)).build();
        let programs = Programs::start(&cluster, programs);
        let hosts = [stage.id(), admin.host()].into_iter().chain(programs.hosts()).collect();
        let mut faults = Faults::new(&shared, nodes, hosts);
        let ending = StoryResult::default();
        let end = ending.clone();
        let running = story(cluster.clone());
        drop(stage.spawn(async move { end.put(running.await) }));
        let ended = Arc::clone(&cluster.is_repaired);
        drop(::madsim::task::spawn(programs.live(scenario.clone(), ended)));

        let mut result = run_faults(&shared, &mut faults, &scenario).await;
        if result.is_ok() {
            faults.repair();
            admin.stop();
            cluster.is_repaired.store(true, Ordering::Relaxed);
            let until_us = scenario.healed_us() + limit.as_micros() as u64;
            result = converge(&shared, &mut faults, (&ending, until_us, &admin)).await;
        }
        faults.end();
        sleep(TEARDOWN_DELAY).await;
        let world = shared.lock();
        world.outcome(result)
    }
}

/// The story's result, once it has ended.
#[derive(Clone, Default)]
struct StoryResult(Arc<Mutex<Option<Result<(), String>>>>);

impl StoryResult {
    fn put(&self, result: Result<(), String>) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(result);
    }

    fn take(&self) -> Option<Result<(), String>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}

/// After the repair: waits until the story ends and all nodes reach the same state.
async fn converge(
    shared: &Shared,
    faults: &mut Faults,
    (ending, until_us, admin): (&StoryResult, u64, &Admin),
) -> Result<(), Violation> {
    let mut has_ended = false;
    loop {
        let now_us = shared.lock().now_us();
        wait_until(shared, now_us + POLL_INTERVAL_US).await?;
        match ending.take() {
            Some(Ok(())) => has_ended = true,
            Some(Err(what)) => {
                return Err(Violation::new(Rule::Application, shared.lock().now_us(), what));
            }
            None => {}
        }
        faults.restart_failed_or_outdated();
        let (now_us, healed_us, mut found) = {
            let world = shared.lock();
            (world.now_us(), world.scenario.healed_us(), world.obstacles(&[], true))
        };
        if admin.is_busy() {
            found.push("the operator waits for an answer".to_owned());
        }
        if !has_ended {
            found.insert(0, "the story has not come to its end".to_owned());
        }
        if found.is_empty() {
            return Ok(());
        }
        if now_us >= until_us {
            return Err(stuck(now_us, healed_us, &found));
        }
    }
}

/// The address of the story's machine (0) and of those of the programs.
fn ip(number: usize) -> IpAddr {
    let last = u8::try_from(number + 1).expect("programs are few");
    IpAddr::V4(Ipv4Addr::new(10, 0, 3, last))
}

/// Your code's handle on the simulated cluster. Clones share their state.
#[derive(Clone, Debug)]
pub struct Cluster {
    shared: Shared,
    origin: Instant,
    clients: Arc<AtomicU64>,
    is_repaired: Arc<AtomicBool>,
}

impl Cluster {
    fn new(shared: &Shared) -> Self {
        Self {
            shared: shared.clone(),
            origin: Instant::now(),
            clients: Arc::default(),
            is_repaired: Arc::default(),
        }
    }

    /// The seed of the run.
    #[must_use]
    pub fn seed(&self) -> u64 {
        self.shared.lock().scenario.seed
    }

    /// The nodes' addresses, for [`Client::connect`].
    #[must_use]
    pub fn addresses(&self) -> Vec<String> {
        let machines = self.shared.lock().scenario.machines();
        (1..=machines).map(address).collect()
    }

    /// Client options that use the run's entropy and clock. Each call returns a different seed.
    #[must_use]
    pub fn options(&self) -> Options {
        let number = self.clients.fetch_add(1, Ordering::Relaxed);
        let origin = self.origin;
        Options {
            timeout: Duration::from_secs(2),
            seed: Some(Stream::of(self.seed(), "application's client", number).next_u64()),
            now_millis: Arc::new(move || {
                let elapsed_us = u64::try_from(origin.elapsed().as_micros());
                (EPOCH_US + elapsed_us.expect("runs are short")) / 1_000
            }),
            ..Options::default()
        }
    }

    /// Connects with [`options`](Self::options), however long it takes.
    pub async fn connect(&self) -> Client {
        loop {
            if let Ok(client) = Client::connect(&self.addresses(), self.options()).await {
                return client;
            }
        }
    }

    /// Random decisions of your own, the same in every run of the seed.
    #[must_use]
    pub fn stream(&self, name: &str) -> Stream {
        Stream::new(self.seed(), &format!("application's {name}"))
    }

    /// Simulated time since the run began.
    #[must_use]
    pub fn elapsed(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Whether the faults are over.
    #[must_use]
    pub fn is_repaired(&self) -> bool {
        self.is_repaired.load(Ordering::Relaxed)
    }

    /// Waits until the faults are over and everything is repaired.
    pub async fn repaired(&self) {
        while !self.is_repaired() {
            pause_us(POLL_INTERVAL_US).await;
        }
    }

    /// Writes a line of yours into the readable trace.
    pub fn note(&self, who: &str, what: &str) {
        self.shared.lock().tell(Party::Program(who.to_owned()), format_args!("{what}"));
    }
}

/// The programs on their machines.
struct Programs {
    cluster: Cluster,
    hosts: Vec<(String, NodeHandle)>,
}

impl Programs {
    fn start(cluster: &Cluster, programs: Vec<(String, Program)>) -> Self {
        let handle = Handle::current();
        let build = |(number, (name, program)): (usize, (String, Program))| {
            let it = cluster.clone();
            let builder = handle.create_node().name(name.clone()).ip(ip(number + 1));
            (name, builder.init(move || program(it.clone())).build())
        };
        let hosts = programs.into_iter().enumerate().map(build).collect();
        Self { cluster: cluster.clone(), hosts }
    }

    fn hosts(&self) -> Vec<Host> {
        self.hosts.iter().map(|(_, host)| host.id()).collect()
    }

    /// Kills and restarts programs until the repair, then restarts any that are down.
    async fn live(self, scenario: Scenario, is_repaired: Arc<AtomicBool>) {
        let handle = Handle::current();
        let mut stream = Stream::new(scenario.seed, "programs");
        let gap_us_max = (scenario.healed_us() / 2).max(KILL_GAP_US_MIN);
        // For each program: the time of its next kill or restart, and whether it is running.
        let mut lives: Vec<(u64, bool)> = Vec::new();
        for _ in &self.hosts {
            lives.push((stream.skewed(KILL_GAP_US_MIN, gap_us_max), true));
        }
        while !is_repaired.load(Ordering::Relaxed) {
            // A random pause, so that kills do not fall only on whole milliseconds.
            pause_us(stream.between(100, 2_000)).await;
            let now_us = self.cluster.shared.lock().now_us();
            for (number, (due_us, is_alive)) in lives.iter_mut().enumerate() {
                if *due_us > now_us || now_us >= scenario.healed_us() {
                    continue;
                }
                *is_alive = !*is_alive;
                let host = self.tell(number, *is_alive);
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
            handle.restart(self.tell(number, true).id());
        }
    }

    /// Traces a program's kill or restart, and returns its machine.
    fn tell(&self, number: usize, is_alive: bool) -> &NodeHandle {
        let (name, host) = &self.hosts[number];
        let mut world = self.cluster.shared.lock();
        world.event(kind::OTHER, number as u64, [u64::from(is_alive), 0]);
        let what = if is_alive { "starts again" } else { "is killed" };
        world.tell(Party::Program(name.clone()), format_args!("{what}"));
        host
    }
}
