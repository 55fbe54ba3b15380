//! Compares the queue state machine with the simulator's reference model, on random histories.
//!
//! Every reply is compared, then every queue and every read; the machine's own invariants are checked
//! after each step, and a second machine fed the same log must have the same digest and snapshot. Now
//! and then one of the two is restored from the other's snapshot.

#![allow(clippy::unwrap_used, reason = "a test may fail")]

mod jobs;
mod operations;
mod tenants;
mod topics;

use engine::agreement::{Agreement, LEVEL_MAX};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, MessageId, Position, Term};
use engine::limits::Limits;
use engine::state_machine::{BodyChanges, BodyRef, CommandContext, StateMachine, WatchOutcome};
use proptest::prelude::*;
use queues::fixtures::encode;
use queues::{
    Action, Browsed, Command, Inquiry, LeaseRef, Message, MessageView, Outcome, Query, QueueInfo,
    Queues, Receipt, ReceiveMode, Reply, Retention, reorder_buffer_list_cursor,
};
use sim::history::Request;
use sim::oracle::queues::QueueModel;
use std::collections::{BTreeMap, BTreeSet};

/// A dedup window short enough that message ids expire within a random history.
const WINDOW_MILLIS: u64 = 50;
const QUEUES: [&str; 3] = ["a", "b", "queue with a longer name"];

fn limits() -> Limits {
    Limits { dedup_window_millis: WINDOW_MILLIS, ..Limits::default() }
}

// ---- the model ------------------------------------------------------------------------------------

/// The body of a message that was sent.
struct Body {
    id: MessageId,
    sent: Hlc,
    /// The body's current log position: that of its message, unless it was relocated.
    position: Position,
    encoded: Vec<u8>,
}

/// The reference model, plus the internal state that it omits because no client sees it: the log positions of bodies,
/// and deadlines.
struct Model {
    queues: QueueModel,
    /// Message bodies, keyed by the log position of their message.
    bodies: BTreeMap<Position, Body>,
    /// For each copy that ever was in a queue, the position of its published message.
    copies: BTreeMap<Position, Position>,
    /// Whether any queue was ever given limits, or a message a time to live or a key.
    is_configured: bool,
}

impl Model {
    fn new() -> Self {
        let queues = QueueModel::new(WINDOW_MILLIS);
        Self { queues, bodies: BTreeMap::new(), copies: BTreeMap::new(), is_configured: false }
    }

    fn advance(&mut self, index: LogIndex, now: Hlc) {
        self.queues.advance(index, now);
        self.copies.extend(self.queues.copies());
    }

    fn apply(&mut self, context: CommandContext, command: &Request) -> Reply {
        self.is_configured |= matches!(command, Request::Command(Command::Configure { .. }));
        let reply = self.queues.apply(context, command);
        self.copies.extend(self.queues.copies());
        let (action, put) = match command.clone() {
            Request::Operation(operation) => (Some(operation.action), Vec::new()),
            Request::Transaction(transaction) => (None, transaction.put),
            _ => (None, Vec::new()),
        };
        self.is_configured |= !put.is_empty()
            || matches!(
                action,
                Some(Action::Create(_) | Action::Update(_) | Action::LimitTenant(..))
            )
            || matches!(&action, Some(Action::Send(all)) if all[0].1.ttl_millis.is_some() || all.iter().any(|it| it.1.key.is_some() || it.1.track));
        let each: Vec<_> = match (command, &reply, &action, Outcome::of(&reply)) {
            (Request::Command(Command::Send { messages }), Reply::SentOne(sent), ..) => {
                vec![(&messages[0], *sent)]
            }
            (Request::Command(Command::Send { messages }), Reply::SentMany(each), ..) => {
                messages.iter().zip(each.clone()).collect()
            }
            (.., Some(Action::Send(all)), Some(Outcome::Sent(each))) => {
                all.iter().zip(each).map(|((message, _), it)| (message, it.sent)).collect()
            }
            (.., Some(Outcome::Committed(each))) => {
                put.iter().zip(each).map(|(put, it)| (&put.message, it.accepted.sent)).collect()
            }
            _ => Vec::new(),
        };
        for (message, sent) in each.into_iter().filter(|(_, sent)| !sent.duplicate) {
            let Receipt { position, stamp, .. } = sent.receipt;
            let body = Body { id: message.id, sent: stamp, position, encoded: message.encode() };
            self.bodies.insert(position, body);
        }
        if let Request::Transaction(transaction) = command {
            self.note_results(context, transaction);
        }
        reply
    }

