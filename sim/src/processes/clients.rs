//! The clients: the real client library, driven by the scenario's workload in real time.
//!
//! Their requests follow from the seed and the replies; the timing depends on the machine. An [`Actor`] keeps as many
//! operations in flight as its window allows, or plays the tape. The [`Probe`] starts after the repair, checks that the
//! cluster serves it, and drains all queues. The history is recorded by `tap`.

use crate::scenario::tape::{Operation, Place};
use crate::scenario::{Scenario, Workload};
use crate::streams::Stream;
use crate::workload::{Ask, Generator, Intent, body_of, mint};
use client::{CallError, Client, Delivery, Handle, NewMessage, Options, ReadFrom, ReceiveOptions};
use engine::hlc::Hlc;
use engine::ids::{ClusterId, LeaseToken};
use engine::queue::{Command, Delivered, Held, Query, ReceiveMode, Reply};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

/// Shortest mean pause between operations of all clients together, microseconds: nodes, clients and the
/// proxy share the machine.
const PAUSE_US_MIN: u64 = 3_000;
/// The queue of the probe, which no other client uses.
const PROBE_QUEUE: &str = "probe";
/// Retry and polling interval of the probe.
const PROBE_PAUSE: Duration = Duration::from_millis(50);
/// Most messages that the probe takes at once.
const PROBE_RECEIVE_MAX: usize = 100;

/// The connection settings and call counter of one client.
#[derive(Clone, Debug)]
struct Caller {
    client: u64,
    cluster: ClusterId,
    /// This client's proxy address for each node.
    addresses: Vec<String>,
    is_asking: Arc<AtomicBool>,
    unanswered: Arc<AtomicUsize>,
}

impl Caller {
    fn new(client: u64, cluster: ClusterId, addresses: Vec<String>) -> Self {
        let is_asking = Arc::new(AtomicBool::new(true));
        Self { client, cluster, addresses, is_asking, unanswered: Arc::default() }
    }

    fn is_asking(&self) -> bool {
        self.is_asking.load(Ordering::Relaxed)
    }

    /// Retries until it is connected; `None` if the client is stopped first.
    async fn connect(&self, workload: &Workload, seeds: &mut Stream) -> Option<Client> {
        loop {
            let options = Options {
                timeout: Duration::from_millis(2 * workload.request_timeout_ms),
                window: workload.window,
                seed: Some(seeds.next_u64()),
                cluster: Some(self.cluster),
                ..Options::default()
            };
            match Client::connect(&self.addresses, options).await {
                Ok(client) => return Some(client),
                Err(_) if self.is_asking() => {}
                Err(_) => return None,
            }
        }
    }
}

/// Runs a command and rebuilds as much of its reply as the workload uses; lengths are 0.
async fn command(client: &Client, command: Command, wait: Duration) -> Result<Reply, CallError> {
    let handles = |held: Vec<Held>| held.into_iter().map(Handle).collect::<Vec<Handle>>();
    match command {
        Command::Send { messages } => {
            let messages: Vec<NewMessage> = messages.into_iter().map(Into::into).collect();
            client.send_many(messages).await.map(Reply::SentMany)
        }
        Command::Receive { queue, max, mode } => {
            let max = usize::try_from(max).expect("receives are bounded");
            client.receive(&queue, ReceiveOptions { max, mode, wait }).await.map(received)
        }
        Command::Acknowledge { queue, held } => {
            client.ack(&queue, &handles(held)).await.map(Reply::Settled)
        }
        Command::Nack { queue, held, delay_millis } => {
            let delay = Duration::from_millis(delay_millis);
            client.nack(&queue, &handles(held), delay).await.map(Reply::Settled)
        }
        Command::Extend { queue, held, lease_millis } => {
            let lease = Duration::from_millis(lease_millis);
            client.extend(&queue, &handles(held), lease).await.map(Reply::Settled)
        }
        Command::Delete { queue, ids } => client.delete(&queue, &ids).await.map(Reply::Deleted),
        Command::Purge { queue } => client.purge(&queue).await.map(Reply::Purged),
        Command::Configure { queue, retention } => {
            client.configure(&queue, retention).await.map(|()| Reply::Configured)
        }
    }
}

