//! The clients of madsim runs: each has a machine of its own, and records every call of the library with its result.
//!
//! Next: `real_nodes::clients` for the workload; `explain`, which checks the records.

use super::calls::{Call, CallResult};
use super::client_beliefs;
use super::hosts::Subnet;
use super::matching::is_refusal_of_lookup;
use super::stagger::Stagger;
use super::world::{SharedWorld, kind, options_with_clock};
use crate::checkers::oracle::Rule;
use crate::history::Action;
use crate::history::request::Request;
use crate::support::streams::Stream;
use crate::trace::{Party, TraceEventKind, format};
use crate::workloads::workload::is_intact;
use crate::worlds::real_nodes::clients::{Caller, Clients};
use crate::worlds::real_nodes::library::{self, LibraryCall};
use crate::worlds::real_nodes::pause::pause_us;
use crate::worlds::real_nodes::topics;
use client::{CallError, Client, Options, ReadFrom, Rejected};
use engine::access::ADMINISTRATOR;
use engine::ids::Position;
use madsim::runtime::{Handle, NodeHandle};
use madsim_tokio::time::Instant;
use queues::{Command, Message, Precondition, Put, Reply, Sent, Transaction};
use std::sync::Arc;

/// Longest body, in bytes: madsim's TCP delivers one packet per millisecond, so a longer body would delay heartbeats.
const BODY_BYTES_MAX: u64 = 100_000;
/// Most clients in a run. Each is costly: it is a simulated host whose client library keeps searching for the leader.
const CLIENTS_MAX: u64 = 50;

/// Starts the scenario's clients. Also returns their machines; the last is for the probe client, which drains the
/// queues at the end.
pub(super) fn start(shared: &SharedWorld) -> (Arc<Clients<RecordingCaller>>, Vec<NodeHandle>) {
    let mut scenario = shared.lock().scenario.clone();
    scenario.workload.body_bytes_max = scenario.workload.body_bytes_max.min(BODY_BYTES_MAX);
    let (count, machines) = (scenario.workload.clients.min(CLIENTS_MAX), scenario.machines());
    let retries = client_beliefs::check_from_now_on(shared);
    let is_staggered = Stream::new(scenario.seed, "staggered calls").one_in(2);
    let caller = |client| RecordingCaller {
        shared: shared.clone(),
        client,
        stagger: is_staggered.then(|| Stagger::new(scenario.seed, client, retries.clone())),
    };
    let clients = Clients::new(&scenario, count, caller);
    let hosts = clients.actors.iter().cloned().map(|actor| {
        Subnet::Clients.spawn_host(actor.number + 1, &format!("c{}", actor.number), move || {
            let life = Arc::clone(&actor).run_workload(machines);
            async {
                life.await;
                // Keep the process alive, so that it receives the answers to its last calls.
                std::future::pending().await
            }
        })
    });
    let mut hosts: Vec<NodeHandle> = hosts.collect();
    hosts.push(Subnet::Clients.host(count + 1, &format!("c{count}")));
    (clients, hosts)
}

/// Makes and records the calls of one client.
pub(super) struct RecordingCaller {
    shared: SharedWorld,
    client: u64,
    stagger: Option<Stagger>,
}

impl Caller for RecordingCaller {
    fn options(&self) -> Options {
        options_with_clock(Instant::now(), self.shared.lock().now_us())
    }

    async fn connect(&self, options: Options) -> Option<Client> {
        self.shared.connect(options).await
    }

