//! Generates random requests on topics, and transactions, and converts them to requests.
//!
//! There are few topics, subjects and patterns, so that subscriptions overlap and topics form diamonds and circles.
//! Subscriptions lead to the queues of `tasks`, whose requests receive the copies. Next:
//! `scenario::tape::topic_task` for their text.

use super::{Generator, Limit, queue_name};
use crate::history::request::Request;
use crate::scenario::tape::task::{Task, TaskAction, TaskPrecondition};
use crate::scenario::tape::topic_task::{
    Destination, PutSpec, SeekSpec, SubscriptionSpec, TopicRead, TopicTask, TopicVerb,
    TransactionSpec, topic_name,
};
use crate::support::streams::Stream;
use queues::{
    CallId, Condition, FilterChoice, FilterScope, Inquiry, Outcome, Precondition, Put, Receipt,
    Refusal, SUBJECT_HEADER, SeekTo, SendOptions, SubscriptionSettings, SubscriptionsOf, Target,
    TopicAction, TopicInquiry, TopicOperation, TopicSettings, Transaction,
};
use std::collections::BTreeMap;

const TOPICS: [u64; 6] = [0, 0, 0, 1, 1, 2];
const SUBJECTS: [&str; 7] = ["a", "a", "a.b", "a.b", "b", "a.b.c", "c.a.b"];
const PATTERNS: [&str; 11] = [
    "a",
    "a.b",
    "a.*",
    "a.#",
    "a.#",
    "#",
    "*",
    "#.b",
    "#.b.#",
    "*.#.b",
    "a.#.or-a-word-that-makes-the-pattern-cost-more.#",
];
/// The header that conditions and filter policies look at.
const CLASS_HEADER: &str = "class";
const CLASSES: [&str; 3] = ["paid", "packed", "lost"];
/// The page size of lists, small enough to be reached.
const PAGE_MAX: u32 = 6;

/// What a client has learned of topics from its replies.
#[derive(Clone, Default, Debug)]
pub(super) struct TopicKnowledge {
    topics: BTreeMap<String, LastSeenTopic>,
    /// The newest receipt of a publish.
    receipt: Option<Receipt>,
    /// A topic that has refused a request, and what the client does next so that such requests succeed.
    remedy: Option<(String, TopicVerb)>,
}

#[derive(Clone, Default, Debug)]
struct LastSeenTopic {
    revision: u64,
    /// The newest subscription to each target.
    subscriptions: BTreeMap<Target, u64>,
    /// The revision of the filter policies, and the subscriptions that have one.
    filters: FilterChoice,
}

impl Generator {
    /// The random stream of what topics add to the current operation, apart from that of the operation itself.
    pub(super) fn topic_stream(&self, name: &str) -> Stream {
        Stream::decision(self.seed, name, [self.client, self.operations])
    }

    /// Adds priorities and times to live to the messages of a task, and the settings for them to its queue.
    pub(super) fn add_topic_features(&self, task: &mut Task) {
        let (stream, queues) = (&mut self.topic_stream("urgency"), self.workload.queues);
        match &mut task.verb {
            TaskAction::Send(all) => {
                let is_grouped = self.is_usually_grouped(task.queue);
                all.iter_mut().for_each(|it| add_urgency(stream, &mut it.options, is_grouped));
            }
            TaskAction::Create(it) | TaskAction::Update(it) => {
                it.copy_delay_ms = stream.one_in(4).then(|| stream.skewed(1, 1_000));
                // In a circle of such queues, messages would move for ever.
                let later = Some(stream.pick(&[queues, queues + 1])).filter(|to| *to > task.queue);
                it.expired_to = later.filter(|_| stream.one_in(2));
                it.abandon_ms = stream.one_in(6).then(|| stream.pick(&[5, 100, 1_500]));
            }
            _ => {}
        }
    }

