//! A random application: queues with random settings and destinations, topics, schedules, workers that pass results on,
//! and an operator who changes things meanwhile.
//!
//! Each run uses its own subset of the features (swarm testing), so that a limit which explains a loss does not hide
//! what the others do.

use super::applications::{ALL, EUROPE, PAID, SUBJECTS, restore};
use super::broker::{Answer, Request, Task};
use super::checker::facts::{End, Fact, Item, Name, Span};
use super::user::{Delivery, User, join_all, limits_of};
use engine::probes::Probe;
use queues::{
    Action, Backoff, Overflow, QueueSettings, ScheduleAction, ScheduleSettings, SeekTo, Settlement,
    TopicAction,
};
use std::cell::Cell;

/// Each main queue, with the queues for its dead letters and for its expired messages.
const QUEUES: [[Name; 3]; 3] = [
    ["red", "red-dead", "red-expired"],
    ["green", "green-dead", "green-expired"],
    ["blue", "blue-dead", "blue-expired"],
];
const TOPICS: [Name; 2] = ["north", "south"];
const GROUPS: [Name; 2] = ["ann", "bob"];
const SCHEDULE: &str = "s";
/// The size limit in bytes. Messages are well below it, or larger.
const BYTES_MAX: u64 = 1_500;
/// A delay that outlasts the run.
const LONG_DELAY_MS: u64 = 10 * 86_400_000;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Feature {
    // Of queues.
    MaxMessages,
    MaxBytes,
    MaxAge,
    MaxDeliveries,
    DeadLetters,
    ExpiryQueue,
    IdleTimeout,
    Quota,
    Backoff,
    CopyDelay,
    Groups,
    Schedules,
    Topics,
    // Of messages.
    Delays,
    LongDelays,
    TimesToLive,
    LargeBodies,
    Priorities,
    Keys,
    // Of workers.
    Failures,
    Results,
    // Of the operator.
    Changes,
    Pauses,
    Purges,
    Replays,
    Redrives,
    // Since level 10.
    Restores,
    Rejection,
    Isolation,
    Tenants,
}

/// Each of these features does little without one of the others. A feature comes before those that it needs.
const NEEDS: [(Feature, &[Feature]); 8] = {
    use Feature::*;
    [
        (Redrives, &[DeadLetters]),
        (DeadLetters, &[Failures]),
        (MaxDeliveries, &[Failures]),
        (Backoff, &[Failures]),
        (ExpiryQueue, &[TimesToLive, MaxAge]),
        (Isolation, &[Rejection, Quota]),
        (Rejection, &[MaxMessages, MaxBytes]),
        (Restores, &[MaxMessages, MaxBytes, MaxAge, TimesToLive]),
    ]
};

/// A main queue, and what belongs to it.
struct Service {
    queue: Name,
    settings: QueueSettings,
    /// Its dead letters are redriven, and have no consumer.
    redrives: Option<Name>,
    /// The queues that serve it and are consumed.
    consumed: Vec<Name>,
}

struct Graph<'a> {
    user: &'a User<'a>,
    /// A bit for each [`Feature`].
    features: u32,
    /// Whether each feature has what it needs, and all queues have size limits, so that they wait for each other.
    is_congested: bool,
    topics: &'static [Name],
    services: Vec<Service>,
    /// Whether a pause with an unknown outcome may still take effect.
    may_be_paused: Cell<bool>,
    is_over: Cell<bool>,
}

