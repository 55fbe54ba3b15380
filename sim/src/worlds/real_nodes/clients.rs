//! The clients: the real client library, driven by the scenario's workload.
//!
//! A [`WorkloadClient`] is a client that makes random requests, as many at once as its window allows. One more client,
//! the *probe*, starts after the fault phase, checks that the cluster serves it, and drains all queues. Records
//! nothing. Next: each runner's `clients` for its [`Caller`].

use super::library::{self, LibraryCall};
use super::lock;
use super::pause::pause_us;
use super::verdict::LIST_ALL_QUEUES;
use crate::checkers::oracle::progress::ClientState;
use crate::history::request::{PlannedRequest, Request};
use crate::scenario::tape::ReadTarget;
use crate::scenario::{Scenario, Workload};
use crate::support::runtime;
use crate::support::streams::Stream;
use crate::workloads::workload::{ClientOperation, Generator, body_of, mint};
use client::{Client, Options};
use engine::hlc::Hlc;
use queues as queue;
use queues::{
    CallOptions, Command, Inquiry, Message, Operation, Outcome, QueueSettings, ReceiveMode, Reply,
};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Shortest mean pause between operations of all clients together, in microseconds. Faster requests would only queue
/// up: madsim's TCP delivers one packet per millisecond, and real processes share one machine.
const PAUSE_US_MIN: u64 = 3_000;
/// The queue to which the final liveness probe sends; no other client uses it.
const PROBE_QUEUE: &str = "probe";
/// Retry and polling interval of the probe, in microseconds.
const PROBE_PAUSE_US: u64 = 100_000;
/// Maximum number of messages per receive when the probe client drains the queues.
const PROBE_RECEIVE_MAX: u32 = 100;
/// After this many rounds the probe removes all quotas, size limits and copy delays. A small limit admits one waiting dead
/// letter a second, and a replay with a lowered backlog waits out the delay of every few copies.
const PROBE_ROUNDS_WITH_QUOTAS: u64 = 10;

/// The runner-specific way in which a client connects and makes calls.
pub(crate) trait Caller: Send + Sync + 'static {
    /// The client library options that do not depend on the workload.
    fn options(&self) -> Options;

    /// One attempt to connect.
    fn connect(&self, options: Options) -> impl Future<Output = Option<Client>> + Send;

    /// Makes a call; `None` if it is rejected or its outcome is unknown.
    fn call(
        &self,
        client: &Client,
        call: LibraryCall,
    ) -> impl Future<Output = Option<Reply>> + Send;

    /// Waits before the next call, for at most this long.
    fn pause(&self, span_us: u64) -> impl Future<Output = ()> + Send {
        pause_us(span_us)
    }

    /// Kills and restarts the client's process, if it has one of its own. Returns whether it did.
    fn restart(&self) -> bool {
        false
    }
}

/// One simulated client; its state persists across restarts of its process.
pub(crate) struct WorkloadClient<C> {
    pub(crate) number: u64,
    caller: C,
    workload: Workload,
    pub(crate) generator: Mutex<Generator>,
    /// Yields a new seed for each session.
    seeds: Mutex<Stream>,
    is_stopped: AtomicBool,
    /// The number of calls in flight.
    pub(crate) unanswered: AtomicUsize,
}

impl<C: Caller> WorkloadClient<C> {
    /// Runs the client until it is stopped or its process dies, in a cluster of this many machines.
    pub(crate) async fn run_workload(self: Arc<Self>, machines: u64) {
        let mut connection = None;
        loop {
            let span_us = lock(&self.generator).draw_pause_us();
            self.caller.pause(span_us).await;
            if self.is_stopped.load(Relaxed) {
                return;
            }
            let churn = lock(&self.generator).draw_churn();
            // The library does not persist sessions, so a client that should resume its session opens a new one too.
            if churn == Some(ClientOperation::Resume) && self.caller.restart() {
                lock(&self.generator).forget_leases();
                self.unanswered.store(0, Relaxed);
                return;
            }
            if churn.is_some() || connection.is_none() {
                drop(connection);
                connection = self.connect().await;
            }
            let Some(client) = connection.clone() else { return };
            if self.unanswered.load(Relaxed) < 2 * self.workload.window {
                let mut generator = lock(&self.generator);
                let spec = generator.draw_any();
                let planned = generator.plan(&spec).expect("only held leases are settled");
                let place = if spec.is_read() {
                    generator.draw_place(machines)
                } else {
                    ReadTarget::Leader
                };
                let actor = Arc::clone(&self);
                runtime::spawn(async move {
                    drop(actor.call_and_track_leases(&client, planned, place).await)
                });
            }
        }
    }

