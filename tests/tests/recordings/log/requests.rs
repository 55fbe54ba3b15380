//! Generates the commands and queries of a new recorded log: limits, deadlines, topics and schedules on a few queues.

use super::draw::{HOUR, MINUTE};
use super::replay::Follower;
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS,
};
use engine::hlc::Hlc;
use engine::ids::{LogIndex, MessageId};
use engine::state_machine::StateMachine;
use queues::{
    Action, Backoff, CallId, CallOptions, Command, Condition, DropCause, DroppedFilter,
    FilterChoice, FilterScope, Inquiry, KeepDropped, LeaseRef, Message, Operation, Outcome,
    Overflow, Put, Query, QueueSettings, Queues, ReceiveMode, Reply, Retention, SUBJECT_HEADER,
    ScheduleAction, ScheduleSettings, SeekTo, SendOptions, Settlement, SubscriptionSettings,
    SubscriptionsOf, Target, TopicAction, TopicInquiry, TopicOperation, TopicSettings, Transaction,
    order_by_sent_at,
};
use sim::streams::Stream;

/// The lengths of limits and timeouts, on both sides of the outages.
const SPANS_MILLIS: [u64; 5] = [700, 6_000, 2 * MINUTE, 20 * MINUTE, 3 * HOUR];

type Bytes = Vec<u8>;

pub(super) struct Requests {
    stream: Stream,
    /// The feature level whose requests are drawn.
    level: u16,
    index: LogIndex,
    utc_millis: u64,
    ids: u64,
    /// The commands so far, of which some arrive again.
    sent: Vec<Bytes>,
    leases: Vec<(String, Vec<LeaseRef>)>,
    subscriptions: Vec<(TopicOperation, u64)>,
}

fn encoded(encode: impl FnOnce(&mut Bytes)) -> Bytes {
    let mut bytes = Vec::new();
    encode(&mut bytes);
    bytes
}

impl Requests {
    pub(super) fn new(seed: u64) -> Self {
        let (stream, index) = (Stream::new(seed, "recorded log"), LogIndex::ZERO);
        let (sent, leases, subscriptions) = Default::default();
        Self { stream, level: 1, index, utc_millis: 0, ids: 0, sent, leases, subscriptions }
    }

    pub(super) fn below(&mut self, end: u64) -> u64 {
        self.stream.between(0, end - 1)
    }

