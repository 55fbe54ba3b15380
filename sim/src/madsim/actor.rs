//! The clients: the real client library, driven by the scenario's workload.
//!
//! Each runs on its own machine. An [`Actor`] draws operations and keeps as many in flight as its window allows;
//! occasionally its process dies and restarts. The [`Probe`] starts after the repair, checks that the cluster serves
//! it, and drains all queues. Both record every call and its result. Next: `explain`, which checks the records.

use super::explain::{Call, End, Source};
use super::pause::pause_us;
use super::world::{Shared, kind};
use crate::history::Action;
use crate::lockstep::clock::EPOCH_US;
use crate::oracle::{Rule, Violation};
use crate::scenario::tape::Place;
use crate::scenario::{Scenario, Workload};
use crate::streams::Stream;
use crate::trace::{Party, What, phrase};
use crate::workload::{Ask, Generator, Intent, body_of, is_intact, mint};
use client::{
    CallError, Client, Delivery, Handle, NewMessage, Options, Read, ReadFrom, Reader,
    ReceiveOptions, Stored,
};
use engine::access::ADMINISTRATOR;
use engine::hlc::Hlc;
use engine::ids::LeaseToken;
use engine::queue::{Browsed, Command, Delivered, Held, Message, Query, ReceiveMode, Reply};
use madsim::runtime::{Handle as Runtime, NodeBuilder, NodeHandle};
use madsim::task::NodeId as Host;
use madsim_tokio::time::Instant;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Shortest mean pause between operations of all clients together, microseconds: madsim's TCP hands
/// over one packet a millisecond, and without flow control a faster stream would only queue up.
const PAUSE_US_MIN: u64 = 3_000;
/// Longest body, in bytes: at that rate a longer one would delay heartbeats too much.
const BODY_BYTES_MAX: u64 = 100_000;
/// Limit on clients: each is a machine whose library instance keeps searching for the leader.
pub(super) const CLIENTS_MAX: u64 = 50;
/// The queue of the probe, which no other client uses.
const PROBE_QUEUE: &str = "probe";
/// Retry and polling interval of the probe, in microseconds.
const PROBE_PAUSE_US: u64 = 100_000;
/// Most messages that the probe takes at once.
const PROBE_RECEIVE_MAX: u32 = 100;
/// Longest delay after which a message is available again, beyond the longest lease.
const DRAIN_SLACK_US: u64 = 5_000_000;

/// Makes and records the calls of one client.
#[derive(Clone, Debug)]
struct Caller {
    shared: Shared,
    client: u64,
    is_asking: Arc<AtomicBool>,
    unanswered: Arc<AtomicUsize>,
}

fn new_host(handle: &Runtime, client: u64) -> NodeBuilder<'_> {
    let last = u8::try_from(client + 1).expect("simulated clients are few");
    let ip = IpAddr::V4(Ipv4Addr::new(10, 0, 1, last));
    handle.create_node().name(format!("c{client}")).ip(ip)
}

impl Caller {
    fn new(shared: &Shared, client: u64) -> Self {
        Self {
            shared: shared.clone(),
            client,
            is_asking: Arc::new(AtomicBool::new(true)),
            unanswered: Arc::default(),
        }
    }

    fn is_asking(&self) -> bool {
        self.is_asking.load(Ordering::Relaxed)
    }

    /// Retries until it is connected; `None` if the client is stopped first.
    async fn connect(&self, workload: &Workload, seed: u64) -> Option<Client> {
        let origin = Instant::now();
        let origin_us = EPOCH_US + self.shared.lock().now_us();
        for attempt in 0.. {
            let options = Options {
                timeout: Duration::from_millis(2 * workload.request_timeout_ms),
                window: workload.window,
                seed: Some(seed.wrapping_add(attempt)),
                now_millis: Arc::new(move || {
                    let elapsed_us = u64::try_from(origin.elapsed().as_micros());
                    (origin_us + elapsed_us.expect("runs are short")) / 1_000
                }),
                ..Options::default()
            };
            match self.shared.connect(options).await {
                Ok(client) => return Some(client),
                Err(_) if self.is_asking() => {}
                Err(_) => return None,
            }
        }
        None
    }