pub(super) async fn run(user: &User<'_>) {
    let odds = user.pick(&[2, 3, 3, 5]);
    let features = (0..u32::BITS).map(|bit| u32::from(user.one_in(odds)) << bit).sum();
    let is_congested = matches!(user.seed % 7, 1 | 4);
    let (topics, services, may_be_paused, is_over) = Default::default();
    let mut graph =
        Graph { user, features, is_congested, topics, services, may_be_paused, is_over };
    if is_congested {
        graph.congest();
    }
    if graph.has(Feature::Topics) || graph.has(Feature::Replays) || graph.has(Feature::CopyDelay) {
        graph.topics = &TOPICS[..user.pick(&[1, 2])];
    }
    for topic in graph.topics {
        user.create_topic(topic, Some(10_000)).await;
        if graph.isolates() {
            user.call(Request::Topic(topic, TopicAction::Isolate(true))).await;
        }
    }
    for names in &QUEUES[..user.pick(&[1, 1, 2, 3])] {
        let service = graph.create_service(*names).await;
        graph.services.push(service);
    }
    let graph = &graph;
    let mut tasks: Vec<Task<'_>> = vec![Box::pin(graph.produce_and_drain())];
    for (at, service) in graph.services.iter().enumerate() {
        tasks.extend((0..user.pick(&[1, 2])).map(|_| Box::pin(graph.work(at)) as Task<'_>));
        tasks.extend(service.consumed.iter().map(|it| Box::pin(graph.consume(it)) as Task<'_>));
        tasks.extend(service.redrives.map(|it| Box::pin(graph.redrive(it)) as Task<'_>));
    }
    join_all(tasks).await;
    for it in &graph.services {
        if user.uses_level_10 && graph.has(Feature::LongDelays) {
            let serving = it.consumed.iter().chain(&it.redrives).copied();
            user.list_remaining(&Vec::from_iter([it.queue].into_iter().chain(serving))).await;
        }
        for queue in it.consumed.iter().chain(&it.redrives).chain([&it.queue]) {
            user.list_dropped(queue).await;
        }
    }
}

impl Graph<'_> {
    fn has(&self, feature: Feature) -> bool {
        self.features >> feature as u32 & 1 == 1
            && (self.user.uses_level_10 || (feature as u32) < Feature::Restores as u32)
    }

    fn congest(&mut self) {
        self.features |= 1 << Feature::MaxMessages as u32;
        for (feature, needed) in NEEDS {
            if self.has(feature) && !needed.iter().any(|it| self.has(*it)) {
                self.features |= 1 << self.user.pick(needed) as u32;
            }
        }
        // These would rule out the redrives.
        if self.has(Feature::Redrives) {
            self.features &= !(1 << Feature::IdleTimeout as u32 | 1 << Feature::LargeBodies as u32);
        }
    }

    /// Isolation matters only to a queue that can be full.
    fn isolates(&self) -> bool {
        self.has(Feature::Isolation) && (self.has(Feature::Quota) || self.has(Feature::Rejection))
    }

    /// Whether to use a feature this time.
    fn uses(&self, feature: Feature, odds: u32) -> bool {
        self.has(feature) && self.user.one_in(odds)
    }

    fn draw<T: Copy>(&self, feature: Feature, choices: &[T]) -> Option<T> {
        (self.has(feature) && !self.user.one_in(3)).then(|| self.user.pick(choices))
    }

    fn draw_limits(&self, it: &mut QueueSettings) {
        it.retention.max_messages = self.draw(Feature::MaxMessages, &[1, 3, 10]);
        it.retention.max_bytes = self.draw(Feature::MaxBytes, &[BYTES_MAX]);
        it.retention.max_age_millis = self.draw(Feature::MaxAge, &[1_000, 6_000]);
        it.share_bytes = self.draw(Feature::Quota, &[2_000, 5_000]);
    }

    async fn create_service(&self, [queue, dead, expired]: [Name; 3]) -> Service {
        let (user, mut settings) = (self.user, QueueSettings::default());
        self.draw_limits(&mut settings);
        let retention = &mut settings.retention;
        retention.dead_letter = self.has(Feature::DeadLetters).then(|| dead.to_owned());
        retention.max_deliveries = match retention.dead_letter {
            Some(_) => Some(user.pick(&[1, 1, 2])),
            None => self.draw(Feature::MaxDeliveries, &[1, 3]),
        };
        settings.expired_to = self.draw(Feature::ExpiryQueue, &[expired]).map(Into::into);
        settings.abandon_after_millis = self.uses(Feature::IdleTimeout, 4).then_some(4_000);
        settings.backoff = self.draw(Feature::Backoff, &[Backoff::new(100, 1_000)]);
        settings.copy_delay_millis = self.draw(Feature::CopyDelay, &[500, 2_000]).unwrap_or(0);
        settings.grouped = self.uses(Feature::Groups, 2);
        if self.uses(Feature::Rejection, 2) {
            settings.overflow = Overflow::Reject;
        }

        let mut consumed = Vec::from_iter(settings.expired_to.as_ref().map(|_| expired));
        consumed.extend(settings.retention.dead_letter.as_ref().map(|_| dead));
        for &name in &consumed {
            let mut it = QueueSettings::default();
            if self.is_congested || user.one_in(3) {
                self.draw_limits(&mut it);
            }
            it.abandon_after_millis = self.draw(Feature::IdleTimeout, &[2_000, 4_000]);
            user.declare(name, Fact::Serves(queue));
            user.create_queue_with_limits(name, it).await;
        }
        user.create_queue_with_limits(queue, settings.clone()).await;
        if self.isolates() {
            user.declare(queue, Fact::Isolated);
        }
        for topic in self.topics.iter().filter(|_| !user.one_in(3)) {
            user.subscribe(queue, topic, user.pick(&[ALL, ALL, PAID, EUROPE]), SeekTo::Now).await;
        }
        // A redrive leaves a dead letter in place if its queue is gone, or too small for it.
        let takes_all = !self.has(Feature::IdleTimeout) && !self.has(Feature::LargeBodies);
        let redrives =
            consumed.pop_if(|it| *it == dead && takes_all && self.has(Feature::Redrives));
        Service { queue, settings, redrives, consumed }
    }

    /// A message for the queue of a service, or else for a topic.
    fn new_item(&self, service: Option<&Service>) -> Item {
        let user = self.user;
        let mut it = user.new_item(service.map_or_else(|| user.pick(self.topics), |it| it.queue));
        it.subject = service.is_none().then(|| user.pick(SUBJECTS));
        if service.map_or(self.has(Feature::Groups), |it| it.settings.grouped) {
            it.group = Some(user.pick(&GROUPS));
        } else if self.uses(Feature::Priorities, 2) {
            it.priority = user.pick(&[1, 9]);
        }
        if self.has(Feature::Tenants) && it.group.is_none() {
            it.tenant = [None, Some("ann"), Some("ann"), Some("bob")][it.number as usize % 4];
        }
        it.delay_ms = self.draw(Feature::Delays, &[500, 2_000]).unwrap_or(0);
        if self.uses(Feature::LongDelays, 4) {
            it.delay_ms = LONG_DELAY_MS;
        } else if self.uses(Feature::TimesToLive, 3) {
            it.ttl_ms = Some(it.delay_ms + user.pick(&[400, 1_500, 5_000]));
        }
        it.padding =
            if self.uses(Feature::LargeBodies, 10) { 2 * BYTES_MAX } else { user.pick(&[0, 100]) };
        it.is_keyed = self.uses(Feature::Keys, 4);
        it
    }

    async fn produce_and_drain(&self) {
        let user = self.user;
        let producer = |service| Box::pin(user.produce(move || self.new_item(service))) as Task<'_>;
        let mut tasks = Vec::new();
        for service in &self.services {
            tasks.extend(
                (self.topics.is_empty() || user.one_in(2)).then(|| producer(Some(service))),
            );
            tasks.push(Box::pin(self.operate(service)));
            tasks.extend(
                self.uses(Feature::Schedules, 2).then(|| Box::pin(self.tick(service)) as Task<'_>),
            );
        }
        tasks.extend((!self.topics.is_empty()).then(|| producer(None)));
        join_all(tasks).await;
        self.wait_until_idle().await;
    }

    /// Waits until all queues are empty, or nothing has changed for longer than any lease, backoff or short delay.
    async fn wait_until_idle(&self) {
        let user = self.user;
        let (mut before, mut since_ms) = (Vec::new(), 0);
        loop {
            let (mut counts, mut is_replaying) = (Vec::new(), false);
            for topic in self.topics {
                is_replaying |=
                    user.call(Request::Replaying(topic)).await.answer != Answer::Done(0);
            }
            for it in &self.services {
                if self.may_be_paused.get() {
                    self.update(it.queue, &it.settings).await;
                }
                for queue in it.consumed.iter().chain(&it.redrives).chain([&it.queue]) {
                    counts.push(user.count(queue).await);
                }
            }
            if counts != before {
                (before, since_ms) = (counts, user.now_ms());
            } else if !is_replaying && counts.iter().all(|(_, held)| *held == 0)
                || user.now_ms() > since_ms + 6_000 + 4 * user.lease_ms
            {
                Probe("a run ends before its replay does").hit_if(is_replaying);
                let replaying = self.services.iter().filter(|_| is_replaying);
                replaying.for_each(|it| user.declare(it.queue, Fact::StillReplaying));
                return self.is_over.set(true);
            }
            user.pause(700).await;
        }
    }

    /// While the producers are at work, a worker may be slow, fail, and pass results on to a later service.
    async fn work(&self, at: usize) {
        let (user, queue) = (self.user, self.services[at].queue);
        let (max, pause_ms) = (user.pick(&[1, 2, 8]), user.pick(&[1, 100, 800]));
        while user.is_producing() {
            let jobs = user.receive(queue, max).await;
            user.pause(pause_ms).await;
            for &job in &jobs {
                let next =
                    self.services[at + 1..].first().filter(|_| self.uses(Feature::Results, 2));
                let end = match next {
                    _ if self.uses(Feature::Failures, 2) => self.fail(job).await,
                    Some(next) => user.send_after(&[job], &[self.new_item(Some(next))]).await.end(),
                    None => user.settle(job, Settlement::Acknowledge).await.end(),
                };
                user.finish(&[job], end);
            }
        }
        user.consume(queue, 8, &self.is_over).await;
    }

    async fn fail(&self, job: Delivery) -> End {
        let release = |delay_millis| (Settlement::Release { delay_millis }, End::Failed);
        let extend = (Settlement::Extend { lease_millis: self.user.lease_ms }, End::Lapsed);
        let choices = [release(0), release(500), (Settlement::Reject, End::Rejected), extend];
        if self.user.one_in(5) {
            return End::Lapsed;
        }
        let (how, end) = self.user.pick(&choices);
        self.user.settle(job, how).await;
        end
    }

    /// Some dead letters and expired messages are looked at only in the end.
    async fn consume(&self, queue: Name) {
        let is_late = self.user.one_in(2);
        while is_late && self.user.is_producing() {
            self.user.pause(500).await;
        }
        self.user.consume(queue, 8, &self.is_over).await;
    }

    async fn redrive(&self, dead: Name) {
        while !self.is_over.get() {
            let per_second = self.user.pick(&[None, Some(5)]);
            self.user.act(dead, Action::StartRedrive { to: None, per_second }).await;
            self.user.pause(1_000).await;
        }
    }

    async fn update(&self, queue: Name, settings: &QueueSettings) {
        let reply = self.user.act(queue, Action::Update(settings.clone().into())).await;
        self.user.record(queue, reply.reach(), Fact::Changed(limits_of(settings)));
        self.may_be_paused.update(|it| it || settings.paused && reply.unknown > 0);
    }

    async fn operate(&self, service: &Service) {
        let (user, queue, mut settings) = (self.user, service.queue, service.settings.clone());
        while user.is_producing() || settings.paused {
            user.pause(1_500).await;
            let before = settings.clone();
            settings.paused =
                !settings.paused && user.is_producing() && self.uses(Feature::Pauses, 2);
            if self.uses(Feature::Changes, 2) {
                self.draw_limits(&mut settings);
            }
            if settings != before {
                self.update(queue, &settings).await;
            }
            if self.has(Feature::Restores) {
                user.declare(queue, Fact::Restores);
                user.act(queue, restore(user.pick(&[2, 100]))).await;
            }
            if self.uses(Feature::Purges, 6) {
                user.destroy(queue, &[Request::Queue(queue, Action::Purge)]).await;
            }
            if self.uses(Feature::Replays, 4) {
                Probe("a replay begins beside restores").hit_if(self.has(Feature::Restores));
                user.subscribe(
                    queue,
                    user.pick(self.topics),
                    user.pick(&[ALL, PAID]),
                    SeekTo::Start,
                )
                .await;
            }
        }
    }

    /// Owns a schedule with a tick in each second, and pauses it now and then.
    async fn tick(&self, service: &Service) {
        let (user, queue, item) = (self.user, service.queue, self.user.new_number());
        let mut settings = ScheduleSettings::new("* * * * * *").body(item.to_string());
        settings.group = service.settings.grouped.then(|| GROUPS[0].to_owned());
        user.declare(queue, Fact::Scheduled(item));
        let act = |action| user.act(queue, Action::Schedule { name: SCHEDULE.into(), action });
        let mut started = act(ScheduleAction::Set(settings.into())).await;
        loop {
            user.pause(3_000).await;
            let paused = act(ScheduleAction::Pause).await;
            if started.is_done() {
                user.record(
                    queue,
                    Span { from: started.span.to, to: paused.span.from },
                    Fact::Ticking,
                );
            }
            if paused.unknown + started.unknown > 0 || !user.is_producing() {
                break;
            }
            started = act(ScheduleAction::Resume).await;
        }
        if let Answer::Done(count) =
            user.call(Request::Ticks { queue, schedule: SCHEDULE }).await.answer
        {
            user.declare(queue, Fact::Ticked(count));
        }
        act(ScheduleAction::Delete).await;
    }
}