    fn browse(&self, queue: &str) -> Vec<Browsed> {
        match self.queues.query(&Query::Browse { queue: queue.into(), after: None, max: 4_096 }) {
            Reply::Browsed(found) => found,
            other => panic!("{other:?}"),
        }
    }

    fn list(&self, after: Option<String>) -> Vec<QueueInfo> {
        match self.queues.query(&Query::List { after, max: 10 }) {
            Reply::Queues(infos) => infos,
            other => panic!("{other:?}"),
        }
    }

    /// The positions of the messages that are in a queue, or have a copy in one.
    fn queued(&self) -> BTreeSet<Position> {
        self.queues.live_bodies().into_keys().collect()
    }

    fn live_entries(&self) -> BTreeSet<LogIndex> {
        self.queued().iter().map(|position| self.bodies[position].position.index).collect()
    }

    /// Converts a reply to the form that a client sees, and checks its bodies.
    fn client_reply(&self, mut reply: Reply) -> Reply {
        let mut bodies = Vec::new();
        Queues::bodies(&reply, &mut bodies);
        Queues::tell(&mut reply);
        let named: Vec<Position> = match &reply {
            Reply::Got(found) => found.iter().map(|it| it.receipt.position).collect(),
            Reply::Browsed(found) => found.iter().map(|it| it.receipt.position).collect(),
            _ => operations::leases(&reply).iter().map(|held| held.position).collect(),
        };
        let expected = named.iter().map(|position| {
            let body = &self.bodies[self.copies.get(position).unwrap_or(position)];
            BodyRef { position: body.position, len: body.encoded.len() as u32 }
        });
        assert_eq!(bodies, Vec::from_iter(expected), "{reply:?}");
        reply
    }

    /// When the first lease or delay ends, an available message becomes too old, or a queue's timer or a
    /// replay is due.
    fn next_deadline(&self) -> Option<Hlc> {
        let all = self.list(Some(reorder_buffer_list_cursor())).into_iter();
        let holds =
            all.flat_map(|info| self.browse(&info.name)).filter_map(|it| it.unavailable_until);
        let replay = self.queues.has_ready_replay().then_some(Hlc::ZERO);
        holds
            .chain(self.queues.next_drop())
            .chain(self.queues.next_timer())
            .chain(self.queues.next_discard())
            .chain(replay)
            .min()
    }
}

// ---- random histories -----------------------------------------------------------------------------

/// One step of a history. It refers to received messages by a random pick, not by value.
#[derive(Clone, Debug)]
enum Step {
    Send(Vec<(u8, usize, usize)>),
    Receive {
        queue: usize,
        max: u32,
        lease_millis: Option<u64>,
    },
    Settle {
        queue: usize,
        picks: Vec<u8>,
        stale_token: bool,
        how: Settle,
    },
    Delete {
        queue: usize,
        ids: Vec<u8>,
    },
    Purge {
        queue: usize,
    },
    Configure {
        queue: usize,
        limits: [Option<u64>; 3],
        deliveries: Option<(u32, usize)>,
    },
    Wait {
        millis: u64,
    },
    Restore,
    /// The members agree on the dedup window; the first agreement also scopes ids per queue.
    Agree {
        window_millis: u64,
        /// The feature level; ignored if a higher one was agreed before.
        level: u16,
    },
    /// A random queue operation or reorder buffer change, generated from this seed.
    Operate(u64),
    /// Likewise a transaction, an operation on a topic, or one that uses priorities or expiry.
    UseTopics(u64),
    /// Likewise a request that makes, completes or cancels jobs.
    UseJobs(u64),
    /// Likewise a request with tenants, limits or a snooze.
    UseTenants(u64),
    /// Relocates these messages' bodies to a new entry. If the flag is set, the source is the original position, so a
    /// body that has already moved stays where it is.
    Relocate(Vec<(u8, bool)>),
}

#[derive(Clone, Copy, Debug)]
enum Settle {
    Acknowledge,
    Nack(u64),
    Extend(u64),
}

fn id(number: u8) -> MessageId {
    MessageId([number; 16])
}