    async fn call(&self, client: &Client, mut call: LibraryCall) -> Option<Reply> {
        // In a secured cluster a message's `from` must name the authenticated user.
        if self.shared.lock().secret.is_some() {
            call.request.change_messages(|it| it.from = format!("{ADMINISTRATOR}/{}", it.from));
        }
        if let Some(publishes) = pipelined_publishes(&call.request) {
            return Box::pin(self.enqueue_publishes(client, publishes)).await;
        }
        if let Some(sends) = pipelined_sends(&call.request).filter(|_| self.stagger.is_some()) {
            return Box::pin(self.enqueue_sends(client, sends.to_vec())).await;
        }
        let action = Action::of(call.request.clone(), call.from == ReadFrom::Stale);
        let number = self.record_call_start(&action, !call.wait.is_zero());
        let check = |message: &Message| self.check_intact(message);
        let result = if let Request::Query(query) = call.request {
            let since_us = self.shared.lock().now_us();
            library::query(&client.reader(call.from), query, check).await.map(|read| {
                let life =
                    self.shared.lock().machine(read.node.0).incarnation_if_started_by(since_us);
                CallResult::Read { read, life }
            })
        } else {
            // The messages of a dropped receive may go to a later one, which the matching of calls does not model.
            let is_receive = matches!(call.request, Request::Command(Command::Receive { .. }))
                || !call.wait.is_zero();
            let call = Box::pin(library::perform(client, call, check));
            let result =
                if is_receive { call.await } else { self.shared.cancellable(call).await? };
            result.map(CallResult::Answered)
        };
        self.end_call(number, result)
    }

    async fn pause(&self, span_us: u64) {
        match &self.stagger {
            Some(stagger) => stagger.pause_until_retry(span_us).await,
            None => pause_us(span_us).await,
        }
    }

    /// Kills and restarts the client's process. The outcomes of its pending calls stay unknown.
    fn restart(&self) -> bool {
        self.shared.lock().hash_event(kind::STOP, u64::MAX, [self.client, 0]);
        self.shared
            .lock()
            .trace_text(Party::Client(self.client), format_args!("crashes and restarts"));
        let (handle, host) = (Handle::current(), madsim::plugin::node());
        // Killing the host closes its connections. Every task on the host, including this one, stops at its next await.
        handle.kill(host);
        handle.restart(host);
        true
    }
}

/// Half of the transactions that only publish several messages to one topic stand for as many pipelined publishes.
fn pipelined_publishes(request: &Request) -> Option<Vec<Put>> {
    let Request::Transaction(it) = request else { return None };
    let [first, _, ..] = &it.put[..] else { return None };
    let is_plain = |put: &Put| {
        put.publish.is_some()
            && put.message.to == first.message.to
            && put.precondition == Precondition::None
    };
    let is_pipelined = it.settle.is_empty() && it.once.is_none() && it.put.iter().all(is_plain);
    (is_pipelined && first.message.id.0[15].is_multiple_of(2)).then(|| it.put.clone())
}

/// A quarter of the sends of several messages to one queue stand for as many pipelined sends.
fn pipelined_sends(request: &Request) -> Option<&[Message]> {
    let Request::Command(Command::Send { messages }) = request else { return None };
    let [first, _, ..] = &messages[..] else { return None };
    let is_for_one_queue = messages.iter().all(|it| it.to == first.to);
    (is_for_one_queue && first.id.0[15].is_multiple_of(4)).then_some(messages)
}

impl RecordingCaller {
    /// Enqueues each publish without waiting for the one before, and checks that they take effect in that order. Returns
    /// no reply, because they are separate calls.
    async fn enqueue_publishes(&self, client: &Client, publishes: Vec<Put>) -> Option<Reply> {
        let (topic, mut pending) = (client.topic(&publishes[0].message.to), Vec::new());
        for put in publishes {
            let mut own = Transaction::default();
            own.put.push(put.clone());
            let number = self.begin_pipelined(Request::Transaction(own)).await;
            pending.push((number, topic.enqueue(vec![(put.message.into(), put.options)]).await));
        }
        let mut last = None;
        for (number, enqueued) in pending {
            let result = async { enqueued?.await }.await;
            self.check_order(number, result.iter().flatten().map(|it| it.accepted.sent), &mut last);
            self.end_call(number, topics::transaction_reply(result).map(CallResult::Answered));
        }
        None
    }

    /// Like [`enqueue_publishes`](Self::enqueue_publishes), for sends.
    async fn enqueue_sends(&self, client: &Client, messages: Vec<Message>) -> Option<Reply> {
        let (queue, mut pending) = (client.queue(&messages[0].to), Vec::new());
        for message in messages {
            let own = Command::Send { messages: vec![message.clone()] };
            let number = self.begin_pipelined(own.into()).await;
            pending.push((number, queue.enqueue(vec![(message.into(), Default::default())]).await));
        }
        let mut last = None;
        for (number, enqueued) in pending {
            let result = async { enqueued?.await }.await;
            self.check_order(number, result.iter().flatten().map(|it| it.sent), &mut last);
            self.end_call(number, library::send_reply(result).map(CallResult::Answered));
        }
        None
    }