fn received(deliveries: Vec<Delivery>) -> Reply {
    let first = deliveries.first();
    let token = first.map_or(LeaseToken::ZERO, |delivery| delivery.handle.0.token);
    let until = first.map_or(Hlc::ZERO, |delivery| delivery.leased_until);
    let deliveries = deliveries.into_iter().map(|delivery| Delivered {
        position: delivery.handle.0.position,
        len: 0,
        attempt: delivery.attempt,
    });
    Reply::Received { token, until, deliveries: deliveries.collect() }
}

/// Reads; the answer is of interest to `tap` only.
async fn query(client: &Client, from: ReadFrom, query: Query) -> Result<(), CallError> {
    let reader = client.reader(from);
    match query {
        Query::Get { queue, id } => reader.get(&queue, id).await.map(drop),
        Query::Browse { queue, after, max } => {
            let max = usize::try_from(max).expect("browses are bounded");
            reader.browse(&queue, after, max).await.map(drop)
        }
        Query::List { .. } | Query::Available { .. } => reader.list().await.map(drop),
    }
}

/// A client of the scenario's workload.
#[derive(Debug)]
pub(super) struct Actor(Caller);

impl Actor {
    /// Starts a client that reaches the nodes at `addresses`. Tape times count from `began`.
    pub(super) fn start(
        scenario: &Scenario,
        client: u64,
        cluster: ClusterId,
        addresses: Vec<String>,
        began: Instant,
    ) -> Self {
        let caller = Caller::new(client, cluster, addresses);
        if let Some(tape) = &scenario.tape {
            let own = tape.operations.iter().filter(|operation| operation.client == client);
            let own: Vec<Operation> = own.cloned().collect();
            caller.unanswered.store(own.len(), Ordering::Relaxed);
            drop(tokio::spawn(play(caller.clone(), scenario.clone(), own, began)));
        } else {
            drop(tokio::spawn(act(caller.clone(), scenario.clone())));
        }
        Self(caller)
    }

    pub(super) fn client(&self) -> u64 {
        self.0.client
    }

    /// Calls that have not ended.
    pub(super) fn unanswered(&self) -> usize {
        self.0.unanswered.load(Ordering::Relaxed)
    }

    /// Stops making new calls.
    pub(super) fn stop(&self) {
        self.0.is_asking.store(false, Ordering::Relaxed);
    }
}

async fn act(caller: Caller, scenario: Scenario) {
    let mut workload = scenario.workload.clone();
    workload.pause_us = workload.pause_us.max(PAUSE_US_MIN * workload.clients);
    let mut seeds = Stream::of(scenario.seed, "client library", caller.client);
    let mut reads = Stream::of(scenario.seed, "reads", caller.client);
    let generator = Generator::new(scenario.seed, caller.client, &workload);
    let generator = Arc::new(Mutex::new(generator));
    let draw = || generator.lock().expect("the lock is not poisoned");
    let mut connection = None;
    loop {
        let pause_us = draw().draw_pause_us();
        sleep(Duration::from_micros(pause_us)).await;
        if !caller.is_asking() {
            return;
        }
        if draw().draw_churn().is_some() {
            connection = None;
        }
        let client = match &connection {
            Some(client) => Client::clone(client),
            None => {
                let Some(client) = caller.connect(&workload, &mut seeds).await else { return };
                connection.insert(client).clone()
            }
        };
        if caller.unanswered.load(Ordering::Relaxed) < 2 * workload.window {
            let intent = draw().draw_intent();
            let from = if reads.chance(workload.read_stale_ppm) {
                ReadFrom::Stale
            } else if reads.chance(workload.read_here_ppm) {
                ReadFrom::Anywhere
            } else {
                ReadFrom::Leader
            };
            let (unanswered, generator) = (Arc::clone(&caller.unanswered), Arc::clone(&generator));
            unanswered.fetch_add(1, Ordering::Relaxed);
            drop(tokio::spawn(async move {
                ask(&client, &generator, intent, from).await;
                unanswered.fetch_sub(1, Ordering::Relaxed);
            }));
        }
    }
}

