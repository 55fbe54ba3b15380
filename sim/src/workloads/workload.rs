//! Generates the clients' random operations according to a workload's weights.
//!
//! Owns one client's view of the queues: the ids it has sent and the leases it holds. Used by the clients of every
//! runner; knows nothing of sessions, nodes or retries. A body is derived from its message's id, so any receiver can
//! verify it.
//! Next: [`ClientOperation`] for the operations, [`Workload`] for the parameters, `lockstep::queues::client` for a
//! caller.

mod aimed;
#[cfg(test)]
mod completeness_tests;
mod swarm;
mod tasks;
mod topics;

pub use crate::scenario::tape::ask::{
    ClientOperation, Id, Limit, MessageToSend, Receive, mint, queue_name,
};
pub(crate) use aimed::Situation;

use crate::history::request::{PlannedRequest, Request};
use crate::scenario::tape::ReadTarget;
use crate::scenario::tape::ask::{REORDER_BUFFER_NUMBER_BASE, SEQUENCE_ORDINAL_MIN};
use crate::scenario::{Workload, dense};
use crate::support::fixed_hash::DeterministicHash;
use crate::support::streams::Stream;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position};
use queues::{Command, Inquiry, LeaseRef, Message, Outcome, Query, Reply, order_by_sent_at};
use std::collections::{HashMap, VecDeque};

/// Limit on the deliveries that a client remembers in order to acknowledge, nack or extend them; the oldest are
/// forgotten.
const HELD_LEASES_MAX: usize = 64;
/// The page size with which a client lists queues.
const QUEUES_PER_PAGE: u32 = 100;
/// The longest wait for a message, in milliseconds.
const WATCH_MS_MAX: u64 = 3_000;
/// Ids that a client remembers in order to send, get and delete them again.
const REMEMBERED_IDS_MAX: usize = 64;

/// Message ids from this ordinal on are single-use: no client sends one of them in a second command, as with the ids
/// that the client library generates.
const SINGLE_USE_ORDINAL_MIN: u64 = 1_000_000_000;

/// Draws one client's operations.
#[derive(Clone, Debug)]
pub struct Generator {
    client: u64,
    workload: Workload,
    seed: u64,
    /// Decides which features the whole run uses.
    feature_seed: u64,
    /// Operations begun so far. Each has its own random stream.
    operations: u64,
    stream: Stream,
    blocks: u64,
    minted: u64,
    /// What is added to the ordinals of ids that may be sent again; in some runs it makes them sequence ids.
    ordinal_base: u64,
    sent: VecDeque<(u64, Id)>,
    held: VecDeque<(String, LeaseRef)>,
    receipts: VecDeque<(MessageId, Position)>,
    known: HashMap<String, tasks::LastSeenQueueState, DeterministicHash>,
    topics: topics::TopicKnowledge,
    /// The highest log index in the receipts of this client's operations.
    index_last: LogIndex,
    /// Whether this run configures some queues to deliver in the order of their messages' `sent_at`.
    orders: bool,
    sent_at: Hlc,
    /// When its last operation began, if the world tells it.
    utc_ms: Option<u64>,
}

/// A body of `len` bytes derived from `id`.
#[must_use]
pub fn body_of(id: MessageId, len: usize) -> Vec<u8> {
    let mut body = body_pattern(id).repeat(len.div_ceil(16));
    body.truncate(len);
    body
}

/// The bytes that a message's body repeats.
fn body_pattern(id: MessageId) -> [u8; 16] {
    let mixed = id.0[15].wrapping_mul(31) ^ id.0[7];
    id.0.map(|byte| byte ^ mixed)
}

/// Whether a message has the body that it was sent with.
#[must_use]
pub fn is_intact(id: MessageId, body: &[u8]) -> bool {
    let pattern = body_pattern(id);
    // A body is a repetition of the pattern if it starts with the pattern, and the rest is a prefix of the body.
    match body.strip_prefix(&pattern) {
        Some(rest) => *rest == body[..rest.len()],
        None => body.len() < pattern.len() && pattern.starts_with(body),
    }
}

/// Whether `request` is a send that has only single-use ids, and so may mark them as transient.
pub(crate) fn has_single_use_ids(request: &Request) -> bool {
    let is_single_use =
        |id| (SINGLE_USE_ORDINAL_MIN..SEQUENCE_ORDINAL_MIN).contains(&Id::of(id).ordinal);
    matches!(request, Request::Command(Command::Send { messages })
        if messages.iter().all(|it| is_single_use(it.id)))
}

