//! The reference model of limits on concurrency and rate, and of snoozes. Next: `tenants`.

use super::QueueModel;
use super::operations::Refused;
use super::queue::{HoldState, Queue, QueueNumber, QueuedMessage};
use super::tenancy::Turn;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::{
    FORGOTTEN_PER_ENTRY_MAX, HOLDS_ENDED_PER_ENTRY_MAX, OVERRIDES_PER_QUEUE_MAX,
};
use queues::{HeldBy, QueueSettings, Rate, Refusal, TenantLimits};
use std::collections::BTreeMap;

/// What a tenant's debt is for.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Debt {
    /// The rate of this version.
    Rate(u64, String),
    /// A snooze in the queue that this entry has created.
    Snooze(QueueNumber, LogIndex, String),
}

/// The ends of all debts, each with a number that breaks ties, and its ledger.
#[derive(Clone, Default, Debug)]
pub(super) struct Debts {
    ends: BTreeMap<Debt, (Hlc, u64, u64)>,
    number_last: u64,
}

impl Debts {
    pub(super) fn count_of(&self, queue: &Queue) -> u64 {
        self.ends.values().filter(|it| queue.has_ledger(it.2)).count() as u64
    }

    fn forget_first_ended(&mut self, now: Hlc) -> bool {
        let first = self.ends.iter().min_by_key(|it| it.1).filter(|it| it.1.0 <= now);
        first.map(|it| it.0.clone()).is_some_and(|it| self.ends.remove(&it).is_some())
    }
}

/// The time that one delivery takes, in timestamps.
fn interval(rate: Rate) -> u64 {
    Hlc::from_millis(rate.period_millis).0.div_ceil(rate.count.into())
}

/// The first millisecond in which this many deliveries are allowed.
fn allowed_at(rate: Rate, debt_end: Hlc, deliveries: u64) -> Option<Hlc> {
    let spare = u64::from(rate.burst).checked_sub(deliveries)? * interval(rate);
    let exact = Hlc(debt_end.0.saturating_sub(spare));
    Some(Hlc::from_millis(exact.millis() + u64::from(exact.counter() > 0)))
}

impl Queue {
    fn has_ledger(&self, number: u64) -> bool {
        [self.tenants.rate_version, self.tenants.ledger].contains(&number)
    }

    fn concurrency_of(&self, tenant: &str) -> Option<u32> {
        self.tenants.limits_of(tenant).concurrency.or(self.settings.tenant_concurrency)
    }

    /// Whether the limit of a tenant, or of the whole queue, allows a lease after `others`.
    pub(super) fn has_free_lease(&self, tenant: Option<&str>, others: u64) -> bool {
        let (max, leased) = match tenant {
            Some(name) => (self.concurrency_of(name), self.tenants.counts_of(name).leased),
            None => (self.settings.concurrency, self.counts.leased),
        };
        max.is_none_or(|max| leased + others < max.into())
    }

    /// Whether the limits of the whole queue allow a delivery.
    pub(super) fn is_open(&self) -> bool {
        !self.settings.paused && self.pace.held_until.is_none() && self.has_free_lease(None, 0)
    }

    /// When its next hold is reconsidered, and whose that is.
    pub(super) fn first_hold(&self) -> Option<(Hlc, Option<&String>)> {
        let held = self.tenants.turns.iter().filter(|it| matches!(it.1, Turn::Held(..)));
        let tenant = held.min_by_key(|it| (it.1, it.0)).map(|(name, turn)| match *turn {
            Turn::Held(version, until) if version == self.tenants.rate_version => {
                (until, Some(name))
            }
            _ => (Hlc::ZERO, Some(name)),
        });
        tenant.into_iter().chain(self.pace.held_until.map(|it| (it, None))).min()
    }
}

impl QueueModel {
    pub(super) fn next_number(&mut self) -> u64 {
        self.debts.number_last += 1;
        self.debts.number_last
    }

    fn whole_millis(&self) -> Hlc {
        Hlc::from_millis(self.now.millis())
    }