/// A message number: mostly from a small range, so that ids repeat.
fn number() -> impl Strategy<Value = u8> {
    prop_oneof![2 => 0u8..8, 1 => 0u8..60]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    prop::collection::vec(step(), 1..80)
}

fn step() -> impl Strategy<Value = Step> {
    let queue = 0..QUEUES.len();
    let message = (number(), queue.clone(), 0usize..40);
    let settle = prop_oneof![
        3 => Just(Settle::Acknowledge),
        1 => Just(Settle::Nack(0)),
        1 => (1u64..60).prop_map(Settle::Nack),
        1 => (1u64..60).prop_map(Settle::Extend),
    ];
    let limits = [1u64..60, 1u64..400, 1u64..8].map(prop::option::of);
    let settled = (queue.clone(), prop::collection::vec(any::<u8>(), 1..6), any::<u8>(), settle);
    prop_oneof![
        6 => prop::collection::vec(message, 1..6).prop_map(Step::Send),
        6 => (queue.clone(), 1u32..8, prop::option::weighted(0.8, 1u64..60))
            .prop_map(|(queue, max, lease_millis)| Step::Receive { queue, max, lease_millis }),
        6 => settled.prop_map(|(queue, picks, stale, how)| {
            Step::Settle { queue, picks, stale_token: stale < 40, how }
        }),
        2 => (queue.clone(), prop::collection::vec(number(), 1..4))
            .prop_map(|(queue, ids)| Step::Delete { queue, ids }),
        1 => queue.clone().prop_map(|queue| Step::Purge { queue }),
        3 => (queue, limits, prop::option::of((1u32..4, 0usize..3)))
            .prop_map(|(queue, limits, deliveries)| Step::Configure { queue, limits, deliveries }),
        4 => (1u64..40).prop_map(|millis| Step::Wait { millis }),
        3 => Just(Step::Restore),
        1 => (20u64..100).prop_map(|window_millis| Step::Agree { window_millis, level: LEVEL_MAX }),
        3 => prop::collection::vec((number(), any::<bool>()), 1..30).prop_map(Step::Relocate),
    ]
}

struct Run {
    model: Model,
    machine: Queues,
    twin: Queues,
    /// The live entries of `machine` and of `twin`, accumulated from their body changes.
    live: [BTreeSet<LogIndex>; 2],
    context: CommandContext,
    /// Whether the current log entry is of a kind that holds no commands, such as a relocation.
    is_of_another_kind: bool,
    /// Whether the machine was restored since the current log entry began.
    is_restored: bool,
    received: Vec<LeaseRef>,
    agreement: Option<Agreement>,
}

impl Run {
    fn new() -> Self {
        let log_time = Hlc::from_millis(1_000);
        let context = CommandContext { term: Term(1), index: LogIndex(0), log_time, offset: 0 };
        Self {
            model: Model::new(),
            machine: Queues::new(&limits()),
            twin: Queues::new(&limits()),
            live: [BTreeSet::new(), BTreeSet::new()],
            context,
            is_of_another_kind: false,
            is_restored: false,
            received: Vec::new(),
            agreement: None,
        }
    }

    fn next_entry(&mut self, millis: u64) {
        (self.is_of_another_kind, self.is_restored) = (false, false);
        let context = &mut self.context;
        context.index = context.index.next();
        context.term = Term(1 + context.index.0 / 7);
        context.offset = 32;
        context.log_time = context.log_time.next().after_millis(millis);
        self.model.advance(context.index, context.log_time);
        self.machine.advance(context.index, context.log_time);
        self.twin.advance(context.index, context.log_time);
    }