/// The request for the next page, if `reply` is a full page of queues.
pub(crate) fn next_page_query(reply: &Reply) -> Option<Query> {
    let Reply::Queues(queues) = reply else { return None };
    let last = queues.last().filter(|_| queues.len() == QUEUES_PER_PAGE as usize)?;
    Some(Query::List { after: Some(last.name.clone()), max: QUEUES_PER_PAGE })
}

impl Generator {
    /// Creates the generator of one client's operations for a seed.
    #[must_use]
    pub fn new(seed: u64, client: u64, workload: &Workload) -> Self {
        Self {
            client,
            workload: workload.clone(),
            seed,
            feature_seed: dense::feature_seed(seed),
            operations: 0,
            stream: Stream::decision(seed, "operation", [client, 0]),
            blocks: 0,
            minted: 0,
            ordinal_base: match Stream::new(seed, "sequence ids").one_in(3) {
                true => SEQUENCE_ORDINAL_MIN,
                false => 0,
            },
            sent: VecDeque::new(),
            held: VecDeque::new(),
            receipts: VecDeque::new(),
            known: HashMap::default(),
            topics: topics::TopicKnowledge::default(),
            index_last: LogIndex::ZERO,
            orders: workload.mix.configure_weight() > 0
                && Stream::new(dense::feature_seed(seed), "ordered queues").one_in(3),
            sent_at: Hlc::ZERO,
            utc_ms: None,
        }
    }

    /// Sets the `sent_at` of the next messages, for clients that do not use the client library. Each client's clock is
    /// up to 100 ms off. `sent_at` stays zero in runs in which no queue is ordered by it.
    pub(crate) fn set_time(&mut self, utc_us: u64) {
        self.utc_ms = Some(utc_us / 1_000);
        if self.orders {
            let skew_ms =
                Stream::decision(self.seed, "sender's clock", [self.client]).between(0, 200);
            self.sent_at = Hlc::from_millis(utc_us / 1_000 + skew_ms - 100);
        }
    }

    /// Switches to the next operation's random stream, and draws a pause between operations, in microseconds.
    pub fn draw_pause_us(&mut self) -> u64 {
        self.operations += 1;
        self.stream = Stream::decision(self.seed, "operation", [self.client, self.operations]);
        if self.stream.chance(self.workload.rest_ppm) {
            return self.stream.between(0, 1_000 * self.workload.rest_ms_max);
        }
        self.stream.between(0, 2 * self.workload.pause_us)
    }

    /// Draws whether the client now replaces its session, or crashes and resumes it.
    pub fn draw_churn(&mut self) -> Option<ClientOperation> {
        let leaves = self.stream.chance(self.workload.session_churn_ppm);
        let resumes = self.stream.chance(self.workload.session_resume_ppm);
        if leaves {
            Some(ClientOperation::Leave)
        } else {
            resumes.then_some(ClientOperation::Resume)
        }
    }

    /// Forgets all leases, as a crash of the client does.
    pub fn forget_leases(&mut self) {
        self.held.clear();
    }

    /// Draws the maximum number of commands in the client's next batch.
    pub fn draw_block_len(&mut self) -> usize {
        self.blocks += 1;
        let mut stream = Stream::decision(self.seed, "block", [self.client, self.blocks]);
        1 + stream.below(self.workload.block_commands_max)
    }

    /// Draws the next operation at random.
    pub fn draw(&mut self) -> ClientOperation {
        let queue = self.draw_queue();
        match self.stream.weighted(&self.workload.mix.weights()) {
            1 => ClientOperation::Receive(self.receive(queue, false)),
            2 => ClientOperation::Receive(self.receive(queue, true)),
            3 => self.settle(|max, _| ClientOperation::Acknowledge { max }),
            4 => self.settle(|max, stream| {
                let delay_ms = if stream.one_in(3) { 0 } else { stream.skewed(0, 1_000) };
                ClientOperation::Nack { max, delay_ms }
            }),
            5 => self.settle(|max, stream| ClientOperation::Extend {
                max,
                lease_ms: stream.skewed(1, 2_000),
            }),
            6 => {
                let (queue, id) = self.draw_known_id(queue);
                ClientOperation::Delete { queue, id }
            }
            7 => ClientOperation::Purge { queue },
            8 => {
                let (queue, id) = self.draw_known_id(queue);
                ClientOperation::Get { queue, id }
            }
            9 => ClientOperation::Browse {
                queue,
                max: self.draw_message_count(),
                is_further: self.stream.one_in(3),
            },
            10 => ClientOperation::List,
            11 => {
                let timeout_ms = self.draw_watch_timeout_ms();
                let is_take = self.stream.one_in(3);
                ClientOperation::Watch { timeout_ms, then: self.receive(queue, is_take) }
            }
            12 if self.orders && self.stream.one_in(2) => {
                ClientOperation::order(queue, self.stream.pick(&[0, 1, 30, 300, 2_000]))
            }
            12 => self.draw_retention_limit(queue),
            _ => self.send(),
        }
    }