    pub(super) fn pick<T: Clone>(&mut self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    /// One of the last `count` items.
    pub(super) fn recent<T: Clone>(&mut self, all: &[T], count: usize) -> Option<T> {
        (!all.is_empty()).then(|| self.pick(&all[all.len().saturating_sub(count)..]))
    }

    /// In one of three cases, and only from feature level `since` on.
    fn sometimes<T: Clone>(&mut self, since: u16, all: &[T]) -> Option<T> {
        (self.level >= since && self.stream.one_in(3)).then(|| self.pick(all))
    }

    fn queue(&mut self) -> String {
        self.pick(&["a", "a", "b", "b", "c", "c", "dead"]).into()
    }

    fn topic(&mut self) -> String {
        self.pick(&["t", "t", "u"]).into()
    }

    /// A command that a leader would accept. A few need a higher feature level than the cluster has.
    pub(super) fn command(&mut self, follower: &Follower) -> Bytes {
        let engine = &follower.engine;
        self.index = follower.last.index;
        self.utc_millis = engine.timeline().utc(follower.log_time).millis();
        loop {
            let least = if self.stream.one_in(30) { LEVEL_DROPPED_MESSAGES } else { 1 };
            self.level = engine.agreement().level.max(least);
            let command = match self.below(20) {
                0..2 => self.recent(&self.sent.clone(), 12).unwrap_or_default(),
                2..5 if self.level >= LEVEL_IDEMPOTENT_CALLS => self.transaction(engine.machine()),
                5..8 if self.level >= LEVEL_IDEMPOTENT_CALLS => self.topic_operation(),
                8 if self.level >= LEVEL_DELIVERY_CONTRACT => self.schedule(),
                9 if self.level >= LEVEL_DROPPED_MESSAGES => self.about_dropped(engine.machine()),
                12.. if self.level >= LEVEL_OPERATIONS => self.operation(),
                10 if self.level >= LEVEL_OPERATIONS => self.configuration(),
                _ => encoded(|out| self.compact_command().encode_into(out)),
            };
            if engine.machine().validate(&command).is_ok() {
                self.sent.push(command.clone());
                return command;
            }
        }
    }

    /// Remembers the leases and subscriptions in replies, for later requests.
    pub(super) fn learn(&mut self, commands: &[Bytes], replies: &[Option<Reply>]) {
        for (command, reply) in commands.iter().zip(replies.iter().flatten()) {
            let (token, positions): (_, Vec<_>) = match (reply, Outcome::of(reply)) {
                (Reply::Received { token, deliveries, .. }, _) => {
                    (*token, deliveries.iter().map(|it| it.position).collect())
                }
                (_, Some(Outcome::Received { token, handouts, .. })) => {
                    (token, handouts.iter().map(|it| it.delivered.position).collect())
                }
                (_, Some(Outcome::Subscribed { id, .. })) => {
                    self.subscriptions.extend(TopicOperation::decode(command).map(|it| (it, id)));
                    continue;
                }
                _ => continue,
            };
            let queue = match Command::decode(command) {
                Ok(Command::Receive { queue, .. }) => queue,
                _ => Operation::decode(command).expect("a receive").queue,
            };
            if token.0 != 0 {
                let held = positions.into_iter().map(|position| LeaseRef { position, token });
                self.leases.push((queue, held.collect()));
            }
        }
    }

    fn leases(&mut self) -> (String, Vec<LeaseRef>) {
        self.recent(&self.leases.clone(), 3).unwrap_or_default()
    }

    fn message(&mut self, to: &str) -> Message {
        self.ids += 1;
        let back = if self.stream.one_in(8) { self.below(10) } else { 0 };
        let id = MessageId(u128::from(self.ids.saturating_sub(back)).to_le_bytes());
        let (from, sent_at) = (String::new(), Hlc::from_millis(self.utc_millis));
        Message { id, from, to: to.into(), sent_at, headers: Vec::new(), body: Vec::new() }
    }

    fn mode(&mut self) -> ReceiveMode {
        match self.pick(&[0, 300, 300, 3_000, 5 * MINUTE]) {
            0 => ReceiveMode::Take,
            millis => ReceiveMode::Lease { millis },
        }
    }

    fn retention(&mut self, queue: &str) -> Retention {
        let max_deliveries = self.pick(&[None, None, Some(1), Some(2)]);
        Retention {
            max_age_millis: self.stream.one_in(2).then(|| self.pick(&SPANS_MILLIS)),
            max_bytes: self.sometimes(1, &[150, 900]),
            max_messages: if queue == "c" { Some(2) } else { self.sometimes(1, &[3, 8]) },
            max_deliveries,
            dead_letter: max_deliveries.and(self.pick(&[None, Some("dead".into())])),
        }
    }

    fn compact_command(&mut self) -> Command {
        let (queue, (leased, held)) = (self.queue(), self.leases());
        match self.below(32) {
            0..13 => Command::Send {
                messages: (0..=self.below(3)).map(|_| self.message(&queue)).collect(),
            },
            13..21 => Command::Receive { queue, max: self.pick(&[1, 3]), mode: self.mode() },
            21..23 => Command::Acknowledge { queue: leased, held },
            23..25 => Command::Nack { queue: leased, held, delay_millis: self.pick(&[0, MINUTE]) },
            25 => Command::Purge { queue },
            26 => order_by_sent_at("a", self.pick(&[None, Some(2_000)])),
            _ => Command::Configure { retention: self.retention(&queue), queue },
        }
    }

    fn send_options(&mut self, queue: &str) -> SendOptions {
        let mut options = SendOptions::default();
        options.group = self.sometimes(1, &["x".into(), "y".into()]).filter(|_| queue == "b");
        options.key = self.sometimes(1, &[6_000, 20 * MINUTE]).map(|millis| ("k".into(), millis));
        options.ttl_millis = self.sometimes(LEVEL_IDEMPOTENT_CALLS, &SPANS_MILLIS);
        let span_millis = self.pick(&SPANS_MILLIS);
        match self.below(8) {
            0 => options.delayed(span_millis),
            1 | 2 if self.level >= LEVEL_DELIVERY_CONTRACT => {
                options.deliver_at(self.utc_millis + span_millis)
            }
            _ => options,
        }
    }

    fn operation(&mut self) -> Bytes {
        let (mut queue, (leased, leases)) = (self.queue(), self.leases());
        let action = match self.below(32) {
            0..12 => Action::Send(
                (0..=self.below(2))
                    .map(|_| (self.message(&queue), self.send_options(&queue)))
                    .collect(),
            ),
            12..20 => Action::Receive { max: self.pick(&[1, 3]), mode: self.mode() },
            20..24 => {
                let release = Settlement::Release { delay_millis: self.pick(&[0, 6_000]) };
                let how = match self.sometimes(LEVEL_DELIVERY_CONTRACT, &[Settlement::Reject]) {
                    Some(reject) => reject,
                    None => self.pick(&[Settlement::Acknowledge, release, release]),
                };
                queue = leased;
                Action::Settle(leases.into_iter().map(|lease| (lease, how)).collect())
            }
            24 | 25 => Action::Purge,
            26 | 27 => Action::Delete,
            28 => {
                queue = "dead".into();
                Action::StartRedrive { to: self.pick(&[None, Some("c".into())]), per_second: None }
            }
            _ => return self.configuration(),
        };
        self.call(queue, action, 0)
    }

    fn call(&mut self, queue: String, action: Action, resets: u32) -> Bytes {
        let mut options = CallOptions::default();
        if self.level >= LEVEL_IDEMPOTENT_CALLS && !matches!(action, Action::Send(_)) {
            options.once = self.call_id();
            options.as_of = self
                .sometimes(1, &[0, 4, 40])
                .map(|back| LogIndex(self.index.0.saturating_sub(back)));
            (options.is_detailed, options.resets) = (self.stream.one_in(2), resets);
        }
        encoded(|out| Operation::new(queue, action).with(options).encode_into(out))
    }

    fn call_id(&mut self) -> Option<CallId> {
        self.ids += 1;
        self.sometimes(1, &[CallId(u128::from(self.ids).to_le_bytes())])
    }

    fn configuration(&mut self) -> Bytes {
        let (queue, mut it) = (self.queue(), Box::new(QueueSettings::default()));
        (it.retention, it.grouped) = (self.retention(&queue), queue == "b");
        it.paused = self.stream.one_in(12);
        it.unused_millis_max = self.sometimes(1, &SPANS_MILLIS);
        it.expired_to = self.sometimes(LEVEL_DELIVERY_CONTRACT, &["dead".into()]);
        it.abandon_after_millis = self.sometimes(LEVEL_DELIVERY_CONTRACT, &SPANS_MILLIS[1..]);
        it.backoff = self.sometimes(LEVEL_DELIVERY_CONTRACT, &[Backoff::new(500, MINUTE)]);
        it.copy_delay_millis = self.sometimes(LEVEL_IDEMPOTENT_CALLS, &[3_000]).unwrap_or(0);
        it.keep_dropped_millis = self.sometimes(LEVEL_DROPPED_MESSAGES, &[0, 6_000, HOUR]);
        if let Some(overflow) = self.sometimes(LEVEL_DROPPED_MESSAGES, &[Overflow::Reject]) {
            it.overflow = overflow;
        }
        let all_settings = if self.level >= LEVEL_DROPPED_MESSAGES { 0x7f } else { 0x1f };
        let (resets, is_new) = (self.pick(&[0, all_settings]), self.stream.one_in(4));
        self.call(queue, if is_new { Action::Create(it) } else { Action::Update(it) }, resets)
    }

    fn dropped_filter(&mut self) -> Box<DroppedFilter> {
        let mut filter = Box::new(DroppedFilter::default());
        filter.cause = self.sometimes(1, &[DropCause::SizeLimit, DropCause::MaxAge]);
        filter
    }

    fn about_dropped(&mut self, queues: &Queues) -> Bytes {
        let with_dropped = queues.dropped_status().unwrap_or_default().queues;
        let queue = self.recent(&with_dropped, 9).map_or_else(|| "a".into(), |(queue, _)| queue);
        let filter = self.dropped_filter();
        let keep = KeepDropped(self.pick(&[MINUTE, HOUR, 72 * HOUR, 72 * HOUR]));
        match self.below(8) {
            0 => encoded(|out| keep.encode_into(out)),
            2 => self.call(queue, Action::Delete, 0),
            3 => self.call(queue, Action::Purge, 0),
            1 => self.call(queue, Action::DiscardDropped(filter), 0),
            _ => self.call(queue, Action::RestoreDropped { filter, places: vec![0; 4] }, 0),
        }
    }

    fn schedule(&mut self) -> Bytes {
        let crons = ["*/5 * * * * *", "*/5 * * * * 0", "* * * * *", "0 * * * *", "0 3 */2 * MON"];
        let mut settings = Box::new(ScheduleSettings::new(self.pick(&crons)));
        settings.catch_up_millis = self.pick(&[2_000, 5 * MINUTE, 2 * HOUR]);
        settings.ttl_millis = self.sometimes(1, &SPANS_MILLIS);
        let action = match self.below(8) {
            0 => ScheduleAction::Pause,
            1 => ScheduleAction::Resume,
            2 => ScheduleAction::Delete,
            _ => ScheduleAction::Set(settings),
        };
        let queue = self.pick(&["a", "c"]).into();
        self.call(queue, Action::Schedule { name: "s".into(), action }, 0)
    }

    fn transaction(&mut self, queues: &Queues) -> Bytes {
        let mut transaction = Transaction::default();
        for _ in 0..=self.below(2) {
            let topic = self.topic();
            let mut message = self.message(&topic);
            let subject = self.sometimes(1, &["eu.a", "eu.>"]);
            message.headers.extend(subject.map(|it| (SUBJECT_HEADER.into(), it.into())));
            let mut put = Put::publish(message, self.send_options(""));
            let filters = Inquiry::Topics(TopicInquiry::Filters { topic, after: 0 }).encode();
            if let Some(Outcome::Filters { revision, filters }) =
                Outcome::of(&queues.query(&filters))
            {
                let chosen = filters.iter().map(|(id, _)| *id).filter(|_| self.stream.one_in(2));
                put.publish = Some(FilterChoice::new(revision, chosen.collect()));
            }
            transaction.put.push(put);
        }
        if self.stream.one_in(8) {
            let (queue, leases) = self.leases();
            let settle = |lease| (queue.clone(), lease, Settlement::Acknowledge);
            transaction.settle = leases.into_iter().map(settle).collect();
        }
        transaction.once = self.call_id();
        encoded(|out| transaction.encode_into(out))
    }

    fn subscription(&mut self, topic: &str) -> Box<SubscriptionSettings> {
        let mut it = match self.below(6) {
            0 => SubscriptionSettings::to_topic("u"),
            1 => SubscriptionSettings::to_queue("missing"),
            _ => SubscriptionSettings::to_queue(self.queue()),
        };
        it.outlives_target = it.target.name() == "missing" || self.stream.one_in(2);
        it.fallback = self.sometimes(1, &["dead".into(), "c".into()]);
        Box::new(match self.below(8) {
            0 => it.matching(self.pick(&["eu.*", "eu.>"])),
            1 => it.when(Condition::Absent("price>100".into())),
            // Only the second topic has filter policies, which copies that are forwarded to it have not passed.
            2..5 if topic == "u" => it.filtered(r#"{"k":["v"]}"#, FilterScope::Attributes),
            _ => it,
        })
    }

    fn topic_operation(&mut self) -> Bytes {
        let (mut topic, mut settings) = (self.topic(), Box::new(TopicSettings::default()));
        settings.max_age_millis = self.sometimes(1, &SPANS_MILLIS);
        settings.max_messages = self.sometimes(1, &[4]);
        let known = self.recent(&self.subscriptions.clone(), 6).and_then(|(it, id)| {
            let TopicAction::Subscribe { settings, .. } = it.action else { return None };
            Some((it.topic, id, settings.target))
        });
        let action = match (self.below(20), known) {
            (0..3, _) => TopicAction::Create(settings),
            (3..5, _) => TopicAction::Update(settings),
            (5, _) if self.stream.one_in(2) => TopicAction::Delete,
            (6..9, _) if self.level >= LEVEL_DELIVERY_CONTRACT => {
                TopicAction::Isolate(!self.stream.one_in(3))
            }
            (9..13, Some((of, id, target))) => {
                topic = of;
                let (queue, purge) = (target.name().into(), self.stream.one_in(2));
                match self.stream.one_in(2) {
                    true => TopicAction::Unsubscribe { id, target },
                    false => TopicAction::Seek { id, queue, to: SeekTo::Start, purge },
                }
            }
            _ => TopicAction::Subscribe { settings: self.subscription(&topic), from: SeekTo::Now },
        };
        let mut operation = TopicOperation::new(topic, action);
        operation.once = self.call_id();
        encoded(|out| operation.encode_into(out))
    }

    pub(super) fn query(&mut self, level: u16) -> Bytes {
        self.level = level;
        let (queue, topic) = (self.queue(), self.topic());
        let inquiry = match (self.below(12), level) {
            (0..3, LEVEL_DROPPED_MESSAGES..) => {
                Inquiry::Dropped { queue, filter: self.dropped_filter(), max: 9 }
            }
            (3, LEVEL_DROPPED_MESSAGES..) => Inquiry::DroppedStatus,
            (4, LEVEL_DELIVERY_CONTRACT..) => Inquiry::Losses,
            (5, LEVEL_DELIVERY_CONTRACT..) => Inquiry::Flow(Target::Queue(queue)),
            (6, LEVEL_DELIVERY_CONTRACT..) => Inquiry::Routing { topic },
            (7, LEVEL_DELIVERY_CONTRACT..) => Inquiry::Schedule { queue, name: "s".into() },
            (8, LEVEL_IDEMPOTENT_CALLS..) => Inquiry::Topics(TopicInquiry::Subscriptions {
                of: SubscriptionsOf::Topic(topic),
                after: 0,
                max: 9,
            }),
            (9, LEVEL_IDEMPOTENT_CALLS..) => Inquiry::DescribeInDetail { queue },
            (10, _) => return Query::Browse { queue, after: None, max: 4 }.encode(),
            _ => return Query::List { after: None, max: 9 }.encode(),
        };
        inquiry.encode()
    }

    /// Three blocks: one copies `messages` to each of `queues` new queues, one leases them all for a moment, and one
    /// deletes the queues.
    pub(super) fn fan_out(
        &mut self,
        queues: u64,
        messages: u64,
    ) -> (Vec<Bytes>, Vec<Bytes>, Vec<Bytes>) {
        let on_topic = |action| encoded(|out| TopicOperation::new("f", action).encode_into(out));
        let mut fill = vec![on_topic(TopicAction::Create(Box::default()))];
        let (mut receive, mut delete) = (Vec::new(), Vec::new());
        for queue in (0..queues).map(|number| format!("{number}")) {
            let on_queue = |action| encoded(|out| Operation::new(&queue, action).encode_into(out));
            let settings = Box::new(SubscriptionSettings::to_queue(&queue));
            fill.push(on_queue(Action::Create(Box::default())));
            fill.push(on_topic(TopicAction::Subscribe { settings, from: SeekTo::Now }));
            delete.push(on_queue(Action::Delete));
            let (max, mode) = (messages as u32, ReceiveMode::Lease { millis: 1 });
            receive.push(encoded(|out| Command::Receive { queue, max, mode }.encode_into(out)));
        }
        let mut transaction = Transaction::default();
        for number in 0..messages {
            let id = MessageId((u128::MAX - u128::from(number)).to_le_bytes());
            let message = Message { id, sent_at: Hlc::ZERO, ..self.message("f") };
            transaction.put.push(Put::publish(message, SendOptions::default()));
        }
        fill.push(encoded(|out| transaction.encode_into(out)));
        (fill, receive, delete)
    }
}