    pub(super) fn draw_topic_task(&mut self) -> TopicTask {
        if let Some((name, verb)) = self.topics.remedy.take()
            && let Some(Destination::Topic(topic)) = Destination::of(&Target::Topic(name))
        {
            return TopicTask::On { topic, guard: TaskPrecondition::None, once: None, verb };
        }
        let topic = self.stream.pick(&TOPICS);
        let is_known = self.topics.topics.contains_key(&topic_name(topic));
        if self.stream.chance(if is_known { 600_000 } else { 300_000 }) {
            return TopicTask::Transaction(self.draw_transaction(topic));
        }
        let verb = match !is_known && self.stream.one_in(2) {
            true => TopicVerb::Create(self.draw_topic_limit()),
            false => self.draw_topic_verb(topic),
        };
        let is_change = !matches!(verb, TopicVerb::Read(_));
        let guard = if is_change { self.draw_guard() } else { TaskPrecondition::None };
        let once = self.draw_call_number().filter(|_| is_change);
        TopicTask::On { topic, guard, once, verb }
    }

    fn draw_guard(&mut self) -> TaskPrecondition {
        [TaskPrecondition::None, TaskPrecondition::Exists, TaskPrecondition::Unchanged]
            [self.stream.weighted(&[40, 4, 1])]
    }

    fn draw_call_number(&mut self) -> Option<u8> {
        self.stream.one_in(12).then(|| self.stream.pick(&[0, 1, 2]))
    }

    fn draw_topic_verb(&mut self, topic: u64) -> TopicVerb {
        let known = self.topics.topics.get(&topic_name(topic)).map(|it| it.subscriptions.keys());
        let known: Vec<_> = known.into_iter().flatten().filter_map(Destination::of).collect();
        let target = (!known.is_empty()).then(|| self.stream.pick(&known));
        match (self.stream.weighted(&[1, 3, 1, 4, 4, 18, 14, 10]), target) {
            (0, _) => TopicVerb::Create(self.draw_topic_limit()),
            (1, _) => TopicVerb::Update(self.draw_topic_limit()),
            (2, _) => TopicVerb::Delete,
            (3, Some(target)) => TopicVerb::Change(self.draw_subscription(target)),
            (4, Some(target)) => TopicVerb::Unsubscribe(target),
            (5, Some(Destination::Queue(queue))) => {
                TopicVerb::Seek { queue, to: self.draw_seek(), purge: self.stream.one_in(4) }
            }
            (6, _) => {
                use TopicRead::{AllSubscriptions, Browse, Describe, Filters, List, Sources};
                let own = TopicRead::Subscriptions;
                let all = [Describe, Describe, own, own, Sources, Filters, Browse, List];
                TopicVerb::Read(match self.stream.one_in(9) {
                    true => AllSubscriptions,
                    false => self.stream.pick(&all),
                })
            }
            _ => match self.stream.pick(&TOPICS) {
                other if other != topic && self.stream.one_in(3) => TopicVerb::Subscribe(
                    self.draw_subscription(Destination::Topic(other)),
                    SeekSpec::Now,
                ),
                _ => {
                    let target = Destination::Queue(self.draw_task_queue());
                    let from = if self.stream.one_in(4) { self.draw_seek() } else { SeekSpec::Now };
                    TopicVerb::Subscribe(self.draw_subscription(target), from)
                }
            },
        }
    }

    fn draw_topic_limit(&mut self) -> Option<Limit> {
        let limits = [
            None,
            Some(Limit::Messages(self.stream.between(1, 60))),
            Some(Limit::Millis(self.stream.skewed(20, 10_000))),
            Some(Limit::Bytes(self.stream.skewed(100, 20_000))),
        ];
        limits[self.stream.weighted(&[2, 5, 2, 1])]
    }

    fn draw_seek(&mut self) -> SeekSpec {
        let ago = SeekSpec::MillisAgo(self.stream.skewed(0, 3_000));
        [SeekSpec::Start, ago, SeekSpec::Receipt, SeekSpec::Stamp, SeekSpec::Now]
            [self.stream.weighted(&[5, 2, 1, 1, 1])]
    }