    /// Retries until it is connected; `None` if the client is stopped first.
    pub(crate) async fn connect(&self) -> Option<Client> {
        let timeout = Duration::from_millis(2 * self.workload.request_timeout_ms);
        let options = Options { timeout, window: self.workload.window, ..self.caller.options() };
        let mut seed = lock(&self.seeds).next_u64();
        loop {
            let client = self.caller.connect(Options { seed: Some(seed), ..options.clone() }).await;
            if client.is_some() || self.is_stopped.load(Relaxed) {
                return client;
            }
            seed = seed.wrapping_add(1);
        }
    }

    /// Makes a call, and updates the client's record of its message leases from the reply.
    pub(crate) async fn call_and_track_leases(
        &self,
        client: &Client,
        planned: impl Into<PlannedRequest>,
        place: ReadTarget,
    ) -> Option<Reply> {
        let call = LibraryCall::new(planned.into(), place);
        let request = call.request.clone();
        self.unanswered.fetch_add(1, Relaxed);
        let reply = self.caller.call(client, call).await;
        self.unanswered.fetch_sub(1, Relaxed);
        reply.inspect(|reply| lock(&self.generator).observe(&request, reply))
    }

    /// Receives and removes messages until all queues are empty.
    async fn drain(&self, client: &Client, has_operations: bool) {
        let mut rounds = 0;
        loop {
            let listed = self
                .call_and_track_leases(client, Request::Query(LIST_ALL_QUEUES), ReadTarget::Leader)
                .await;
            let Some(Reply::Queues(mut queues)) = listed else { continue };
            if queues.iter().all(|queue| queue.available + queue.leased + queue.delayed == 0) {
                return;
            }
            rounds += 1;
            if has_operations && rounds == PROBE_ROUNDS_WITH_QUOTAS {
                for queue in &queues {
                    self.remove_quota(client, &queue.name).await;
                }
            }
            queues.retain(|queue| queue.available > 0);
            if queues.is_empty() {
                pause_us(PROBE_PAUSE_US).await;
            }
            for queue in queues {
                let (max, mode) = (PROBE_RECEIVE_MAX, ReceiveMode::Take);
                let take = Command::Receive { queue: queue.name.clone(), max, mode };
                // Whatever the result, the next round finds any remaining messages.
                let taken = self
                    .call_and_track_leases(client, Request::from(take), ReadTarget::Leader)
                    .await;
                if has_operations && taken == Some(library::receive_reply(&[])) {
                    self.unblock_queue(client, &queue.name).await;
                }
            }
        }
    }

    /// Unblocks a queue that has messages but delivers none: resumes it if it is paused, or else waits a while for the
    /// leases that block its groups.
    async fn unblock_queue(&self, client: &Client, name: &str) {
        match self.settings_of(client, name).await {
            Some(mut settings) if settings.paused => {
                settings.paused = false;
                self.update(client, name, settings, CallOptions::default()).await;
            }
            _ => pause_us(5 * PROBE_PAUSE_US).await,
        }
    }

    async fn remove_quota(&self, client: &Client, name: &str) {
        let Some(mut settings) = self.settings_of(client, name).await else { return };
        engine::probes::Probe("a slow final drain removes the quota of a queue").hit();
        let (mut quota, mut options) = (QueueSettings::default(), CallOptions::default());
        (quota.share_bytes, settings.share_bytes) = (Some(1), None);
        (quota.copy_delay_millis, settings.copy_delay_millis) = (1, 0);
        (settings.retention.max_messages, settings.retention.max_bytes) = (None, None);
        options.resets = quota.non_default_settings_mask();
        self.update(client, name, settings, options).await;
    }

    async fn settings_of(&self, client: &Client, name: &str) -> Option<QueueSettings> {
        let describe = Request::Inquiry(Inquiry::Describe { queue: name.to_owned() });
        let reply = self.call_and_track_leases(client, describe, ReadTarget::Leader).await?;
        let Outcome::Described(it) = Outcome::of(&reply)? else { return None };
        Some(it.settings)
    }

