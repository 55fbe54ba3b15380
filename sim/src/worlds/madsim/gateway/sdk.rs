//! A client that behaves as an SDK does: it keeps connections alive, and repeats a call that gets no final answer.
//!
//! Records every call with its attempts. Next: `sqs`, `sns` and `plain` for the requests, `judge` for what the record means.

use super::super::world::kind;
use super::context::Context;
use super::history::{
    Action, Attempt, AttemptResult, Call, Invocation, NEVER_US, Reply, SECOND_US, TestQueue,
};
use super::http::{Connection, Request, Response};
use super::sqs::Protocol;
use super::{balancer, judge, plain, signature, sns, sqs};
use crate::checkers::oracle::Rule;
use crate::support::streams::Stream;
use crate::trace::{Party, TraceEventKind};
use crate::worlds::lockstep::clock::EPOCH_US;
use crate::worlds::real_nodes::pause::pause_us;
use engine::wire::access::ACCESS_KEY_PREFIX;
use madsim_tokio::select;
use std::collections::BTreeMap;
use std::io;
use xxhash_rust::xxh3::xxh3_64;

/// Longest pause before the first retry, in microseconds. It doubles with each further retry.
const BACKOFF_US: u64 = 50_000;
/// Longest delay until a node sees that the client has closed the connection, in microseconds.
const CLOSE_DELAY_US_MAX: u64 = 4 * SECOND_US;
/// Longest timeout of an attempt that is pinned to one node by [`Sdk::aim`], in microseconds.
const PINNED_NODE_TIMEOUT_US_MAX: u64 = 300_000;
/// Longest pause in the middle of a request, in microseconds.
const UPLOAD_PAUSE_US_MAX: u64 = 700_000;
/// On a rate-limited link, a request is written in pieces of this many bytes.
const WRITE_CHUNK_BYTES: usize = 256;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum HttpApi {
    Sqs(Protocol),
    Plain,
}

/// How a client behaves. Probabilities are for each attempt, in parts per million.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClientBehaviour {
    pub(super) dialect: HttpApi,
    /// Whether the client asks the load balancer for a node, instead of picking one at random.
    pub(super) uses_balancer: bool,
    pub(super) keeps_alive: bool,
    pub(super) attempts_max: u32,
    /// How long the client waits for a response, in addition to a long poll's wait time.
    pub(super) timeout_us: u64,
    /// Probability that the client closes the connection before its timeout.
    pub(super) hang_up_ppm: u32,
    /// Probability that the node sees the closed connection only after a delay.
    pub(super) linger_ppm: u32,
    pub(super) slow_upload_ppm: u32,
}

impl ClientBehaviour {
    pub(super) fn draw(stream: &mut Stream, dialect: HttpApi) -> Self {
        Self {
            dialect,
            uses_balancer: stream.one_in(2),
            keeps_alive: !stream.one_in(6),
            attempts_max: stream.pick(&[1, 3, 3, 5, 5]),
            timeout_us: stream.pick(&[300_000, 300_000, 1_200_000, 1_200_000, 7 * SECOND_US]),
            hang_up_ppm: stream.pick(&[0, 0, 20_000, 200_000]),
            linger_ppm: stream.pick(&[0, 0, 300_000]),
            slow_upload_ppm: stream.pick(&[0, 0, 50_000]),
        }
    }

    /// A client that uses the load balancer, has a long timeout, and injects no faults of its own.
    pub(super) const fn well_behaved(dialect: HttpApi) -> Self {
        Self {
            dialect,
            uses_balancer: true,
            keeps_alive: true,
            attempts_max: 3,
            timeout_us: 3 * SECOND_US,
            hang_up_ppm: 0,
            linger_ppm: 0,
            slow_upload_ppm: 0,
        }
    }
}

pub(super) struct Sdk {
    context: Context,
    client: u64,
    pub(super) habits: ClientBehaviour,
    /// If set, the next attempt goes to this node and has a short timeout.
    pub(super) aim: Option<u64>,
    stream: Stream,
    /// An idle connection to each node, and when it was opened.
    pool: BTreeMap<u64, (Connection, u64)>,
}

impl Sdk {
    pub(super) fn new(context: &Context, client: u64, habits: ClientBehaviour) -> Self {
        let stream = Stream::of(context.seed, "sdk", client);
        Self { context: context.clone(), client, habits, aim: None, stream, pool: BTreeMap::new() }
    }