    fn draw_subscription(&mut self, target: Destination) -> SubscriptionSpec {
        let (fallback, seed) = (self.draw_task_queue(), self.feature_seed);
        let (stream, mut it) = (&mut self.stream, SubscriptionSpec::to(target));
        it.pattern = (!stream.one_in(3)).then(|| stream.pick(&PATTERNS).to_owned());
        for _ in 0..stream.weighted(&[10, 1, 1]) {
            let name = stream.pick(&[CLASS_HEADER, CLASS_HEADER, "kind"]).to_owned();
            it.conditions.push(match stream.below(4) {
                0 => Condition::Equals(name, stream.pick(&CLASSES).to_owned()),
                1 => Condition::Prefix(name, "pa".to_owned()),
                2 => Condition::Present(name),
                _ => Condition::Absent(name),
            });
        }
        it.any_condition = stream.one_in(if it.conditions.is_empty() { 20 } else { 2 });
        let has_filter = Stream::new(seed, "filter policies").one_in(2) && stream.one_in(5);
        it.filter = has_filter.then(|| stream.pick(&CLASSES).to_owned());
        it.outlives_target = stream.one_in(4);
        it.fallback = (it.outlives_target && stream.one_in(2)).then_some(fallback);
        it.wrapped = stream.one_in(4);
        it
    }

    fn draw_transaction(&mut self, topic: u64) -> TransactionSpec {
        let mut it = TransactionSpec { once: self.draw_call_number(), ..Default::default() };
        if !self.held.is_empty() && self.stream.one_in(3) {
            it.settle = (0..self.stream.skewed(1, 3)).map(|_| self.draw_settlement()).collect();
            it.settles_twice = self.stream.one_in(10);
        }
        let is_mixed = !it.settle.is_empty() || self.stream.one_in(4);
        let count_max = self.workload.send_messages_max.clamp(1, 6);
        let count = self.stream.between(u64::from(it.settle.is_empty()), count_max);
        for _ in 0..count {
            let to = match self.stream.weighted(&[2, is_mixed.into(), 2 * u32::from(is_mixed)]) {
                0 => Destination::Topic(topic),
                1 => Destination::Topic(self.stream.pick(&TOPICS)),
                _ => Destination::Queue(self.draw_task_queue()),
            };
            let guard = if is_mixed { self.draw_guard() } else { TaskPrecondition::None };
            it.put.push(self.draw_put(to, guard));
        }
        it
    }

    fn draw_put(&mut self, to: Destination, guard: TaskPrecondition) -> PutSpec {
        let (queue, is_send) = match to {
            Destination::Queue(queue) => (queue, true),
            Destination::Topic(_) => (self.draw_task_queue(), false),
        };
        let mut message = self.draw_send_spec(queue);
        let is_grouped = is_send && self.is_usually_grouped(queue);
        let stream = &mut self.stream;
        add_urgency(stream, &mut message.options, is_grouped);
        let subject = (!is_send && !stream.one_in(6)).then(|| stream.pick(&SUBJECTS).to_owned());
        let class = stream.one_in(2).then(|| stream.pick(&CLASSES).to_owned());
        PutSpec { to, guard, message, subject, class }
    }

    /// Converts a task to a request; `None` for a transaction that has nothing to do.
    pub(super) fn request_for_topic_task(&self, task: &TopicTask) -> Option<Request> {
        let (topic, guard, once, verb) = match task {
            TopicTask::On { topic, guard, once, verb } => (*topic, *guard, *once, verb),
            TopicTask::Transaction(it) => return self.request_for_transaction(it),
        };
        let name = topic_name(topic);
        let id_of = |target: Destination| {
            let known = self.topics.topics.get(&name);
            known.and_then(|it| it.subscriptions.get(&target.target())).copied().unwrap_or(0)
        };
        let action = match *verb {
            TopicVerb::Create(limit) => TopicAction::Create(self.topic_settings(limit)),
            TopicVerb::Update(limit) => TopicAction::Update(self.topic_settings(limit)),
            TopicVerb::Delete => TopicAction::Delete,
            TopicVerb::Isolate(is_on) => TopicAction::Isolate(is_on),
            TopicVerb::Subscribe(ref it, from) => TopicAction::Subscribe {
                settings: subscription_settings(it),
                from: self.seek(from),
            },
            TopicVerb::Change(ref it) => {
                TopicAction::Change { id: id_of(it.target), settings: subscription_settings(it) }
            }
            TopicVerb::Unsubscribe(target) => {
                TopicAction::Unsubscribe { id: id_of(target), target: target.target() }
            }
            TopicVerb::Seek { queue, to, purge } => {
                let id = id_of(Destination::Queue(queue));
                TopicAction::Seek { id, queue: queue_name(queue), to: self.seek(to), purge }
            }
            TopicVerb::Read(read) => {
                return Some(Request::Inquiry(Inquiry::Topics(inquiry(topic, read))));
            }
        };
        let mut operation = TopicOperation::new(name, action);
        operation.precondition = self.precondition(Destination::Topic(topic), guard);
        operation.once = once.map(|number| CallId([number; 16]));
        Some(Request::Topic(operation))
    }