    async fn update(
        &self,
        client: &Client,
        name: &str,
        settings: QueueSettings,
        options: CallOptions,
    ) {
        let update = Operation::new(name, queue::Action::Update(Box::new(settings))).with(options);
        self.call_and_track_leases(client, Request::Operation(update), ReadTarget::Leader).await;
    }
}

/// All clients of a run. The runner spawns their tasks.
pub(crate) struct Clients<C> {
    pub(crate) actors: Vec<Arc<WorkloadClient<C>>>,
    /// The client that drains the queues after the fault phase. Its number follows those of `actors`.
    probe: Arc<WorkloadClient<C>>,
    /// Whether the workload may pause queues or use message groups, either of which can block the drain.
    has_operations: bool,
    may_drain: AtomicBool,
    is_drained: AtomicBool,
}

impl<C: Caller> Clients<C> {
    /// The first `count` clients of a scenario, and the probe. `caller` gets a client's number.
    pub(crate) fn new(scenario: &Scenario, count: u64, caller: impl Fn(u64) -> C) -> Arc<Self> {
        let actor = |number, workload: Workload| {
            Arc::new(WorkloadClient {
                number,
                caller: caller(number),
                generator: Mutex::new(Generator::new(scenario.seed, number, &workload)),
                workload,
                seeds: Mutex::new(Stream::of(scenario.seed, "client library", number)),
                is_stopped: AtomicBool::new(false),
                unanswered: AtomicUsize::new(0),
            })
        };
        let mut workload = scenario.workload.clone();
        workload.pause_us = workload.pause_us.max(PAUSE_US_MIN * workload.clients);
        let actors = (0..count).map(|number| actor(number, workload.clone())).collect();
        // On a slow link, the probe's receives may take as long as all sends together.
        let request_timeout_ms =
            if scenario.performance_model().has_links() { 30_000 } else { 1_000 };
        let probe = actor(count, Workload { request_timeout_ms, ..Workload::default() });
        let has_operations = workload.mix.operations_percent() > 0 || scenario.tape.is_some();
        Arc::new(Self {
            actors,
            probe,
            has_operations,
            may_drain: false.into(),
            is_drained: false.into(),
        })
    }

    /// Stops the workload's clients from making new calls.
    pub(crate) fn stop(&self) {
        self.actors.iter().for_each(|actor| actor.is_stopped.store(true, Relaxed));
    }

    /// The task of the final liveness probe: sends a message, waits until
    /// [`poll_client_states`](Self::poll_client_states) finds the other clients idle, and drains all queues.
    pub(crate) async fn run_liveness_probe(self: Arc<Self>) {
        let client = self.probe.connect().await.expect("the probe is never stopped");
        let id = mint(self.probe.number, 1);
        let (from, to, body) = ("probe".to_owned(), PROBE_QUEUE.to_owned(), body_of(id, 16));
        let message = Message { id, from, to, sent_at: Hlc::ZERO, headers: Vec::new(), body };
        let send = Request::from(Command::Send { messages: vec![message] });
        while self
            .probe
            .call_and_track_leases(&client, send.clone(), ReadTarget::Leader)
            .await
            .is_none()
        {
            pause_us(PROBE_PAUSE_US).await;
        }
        while !self.may_drain.load(Relaxed) {
            pause_us(PROBE_PAUSE_US).await;
        }
        self.probe.drain(&client, self.has_operations).await;
        self.is_drained.store(true, Relaxed);
    }

    /// The state of each client. Lets the probe drain the queues once the other clients' last calls have ended.
    pub(crate) fn poll_client_states(&self) -> Vec<ClientState> {
        let unanswered = |actor: &Arc<WorkloadClient<C>>| actor.unanswered.load(Relaxed);
        if self.actors.iter().all(|actor| unanswered(actor) == 0) {
            self.may_drain.store(true, Relaxed);
        }
        let all = self.actors.iter().chain([&self.probe]);
        all.map(|it| ClientState { client: it.number, unanswered: unanswered(it) }).collect()
    }

    /// Whether the probe was served and found all queues empty.
    pub(crate) fn is_drained(&self) -> bool {
        self.is_drained.load(Relaxed)
    }
}