    /// Makes a call, and returns its final answer unless all attempts fail.
    pub(super) async fn call(
        &mut self,
        queue: TestQueue,
        action: Action,
        invocation: Option<Invocation>,
    ) -> Option<Reply> {
        let began_us = self.context.now_us();
        let number = {
            let mut state = self.context.lock();
            let number = state.calls;
            state.calls += 1;
            if action.changes_settings() {
                state.setting_changes_us.insert(number, began_us..NEVER_US);
            }
            number
        };
        let mut call =
            Call { number, queue, action, invocation, attempts: Vec::new(), reply: None };
        self.trace(|| {
            let api = match self.habits.dialect {
                HttpApi::Sqs(Protocol::Json) => "SQS JSON protocol",
                HttpApi::Sqs(Protocol::Query) => "SQS query protocol",
                HttpApi::Plain => "HTTP API",
            };
            let id =
                invocation.map(|it| format!(", invocation id {:x}", it.id)).unwrap_or_default();
            let what = format!("queue {}: {} ({api}{id})", queue.name(), call.action);
            TraceEventKind::Asks { operation: number, what }
        });
        for tried in 0..self.habits.attempts_max {
            if tried > 0 {
                pause_us(self.stream.between(1, BACKOFF_US << (tried - 1))).await;
            }
            let (attempt, response) = self.attempt(&call).await;
            call.attempts.push(attempt);
            self.report(&call, attempt, response.as_ref());
            if let Some(response) = response.filter(|it| !is_transient(it.status)) {
                call.reply = self.reply(&call, &response);
                break;
            }
        }
        let reply = call.reply.clone();
        let what = || reply.as_ref().map_or("outcome unknown".to_owned(), Reply::to_string);
        self.trace(|| TraceEventKind::IsTold { operation: number, what: what() });
        let ended_us = self.context.now_us();
        let mut state = self.context.lock();
        state.setting_changes_us.entry(number).and_modify(|it| it.end = ended_us);
        state.history.calls.push(call);
        reply
    }

    async fn attempt(&mut self, call: &Call) -> (Attempt, Option<Response>) {
        let ClientBehaviour { uses_balancer, keeps_alive, timeout_us, .. } = self.habits;
        let (context, stream) = (&self.context, &mut self.stream);
        let aim = self.aim.take();
        let node = match aim {
            Some(node) => node,
            None if uses_balancer => balancer::pick_ready_node(context, stream),
            None => stream.between(1, context.machines),
        };
        let wait_us = call.wait_us();
        let patience_us = match stream.chance(self.habits.hang_up_ppm) {
            _ if aim.is_some() => stream.between(10_000, PINNED_NODE_TIMEOUT_US_MAX),
            true if wait_us > 0 && stream.one_in(2) => stream.between(0, wait_us),
            true => stream.between(0, 15_000),
            false => timeout_us + wait_us + context.slowness_us,
        };
        let began_us = context.now_us();
        let (mut connection, connected_us) = self.pool.remove(&node).unzip();
        let (connected_us, mut written_us) = (connected_us.unwrap_or(began_us), None);
        let bytes = self.request(call, node).encode();
        let result = select! {
            biased;
            result = self.exchange(node, &bytes, &mut connection, &mut written_us) => Some(result),
            () = pause_us(patience_us) => None,
        };
        let ended_us = self.context.now_us();
        let (end, linger_us) = match &result {
            Some(Ok(Response { status, closes, .. })) => {
                if let Some(connection) = connection.filter(|_| keeps_alive && !closes) {
                    self.pool.insert(node, (connection, connected_us));
                }
                (AttemptResult::Answered { status: *status, closes: *closes }, 0)
            }
            Some(Err(_)) => (AttemptResult::Broken, 0),
            None => (AttemptResult::GaveUp, self.hang_up(connection)),
        };
        let closed_us = ended_us + linger_us;
        let attempt =
            Attempt { node, connected_us, began_us, written_us, ended_us, closed_us, end };
        (attempt, result.and_then(Result::ok))
    }

    async fn exchange(
        &mut self,
        node: u64,
        mut bytes: &[u8],
        connection: &mut Option<Connection>,
        written_us: &mut Option<u64>,
    ) -> io::Result<Response> {
        let connection = match connection {
            Some(connection) => connection,
            None => connection.insert(Connection::open(node, self.context.pass.as_deref()).await?),
        };
        if self.stream.chance(self.habits.slow_upload_ppm) {
            let first;
            (first, bytes) = bytes.split_at(1 + self.stream.below(bytes.len() - 1));
            connection.write(first).await?;
            pause_us(self.stream.skewed(1_000, UPLOAD_PAUSE_US_MAX)).await;
        }
        *written_us = Some(self.context.now_us());
        let Some(link) = self.context.shared.lock().physics.clients else {
            connection.write(bytes).await?;
            return connection.read().await;
        };
        pause_us(link.one_way_latency_us()).await;
        for piece in bytes.chunks(WRITE_CHUNK_BYTES) {
            pause_us(link.transfer_time_us(piece.len() as u64)).await;
            connection.write(piece).await?;
        }
        let response = connection.read().await?;
        pause_us(link.one_way_latency_us() + link.transfer_time_us(response.body.len() as u64))
            .await;
        Ok(response)
    }