    fn command(&self, step: &Step) -> Option<Request> {
        let name = |queue: &usize| QUEUES[*queue].to_string();
        let command = match step {
            Step::Send(messages) => Command::Send {
                messages: messages.iter().map(|(n, to, body)| message(*n, *to, *body)).collect(),
            },
            Step::Receive { queue, max, lease_millis } => {
                let mode =
                    lease_millis.map_or(ReceiveMode::Take, |millis| ReceiveMode::Lease { millis });
                Command::Receive { queue: name(queue), max: *max, mode }
            }
            Step::Settle { queue, picks, stale_token, how } => {
                let pick = |pick: &u8| {
                    let recent = self.received.iter().rev().take(12).collect::<Vec<_>>();
                    let mut held = **recent.get(usize::from(*pick) % recent.len().max(1))?;
                    if *stale_token {
                        held.token = LeaseToken(held.token.0 - 1);
                    }
                    Some(held)
                };
                let held: Vec<LeaseRef> = picks.iter().filter_map(pick).collect();
                let queue = name(queue);
                match how {
                    _ if held.is_empty() => return None,
                    Settle::Acknowledge => Command::Acknowledge { queue, held },
                    Settle::Nack(delay_millis) => {
                        Command::Nack { queue, held, delay_millis: *delay_millis }
                    }
                    Settle::Extend(lease_millis) => {
                        Command::Extend { queue, held, lease_millis: *lease_millis }
                    }
                }
            }
            Step::Delete { queue, ids } => {
                Command::Delete { queue: name(queue), ids: ids.iter().map(|n| id(*n)).collect() }
            }
            Step::Purge { queue } => Command::Purge { queue: name(queue) },
            Step::Configure { queue, limits, deliveries } => {
                let [max_age_millis, max_bytes, max_messages] = *limits;
                let max_deliveries = deliveries.map(|(max, _)| max);
                // One time in three there is no dead-letter queue, so messages are dropped at their delivery limit.
                let dead_letter = deliveries.map(|(_, other)| other).filter(|other| other != queue);
                let dead_letter = dead_letter.map(|other| name(&other));
                let retention = Retention {
                    max_age_millis,
                    max_bytes,
                    max_messages,
                    max_deliveries,
                    dead_letter,
                };
                Command::Configure { queue: name(queue), retention }
            }
            Step::Operate(seed) => return Some(operations::draw(self, *seed)),
            Step::UseTopics(seed) => return Some(topics::draw(self, *seed)),
            Step::UseJobs(seed) => return Some(jobs::draw(self, *seed)),
            Step::UseTenants(seed) => return Some(tenants::draw(self, *seed)),
            Step::Wait { .. } | Step::Restore | Step::Agree { .. } | Step::Relocate(_) => {
                return None;
            }
        };
        Some(command.into())
    }

    fn perform(&mut self, step: &Step, new_entry: bool) {
        match step {
            Step::Wait { millis } => self.next_entry(*millis),
            Step::Restore => self.restore(),
            Step::Agree { window_millis, level } => self.agree(*window_millis, *level),
            Step::Relocate(bodies) => self.relocate(bodies),
            // Nodes take snapshots between entries, so these do not hold how much of its bounds an entry has used.
            _ if self.is_restored => self.next_entry(0),
            _ if new_entry || self.is_of_another_kind || self.context.index == LogIndex(0) => {
                self.next_entry(0);
            }
            _ => {}
        }
        self.command(step).into_iter().for_each(|command| self.apply(command));
    }

    fn apply(&mut self, command: Request) {
        let bytes = command.encode();
        assert_eq!(Request::decode_write(&bytes), Ok(command.clone()));
        assert_eq!(self.machine.validate(&bytes), Ok(()));
        let expected = self.model.apply(self.context, &command);
        let reply = self.machine.apply(self.context, &bytes);
        assert_eq!(self.twin.apply(self.context, &bytes), reply);
        let reply = self.model.client_reply(reply);
        assert_same(&reply, &expected, || format!("{command:?}"));
        let leases = operations::leases(&reply).into_iter();
        self.received.extend(leases.filter(|held| held.token != LeaseToken::ZERO));
        self.context.offset += 4 + bytes.len() as u32;
    }

    fn relocate(&mut self, bodies: &[(u8, bool)]) {
        self.next_entry(0);
        self.is_of_another_kind = true;
        let (queued, now) = (self.model.queued(), self.context.log_time);
        // Keep the bodies of removed messages for a while, so that steps also try to relocate dead bodies.
        self.model.bodies.retain(|first, body| {
            queued.contains(first) || body.sent.after_millis(WINDOW_MILLIS) >= now
        });
        for (number, is_first_place) in bodies {
            let context = self.context;
            let to = Position { index: context.index, offset: context.offset };
            let known = self.model.bodies.iter_mut().filter(|(_, body)| body.id == id(*number));
            // Among messages with the same id, pick the one whose body is earliest in the log, so that each gets a
            // turn.
            let (from, encoded) = match known.min_by_key(|(_, body)| body.position) {
                None => (to, message(*number, 0, 0).encode()),
                Some((first, body)) => {
                    let from = if *is_first_place { *first } else { body.position };
                    let is_live = queued.contains(first) && from == body.position;
                    assert_eq!(self.machine.is_live(from, &body.encoded), is_live);
                    body.position = if is_live { to } else { body.position };
                    (from, body.encoded.clone())
                }
            };
            self.machine.relocate(from, context, &encoded);
            self.twin.relocate(from, context, &encoded);
            self.context.offset += 16 + encoded.len() as u32;
        }
    }

