//! The calls of an application. They retry as the manual advises, and write the history.

use super::Workload;
use super::broker::{Answer, Broker, Request, Task, item_of};
use super::checker::facts::{End, Event, Fact, Item, Limits, Name, Span};
use crate::support::streams::Stream;
use engine::hlc::Hlc;
use engine::ids::MessageId;
use queues::{
    Action, DroppedFilter, LeaseRef, Message, Overflow, Put, QueueSettings, ReceiveMode,
    SUBJECT_HEADER, SeekTo, SendOptions, Settlement, SubscriptionSettings, TENANT_HEADER,
    TopicAction, TopicSettings, Transaction,
};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::task::Poll;

const RETRY_MS: u64 = 200;
const KEY_WINDOW_MS: u64 = 3_600_000;
/// How much longer pauses are while the applications are quiet.
const QUIET_FACTOR: u64 = 8;

pub(super) struct User<'a> {
    broker: &'a dyn Broker,
    history: &'a RefCell<Vec<Event>>,
    stream: RefCell<Stream>,
    numbers: Cell<u64>,
    /// When a message of each receive was first settled, by the queue and the end of that receive.
    settled_ms: RefCell<BTreeMap<(Name, u64), u64>>,
    uses_dates: bool,
    pub(super) seed: u64,
    until_ms: u64,
    quiet_from_ms: u64,
    pub(super) uses_level_9: bool,
    pub(super) uses_level_10: bool,
    pub(super) lease_ms: u64,
}

/// The last answer to a request, and the time from its first attempt.
pub(super) struct Reply {
    pub(super) answer: Answer,
    pub(super) span: Span,
    /// The number of attempts whose outcome is unknown.
    pub(super) unknown: usize,
}

#[derive(Clone, Copy)]
pub(super) struct Delivery {
    queue: Name,
    pub(super) item: u64,
    pub(super) lease: LeaseRef,
    span: Span,
}

impl Reply {
    pub(super) fn is_done(&self) -> bool {
        matches!(self.answer, Answer::Done(_))
    }

    /// When any of the attempts may take effect.
    pub(super) fn reach(&self) -> Span {
        Span { to: if self.unknown > 0 { u64::MAX } else { self.span.to }, ..self.span }
    }

    /// How an attempt to acknowledge has ended.
    pub(super) fn end(&self) -> End {
        match self.answer {
            Answer::Done(_) => End::Acknowledged,
            _ if self.unknown > 0 => End::PerhapsAcknowledged,
            Answer::Full => End::Refused,
            _ => End::Lapsed,
        }
    }
}

pub(super) async fn join_all(mut tasks: Vec<Task<'_>>) {
    std::future::poll_fn(|context| {
        tasks.retain_mut(|task| task.as_mut().poll(context).is_pending());
        if tasks.is_empty() { Poll::Ready(()) } else { Poll::Pending }
    })
    .await;
}

pub(super) fn message_id(number: u64) -> MessageId {
    MessageId(u128::from(number).to_be_bytes())
}

/// The item as a message with the id of this number.
pub(super) fn put(item: Item, id: u64) -> Put {
    let headers = [(SUBJECT_HEADER, item.subject), (TENANT_HEADER, item.tenant)].into_iter();
    let headers =
        headers.filter_map(|(name, it)| Some((name.to_owned(), it?.to_owned()))).collect();
    let body = item.number.to_string() + &" ".repeat(item.padding as usize);
    let (id, to, body) = (message_id(id), item.to.to_owned(), body.into_bytes());
    let message = Message { id, from: String::new(), to, sent_at: Hlc::ZERO, headers, body };
    let mut options = SendOptions::default();
    options.delay_millis = item.delay_ms;
    (options.ttl_millis, options.priority) = (item.ttl_ms, item.priority);
    options.group = item.group.map(Into::into);
    options.key = item.is_keyed.then(|| (item.number.to_string(), KEY_WINDOW_MS));
    if item.subject.is_some() {
        Put::publish(message, options)
    } else {
        Put::send(message, options)
    }
}