    /// Closes a connection, sometimes after a random delay. Returns that delay in microseconds.
    fn hang_up(&mut self, connection: Option<Connection>) -> u64 {
        if !self.stream.chance(self.habits.linger_ppm) {
            return 0;
        }
        let linger_us = self.stream.between(1, CLOSE_DELAY_US_MAX);
        madsim_tokio::spawn(async move {
            pause_us(linger_us).await;
            drop(connection);
        });
        linger_us
    }

    /// The request for the next attempt of a call.
    fn request(&self, call: &Call, node: u64) -> Request {
        let Context { limits, ref pass, .. } = self.context;
        let HttpApi::Sqs(protocol) = self.habits.dialect else {
            let request = plain::request(call.queue, &call.action, call.invocation, limits);
            return request.with_host_of(node).with_bearer_token(pass.as_deref());
        };
        let (service, request) = match &call.action {
            Action::Topic(action) => ("sns", sns::request(call.queue, action)),
            action => ("sqs", sqs::request(protocol, call.queue, action, limits)),
        };
        let mut request = request.with_host_of(node);
        if let Some(Invocation { id, is_numbered }) = call.invocation {
            request = request.header("amz-sdk-invocation-id", format!("{id:032x}"));
            if is_numbered {
                let (attempt, max) = (call.attempts.len() + 1, self.habits.attempts_max);
                request =
                    request.header("amz-sdk-request", format!("attempt={attempt}; max={max}"));
            }
        }
        signed(&self.context, request, service)
    }

    fn reply(&self, call: &Call, response: &Response) -> Option<Reply> {
        let reply = match (&call.action, self.habits.dialect) {
            (Action::Topic(action), _) => sns::reply(action, response),
            (action, HttpApi::Sqs(protocol)) => sqs::reply(protocol, action, response),
            (action, HttpApi::Plain) => plain::parse_reply(action, response),
        };
        if reply.is_none() {
            let what =
                format!("{call} is valid, and is answered {} {}", response.status, response.body);
            self.context.shared.lock().report_violation(Rule::Integrity, what);
        }
        reply
    }

    /// Traces an attempt. A failed attempt is checked at once, because simulating a stuck gateway to the end is slow.
    fn report(&self, call: &Call, attempt: Attempt, response: Option<&Response>) {
        let hash = response.map_or(0, |response| xxh3_64(response.body.as_bytes()));
        self.context.shared.lock().hash_event(
            kind::ANSWER,
            self.client,
            [call.number as u64, hash],
        );
        let failure = response.filter(|response| is_transient(response.status));
        self.trace(|| {
            let said = failure.map_or("", |response| response.body.trim());
            TraceEventKind::Words(
                format!("call {}: {attempt} {said}", call.number).trim_end().to_owned(),
            )
        });
        if response.is_none() || failure.is_some() {
            let conditions = self.context.fault_summary();
            let probes = &self.context.lock().history.probes;
            let result = judge::check_served(&conditions, probes, call, &attempt);
            self.context.shared.lock().record_if_violation(result);
        }
    }

    fn trace(&self, what: impl FnOnce() -> TraceEventKind) {
        self.context.shared.lock().trace_step(Party::Client(self.client), what);
    }
}

/// Signs a request to SQS or SNS, in a secured cluster as the administrator.
pub(super) fn signed(context: &Context, request: Request, service: &str) -> Request {
    let now_ms = (EPOCH_US + context.now_us()) / 1_000;
    match &context.pass {
        // The administrator's token also serves as the secret key for signing.
        Some(pass) => {
            let access_key = format!("{ACCESS_KEY_PREFIX}{}", pass.user);
            signature::sign(request, service, &access_key, &pass.token(), now_ms)
        }
        None => signature::sign(request, service, "any", "any", now_ms),
    }
}

/// Whether an SDK repeats a request that got this status.
pub(super) const fn is_transient(status: u16) -> bool {
    matches!(status, 408 | 429 | 503 | 504 | 507)
}