    fn agree(&mut self, window_millis: u64, level: u16) {
        self.next_entry(0);
        self.is_of_another_kind = true;
        let index = self.context.index;
        let limits = Limits { dedup_window_millis: window_millis, ..limits() };
        let mut agreement = Agreement::newest(&limits);
        agreement.level = level.max(self.agreement.map_or(0, |before| before.level));
        self.agreement = Some(agreement);
        self.machine.agree(index, &agreement);
        self.twin.agree(index, &agreement);
        self.model.queues.agree(&agreement);
    }

    /// Applies a step to the machine alone, for a machine whose state no longer matches the model.
    fn perform_unmodelled(&mut self, step: &Step) {
        self.next_entry(if let Step::Wait { millis } = step { *millis } else { 0 });
        let Some(command) = self.command(step) else { return };
        let bytes = command.encode();
        self.machine.apply(self.context, &bytes);
    }

    /// Restores from a snapshot, so that the model is compared with a machine that reached its state differently.
    fn restore(&mut self) {
        std::mem::swap(&mut self.machine, &mut self.twin);
        self.live.swap(0, 1);
        self.is_restored = true;
        tests::queues::restore_in_pieces(&mut self.machine, &snapshot(&self.twin));
        self.agreement.iter().for_each(|it| self.machine.agree(self.context.index, it));
        self.live[0] = live_entries(&self.machine);
    }

    /// Checks that the reported body changes, accumulated, give exactly the live entries.
    fn follow_body_changes(&mut self) {
        for (machine, live) in [&mut self.machine, &mut self.twin].into_iter().zip(&mut self.live) {
            let mut changes = BodyChanges::default();
            machine.take_body_changes(&mut changes);
            for index in changes.begun {
                assert!(live.insert(index), "entry {index} begins twice");
            }
            for index in changes.ended {
                assert!(live.remove(&index), "entry {index} ends and has not begun");
            }
            assert_eq!(*live, live_entries(machine));
            assert_eq!(*live, self.model.live_entries());
        }
    }

    fn compare(&self) {
        self.machine.check_invariants();
        assert_eq!(self.machine.digest(), self.twin.digest());
        assert_eq!(snapshot(&self.machine), snapshot(&self.twin));
        let inquire = |it: Inquiry| Outcome::of(&self.machine.query(&it.encode()));
        assert_eq!(self.model.queues.audit_dropped(&inquire), Ok(()));
        let check = |query: Query| self.check(query);
        let infos = self.model.list(None);
        assert_eq!(self.machine.queue_count(), infos.len() as u64);
        let in_queues = |info: &QueueInfo| info.available + info.leased + info.delayed;
        let retained = self.machine.topics(None).map(|info| info.retained);
        assert_eq!(
            self.machine.message_count(),
            infos.iter().map(in_queues).chain(retained).sum::<u64>()
        );
        check(Query::List { after: None, max: 10 });
        check(Query::List { after: Some(reorder_buffer_list_cursor()), max: 10 });
        check(Query::List { after: Some("a".into()), max: 1 });
        // The machine's deadline may be earlier than the model's: removing a queue's oldest message does not cancel
        // that message's expiry timer.
        match (self.machine.next_deadline(), self.model.next_deadline()) {
            (None, None) => {}
            (Some(deadline), Some(expected)) => assert!(deadline <= expected),
            // An entry that may drop no more does not look at such a timer; the next one does.
            (Some(_), None) if self.model.queues.is_out_of_drops() => {}
            (Some(deadline), None) => assert!(deadline > self.context.log_time),
            (None, Some(_)) => panic!("a deadline is missed"),
        }
        if !self.model.is_configured {
            assert_eq!(self.machine.next_deadline(), self.model.next_deadline());
        }
        for name in QUEUES {
            check(Query::Browse { queue: name.into(), after: None, max: 4_096 });
            for seen in self.model.browse(name) {
                check(Query::Browse { queue: name.into(), after: Some(seen.place), max: 2 });
            }
            let is_available = self.model.queues.ready_count(name) > 0;
            let watch = Query::Available { queue: name.into() };
            assert_eq!(self.machine.watch(&watch.encode()) == WatchOutcome::Ready, is_available);
            check(watch);
            self.check(Request::Inquiry(Inquiry::Describe { queue: name.into() }));
            self.check(Request::Inquiry(Inquiry::DescribeInDetail { queue: name.into() }));
        }
    }