pub(super) fn limits_of(it: &QueueSettings) -> Limits {
    let evicts = |_: &u64| it.overflow != Overflow::Reject;
    Limits {
        max_deliveries: it.retention.max_deliveries,
        max_age_ms: it.retention.max_age_millis,
        max_messages: it.retention.max_messages.filter(evicts),
        max_bytes: it.retention.max_bytes.filter(evicts),
        abandon_after_ms: it.abandon_after_millis,
        copy_delay_ms: it.copy_delay_millis,
        has_dead_letter_queue: it.retention.dead_letter.is_some(),
        has_expiry_queue: it.expired_to.is_some(),
        quota_bytes: it.share_bytes,
        is_grouped: it.grouped,
        is_paused: it.paused,
    }
}

impl<'a> User<'a> {
    pub(super) fn new(
        broker: &'a dyn Broker,
        history: &'a RefCell<Vec<Event>>,
        &Workload {
            seed,
            until_ms,
            quiet_from_ms,
            uses_level_10,
            uses_level_9,
            has_wrong_clocks,
            lease_ms,
            ..
        }: &Workload,
    ) -> Self {
        Self {
            broker,
            history,
            stream: Stream::new(seed, "contract").into(),
            numbers: Cell::new(1),
            settled_ms: RefCell::default(),
            uses_dates: uses_level_9 && !has_wrong_clocks,
            seed,
            until_ms,
            quiet_from_ms,
            uses_level_10,
            uses_level_9,
            lease_ms,
        }
    }

    pub(super) fn pick<T: Copy>(&self, choices: &[T]) -> T {
        self.stream.borrow_mut().pick(choices)
    }

    pub(super) fn one_in(&self, count: u32) -> bool {
        self.stream.borrow_mut().one_in(count)
    }

    pub(super) fn new_number(&self) -> u64 {
        self.numbers.replace(self.numbers.get() + 1)
    }

    pub(super) fn new_item(&self, to: Name) -> Item {
        Item { number: self.new_number(), to, ..Item::default() }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.broker.now_ms()
    }

    pub(super) fn utc_ms(&self) -> u64 {
        self.broker.utc_ms()
    }

    pub(super) fn is_producing(&self) -> bool {
        self.broker.now_ms() < self.until_ms
    }