    fn request_for_transaction(&self, spec: &TransactionSpec) -> Option<Request> {
        let mut it = Transaction::default();
        let held = self.held.iter().rev().zip(&spec.settle);
        it.settle = held.map(|((queue, held), how)| (queue.clone(), *held, *how)).collect();
        it.settle.extend(it.settle.first().cloned().filter(|_| spec.settles_twice));
        it.put = spec.put.iter().map(|put| self.put(put)).collect();
        it.once = spec.once.map(|number| CallId([number; 16]));
        let is_empty = it.settle.is_empty() && it.put.is_empty();
        (!is_empty).then_some(Request::Transaction(it))
    }

    fn put(&self, spec: &PutSpec) -> Put {
        let (mut message, options) = self.message_with_options(0, &spec.message);
        spec.to.target().name().clone_into(&mut message.to);
        let headers = [(SUBJECT_HEADER, &spec.subject), (CLASS_HEADER, &spec.class)];
        for (name, value) in headers {
            // The header of the group stays where the client library puts it.
            value.iter().for_each(|value| message.headers.insert(0, (name.into(), value.clone())));
        }
        let known = self.topics.topics.get(&message.to);
        let mut put = Put::send(message, options);
        put.precondition = self.precondition(spec.to, spec.guard);
        if let Destination::Topic(_) = spec.to {
            // The cluster never reads a policy, so any choice will do.
            let mut choice = known.map(|it| it.filters.clone()).unwrap_or_default();
            choice.chosen.retain(|id| !(id + spec.message.id.ordinal).is_multiple_of(3));
            put.publish = Some(choice);
        }
        put
    }

    fn precondition(&self, of: Destination, guard: TaskPrecondition) -> Precondition {
        let revision = match of {
            Destination::Queue(queue) => self.known.get(&queue_name(queue)).map(|it| it.revision),
            Destination::Topic(topic) => {
                self.topics.topics.get(&topic_name(topic)).map(|it| it.revision)
            }
        };
        guard.at_revision(revision.unwrap_or(0))
    }

    fn topic_settings(&self, limit: Option<Limit>) -> Box<TopicSettings> {
        let (mut it, limits) = (TopicSettings::default(), limit.map(Limit::retention));
        let limits = limits.unwrap_or_default();
        (it.max_age_millis, it.max_bytes, it.max_messages) =
            (limits.max_age_millis, limits.max_bytes, limits.max_messages);
        it.tags.insert("by".to_owned(), self.client.to_string());
        Box::new(it)
    }

    fn seek(&self, to: SeekSpec) -> SeekTo {
        match (to, self.topics.receipt) {
            (SeekSpec::Start, _) | (SeekSpec::Receipt | SeekSpec::Stamp, None) => SeekTo::Start,
            (SeekSpec::MillisAgo(millis), _) => SeekTo::MillisAgo(millis),
            (SeekSpec::Receipt, Some(receipt)) => SeekTo::Position(receipt.position),
            (SeekSpec::Stamp, Some(receipt)) => SeekTo::UnixMillis(receipt.stamp.millis()),
            (SeekSpec::Now, _) => SeekTo::Now,
        }
    }

    pub(super) fn update_from_transaction(&mut self, transaction: &Transaction, outcome: Outcome) {
        match outcome {
            Outcome::Committed(all) => {
                self.topics.receipt = all.last().map(|it| it.accepted.sent.receipt);
                let held: Vec<_> = transaction.settle.iter().map(|(_, held, _)| *held).collect();
                self.forget_settled_leases(&held);
            }
            Outcome::Refused(Refusal::LeaseLost { ordinal }) => {
                self.forget_settled_leases(&[transaction.settle[ordinal as usize].1]);
            }
            Outcome::PutRefused { ordinal, refusal } => {
                let topic = &transaction.put[ordinal as usize].message.to;
                match refusal {
                    Refusal::NeedsChoice => {
                        self.topics.remedy =
                            Some((topic.clone(), TopicVerb::Read(TopicRead::Filters)));
                    }
                    Refusal::NoTopic => drop(self.topics.topics.remove(topic)),
                    _ => {}
                }
            }
            _ => {}
        }
    }