    /// Draws which of `machines` nodes gets the operation, if it is a read. Some reads start at a random node, to check
    /// that a deposed leader does not answer them.
    pub fn draw_place(&mut self, machines: u64) -> ReadTarget {
        let node = self.stream.between(1, machines);
        if self.stream.chance(self.workload.read_stale_ppm) {
            ReadTarget::Stale(node)
        } else if self.stream.chance(self.workload.read_here_ppm) {
            ReadTarget::Here(node)
        } else if self.stream.one_in(4) {
            ReadTarget::From(node)
        } else {
            ReadTarget::Leader
        }
    }

    /// Converts an operation to a request; `None` for session operations, and for settlements if no lease is held.
    #[must_use]
    pub fn plan(&self, ask: &ClientOperation) -> Option<PlannedRequest> {
        let command = match *ask {
            ClientOperation::Send(ref letters) => {
                let messages = letters.iter().map(|letter| self.message(letter)).collect();
                Command::Send { messages }
            }
            ClientOperation::Receive(receive) => receive.command(),
            ClientOperation::Acknowledge { max } => {
                let (queue, held) = self.oldest_leases(max)?;
                Command::Acknowledge { queue, held }
            }
            ClientOperation::Nack { max, delay_ms: delay_millis } => {
                let (queue, held) = self.oldest_leases(max)?;
                Command::Nack { queue, held, delay_millis }
            }
            ClientOperation::Extend { max, lease_ms: lease_millis } => {
                let (queue, held) = self.oldest_leases(max)?;
                Command::Extend { queue, held, lease_millis }
            }
            ClientOperation::Delete { queue, id } => {
                Command::Delete { queue: queue_name(queue), ids: vec![id.minted()] }
            }
            ClientOperation::Purge { queue } => Command::Purge { queue: queue_name(queue) },
            ClientOperation::Limit {
                queue: room @ REORDER_BUFFER_NUMBER_BASE..,
                limit: Limit::Millis(window_ms),
            } => order_by_sent_at(
                &queue_name(room - REORDER_BUFFER_NUMBER_BASE),
                (window_ms > 0).then_some(window_ms),
            ),
            ClientOperation::Limit { queue, limit } => {
                Command::Configure { queue: queue_name(queue), retention: limit.retention() }
            }
            ClientOperation::Get { queue, id } => {
                let query = Query::Get { queue: queue_name(queue), id: id.minted() };
                return Some(Request::Query(query).into());
            }
            ClientOperation::Browse { queue, max, is_further } => {
                let known = self.held.back().map(|(_, held)| held.position);
                let after: Option<Position> = known.filter(|_| is_further);
                return Some(
                    Request::Query(Query::Browse { queue: queue_name(queue), after, max }).into(),
                );
            }
            ClientOperation::List => {
                return Some(
                    Request::Query(Query::List { after: None, max: QUEUES_PER_PAGE }).into(),
                );
            }
            ClientOperation::Watch { timeout_ms, then } => {
                let queue = queue_name(then.queue);
                return Some(PlannedRequest {
                    request: then.command().into(),
                    watch: Some((queue, timeout_ms)),
                });
            }
            ClientOperation::Leave | ClientOperation::Resume => return None,
            ClientOperation::Queue(ref task) => return self.request_for_task(task),
            ClientOperation::Topic(ref task) => {
                return self.request_for_topic_task(task).map(Into::into);
            }
        };
        Some(Request::from(command).into())
    }

    /// The queue of the client's oldest lease, and up to `max` of its leases in that queue.
    fn oldest_leases(&self, max: u32) -> Option<(String, Vec<LeaseRef>)> {
        let (queue, _) = self.held.front()?;
        let same = self.held.iter().filter(|(other, _)| other == queue);
        Some((queue.clone(), same.take(max as usize).map(|(_, held)| *held).collect()))
    }