    fn compare_lookups(&self) {
        for name in QUEUES {
            (0..60)
                .for_each(|number| self.check(Query::Get { queue: name.into(), id: id(number) }));
            let ids = Vec::from_iter((0..=u8::MAX).map(id));
            let expected = Vec::from_iter(ids.iter().map(|id| self.model.queues.failure(name, id)));
            let inquiry = Inquiry::Failures { queue: name.into(), ids };
            match Outcome::of(&self.machine.query(&inquiry.encode())) {
                Some(found) => assert_eq!(found, Outcome::Failures(expected)),
                None => assert!(expected.iter().all(Option::is_none), "{expected:?}"),
            }
        }
    }

    fn check(&self, query: impl Into<Request>) {
        let query = query.into();
        let reply = self.model.client_reply(self.machine.query(&query.encode()));
        assert_same(&reply, &self.model.queues.read(&query), || format!("{query:?}"));
    }
}

/// Compares the machine's reply with the model's, and shows the outcomes in them if they differ.
fn assert_same(reply: &Reply, expected: &Reply, request: impl Fn() -> String) {
    if reply != expected {
        let [left, right] =
            [reply, expected].map(|it| Outcome::from_reply_with_details(it).ok_or(it));
        panic!("{}\nthe machine: {left:?}\nthe model:   {right:?}", request());
    }
}

fn live_entries(machine: &Queues) -> BTreeSet<LogIndex> {
    let mut live = Vec::new();
    machine.live_entries(&mut live);
    assert!(live.is_sorted_by(|a, b| a < b), "rising, each once");
    BTreeSet::from_iter(live)
}

fn snapshot(machine: &Queues) -> Vec<u8> {
    let mut bytes = Vec::new();
    machine.snapshot(&mut bytes);
    bytes
}

fn message(number: u8, queue: usize, body: usize) -> Message {
    Message {
        id: id(number),
        from: "model".into(),
        to: QUEUES[queue].into(),
        sent_at: Hlc(u64::from(number)),
        headers: vec![("n".into(), number.to_string())],
        body: vec![number; body],
    }
}

fn any_message() -> impl Strategy<Value = Message> {
    let header = (".{0,12}", ".{0,12}");
    let headers = prop::collection::vec(header, 0..5);
    let body = prop::collection::vec(any::<u8>(), 0..300);
    (any::<[u8; 16]>(), ".{0,20}", ".{0,20}", any::<u64>(), headers, body).prop_map(
        |(id, from, to, sent_at, headers, body)| Message {
            id: MessageId(id),
            from,
            to,
            sent_at: Hlc(sent_at),
            headers,
            body,
        },
    )
}

/// Random bytes, and well-formed ones with a byte changed or the end cut off.
fn damaged_bytes() -> impl Strategy<Value = Vec<u8>> {
    let random = prop::collection::vec(any::<u8>(), 0..80);
    let tagged = (1u8..9, random.clone()).prop_map(|(tag, mut bytes)| {
        bytes.splice(0..0, [tag, 1]);
        bytes
    });
    let damaged = (any_message(), any::<prop::sample::Index>(), any::<u8>(), any::<bool>())
        .prop_map(|(message, at, value, cut)| {
            let mut bytes = encode(&Command::Send { messages: vec![message] });
            let at = at.index(bytes.len());
            bytes[at] = value;
            bytes.truncate(if cut { at } else { bytes.len() });
            bytes
        });
    prop_oneof![random, tagged, damaged]
}