    fn end_of(&self, debt: &Debt) -> Hlc {
        self.debts.ends.get(debt).map_or(Hlc::ZERO, |it| it.0)
    }

    fn set_end(&mut self, queue: QueueNumber, debt: Debt, end: Hlc) {
        if self.debts.ends.remove(&debt).is_none() {
            self.debts.forget_first_ended(self.whole_millis());
        }
        if end != Hlc::ZERO {
            if self.queues[queue].tenants.ledger == 0 {
                self.queues[queue].tenants.ledger = self.next_number();
            }
            let (number, tenants) = (self.next_number(), &self.queues[queue].tenants);
            let ledger = match debt {
                Debt::Rate(version, _) if version == tenants.rate_version => version,
                _ => tenants.ledger,
            };
            self.debts.ends.insert(debt, (end, number, ledger));
        }
    }

    /// Forgets one of the debts that no queue has any more.
    fn forget_first_orphan(&mut self) -> bool {
        let is_kept = |ledger| self.numbers.values().any(|it| self.queues[*it].has_ledger(ledger));
        let orphans = self.debts.ends.iter().filter(|it| !is_kept(it.1.2));
        let first = orphans.min_by_key(|it| (it.1.2, it.1)).map(|it| it.0.clone());
        first.is_some_and(|it| self.debts.ends.remove(&it).is_some())
    }

    fn tenant_rate(&self, queue: QueueNumber, tenant: &str) -> Option<(Rate, Debt)> {
        let Queue { tenants, settings, .. } = &self.queues[queue];
        let (rate, version) = match tenants.overrides.get(tenant) {
            Some(&(TenantLimits { rate: Some(rate), .. }, version)) => (rate, version),
            _ => (settings.tenant_rate?, tenants.rate_version),
        };
        Some((rate, Debt::Rate(version, tenant.into())))
    }

    fn snooze_of(&self, queue: QueueNumber, tenant: &str) -> Debt {
        Debt::Snooze(queue, self.queues[queue].created_in, tenant.into())
    }

    /// For a tenant, or for the whole queue: the end of its snooze, and its rate with the end of its debt.
    fn pace_of(&self, queue: QueueNumber, tenant: Option<&str>) -> (Hlc, Option<(Rate, Hlc)>) {
        let Queue { pace, settings, .. } = &self.queues[queue];
        let Some(name) = tenant else {
            return (pace.snoozed_until, settings.rate.map(|it| (it, pace.debt_end)));
        };
        let rate = self.tenant_rate(queue, name).map(|(rate, debt)| (rate, self.end_of(&debt)));
        (self.end_of(&self.snooze_of(queue, name)), rate)
    }

    fn held_until(&self, queue: QueueNumber, tenant: Option<&str>) -> Option<Hlc> {
        let (snoozed_until, rate) = self.pace_of(queue, tenant);
        let by_rate = rate.and_then(|(rate, end)| allowed_at(rate, end, 1));
        by_rate.max(Some(snoozed_until)).filter(|it| *it > self.now)
    }

    pub(super) fn tenant_held_until(&self, queue: QueueNumber, tenant: &str) -> Option<Hlc> {
        self.held_until(queue, Some(tenant))
    }

    pub(super) fn charge_tenant(&mut self, queue: QueueNumber, tenant: &str) {
        if let Some((rate, debt)) = self.tenant_rate(queue, tenant) {
            let end = Hlc(self.end_of(&debt).max(self.whole_millis()).0 + interval(rate));
            self.set_end(queue, debt, end);
        }
    }

    pub(super) fn refund(&mut self, queue: QueueNumber, position: Position) {
        let earlier = |rate, end: Hlc| Hlc(end.0.saturating_sub(interval(rate)));
        if let (_, Some((rate, end))) = self.pace_of(queue, None) {
            self.queues[queue].pace.debt_end = earlier(rate, end);
            self.reconsider(queue, None);
        }
        let (tenant, now) = (self.tenant_at(queue, position), self.whole_millis());
        if let Some(name) = tenant
            && let Some((rate, debt)) = self.tenant_rate(queue, &name)
            && self.end_of(&debt) > now
        {
            let end = Some(earlier(rate, self.end_of(&debt))).filter(|it| *it > now);
            self.set_end(queue, debt, end.unwrap_or_default());
            if let Some(Turn::Held(..)) = self.queues[queue].tenants.turns.get(&name) {
                self.reconsider(queue, Some(&name));
            }
        }
    }