    /// Updates what the client knows of leases, queues and topics from a reply.
    pub fn observe(&mut self, request: &Request, reply: &Reply) {
        match (request, Outcome::of(reply)) {
            (Request::Command(it), _) => self.update_from_command(it, reply),
            (Request::Operation(it), told) => self.update_from_outcome(it.clone(), told),
            (Request::Transaction(it), Some(told)) => self.update_from_transaction(it, told),
            (Request::Topic(it), Some(told)) => self.update_from_topic_operation(it.clone(), told),
            (Request::Inquiry(Inquiry::Topics(it)), Some(told)) => {
                self.update_from_inquiry(it.clone(), told)
            }
            (_, told) => self.update_from_description(told),
        }
    }

    fn update_from_command(&mut self, command: &Command, reply: &Reply) {
        match (command, reply) {
            (Command::Receive { queue, .. }, Reply::Received { token, deliveries, .. }) => {
                deliveries
                    .iter()
                    .for_each(|delivered| self.remember_lease(queue, delivered.position, *token));
            }
            (Command::Acknowledge { held, .. } | Command::Nack { held, .. }, Reply::Settled(_)) => {
                self.forget_settled_leases(held);
            }
            _ => {}
        }
    }

    fn remember_lease(&mut self, queue: &str, position: Position, token: LeaseToken) {
        if token != LeaseToken::ZERO {
            self.held.push_back((queue.to_owned(), LeaseRef { position, token }));
        }
        if self.held.len() > HELD_LEASES_MAX {
            self.held.pop_front();
        }
    }

    /// Forgets settled leases seven times out of eight, so that the client sometimes settles a lease twice.
    fn forget_settled_leases(&mut self, held: &[LeaseRef]) {
        let leases = [self.client, held.first().map_or(0, |held| held.token.0)];
        if !Stream::decision(self.seed, "kept in mind", leases).one_in(8) {
            self.held.retain(|(_, known)| !held.contains(known));
        }
    }

    fn draw_queue(&mut self) -> u64 {
        if self.stream.chance(self.workload.hot_queue_ppm) {
            return 0;
        }
        self.stream.between(0, self.workload.queues - 1)
    }

    fn send(&mut self) -> ClientOperation {
        let count = self.stream.skewed(1, self.workload.send_messages_max.max(1));
        let is_single_use = Stream::new(self.seed, "single-use ids").one_in(3)
            && Stream::decision(self.seed, "single use", [self.client, self.operations]).one_in(2);
        let mut draw = || match is_single_use {
            true => self.draw_single_use_message(),
            false => self.draw_message(),
        };
        ClientOperation::Send((0..count).map(|_| draw()).collect())
    }

    fn draw_single_use_message(&mut self) -> MessageToSend {
        let (queue, bytes) =
            (self.draw_queue(), self.stream.skewed(0, self.workload.body_bytes_max));
        self.minted += 1;
        let id = Id { client: self.client, ordinal: SINGLE_USE_ORDINAL_MIN + self.minted };
        self.remember_id(queue, id);
        MessageToSend { queue, id, bytes }
    }

    fn draw_message(&mut self) -> MessageToSend {
        let queue = self.draw_queue();
        self.draw_message_for_queue(queue)
    }

    fn draw_message_for_queue(&mut self, queue: u64) -> MessageToSend {
        let bytes = self.stream.skewed(0, self.workload.body_bytes_max);
        let id = if self.stream.chance(self.workload.duplicate_id_ppm) {
            // Pick a message id that belongs to a random client, possibly this one; that client may not have sent it
            // yet.
            let client = self.stream.between(0, self.workload.clients.max(1) - 1);
            Id { client, ordinal: self.ordinal_base + self.stream.between(0, self.minted) }
        } else {
            self.minted += 1;
            Id { client: self.client, ordinal: self.ordinal_base + self.minted }
        };
        self.remember_id(queue, id);
        MessageToSend { queue, id, bytes }
    }

    fn remember_id(&mut self, queue: u64, id: Id) {
        self.sent.push_back((queue, id));
        if self.sent.len() > REMEMBERED_IDS_MAX {
            self.sent.pop_front();
        }
    }

    fn message(&self, letter: &MessageToSend) -> Message {
        let id = letter.id.minted();
        let headers = if letter.id.ordinal.is_multiple_of(8) {
            vec![("kind".to_owned(), "simulated".to_owned())]
        } else {
            Vec::new()
        };
        Message {
            id,
            from: format!("c{}", self.client),
            to: queue_name(letter.queue),
            sent_at: self.sent_at,
            headers,
            body: body_of(id, usize::try_from(letter.bytes).expect("bodies are short")),
        }
    }