    fn begin(&self, action: &Action, is_waiting: bool) -> usize {
        let mut world = self.shared.lock();
        let (now_us, number) = (world.now_us(), world.calls.len());
        world.event(kind::CALL, self.client, [number as u64, 0]);
        if world.trace.is_read() {
            let what = What::Asks { operation: number, what: phrase::action(action) };
            world.trace_step(Party::Client(self.client), what);
        }
        world.calls.push(Call::new(self.client, action.clone(), is_waiting, now_us));
        self.unanswered.fetch_add(1, Ordering::Relaxed);
        number
    }

    fn end(&self, number: usize, end: End) {
        let mut world = self.shared.lock();
        let now_us = world.now_us();
        let mark = match &end {
            End::Answered(_) | End::Read(..) => 1,
            End::NoEffect(_) => 2,
            End::Unknown => 3,
        };
        world.event(kind::ANSWER, self.client, [number as u64, mark]);
        if world.trace.is_read() {
            let what = match &end {
                End::Answered(reply) | End::Read(reply, _) => phrase::reply(reply),
                End::NoEffect(why) => format!("has no effect: {why}"),
                End::Unknown => "nobody knows".to_owned(),
            };
            world.trace_step(Party::Client(self.client), What::IsTold { operation: number, what });
        }
        world.calls[number].conclude(now_us, end);
        self.unanswered.fetch_sub(1, Ordering::Relaxed);
    }

    /// Makes a call and writes down how it ended.
    async fn call(&self, client: &Client, spec: CallSpec) -> Option<Reply> {
        let CallSpec { mut action, from, wait } = spec;
        if self.shared.lock().secret.is_some() {
            sign(&mut action);
        }
        let number = self.begin(&action, !wait.is_zero());
        let result = match action {
            Action::Command(command) => {
                self.command(client, command, wait).await.map(End::Answered)
            }
            Action::Query(query) | Action::StaleQuery(query) => {
                self.query(&client.reader(from), query).await
            }
        };
        let end = match result {
            Ok(end) => end,
            Err(CallError::Rejected(rejected)) => End::NoEffect(rejected.to_string()),
            Err(CallError::Unknown(_)) => End::Unknown,
        };
        let reply = match &end {
            End::Answered(reply) | End::Read(reply, _) => Some(reply.clone()),
            End::NoEffect(_) | End::Unknown => None,
        };
        self.end(number, end);
        reply
    }

    /// Kills and restarts the process. The outcomes of its pending calls stay unknown.
    fn die(&self) {
        self.unanswered.store(0, Ordering::Relaxed);
        {
            let mut world = self.shared.lock();
            world.event(kind::STOP, u64::MAX, [self.client, 0]);
            world.tell(Party::Client(self.client), format_args!("dies and comes back"));
        }
        let (handle, host) = (Runtime::current(), madsim::plugin::node());
        // Closes its connections. Every task on the host, including this one, stops at its next await.
        handle.kill(host);
        handle.restart(host);
    }