    pub(super) fn charge_queue(&mut self, queue: QueueNumber) {
        if let Some(rate) = self.queues[queue].settings.rate {
            let start = self.queues[queue].pace.debt_end.max(self.whole_millis());
            self.queues[queue].pace.debt_end = Hlc(start.0 + interval(rate));
            self.reconsider(queue, None);
        }
    }

    /// Whether extending this message's lease, which may have ended, would exceed a limit after `others`.
    pub(super) fn exceeds_concurrency(
        &self,
        queue: QueueNumber,
        at: Position,
        others: &[(QueueNumber, Position)],
    ) -> bool {
        let (it, tenant) = (&self.queues[queue], self.tenant_at(queue, at));
        let others = others.iter().filter(|it| it.0 == queue);
        let own = others.clone().filter(|it| self.tenant_at(queue, it.1) == tenant).count() as u64;
        let fits = it.has_free_lease(None, others.count() as u64)
            && it.has_free_lease(tenant.as_deref(), own);
        !fits && !self.is_leased(queue, at)
    }

    pub(super) fn is_leased(&self, queue: QueueNumber, at: Position) -> bool {
        self.message(queue, at).is_some_and(|it| matches!(it.holder, HoldState::Receiver { .. }))
    }

    pub(super) fn snooze_tenant(&mut self, queue: QueueNumber, position: Position, until: Hlc) {
        let has_tenant = self.message(queue, position).is_some_and(|it| it.tenant.is_some());
        if has_tenant && self.tenant_at(queue, position).is_none() {
            return;
        }
        let tenant = self.tenant_at(queue, position);
        let until = until.max(self.pace_of(queue, tenant.as_deref()).0);
        self.set_snooze(queue, tenant.as_deref(), until);
    }

    pub(super) fn set_snooze(&mut self, queue: QueueNumber, tenant: Option<&str>, until: Hlc) {
        match tenant {
            Some(name) => self.set_end(queue, self.snooze_of(queue, name), until),
            None => self.queues[queue].pace.snoozed_until = until,
        }
        self.reconsider(queue, tenant);
    }

    fn reconsider(&mut self, queue: QueueNumber, tenant: Option<&str>) {
        match tenant {
            Some(name) => self.renew_turn(queue, name),
            None => self.queues[queue].pace.held_until = self.held_until(queue, None),
        }
    }

    pub(super) fn end_due_holds(&mut self) {
        for _ in 0..HOLDS_ENDED_PER_ENTRY_MAX.get() {
            let each = self.numbers.iter().filter_map(|(name, queue)| {
                let (at, tenant) = self.queues[*queue].first_hold()?;
                (at <= self.now).then_some((at, name, *queue, tenant.cloned()))
            });
            let Some((.., queue, tenant)) = each.min() else { break };
            self.reconsider(queue, tenant.as_deref());
        }
        for _ in 0..FORGOTTEN_PER_ENTRY_MAX.get() {
            if !self.debts.forget_first_ended(self.whole_millis()) && !self.forget_first_orphan() {
                break;
            }
        }
    }

    pub(super) fn apply_new_limits(&mut self, queue: QueueNumber, old: &QueueSettings) {
        if self.queues[queue].settings.rate != old.rate {
            self.queues[queue].pace.debt_end = Hlc::ZERO;
            self.reconsider(queue, None);
        }
        if self.queues[queue].settings.tenant_rate != old.tenant_rate {
            self.queues[queue].tenants.rate_version = self.next_number();
        }
    }

