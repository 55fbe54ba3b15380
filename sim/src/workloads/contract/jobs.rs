//! Producers that await and cancel their jobs, workers that store results, and an operator who brings jobs back.
//! Next: `job_checker`.

use super::broker::{Answer, Request, Task};
use super::checker::facts::{self, Item, Name};
use super::job_checker::{Fact, JobHistory, Span, State};
use super::user::{Reply, User, join_all, message_id, put};
use queues::{
    Action, DropCause, DroppedFilter, JobNote, JobRef, LeaseRef, Overflow, QueueSettings,
    ReceiveMode, Settlement, Transaction,
};
use std::cell::{Cell, RefCell};

const QUEUE: Name = "tasks";
const DEAD: Name = "tasks-dead";
/// Its jobs are sent after the faults.
const CALM: Name = "tasks-calm";
/// It outlasts every outage and clock jump.
const RETENTION_MS: u64 = 99 * 365 * 86_400_000;
/// Each has one job at a time.
const PRODUCERS: u64 = 4;

struct Shop<'a> {
    user: &'a User<'a>,
    history: RefCell<JobHistory>,
    /// The numbers of all jobs.
    sent: RefCell<Vec<u64>>,
    is_grouped: bool,
    /// Whether an operator brings jobs back, so that more may be live than there are producers.
    is_operated: bool,
    is_over: Cell<bool>,
}