/// Plays each operation of the tape at its time, even after `stop`: a short fault phase may end before a real cluster
/// has a leader.
async fn play(caller: Caller, scenario: Scenario, operations: Vec<Operation>, began: Instant) {
    let mut seeds = Stream::of(scenario.seed, "client library", caller.client);
    let generator = Generator::new(scenario.seed, caller.client, &scenario.workload);
    let generator = Arc::new(Mutex::new(generator));
    let (mut connection, mut calls) = (None, JoinSet::new());
    for Operation { at_us, ask: asked, place, .. } in operations {
        sleep_until(began + Duration::from_micros(at_us)).await;
        match asked {
            Ask::Leave | Ask::Resume => connection = None,
            // Wait for pending receives: a client can settle only leases that it knows of.
            Ask::Acknowledge { .. } | Ask::Nack { .. } | Ask::Extend { .. } => {
                while calls.join_next().await.is_some() {}
            }
            _ => {}
        }
        let intent = generator.lock().expect("the lock is not poisoned").intent(&asked);
        let Some(intent) = intent else {
            caller.unanswered.fetch_sub(1, Ordering::Relaxed);
            continue;
        };
        while connection.is_none() {
            connection = caller.connect(&scenario.workload, &mut seeds).await;
        }
        let client = connection.clone().expect("it is connected");
        let from = match place {
            Place::Leader | Place::From(_) => ReadFrom::Leader,
            Place::Here(_) => ReadFrom::Anywhere,
            Place::Stale(_) => ReadFrom::Stale,
        };
        let (unanswered, generator) = (Arc::clone(&caller.unanswered), Arc::clone(&generator));
        calls.spawn(async move {
            ask(&client, &generator, intent, from).await;
            unanswered.fetch_sub(1, Ordering::Relaxed);
        });
    }
    calls.join_all().await;
}

async fn ask(client: &Client, generator: &Mutex<Generator>, intent: Intent, from: ReadFrom) {
    let draw = || generator.lock().expect("the lock is not poisoned");
    let (asked, wait) = match intent {
        Intent::Command(command) => (command, Duration::ZERO),
        Intent::Query(asked) => {
            // Whether it was answered, and with what, is in the history.
            let _ = query(client, from, asked).await;
            return;
        }
        Intent::Watch { timeout_ms, then, .. } => (then, Duration::from_millis(timeout_ms)),
    };
    if let Ok(reply) = command(client, asked.clone(), wait).await {
        draw().learn(&asked, &reply);
    }
}

/// A client that starts after the repair.
#[derive(Debug)]
pub(super) struct Probe {
    caller: Caller,
    may_drain: Arc<AtomicBool>,
    has_served: Arc<AtomicBool>,
}

impl Probe {
    /// Starts to send a message; waits then for [`drain`](Self::drain).
    pub(super) fn start(
        seed: u64,
        client: u64,
        cluster: ClusterId,
        addresses: Vec<String>,
    ) -> Self {
        let caller = Caller::new(client, cluster, addresses);
        let probe = Self { caller, may_drain: Arc::default(), has_served: Arc::default() };
        let (caller, may_drain) = (probe.caller.clone(), Arc::clone(&probe.may_drain));
        let has_served = Arc::clone(&probe.has_served);
        drop(tokio::spawn(async move {
            let workload = Workload { request_timeout_ms: 1_000, ..Workload::default() };
            let mut seeds = Stream::of(seed, "client library", caller.client);
            let Some(client) = caller.connect(&workload, &mut seeds).await else { return };
            let id = mint(caller.client, 1);
            let message = || NewMessage::to(PROBE_QUEUE).id(id).body(body_of(id, 16));
            while client.send(message()).await.is_err() {
                sleep(PROBE_PAUSE).await;
            }
            while !may_drain.load(Ordering::Relaxed) {
                sleep(PROBE_PAUSE).await;
            }
            drain(&client).await;
            has_served.store(true, Ordering::Relaxed);
        }));
        probe
    }

    /// Lets the probe drain the queues, once all other clients have finished.
    pub(super) fn drain(&self) {
        self.may_drain.store(true, Ordering::Relaxed);
    }

    /// Whether it was served and all queues are empty.
    pub(super) fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Relaxed)
    }
}

/// Takes messages from all queues until none has any.
async fn drain(client: &Client) {
    loop {
        let Ok(queues) = client.list().await else { continue };
        if queues.iter().all(|queue| queue.available + queue.leased + queue.delayed == 0) {
            return;
        }
        let available = queues.into_iter().filter(|queue| queue.available > 0);
        let names: Vec<String> = available.map(|queue| queue.name).collect();
        if names.is_empty() {
            sleep(PROBE_PAUSE).await;
        }
        for queue in names {
            let (max, mode, wait) = (PROBE_RECEIVE_MAX, ReceiveMode::Take, Duration::ZERO);
            // `tap` records the result, and the next round finds any remaining messages.
            let _ = client.receive(&queue, ReceiveOptions { max, mode, wait }).await;
        }
    }
}