    pub(super) fn pause(&self, mean_ms: u64) -> Task<'_> {
        let is_quiet = (self.quiet_from_ms..self.until_ms).contains(&self.broker.now_ms());
        let factor = if is_quiet { QUIET_FACTOR } else { 1 };
        self.broker.sleep(factor * self.stream.borrow_mut().between(1, 2 * mean_ms))
    }

    pub(super) fn sleep(&self, millis: u64) -> Task<'_> {
        self.broker.sleep(millis)
    }

    pub(super) fn record(&self, queue: Name, span: Span, fact: Fact) {
        self.history.borrow_mut().push(Event { queue, span, fact });
    }

    /// Records how the application is built.
    pub(super) fn declare(&self, queue: Name, fact: Fact) {
        self.record(queue, Span { from: 0, to: 0 }, fact);
    }

    pub(super) async fn attempt(&self, request: &Request) -> Reply {
        let from = self.broker.now_ms();
        let answer = self.broker.call(request).await;
        Reply {
            unknown: usize::from(answer == Answer::Unknown),
            answer,
            span: Span { from, to: self.broker.now_ms() },
        }
    }

    /// Repeats a request until the cluster takes or refuses it.
    pub(super) fn call(&self, request: Request) -> Task<'_, Reply> {
        Box::pin(async move {
            let mut reply = self.attempt(&request).await;
            while matches!(reply.answer, Answer::Unavailable | Answer::Unknown) {
                let millis = self.stream.borrow_mut().between(1, 2 * RETRY_MS);
                self.sleep(millis).await;
                let next = self.attempt(&request).await;
                (reply.answer, reply.span.to, reply.unknown) =
                    (next.answer, next.span.to, reply.unknown + next.unknown);
            }
            reply
        })
    }

    pub(super) fn act(&self, queue: Name, action: Action) -> Task<'_, Reply> {
        self.call(Request::Queue(queue, action))
    }

    /// False if the cluster stays at level 10 while producers run.
    pub(super) async fn await_level_11(&self) -> bool {
        while !self.attempt(&Request::EvictedJobs).await.is_done() {
            if !self.is_producing() {
                return false;
            }
            self.pause(500).await;
        }
        true
    }

    /// Records what a destructive command is about to find.
    pub(super) async fn inspect(&self, queue: Name) {
        if self.uses_level_10
            && let Reply { answer: Answer::Listed(all), span, .. } =
                self.attempt(&Request::Browse(queue)).await
        {
            let items = all.iter().map(|it| item_of(&it.message)).collect();
            self.record(queue, span, Fact::Inspected(items));
        }
    }

    /// Performs commands that destroy messages of a queue. However late one of their attempts arrives, they explain no
    /// loss of a message that was sent after the last answer.
    pub(super) async fn destroy(&self, queue: Name, commands: &[Request]) {
        self.inspect(queue).await;
        let mut span = Span { from: self.now_ms(), to: 0 };
        for command in commands {
            // At level 10 nothing refuses a late seek, since a seek does not change its topic's revision.
            let may_repeat = !self.broker.has_level_11()
                && matches!(command, Request::Topic(_, TopicAction::Seek { .. }));
            let reply = self.call(command.clone()).await;
            let reach = if self.broker.fences_changes() { reply.span } else { reply.reach() };
            span.to = span.to.max(if may_repeat { u64::MAX } else { reach.to });
        }
        self.record(queue, span, Fact::Discarded(None));
    }

    /// Creates a queue whose size limits no producer exceeds, so that they explain no loss.
    pub(super) async fn create_queue(&self, queue: Name, change: impl FnOnce(&mut QueueSettings)) {
        let mut it = QueueSettings::default();
        change(&mut it);
        let limits = Limits { max_messages: None, max_bytes: None, ..limits_of(&it) };
        self.create(queue, it, limits).await;
    }

    pub(super) async fn create_queue_with_limits(&self, queue: Name, it: QueueSettings) {
        let limits = limits_of(&it);
        self.create(queue, it, limits).await;
    }

    async fn create(&self, queue: Name, it: QueueSettings, limits: Limits) {
        let reply = self.act(queue, Action::Create(it.into())).await;
        assert!(
            reply.is_done() || reply.unknown > 0,
            "cannot create `{queue}`: {:?}",
            reply.answer
        );
        self.record(queue, reply.span, Fact::Created(limits));
    }

    pub(super) async fn create_topic(&self, topic: Name, retained_max: Option<u64>) {
        let mut settings = TopicSettings::default();
        settings.max_messages = retained_max;
        self.call(Request::Topic(topic, TopicAction::Create(settings.into()))).await;
    }

    /// Subscribes with a pattern that is meant to take `subjects`, and returns the subscription's id.
    pub(super) async fn subscribe(
        &self,
        queue: Name,
        topic: Name,
        (pattern, subjects): (Name, &'static [Name]),
        from: SeekTo,
    ) -> u64 {
        let settings = SubscriptionSettings::to_queue(queue).matching(pattern).into();
        let Reply { answer, span, .. } =
            self.call(Request::Topic(topic, TopicAction::Subscribe { settings, from })).await;
        let Answer::Done(id) = answer else { panic!("cannot subscribe `{queue}`: {answer:?}") };
        self.record(queue, span, Fact::Subscribed { topic, subjects });
        if from == SeekTo::Start {
            self.record(queue, span, Fact::Replayed { topic, subjects, is_complete: true });
        }
        id
    }

    /// Sends or publishes items that all go the same way. Returns whether that was confirmed.
    pub(super) async fn send(&self, items: &[Item]) -> bool {
        self.send_after(&[], items).await.is_done()
    }

    /// Like [`send`](Self::send), in one transaction with the acknowledgement of `inputs`.
    pub(super) async fn send_after(&self, inputs: &[Delivery], items: &[Item]) -> Reply {
        let reply = self.submit(inputs, items.iter().map(|it| (*it, it.number))).await;
        let (is_confirmed, mut repeats) = (reply.is_done(), reply.unknown);
        let mut repeated_until = reply.reach().to;
        let keyed = items.iter().filter(|it| it.is_keyed && is_confirmed);
        for item in keyed {
            if item.repeated_after_ms > 0 {
                self.sleep(item.repeated_after_ms).await;
            }
            let repeat = self.submit(&[], [(*item, self.new_number())].into_iter()).await;
            repeats += 1 + repeat.unknown;
            repeated_until = repeated_until.max(repeat.reach().to);
        }
        let span = if is_confirmed { reply.span } else { reply.reach() };
        for &message in items.iter().filter(|_| is_confirmed || reply.unknown > 0) {
            let message = Item { is_dated: self.is_dated(&message), ..message };
            self.record(
                message.to,
                span,
                Fact::Sent { message, is_confirmed, repeats, repeated_until },
            );
        }
        reply
    }

    fn is_dated(&self, item: &Item) -> bool {
        self.uses_dates && item.delay_ms > 0 && item.number.is_multiple_of(2)
    }

    /// Each item comes with the number of its message id.
    fn submit(
        &self,
        inputs: &[Delivery],
        items: impl Iterator<Item = (Item, u64)>,
    ) -> Task<'_, Reply> {
        let mut queue = None;
        let puts = Vec::from_iter(items.map(|(item, id)| {
            let mut it = put(item, id);
            if self.is_dated(&item) {
                (it.options.delay_millis, it.options.deliver_at_millis) =
                    (0, Some(self.utc_ms() + item.delay_ms));
            }
            queue = (item.subject.is_none() && inputs.is_empty()).then_some(item.to);
            it
        }));
        match queue {
            Some(queue) => self.act(
                queue,
                Action::Send(puts.into_iter().map(|it| (it.message, it.options)).collect()),
            ),
            None => self.commit(inputs, puts),
        }
    }

    /// Sends a few items at a time, until the producers' time is over.
    pub(super) async fn produce(&self, item: impl Fn() -> Item) {
        while self.is_producing() {
            self.send(&Vec::from_iter((0..self.pick(&[1, 1, 3])).map(|_| item()))).await;
            self.pause(400).await;
        }
    }

    pub(super) fn commit(&self, inputs: &[Delivery], outputs: Vec<Put>) -> Task<'_, Reply> {
        inputs.iter().for_each(|it| self.note_settlement(it));
        let mut transaction = Transaction::default();
        transaction.settle = inputs
            .iter()
            .map(|it| (it.queue.to_owned(), it.lease, Settlement::Acknowledge))
            .collect();
        transaction.put = outputs;
        self.call(Request::Commit(transaction))
    }

    /// Pauses if there is nothing to receive. Each delivery has to be [`finish`](Self::finish)ed.
    pub(super) async fn receive(&self, queue: Name, max: u32) -> Vec<Delivery> {
        let mode = ReceiveMode::Lease { millis: self.lease_ms };
        let reply = self.attempt(&Request::Queue(queue, Action::Receive { max, mode })).await;
        if matches!(reply.answer, Answer::Received(_) | Answer::Refused | Answer::Unknown) {
            self.record(queue, reply.reach(), Fact::Polled { max });
        }
        if reply.answer == Answer::Received(Vec::new()) {
            self.record(queue, reply.span, Fact::FoundEmpty);
        }
        match reply.answer {
            Answer::Received(all) if !all.is_empty() => all
                .into_iter()
                .map(|(item, lease)| Delivery { queue, item, lease, span: reply.span })
                .collect(),
            _ => {
                self.pause(2 * RETRY_MS).await;
                Vec::new()
            }
        }
    }

    fn note_settlement(&self, delivery: &Delivery) {
        let receive = (delivery.queue, delivery.span.to);
        self.settled_ms.borrow_mut().entry(receive).or_insert(self.now_ms());
    }

    pub(super) fn settle(&self, delivery: Delivery, how: Settlement) -> Task<'_, Reply> {
        self.note_settlement(&delivery);
        self.act(delivery.queue, Action::Settle(vec![(delivery.lease, how)]))
    }

    pub(super) fn finish(&self, deliveries: &[Delivery], end: End) {
        let (lease_ms, ended_ms) = (self.lease_ms, self.now_ms());
        for &Delivery { queue, item, span, .. } in deliveries {
            let settled_ms = *self.settled_ms.borrow().get(&(queue, span.to)).unwrap_or(&u64::MAX);
            self.record(queue, span, Fact::Handled { item, lease_ms, settled_ms, ended_ms, end });
        }
    }

    /// Receives and acknowledges until `is_over`.
    pub(super) fn consume<'b>(
        &'b self,
        queue: Name,
        max: u32,
        is_over: &'b Cell<bool>,
    ) -> Task<'b> {
        Box::pin(async move {
            while !is_over.get() {
                let all = self.receive(queue, max).await;
                let reply = match all[..] {
                    [] => continue,
                    [one] => self.settle(one, Settlement::Acknowledge).await,
                    _ => self.commit(&all, Vec::new()).await,
                };
                self.finish(&all, reply.end());
            }
        })
    }

    /// How many messages have entered a queue, and how many it holds.
    pub(super) async fn count(&self, queue: Name) -> (u64, u64) {
        let Reply { answer, span, .. } = self.call(Request::Count(queue)).await;
        let Answer::Counts { entered, held, delayed, dead_lettered } = answer else {
            return (0, 0);
        };
        self.record(queue, span, Fact::Counted { held, delayed, dead_lettered });
        if self.uses_level_9
            && let Answer::Flow { entered, held, removed, evicted } =
                self.call(Request::Flow(queue)).await.answer
        {
            self.record(queue, span, Fact::Balanced { entered, held, removed, evicted });
        }
        (entered, held)
    }

    /// Records what the first of these queues and the others, which serve it, still hold.
    pub(super) async fn list_remaining(&self, queues: &[Name]) {
        let mut items = Vec::new();
        for queue in queues {
            if let Answer::Listed(all) = self.call(Request::Browse(queue)).await.answer {
                items.extend(all.iter().map(|it| item_of(&it.message)));
            }
        }
        self.declare(queues[0], Fact::Remaining(items));
    }

    /// Records what a queue keeps as dropped, and then how many dropped messages the cluster has discarded.
    pub(super) async fn list_dropped(&self, queue: Name) {
        let mut rest = self.uses_level_10.then(DroppedFilter::default);
        while let Some(filter) = rest
            && let Answer::Dropped(all, next) =
                self.call(Request::Dropped(queue, filter)).await.answer
        {
            all.into_iter()
                .for_each(|(item, padding)| self.declare(queue, Fact::Kept { item, padding }));
            rest = next;
        }
        if self.uses_level_10
            && let Answer::Done(discards) = self.call(Request::Discards).await.answer
        {
            self.declare(queue, Fact::Listed { discards });
        }
    }

    /// Waits until the queues are all empty at one moment, and then ends their consumers.
    pub(super) fn drain<'b>(&'b self, queues: &'b [Name], is_over: &'b Cell<bool>) -> Task<'b> {
        Box::pin(async move {
            let mut before = Vec::new();
            while !is_over.get() {
                let mut counts = Vec::new();
                for queue in queues {
                    counts.push(self.count(queue).await);
                }
                is_over.set(counts == before && counts.iter().all(|(_, held)| *held == 0));
                before = counts;
                self.pause(2 * RETRY_MS).await;
            }
        })
    }
}