pub(super) async fn run(user: &User<'_>) {
    if !user.await_level_11().await {
        return;
    }
    let (history, sent, is_over) = Default::default();
    let (is_grouped, is_operated) = (user.one_in(4), user.one_in(2));
    let shop = &Shop { user, history, sent, is_grouped, is_operated, is_over };
    shop.create_queues().await;
    let producing = async {
        join_all((0..PRODUCERS).map(|_| Box::pin(shop.produce()) as Task<'_>).collect()).await;
        shop.is_over.set(true);
    };
    let workers = [shop.work(), shop.work()].map(|it| Box::pin(it) as Task<'_>);
    let others: [Task<'_>; 2] = [Box::pin(producing), Box::pin(shop.operate())];
    join_all(workers.into_iter().chain(others).collect()).await;
    shop.await_in_calm().await;
    for number in shop.sent.take() {
        shop.read(QUEUE, number, 0).await;
    }
    let mut history = shop.history.take();
    for request in [Request::EvictedJobs, Request::Discards] {
        if let Answer::Done(count) = user.call(request).await.answer {
            history.evictions += count;
        }
    }
    if let Err(what) = history.check() {
        user.declare(QUEUE, facts::Fact::Broken(what));
    }
}

const fn span_of(it: facts::Span) -> Span {
    (it.from, it.to)
}

impl Shop<'_> {
    fn note(&self, number: u64, span: facts::Span, fact: Fact) {
        self.history.borrow_mut().events.push((number, span_of(span), fact));
    }

    async fn create_queues(&self) {
        let (user, mut kept) = (self.user, QueueSettings::default());
        (kept.keep_finished_millis, kept.keep_dropped_millis) =
            (Some(RETENTION_MS), Some(RETENTION_MS));
        let mut it = kept.clone();
        (it.grouped, it.retention.max_deliveries) = (self.is_grouped, Some(user.pick(&[1, 3, 9])));
        it.retention.dead_letter = user.one_in(2).then(|| DEAD.to_owned());
        if !self.is_operated {
            (it.retention.max_messages, it.overflow) = (Some(PRODUCERS), Overflow::Reject);
        }
        for (queue, settings) in [(DEAD, kept.clone()), (CALM, kept), (QUEUE, it)] {
            user.act(queue, Action::Create(settings.into())).await;
        }
    }

    /// Every other job has a key, whose window ends long before its record does.
    fn name(&self, number: u64) -> JobRef {
        match number.is_multiple_of(2) && self.user.one_in(2) {
            true => JobRef::key(number.to_string()),
            false => message_id(number).into(),
        }
    }

    async fn send(&self, queue: Name, delay_ms: u64) -> Option<u64> {
        let group = (self.is_grouped && queue == QUEUE).then(|| self.user.pick(&["ann", "bob"]));
        let item = Item { group, delay_ms, ..self.user.new_item(queue) };
        let mut it = put(item, item.number);
        it.options.track = true;
        it.options.key = item.number.is_multiple_of(2).then(|| (item.number.to_string(), 500));
        let reply = self.user.act(queue, Action::Send(vec![(it.message, it.options)])).await;
        reply.is_done().then_some(item.number)
    }

    async fn read(&self, queue: Name, number: u64, wait_ms: u64) -> State {
        let request = Request::Job { queue, job: self.name(number), wait_ms };
        let Reply { answer, span, .. } = self.user.call(request).await;
        let state = if let Answer::Job(state) = answer { state } else { State::NotFound };
        self.note(number, span, Fact::Seen(state));
        state
    }

    async fn cancel(&self, queue: Name, number: u64) {
        let Reply { answer, span, .. } =
            self.user.act(queue, Action::Cancel(self.name(number))).await;
        let state = if let Answer::Job(state) = answer { state } else { State::NotFound };
        self.note(number, span, Fact::Cancelled(state));
    }

    async fn produce(&self) {
        let user = self.user;
        while user.is_producing() {
            user.pause(200).await;
            let from = user.now_ms();
            let Some(number) = self.send(QUEUE, user.pick(&[0, 0, 0, 700])).await else {
                // An earlier attempt may still be stored, so this producer ends.
                let refusal = (self.user.count(QUEUE).await.1 == 0).then(|| (from, user.now_ms()));
                return self.history.borrow_mut().refusals.extend(refusal);
            };
            self.sent.borrow_mut().push(number);
            if user.one_in(3) {
                user.pause(300).await;
                self.cancel(QUEUE, number).await;
            }
            while !self.read(QUEUE, number, user.pick(&[0, 400])).await.is_finished() {
                user.pause(200).await;
            }
        }
    }

    async fn receive(&self, queue: Name) -> Vec<(u64, LeaseRef)> {
        let mode = ReceiveMode::Lease { millis: self.user.lease_ms };
        let reply =
            self.user.attempt(&Request::Queue(queue, Action::Receive { max: 2, mode })).await;
        let Answer::Received(all) = reply.answer else { return Vec::new() };
        all.iter().for_each(|it| self.note(it.0, reply.span, Fact::Delivered));
        all
    }

    async fn work(&self) {
        let user = self.user;
        while !self.is_over.get() {
            let jobs = self.receive(QUEUE).await;
            user.pause(200).await;
            for (number, lease) in jobs {
                let settle = |how| user.act(QUEUE, Action::Settle(vec![(lease, how)]));
                if user.one_in(4) {
                    user.act(QUEUE, Action::Note(lease, JobNote::Progress("half".into()))).await;
                    settle(Settlement::Extend { lease_millis: user.lease_ms }).await;
                }
                match user.pick(&[0, 0, 0, 0, 0, 0, 1, 1, 2, 3]) {
                    0 => self.complete(QUEUE, number, lease).await,
                    1 => drop(
                        settle(Settlement::Release { delay_millis: user.pick(&[0, 300]) }).await,
                    ),
                    2 => drop(settle(Settlement::Reject).await),
                    _ => {}
                }
            }
        }
    }

    /// Each attempt has a result of its own, if any.
    async fn complete(&self, queue: Name, number: u64, lease: LeaseRef) {
        let (user, mut it) = (self.user, Transaction::default());
        let result = (!user.one_in(4)).then(|| user.new_item(queue));
        it.settle.push((queue.into(), lease, Settlement::Acknowledge));
        it.results.extend(result.map(|it| (0, put(it, it.number).message)));
        let (reply, fact) =
            (user.call(Request::Commit(it)).await, Fact::Acknowledged(result.map(|it| it.number)));
        if reply.is_done() {
            self.note(number, reply.span, fact);
        } else if reply.unknown > 0 {
            self.note(number, reply.reach(), fact);
        }
    }

    async fn operate(&self) {
        let user = self.user;
        while self.is_operated && user.is_producing() {
            user.pause(1_500).await;
            let mut filter = DroppedFilter::default();
            filter.cause = user.one_in(2).then_some(DropCause::Cancelled);
            let (span, names_cancelled) = if user.one_in(3) {
                let from = user.now_ms();
                user.act(DEAD, Action::StartRedrive { to: None, per_second: None }).await;
                // It goes on after its answer.
                ((from, u64::MAX), false)
            } else {
                let restore = Action::RestoreDropped { filter: filter.into(), places: vec![0; 9] };
                (span_of(user.act(QUEUE, restore).await.reach()), filter.cause.is_some())
            };
            self.history.borrow_mut().reopenings.push((span, names_cancelled));
        }
    }

    /// Several clients wait for one job, and another ends it.
    async fn await_in_calm(&self) {
        let user = self.user;
        let Some(number) = self.send(CALM, 0).await else { return };
        let wait = async || {
            let from = user.now_ms();
            while !self.read(CALM, number, 3_600_000).await.is_finished() {
                user.pause(200).await;
            }
            self.note(number, facts::Span { from, to: user.now_ms() }, Fact::Awaited);
        };
        let end = async {
            user.sleep(1_000).await;
            while !self.read(CALM, number, 0).await.is_finished() {
                match self.receive(CALM).await.pop() {
                    Some((_, lease)) if user.one_in(2) => self.complete(CALM, number, lease).await,
                    _ => self.cancel(CALM, number).await,
                }
                user.pause(200).await;
            }
        };
        join_all(vec![Box::pin(wait()), Box::pin(wait()), Box::pin(end)]).await;
    }
}
