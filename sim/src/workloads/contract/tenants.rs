//! Producers for several tenants, workers that snooze and stall under limits, and an operator who pauses and wakes.
//! Next: `checker::tenants`.

use super::broker::{Answer, Request, Task, item_of};
use super::checker::facts::{Fact, Item, Name, Span};
use super::checker::tenants::{Grant, Hold, Limit, Scope, TenantHistory};
use super::user::{User, join_all, put};
use queues::{
    Action, LeaseRef, QueueSettings, Rate, ReceiveMode, SeekTo, Settlement, SubscriptionSettings,
    TenantLimits, TopicAction,
};
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

const QUEUE: Name = "shops";
const DEAD: Name = "shops-dead";
const TOPIC: Name = "shop-events";
const BIG: Name = "big";
/// It has limits of its own.
const SPECIAL: Name = "special";
/// The operator pauses it.
const SMALL: Name = "small";
const TENANTS: [Option<Name>; 6] =
    [Some(BIG), Some(BIG), Some(BIG), Some(SPECIAL), Some(SMALL), None];
/// Even the lowest rate drains this many in time.
const BACKLOG_MAX: u64 = 20;
const DELIVERIES_MAX: u32 = 2;
/// One for each limit that a consumer may wait for, and one for a snooze.
const CALM_QUEUES: [Name; 5] = ["calm-0", "calm-1", "calm-2", "calm-3", "calm-4"];
/// A waiting consumer gives up after this time.
const PATIENCE_MS: u64 = 40_000;

struct Mall<'a> {
    user: &'a User<'a>,
    history: RefCell<TenantHistory>,
    tenant_of: RefCell<BTreeMap<u64, Option<Name>>>,
    is_over: Cell<bool>,
}