    fn receive(&mut self, queue: u64, is_take: bool) -> Receive {
        let max = self.draw_message_count();
        let lease_ms_max = self.workload.lease_ms_max.max(1);
        let lease_ms = (!is_take).then(|| self.stream.skewed(1, lease_ms_max));
        Receive { queue, max, lease_ms }
    }

    /// Draws a retention limit for a queue: usually a maximum number of deliveries, with or without a dead-letter
    /// queue.
    fn draw_retention_limit(&mut self, queue: u64) -> ClientOperation {
        let limit = match self.stream.between(0, 7) {
            0 if self.stream.one_in(2) => Limit::Bytes(self.stream.skewed(1, 100_000)),
            0 => Limit::Messages(self.stream.skewed(1, 200)),
            1 => Limit::Millis(self.stream.skewed(1, 10_000)),
            _ => {
                let then = Some(self.draw_queue()).filter(|other| *other != queue);
                Limit::Deliveries(self.stream.between(1, 3) as u32, then)
            }
        };
        ClientOperation::Limit { queue, limit }
    }

    fn draw_watch_timeout_ms(&mut self) -> u64 {
        self.stream.between(1, self.workload.request_timeout_ms.min(WATCH_MS_MAX))
    }

    fn draw_message_count(&mut self) -> u32 {
        let count = self.stream.skewed(1, self.workload.receive_max.max(1));
        u32::try_from(count).expect("receives are bounded")
    }

    fn draw_known_id(&mut self, queue: u64) -> (u64, Id) {
        if self.sent.is_empty() || self.stream.one_in(10) {
            return (queue, Id { client: self.client, ordinal: self.minted + 1 });
        }
        let known = self.stream.below(self.sent.len());
        self.sent[known]
    }

    /// Generates a request that acknowledges, nacks or extends some leases in one queue, or a receive if the client
    /// holds no lease.
    fn settle(&mut self, ask: impl FnOnce(u32, &mut Stream) -> ClientOperation) -> ClientOperation {
        if self.held.is_empty() {
            let queue = self.draw_queue();
            return ClientOperation::Receive(self.receive(queue, false));
        }
        let max = self.draw_message_count();
        ask(max, &mut self.stream)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use queues::ReceiveMode;

    #[test]
    fn a_body_of_another_message_is_not_intact() {
        let (one, other) = (mint(1, 1), mint(1, 2));
        for len in [1, 15, 16, 17, 40] {
            let mut body = body_of(one, len);
            assert!(is_intact(one, &body));
            assert!(!is_intact(other, &body));
            body[len - 1] ^= 1;
            assert!(!is_intact(one, &body), "the last of {len} bytes is another");
        }
        assert!(is_intact(one, &[]));
    }

    #[test]
    fn every_kind_of_operation_is_drawn() {
        let mut workload = Workload::default();
        (workload.mix.purge, workload.mix.configure) = (3, 3);
        let mut generator = Generator::new(1, 0, &workload);
        let command = Command::Receive { queue: "q0".into(), max: 9, mode: ReceiveMode::Take };
        let deliveries =
            vec![queues::Delivered { position: Position::default(), len: 1, attempt: 1 }];
        let (token, until) = (LeaseToken(1), Hlc::ZERO);
        generator.observe(&command.into(), &Reply::Received { token, until, deliveries });
        let drawn = Vec::from_iter((0..2_000).map(|_| {
            let ask = generator.draw();
            generator.plan(&ask).expect("only held leases are settled")
        }));
        let has = |is_it: fn(&Request) -> bool| drawn.iter().any(|it| is_it(&it.request));
        assert!(has(|it| matches!(it, Request::Command(Command::Send { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Receive { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Acknowledge { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Nack { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Extend { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Delete { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Purge { .. }))));
        assert!(has(|it| matches!(it, Request::Command(Command::Configure { .. }))));
        let limits_bytes = |it: &Request| {
            matches!(it, Request::Command(Command::Configure { retention, .. })
                if retention.max_bytes.is_some())
        };
        assert!(has(limits_bytes));
        assert!(has(|it| matches!(it, Request::Query(Query::Get { .. }))));
        assert!(has(|it| matches!(it, Request::Query(Query::Browse { .. }))));
        assert!(has(|it| matches!(it, Request::Query(Query::List { .. }))));
        assert!(drawn.iter().any(|it| it.watch.is_some()));
    }
}