    pub(super) fn update_from_topic_operation(&mut self, it: TopicOperation, outcome: Outcome) {
        let topics = &mut self.topics.topics;
        match (it.action, outcome) {
            (TopicAction::Delete, _) | (_, Outcome::Refused(Refusal::NoTopic)) => {
                topics.remove(&it.topic);
            }
            (TopicAction::Subscribe { settings, .. }, Outcome::Subscribed { id, .. }) => {
                topics.entry(it.topic).or_default().subscriptions.insert(settings.target, id);
            }
            (_, Outcome::Refused(Refusal::NotRetained)) => {
                self.topics.remedy = Some((it.topic, TopicVerb::Update(Some(Limit::Messages(40)))));
            }
            (TopicAction::Create(_), _) => drop(topics.entry(it.topic).or_default()),
            (TopicAction::Unsubscribe { id, .. }, _)
            | (
                TopicAction::Seek { id, .. } | TopicAction::Change { id, .. },
                Outcome::Refused(Refusal::NoSubscription),
            ) => {
                topics.entry(it.topic).or_default().subscriptions.retain(|_, other| *other != id);
            }
            _ => {}
        }
    }

    pub(super) fn update_from_inquiry(&mut self, inquiry: TopicInquiry, outcome: Outcome) {
        let topics = &mut self.topics.topics;
        match (inquiry, outcome) {
            (_, Outcome::Topic(it)) => {
                topics.entry(it.info.name.clone()).or_default().revision = it.revision;
            }
            (_, Outcome::Subscriptions(all)) => {
                for it in all {
                    topics
                        .entry(it.topic)
                        .or_default()
                        .subscriptions
                        .insert(it.settings.target, it.id);
                }
            }
            (TopicInquiry::Filters { topic, .. }, Outcome::Filters { revision, filters }) => {
                let ids = filters.iter().map(|(id, _)| *id).collect();
                topics.entry(topic).or_default().filters = FilterChoice::new(revision, ids);
            }
            _ => {}
        }
    }
}

/// Sometimes adds a priority or a time to live. A grouped queue refuses priorities, so it seldom gets one.
fn add_urgency(stream: &mut Stream, options: &mut SendOptions, is_grouped: bool) {
    if stream.one_in(if is_grouped { 40 } else { 3 }) {
        options.priority = stream.pick(&[1, 1, 2, 255]);
    }
    options.ttl_millis = stream.one_in(4).then(|| stream.skewed(1, 4_000));
}

fn subscription_settings(spec: &SubscriptionSpec) -> Box<SubscriptionSettings> {
    let mut it = SubscriptionSettings::to(spec.target.target());
    (it.pattern, it.conditions) = (spec.pattern.clone(), spec.conditions.clone());
    (it.any_condition, it.fallback) = (spec.any_condition, spec.fallback.map(queue_name));
    (it.wrapped, it.outlives_target) = (spec.wrapped, spec.outlives_target);
    if let Some(class) = &spec.filter {
        it = it.filtered(format!(r#"{{"{CLASS_HEADER}":["{class}"]}}"#), FilterScope::Attributes);
    }
    Box::new(it)
}

fn inquiry(number: u64, read: TopicRead) -> TopicInquiry {
    let (topic, max) = (topic_name(number), PAGE_MAX);
    let subscriptions = |of| TopicInquiry::Subscriptions { of, after: 0, max };
    match read {
        TopicRead::Describe => TopicInquiry::Describe { topic },
        TopicRead::Subscriptions => subscriptions(SubscriptionsOf::Topic(topic)),
        TopicRead::Sources => subscriptions(SubscriptionsOf::Target(Target::Topic(topic))),
        TopicRead::AllSubscriptions => subscriptions(SubscriptionsOf::Cluster),
        TopicRead::Filters => TopicInquiry::Filters { topic, after: 0 },
        TopicRead::Browse => TopicInquiry::Browse { topic, after: None, max },
        TopicRead::List => TopicInquiry::List { after: number.checked_sub(1).map(topic_name), max },
    }
}