    /// Waits for the moment of a pipeline's next call, records its start, and returns its number.
    async fn begin_pipelined(&self, request: Request) -> usize {
        if let Some(stagger) = &self.stagger {
            stagger.pause_within_pipeline().await;
        }
        self.record_call_start(&Action::of(request, false), false)
    }

    /// Checks that a pipelined call has stored its message after the `last` one of its pipeline.
    fn check_order(
        &self,
        number: usize,
        mut sent: impl Iterator<Item = Sent>,
        last: &mut Option<Position>,
    ) {
        if let Some(position) = sent.find(|it| !it.duplicate).map(|it| it.receipt.position)
            && let Some(earlier) = last.replace(position).filter(|earlier| *earlier > position)
        {
            let what =
                format!("call {number} is stored at {position}, and was enqueued after {earlier}");
            self.shared.lock().report_violation(Rule::QueueOrder, what);
        }
    }

    /// Records how a call has ended, and returns its reply.
    fn end_call(&self, number: usize, result: Result<CallResult, CallError>) -> Option<Reply> {
        if let Err(
            error @ (CallError::Unknown(_) | CallError::Rejected(Rejected::Deadline { .. })),
        ) = &result
        {
            self.check_failure_allowed(number, error);
        }
        let mut end = result.unwrap_or_else(|error| match error {
            CallError::Rejected(rejected) => CallResult::NoEffect(rejected.to_string()),
            CallError::Unknown(_) => CallResult::Unknown,
        });
        let reply = end.reply().cloned();
        if let (Action::Command(command), Some(reply)) =
            (&self.shared.lock().calls[number].action, &reply)
            && is_refusal_of_lookup(command, reply)
        {
            end = CallResult::NoEffect(format::reply(reply));
        }
        self.record_call_result(number, end);
        reply
    }

    /// Records the start of a call, and returns its number.
    fn record_call_start(&self, action: &Action, is_waiting: bool) -> usize {
        let mut world = self.shared.lock();
        let (now_us, operation) = (world.now_us(), world.calls.len());
        world.hash_event(kind::CALL, self.client, [operation as u64, 0]);
        let asks = || TraceEventKind::Asks { operation, what: format::action(action) };
        world.trace_step(Party::Client(self.client), asks);
        world.calls.push(Call::new(self.client, action.clone(), is_waiting, now_us));
        operation
    }

    fn record_call_result(&self, operation: usize, end: CallResult) {
        let mut world = self.shared.lock();
        let mark = match &end {
            CallResult::Answered(_) | CallResult::Read { .. } => 1,
            CallResult::NoEffect(_) => 2,
            CallResult::Unknown => 3,
        };
        world.hash_event(kind::ANSWER, self.client, [operation as u64, mark]);
        let words = || match &end {
            CallResult::Answered(reply) => format::reply(reply),
            CallResult::Read { read, .. } => format::reply(&read.value),
            CallResult::NoEffect(why) => format!("has no effect: {why}"),
            CallResult::Unknown => "outcome unknown".to_owned(),
        };
        world.trace_step(Party::Client(self.client), || TraceEventKind::IsTold {
            operation,
            what: words(),
        });
        let now_us = world.now_us();
        world.calls[operation].record_result(now_us, end);
    }

    /// Reports a failed call as a violation if the scenario has no faults, however slow its links are.
    fn check_failure_allowed(&self, operation: usize, error: &CallError) {
        let mut world = self.shared.lock();
        if world.scenario.is_faultless() {
            let Call { action, invoked_us, .. } = &world.calls[operation];
            let (client, action, at_ms) = (self.client, format::action(action), invoked_us / 1_000);
            let what = format!(
                "nothing is broken, and client {client}'s call of {at_ms} ms ({action}) ends with: {error}"
            );
            world.report_violation(Rule::CallsServed, what);
        }
    }

    fn check_intact(&self, Message { id, body, .. }: &Message) {
        if !is_intact(*id, body) {
            let what = format!("message {id} came with another body than it was sent with");
            self.shared.lock().report_violation(Rule::Integrity, what);
        }
    }
}