fn check_pieces(before: &[Step], during: &[Step], pieces: Vec<usize>, restored: bool) {
    let mut run = Run::new();
    before.iter().for_each(|step| run.perform(step, true));
    if restored {
        run.restore();
    }
    let expected = snapshot(&run.machine);
    let mut written = Vec::new();
    run.machine.begin_snapshot();
    let mut is_whole = false;
    // The snapshot's first chunk may be small, but is always written before the first step changes the state.
    for (step, bytes_max) in during.iter().zip(pieces) {
        is_whole = is_whole || run.machine.snapshot_piece(bytes_max, &mut written);
        let is_restored = matches!(step, Step::Restore);
        if !is_restored {
            run.perform(step, true);
        }
        run.machine.check_invariants();
        assert_eq!(run.machine.digest(), run.twin.digest());
    }
    while !is_whole {
        is_whole = run.machine.snapshot_piece(100, &mut written);
    }
    assert_eq!(&written, &expected);
    assert_eq!(snapshot(&run.machine), snapshot(&run.twin));
}

fn check_damage(before: &[Step], after: &[Step], at: prop::sample::Index, value: u8, cut: bool) {
    let mut run = Run::new();
    before.iter().for_each(|step| run.perform(step, true));
    let mut bytes = snapshot(&run.machine);
    let at = at.index(bytes.len());
    bytes[at] = value;
    bytes.truncate(if cut { at } else { bytes.len() });
    if run.machine.restore(&bytes).is_err() {
        return;
    }
    run.machine.check_invariants();
    let mut again = Queues::new(&limits());
    again.restore(&snapshot(&run.machine)).unwrap();
    assert_eq!(again.digest(), run.machine.digest());
    // Continue at a log position later than any index and timestamp that the damaged snapshot may contain.
    run.context.index = LogIndex(1 << 62);
    run.context.log_time = Hlc(u64::MAX / 2);
    for step in after {
        run.perform_unmodelled(step);
        run.machine.check_invariants();
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(tests::runs(400)))]

    #[test]
    fn queues_answer_like_the_model(
        steps in steps(),
        new_entries in prop::collection::vec(any::<bool>(), 80),
    ) {
        let mut run = Run::new();
        for (step, new_entry) in steps.iter().zip(new_entries) {
            run.perform(step, new_entry);
            run.compare();
            run.compare_lookups();
            // Check only after some steps, so that the body changes of several steps accumulate, even within one entry.
            if new_entry {
                run.follow_body_changes();
            }
        }
    }

    #[test]
    fn a_snapshot_in_pieces_is_that_of_when_it_began(
        before in steps(),
        during in steps(),
        pieces in prop::collection::vec(0usize..200, 80),
        restored: bool,
    ) {
        check_pieces(&before, &during, pieces, restored);
    }

    #[test]
    fn a_damaged_snapshot_is_refused_or_a_sound_state(
        before in steps(),
        after in steps(),
        at in any::<prop::sample::Index>(),
        value: u8,
        cut: bool,
    ) {
        check_damage(&before, &after, at, value, cut);
    }

    #[test]
    fn messages_survive_encoding_and_the_view_agrees(message in any_message()) {
        let bytes = message.encode();
        prop_assert_eq!(&Message::decode(&bytes).unwrap(), &message);
        let view = MessageView::parse(&bytes).unwrap();
        prop_assert_eq!(
            (view.id, view.from, view.to, view.sent_at, view.body, view.headers.count),
            (message.id, message.from.as_bytes(), message.to.as_bytes(), message.sent_at, &*message.body,
                message.headers.len())
        );
    }

    #[test]
    fn damaged_bytes_are_answered_and_never_panic(bytes in damaged_bytes()) {
        let mut queues = Queues::new(&limits());
        let context =
            CommandContext { term: Term(1), index: LogIndex(1), log_time: Hlc(1), offset: 0 };
        queues.query(&bytes);
        queues.watch(&bytes);
        let is_valid = queues.validate(&bytes).is_ok();
        let reply = queues.apply(context, &bytes);
        prop_assert_eq!(is_valid, !matches!(reply, Reply::Invalid(_)));
        prop_assert_eq!(MessageView::parse(&bytes).is_ok(), Message::decode(&bytes).is_ok());
        if is_valid {
            let command = Command::decode(&bytes).unwrap();
            let again = encode(&command);
            prop_assert_eq!(Command::decode(&again), Ok(command));
        }
        queues.check_invariants();
    }

    #[test]
    fn the_view_accepts_what_decoding_accepts(
        message in any_message(), at in any::<prop::sample::Index>(), value: u8,
    ) {
        let mut bytes = message.encode();
        let at = at.index(bytes.len());
        bytes[at] = value;
        prop_assert_eq!(MessageView::parse(&bytes).is_ok(), Message::decode(&bytes).is_ok());
    }
}