    async fn command(
        &self,
        client: &Client,
        command: Command,
        wait: Duration,
    ) -> Result<Reply, CallError> {
        let handles = |held: Vec<Held>| held.into_iter().map(Handle).collect::<Vec<Handle>>();
        match command {
            Command::Send { messages } => send(client, messages).await,
            Command::Receive { queue, max, mode } => {
                let max = usize::try_from(max).expect("receives are bounded");
                let deliveries = client.receive(&queue, ReceiveOptions { max, mode, wait }).await?;
                Ok(self.received(deliveries))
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

    async fn query(&self, reader: &Reader, query: Query) -> Result<End, CallError> {
        let since_us = self.shared.lock().now_us();
        let (reply, source) = match query {
            Query::Get { queue, id } => {
                let (found, source) = take_apart(reader.get(&queue, id).await?);
                (Reply::Got(found.map(|stored| Box::new(self.browsed(stored)))), source)
            }
            Query::Browse { queue, after, max } => {
                let max = usize::try_from(max).expect("browses are bounded");
                let (found, source) = take_apart(reader.browse(&queue, after, max).await?);
                let found = found.into_iter().map(|stored| self.browsed(stored));
                (Reply::Browsed(found.collect()), source)
            }
            // The library always lists all queues.
            Query::List { max, .. } => {
                let (mut queues, source) = take_apart(reader.list().await?);
                queues.truncate(usize::try_from(max).expect("lists are bounded"));
                (Reply::Queues(queues), source)
            }
            Query::Available { .. } => unreachable!("only the library sends this query"),
        };
        let life = self.shared.lock().machine(source.node.0).life_since(since_us);
        Ok(End::Read(reply, Source { life, ..source }))
    }

    fn check_intact(&self, message: &Message) {
        if !is_intact(message.id, &message.body) {
            let mut world = self.shared.lock();
            let what =
                format!("message {} came with another body than it was sent with", message.id);
            let violation = Violation::new(Rule::Integrity, world.now_us(), what);
            world.judge(Err(violation));
        }
    }

    /// Rebuilds the reply from deliveries. Lengths are 0, because the library does not expose them.
    fn received(&self, deliveries: Vec<Delivery>) -> Reply {
        let first = deliveries.first();
        let token = first.map_or(LeaseToken::ZERO, |delivery| delivery.handle.0.token);
        let until = first.map_or(Hlc::ZERO, |delivery| delivery.leased_until);
        let deliveries = deliveries.into_iter().map(|delivery| {
            self.check_intact(&delivery.message);
            let position = delivery.handle.0.position;
            Delivered { position, len: 0, attempt: delivery.attempt }
        });
        Reply::Received { token, until, deliveries: deliveries.collect() }
    }

    fn browsed(&self, stored: Stored) -> Browsed {
        self.check_intact(&stored.message);
        let Stored { receipt, message: _, attempts, unavailable_until, place } = stored;
        Browsed { receipt, len: 0, attempts, unavailable_until, place }
    }
}

/// In a secured cluster a message's `from` must name the authenticated user.
fn sign(action: &mut Action) {
    if let Action::Command(Command::Send { messages }) = action {
        messages.iter_mut().for_each(|it| it.from = format!("{ADMINISTRATOR}/{}", it.from));
    }
}

fn take_apart<T>(read: Read<T>) -> (T, Source) {
    let Read { value, at, log_time, node } = read;
    (value, Source { at, log_time, node, life: None })
}

async fn send(client: &Client, messages: Vec<Message>) -> Result<Reply, CallError> {
    let mut messages: Vec<NewMessage> = messages.into_iter().map(Into::into).collect();
    if messages.len() > 1 {
        return client.send_many(messages).await.map(Reply::SentMany);
    }
    let message = messages.pop().expect("a send has messages");
    let pending = client.enqueue(message).await?;
    pending.await.map(Reply::SentOne)
}

/// An action and the options of its call.
struct CallSpec {
    action: Action,
    /// Who answers it, if it is a read.
    from: ReadFrom,
    /// How long it waits for a message, if it receives.
    wait: Duration,
}

impl From<Action> for CallSpec {
    fn from(action: Action) -> Self {
        Self { action, from: ReadFrom::Leader, wait: Duration::ZERO }
    }
}

impl CallSpec {
    /// Maps an intent to a call. The node in `place` is ignored, because the library chooses it.
    fn new(intent: Intent, place: Place) -> Self {
        match (intent, place) {
            (Intent::Command(command), _) => Action::Command(command).into(),
            (Intent::Query(query), Place::Leader | Place::From(_)) => Action::Query(query).into(),
            (Intent::Query(query), Place::Here(_)) => {
                Self { from: ReadFrom::Anywhere, ..Action::Query(query).into() }
            }
            (Intent::Query(query), Place::Stale(_)) => {
                Self { from: ReadFrom::Stale, ..Action::StaleQuery(query).into() }
            }
            (Intent::Watch { timeout_ms, then, .. }, _) => {
                let wait = Duration::from_millis(timeout_ms);
                Self { wait, ..Action::Command(then).into() }
            }
        }
    }
}

/// State that survives a restart of a client's process.
struct Memory {
    generator: Generator,
    /// Yields a new seed for each session.
    seeds: Stream,
}

/// A client of the scenario's workload.
pub(super) struct Actor {
    caller: Caller,
    host: NodeHandle,
}

impl Actor {
    /// Starts a client.
    pub(super) fn start(shared: &Shared, client: u64) -> Self {
        let caller = Caller::new(shared, client);
        let mut scenario: Scenario = shared.lock().scenario.clone();
        let workload = &mut scenario.workload;
        workload.pause_us = workload.pause_us.max(PAUSE_US_MIN * workload.clients);
        workload.body_bytes_max = workload.body_bytes_max.min(BODY_BYTES_MAX);
        let memory = Arc::new(Mutex::new(Memory {
            generator: Generator::new(scenario.seed, client, workload),
            seeds: Stream::of(scenario.seed, "client library", client),
        }));
        let life = {
            let caller = caller.clone();
            move || {
                let life = act(caller.clone(), scenario.clone(), Arc::clone(&memory));
                async move {
                    life.await;
                    // The process stays for the answers to its last calls.
                    std::future::pending::<()>().await;
                }
            }
        };
        Self { caller, host: new_host(&Runtime::current(), client).init(life).build() }
    }

    pub(super) fn host(&self) -> Host {
        self.host.id()
    }

    pub(super) fn client(&self) -> u64 {
        self.caller.client
    }

    /// Calls that have not ended.
    pub(super) fn unanswered(&self) -> usize {
        self.caller.unanswered.load(Ordering::Relaxed)
    }

    /// Stops making new calls.
    pub(super) fn stop(&self) {
        self.caller.is_asking.store(false, Ordering::Relaxed);
    }
}

/// One life of a client's process.
async fn act(caller: Caller, scenario: Scenario, memory: Arc<Mutex<Memory>>) {
    let (workload, machines) = (&scenario.workload, scenario.machines());
    let remember = || memory.lock().expect("the lock is not poisoned");
    let mut connection = None;
    loop {
        let span_us = remember().generator.draw_pause_us();
        pause_us(span_us).await;
        if !caller.is_asking() {
            return;
        }
        let churn = remember().generator.draw_churn();
        if churn == Some(Ask::Resume) {
            // The library does not persist sessions, so the restarted client opens a new one.
            remember().generator.forget_leases();
            return caller.die();
        }
        if churn.is_some() {
            connection = None;
        }
        let client = match &connection {
            Some(client) => Client::clone(client),
            None => {
                let seed = remember().seeds.next_u64();
                let connected = caller.connect(workload, seed).await;
                let Some(client) = connected else { return };
                connection.insert(client).clone()
            }
        };
        if caller.unanswered.load(Ordering::Relaxed) < 2 * workload.window {
            let spec = {
                let generator = &mut remember().generator;
                let intent = generator.draw_intent();
                let is_read = matches!(intent, Intent::Query(_));
                let place = if is_read { generator.draw_place(machines) } else { Place::Leader };
                CallSpec::new(intent, place)
            };
            drop(madsim_tokio::spawn(ask(caller.clone(), client, Arc::clone(&memory), spec)));
        }
    }
}

async fn ask(caller: Caller, client: Client, memory: Arc<Mutex<Memory>>, spec: CallSpec) {
    let action = spec.action.clone();
    let reply = caller.call(&client, spec).await;
    if let (Action::Command(command), Some(reply)) = (&action, reply) {
        memory.lock().expect("the lock is not poisoned").generator.learn(command, &reply);
    }
}

/// A client that starts after the repair.
pub(super) struct Probe {
    caller: Caller,
    host: NodeHandle,
    may_drain: Arc<AtomicBool>,
    has_served: Arc<AtomicBool>,
    extra_us: u64,
}

impl Probe {
    /// A probe with the number that follows those of the clients.
    pub(super) fn new(shared: &Shared, client: u64) -> Self {
        let lease_us_max = shared.lock().scenario.workload.lease_ms_max * 1_000;
        Self {
            caller: Caller::new(shared, client),
            host: new_host(&Runtime::current(), client).build(),
            may_drain: Arc::default(),
            has_served: Arc::default(),
            extra_us: lease_us_max + DRAIN_SLACK_US,
        }
    }

    pub(super) fn host(&self) -> Host {
        self.host.id()
    }

    pub(super) fn client(&self) -> u64 {
        self.caller.client
    }

    /// Calls that have not ended.
    pub(super) fn unanswered(&self) -> usize {
        self.caller.unanswered.load(Ordering::Relaxed)
    }

    /// Begins: sends a message and receives it.
    pub(super) fn begin(&self) {
        let (caller, may_drain) = (self.caller.clone(), Arc::clone(&self.may_drain));
        let has_served = Arc::clone(&self.has_served);
        drop(self.host.spawn(async move {
            let scenario: Scenario = caller.shared.lock().scenario.clone();
            let workload = Workload { request_timeout_ms: 1_000, ..Workload::default() };
            let seed = Stream::of(scenario.seed, "client library", caller.client).next_u64();
            let connected = caller.connect(&workload, seed).await;
            let Some(client) = connected else { return };
            probe(&caller, &client).await;
            while !may_drain.load(Ordering::Relaxed) {
                pause_us(PROBE_PAUSE_US).await;
            }
            drain(&caller, &client).await;
            has_served.store(true, Ordering::Relaxed);
        }));
    }

    /// Lets the probe drain the queues, once all other clients have finished.
    pub(super) fn drain(&self) {
        self.may_drain.store(true, Ordering::Relaxed);
    }

    /// Whether it was served and all queues are empty.
    pub(super) fn has_served(&self) -> bool {
        self.has_served.load(Ordering::Relaxed)
    }

    /// How long queues may take to become empty once the cluster has converged, microseconds.
    pub(super) fn extra_us(&self) -> u64 {
        self.extra_us
    }
}

async fn probe(caller: &Caller, client: &Client) {
    let id = mint(caller.client, 1);
    let message = Message {
        id,
        from: "probe".to_owned(),
        to: PROBE_QUEUE.to_owned(),
        sent_at: Hlc::ZERO,
        headers: Vec::new(),
        body: body_of(id, 16),
    };
    let send = Action::Command(Command::Send { messages: vec![message] });
    while caller.call(client, send.clone().into()).await.is_none() {
        pause_us(PROBE_PAUSE_US).await;
    }
}

/// Takes messages from all queues until none has any.
async fn drain(caller: &Caller, client: &Client) {
    loop {
        let list = Action::Query(Query::List { after: None, max: 4_096 });
        let Some(Reply::Queues(queues)) = caller.call(client, list.into()).await else {
            continue;
        };
        let is_empty =
            queues.iter().all(|queue| queue.available + queue.leased + queue.delayed == 0);
        if is_empty {
            return;
        }
        let available = queues.into_iter().filter(|queue| queue.available > 0);
        let names: Vec<String> = available.map(|queue| queue.name).collect();
        if names.is_empty() {
            pause_us(PROBE_PAUSE_US).await;
        }
        for queue in names {
            let (max, mode) = (PROBE_RECEIVE_MAX, ReceiveMode::Take);
            let take = Action::Command(Command::Receive { queue, max, mode });
            let _reply_is_written_down = caller.call(client, take.into()).await;
        }
    }
}