    pub(super) fn limit_tenant(
        &mut self,
        queue: QueueNumber,
        tenant: &str,
        limits: TenantLimits,
    ) -> Result<(), Refused> {
        let Queue { tenants, settings, .. } = &self.queues[queue];
        let old = tenants.overrides.get(tenant).copied();
        if limits == TenantLimits::default() {
            self.queues[queue].tenants.overrides.remove(tenant);
        } else if settings.grouped {
            return Err(Refusal::TenantInGroups.into());
        } else {
            let max = OVERRIDES_PER_QUEUE_MAX.get();
            if old.is_none() && tenants.overrides.len() >= max {
                return Err(Refusal::TooManyOverrides { max: max as u64 }.into());
            }
            if old.is_none() && limits.concurrency != Some(0) {
                self.check_state_size_limit()?;
            }
            let same = old.filter(|it| it.0.rate == limits.rate);
            let version = same.map_or_else(|| self.next_number(), |it| it.1);
            self.queues[queue].tenants.overrides.insert(tenant.into(), (limits, version));
        }
        if let Some((_, version)) = old.filter(|it| it.0.rate != limits.rate) {
            self.set_end(queue, Debt::Rate(version, tenant.into()), Hlc::ZERO);
        }
        self.renew_turn(queue, tenant);
        self.note_settings_changed(queue);
        Ok(())
    }

    /// Whether deliveries run at the queue's rate, so that tenants take turns whatever their leases.
    pub(super) fn is_at_its_rate(&self, queue: QueueNumber) -> bool {
        let (_, rate) = self.pace_of(queue, None);
        rate.is_some_and(|(rate, end)| self.is_half_used((rate, Hlc(end.0 + interval(rate)))))
    }

    fn is_half_used(&self, (rate, end): (Rate, Hlc)) -> bool {
        allowed_at(rate, end, u64::from(rate.burst).div_ceil(2)) > Some(self.now)
    }

    /// The message that a receive gets next: the `planned` one, or else the next in turn.
    pub(super) fn next_within_limits(
        &self,
        queue: QueueNumber,
        planned: Option<Position>,
        counts_leases: bool,
    ) -> Option<&QueuedMessage> {
        let it = Some(&self.queues[queue]).filter(|it| it.is_open())?;
        match planned {
            Some(position) => self.message(queue, position),
            None => it.next_in_turn(counts_leases),
        }
    }

    pub(super) fn message_held_by(&self, queue: QueueNumber, it: &QueuedMessage) -> Option<HeldBy> {
        let tenant = self.queues[queue].tenant_of(it);
        let tenant = tenant.filter(|_| self.queues[queue].pace.snoozed_until <= self.now);
        let own = tenant.and_then(|name| self.held_by(queue, Some(name)));
        own.or_else(|| self.held_by(queue, None))
            .filter(|_| it.holder == HoldState::Nobody)
            .or(it.is_snoozed.then_some(HeldBy::Snooze))
    }

    /// What holds back a tenant, or the whole queue.
    pub(super) fn held_by(&self, queue: QueueNumber, tenant: Option<&str>) -> Option<HeldBy> {
        let (it, (snoozed_until, rate)) = (&self.queues[queue], self.pace_of(queue, tenant));
        let (available, is_held, [snooze, concurrency, by_rate]) = match tenant {
            Some(name) if it.concurrency_of(name) == Some(0) => return Some(HeldBy::TenantPause),
            Some(name) => (
                it.tenants.counts_of(name).available,
                matches!(it.tenants.turns.get(name), Some(Turn::Held(..))),
                [HeldBy::TenantSnooze, HeldBy::TenantConcurrency, HeldBy::TenantRate],
            ),
            None => (
                it.counts.available,
                it.pace.held_until.is_some(),
                [HeldBy::Snooze, HeldBy::Concurrency, HeldBy::Rate],
            ),
        };
        let reasons = [
            (snoozed_until > self.now, snooze),
            (available > 0 && !it.has_free_lease(tenant, 0), concurrency),
            (available > 0 && rate.is_some_and(|it| is_held || self.is_half_used(it)), by_rate),
        ];
        reasons.into_iter().find(|it| it.0).map(|it| it.1)
    }
}