pub(super) async fn run(user: &User<'_>) {
    if !user.await_level_11().await {
        return;
    }
    let (lease_ms, deliveries_max) = (user.lease_ms, DELIVERIES_MAX.into());
    let history = TenantHistory { lease_ms, deliveries_max, ..TenantHistory::default() }.into();
    let mall = &Mall { user, history, tenant_of: RefCell::default(), is_over: Cell::new(false) };
    if mall.set_up().await.is_none() {
        return;
    }
    let traffic = async {
        let turns = async { _ = mall.take_turns("shops-turns").await };
        join_all(vec![Box::pin(mall.produce()), Box::pin(mall.operate()), Box::pin(turns)]).await;
        while mall.backlog().await > 0 {
            // A late copy of a pause may still arrive.
            user.act(QUEUE, Action::LimitTenant(SMALL.into(), TenantLimits::default())).await;
            mall.release(Scope::Paused(SMALL), Span { from: user.now_ms(), to: u64::MAX });
            user.pause(500).await;
        }
        mall.is_over.set(true);
    };
    let workers = [(); 4].map(|()| Box::pin(mall.work()) as Task<'_>);
    join_all(workers.into_iter().chain([Box::pin(traffic) as Task<'_>]).collect()).await;
    mall.take_turns("shops-calm-turns").await;
    for (case, queue) in CALM_QUEUES.into_iter().enumerate() {
        mall.wait_in_calm(queue, case).await;
    }
    let mut history = mall.history.take();
    if let Answer::Listed(all) = user.call(Request::Browse(DEAD)).await.answer {
        history.dead_letters = all.iter().map(|it| item_of(&it.message)).collect();
    }
    user.declare(QUEUE, Fact::Tenants(history.into()));
}

fn rate_of((per_second, burst): (u32, u32)) -> Rate {
    Rate::per_second(per_second).burst(burst)
}

impl Mall<'_> {
    /// `None` if the cluster has no room.
    async fn create(&self, queue: Name, settings: QueueSettings) -> Option<()> {
        let reply = self.user.act(queue, Action::Create(settings.into())).await;
        (reply.is_done() || reply.answer == Answer::Refused && reply.unknown > 0).then_some(())
    }

    async fn set_up(&self) -> Option<()> {
        let user = self.user;
        let draw = |tenant| Limit {
            tenant,
            leases: user.pick(&[None, None, Some(1), Some(2), Some(3)]),
            rate: user.pick(&[None, None, Some((2, 1)), Some((3, 4)), Some((20, 2))]),
        };
        let (whole, each, own) = (draw(None), draw(Some(BIG)), draw(Some(SPECIAL)));
        let mut it = QueueSettings::default();
        (it.concurrency, it.rate) = (whole.leases.map(|it| it + 1), whole.rate.map(rate_of));
        (it.tenant_concurrency, it.tenant_rate) = (each.leases, each.rate.map(rate_of));
        (it.retention.max_deliveries, it.retention.dead_letter) =
            (Some(DELIVERIES_MAX), Some(DEAD.into()));
        self.history.borrow_mut().limits = vec![
            Limit { leases: it.concurrency, ..whole },
            each,
            Limit { tenant: Some(SMALL), ..each },
            Limit { leases: own.leases.or(each.leases), rate: own.rate.or(each.rate), ..own },
        ];
        self.create(QUEUE, it).await?;
        let mut limits = TenantLimits::default();
        (limits.concurrency, limits.rate) = (own.leases, own.rate.map(rate_of));
        user.act(QUEUE, Action::LimitTenant(SPECIAL.into(), limits))
            .await
            .is_done()
            .then_some(())?;
        let settings = SubscriptionSettings::to_queue(QUEUE).into();
        let subscribe = TopicAction::Subscribe { settings, from: SeekTo::Now };
        user.call(Request::Topic(TOPIC, subscribe)).await.is_done().then_some(())
    }

    async fn backlog(&self) -> u64 {
        match self.user.call(Request::Count(QUEUE)).await.answer {
            Answer::Counts { held, .. } => held,
            _ => 0,
        }
    }

    fn item(&self, to: Name, tenant: Option<Name>) -> Item {
        let item = Item { tenant, ..self.user.new_item(to) };
        self.tenant_of.borrow_mut().insert(item.number, tenant);
        item
    }

    /// `None` unless the first attempt was confirmed.
    async fn send(&self, items: &[Item]) -> Option<()> {
        let puts = items.iter().map(|it| put(*it, it.number));
        let reply = match items[0].subject {
            Some(_) => self.user.commit(&[], puts.collect()).await,
            None => {
                self.user
                    .act(
                        items[0].to,
                        Action::Send(puts.map(|it| (it.message, it.options)).collect()),
                    )
                    .await
            }
        };
        (reply.is_done() && reply.unknown == 0).then_some(())
    }

    async fn produce(&self) {
        let user = self.user;
        while user.is_producing() {
            let (to, subject) = user.pick(&[(QUEUE, None), (QUEUE, None), (TOPIC, Some("sale"))]);
            let item = |_| {
                let (priority, delay_ms) = (user.pick(&[0, 0, 0, 1]), user.pick(&[0, 0, 0, 700]));
                Item { subject, priority, delay_ms, ..self.item(to, user.pick(&TENANTS)) }
            };
            if self.backlog().await < BACKLOG_MAX {
                self.send(&Vec::from_iter((0..user.pick(&[1, 3, 8])).map(item))).await;
            }
            user.pause(400).await;
        }
    }

    fn release(&self, scope: Scope, span: Span) {
        self.history.borrow_mut().releases.push((scope, span));
    }

    async fn operate(&self) {
        let user = self.user;
        while user.is_producing() {
            user.pause(2_000).await;
            if user.one_in(2) {
                let tenant = user.pick(&TENANTS);
                let reply = user.act(QUEUE, Action::EndSnooze(tenant.map(Into::into))).await;
                self.release(Scope::Snoozed(tenant), reply.reach());
                continue;
            }
            let limit = |it| user.act(QUEUE, Action::LimitTenant(SMALL.into(), it));
            let (reply, scope) =
                (limit(TenantLimits::default().concurrency(0)).await, Scope::Paused(SMALL));
            let hold = Hold { scope, span: reply.span, millis: u64::MAX };
            self.history.borrow_mut().holds.extend(reply.is_done().then_some(hold));
            user.pause(1_000).await;
            self.release(scope, limit(TenantLimits::default()).await.reach());
        }
    }

    fn receive(&self, queue: Name, max: u32) -> Request {
        Request::Queue(
            queue,
            Action::Receive { max, mode: ReceiveMode::Lease { millis: self.user.lease_ms } },
        )
    }

    async fn work(&self) {
        let user = self.user;
        while !self.is_over.get() {
            let max = user.pick(&[1, 1, 3]);
            let reply = user.attempt(&self.receive(QUEUE, max)).await;
            self.history.borrow_mut().unseen_deliveries += reply.unknown as u64 * u64::from(max);
            let all = if let Answer::Received(all) = reply.answer { all } else { Vec::new() };
            let handle = |(item, lease)| Box::pin(self.handle(item, lease, reply.span)) as Task<'_>;
            join_all(all.into_iter().map(handle).chain([user.pause(200)]).collect()).await;
        }
    }

    async fn handle(&self, item: u64, lease: LeaseRef, span: Span) {
        let (user, tenant) = (self.user, self.tenant_of.borrow()[&item]);
        let position = (lease.position.index.0, lease.position.offset);
        let settle = |how| user.act(QUEUE, Action::Settle(vec![(lease, how)]));
        let keep = async |span, is_extension, millis| {
            user.sleep(millis).await;
            let grant =
                Grant { item, position, tenant, span, is_extension, kept_until_ms: user.now_ms() };
            self.history.borrow_mut().grants.push(grant);
        };
        let stalls = user.is_producing() && user.one_in(12);
        keep(span, false, if stalls { user.lease_ms + 300 } else { user.pick(&[1, 100, 400]) })
            .await;
        if stalls || user.one_in(8) {
            let reply = settle(Settlement::Extend { lease_millis: user.lease_ms }).await;
            if !reply.is_done() {
                return;
            }
            keep(reply.span, true, 400).await;
        }
        let (millis, holds_tenant) = (user.pick(&[50, 1_500]), user.one_in(3));
        match user.pick(&[0, 0, 0, 0, 1, 2, 2]) {
            1 => _ = settle(Settlement::Release { delay_millis: 0 }).await,
            2 if user.is_producing() => {
                let reply = settle(Settlement::Snooze { delay_millis: millis, holds_tenant }).await;
                if reply.is_done() {
                    let scopes = [
                        Some(Scope::Message(position)),
                        holds_tenant.then_some(Scope::Snoozed(tenant)),
                    ];
                    let holds = scopes.into_iter().flatten().map(|scope| Hold {
                        scope,
                        span: reply.span,
                        millis,
                    });
                    let mut history = self.history.borrow_mut();
                    history.holds.extend(holds);
                    history.snoozed.push(item);
                }
            }
            _ => _ = settle(Settlement::Acknowledge).await,
        }
    }

    /// One consumer works off a backlog in which the largest tenant comes first. It gives up when an outcome is unknown.
    async fn take_turns(&self, queue: Name) -> Option<()> {
        let (user, mut turns) = (self.user, Vec::new());
        let backlog = [TENANTS, TENANTS].concat();
        self.send(&Vec::from_iter(backlog.iter().map(|it| self.item(queue, *it)))).await?;
        while turns.len() < backlog.len() {
            let reply = user.call(self.receive(queue, user.pick(&[1, 1, 3]))).await;
            let Answer::Received(all) = reply.answer else { return None };
            (reply.unknown == 0 && !all.is_empty()).then_some(())?;
            for (item, lease) in all {
                turns.push(self.tenant_of.borrow()[&item]);
                let ack = Action::Settle(vec![(lease, Settlement::Acknowledge)]);
                user.act(queue, ack).await.is_done().then_some(())?;
            }
        }
        self.history.borrow_mut().turns.push(turns);
        Some(())
    }

    /// A consumer waits for a message that a limit or a snooze holds back, until that ends.
    async fn wait_in_calm(&self, queue: Name, case: usize) -> Option<()> {
        let (user, mut it) = (self.user, QueueSettings::default());
        let mut settlement = Settlement::Acknowledge;
        match case {
            0 => it.concurrency = Some(1),
            1 => it.rate = Some(Rate::new(1, 2_000)),
            2 => it.tenant_rate = Some(Rate::new(1, 2_000)),
            3 => it.tenant_concurrency = Some(1),
            _ => {
                it.tenant_concurrency = Some(1);
                settlement = Settlement::Snooze { delay_millis: 1_000, holds_tenant: true };
            }
        }
        self.create(queue, it).await?;
        self.send(&[(); 2].map(|()| self.item(queue, Some(BIG)))).await?;
        let Answer::Received(held) = user.attempt(&self.receive(queue, 1)).await.answer else {
            return None;
        };
        let (lease, eligible_ms, served_ms) = (held.first()?.1, Cell::new(0), Cell::new(0));
        let end = async {
            user.sleep(500).await;
            let reply = user.act(queue, Action::Settle(vec![(lease, settlement)])).await;
            eligible_ms.set(reply.span.to + 2_000);
        };
        let wait = async {
            let until = user.now_ms() + PATIENCE_MS;
            while let Some(wait_ms) = until.checked_sub(user.now_ms()) {
                match user.attempt(&Request::Await { queue, wait_ms }).await.answer {
                    Answer::Received(all) if all.is_empty() => user.pause(200).await,
                    Answer::Received(_) => break,
                    _ => return,
                }
            }
            served_ms.set(user.now_ms());
        };
        join_all(vec![Box::pin(wait), Box::pin(end)]).await;
        self.history.borrow_mut().waits.push(Span { from: eligible_ms.get(), to: served_ms.get() });
        Some(())
    }
}
