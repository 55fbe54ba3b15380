//! Limits on concurrency and rate, and snoozes, for a tenant or a whole queue. Since level 11.
//!
//! They only decide what a receive gets. A rate or a snooze *holds* its tenant or queue until a timer ends that, so
//! whether a message is eligible never depends on the time of a read. Whatever can make a message eligible wakes
//! watchers. Next: `protocol::rate` for the arithmetic, `state::pacing` for the state.

mod debts;

use crate::protocol::message::ReceiveMode;
use crate::protocol::outcome::Refusal;
use crate::protocol::rate::{Rate, whole_millis};
use crate::protocol::response::RefusalCause;
use crate::protocol::settings::QueueSettings;
use crate::protocol::tenant::TenantLimits;
use crate::state::State;
use crate::state::pacing::Override;
use crate::store::expiring::ScopedKeyHash;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::tenancy::Turn;
use alloc::collections::BTreeSet;
use alloc::sync::Arc;
use engine::hlc::Hlc;
use engine::limits::bounds::{HOLDS_ENDED_PER_ENTRY_MAX, OVERRIDES_PER_QUEUE_MAX};

/// A rate allows further deliveries as time passes, which is no event. So a receive that leaves some wakes this many
/// watchers, and their number doubles until it matches the rate.
const WOKEN_PER_RECEIVE: u64 = 2;

/// What a receive may get.
impl State {
    /// How many of `max` messages the limits of the whole queue allow, if they allow any.
    #[inline]
    pub(super) fn allowed_deliveries(&self, id: QueueId, max: u32, mode: ReceiveMode) -> u32 {
        let queue = &self.queues[id];
        let leases = if mode == ReceiveMode::Take { u64::MAX } else { queue.free_leases() };
        let by_rate = queue.meta.rate().map(|it| it.allowance(queue.pace.debt_end, self.now));
        leases.min(by_rate.unwrap_or(u64::MAX)).min(max.into()) as u32
    }

    /// Charges the deliveries of a receive to the queue's rate.
    #[inline]
    pub(super) fn charge_queue(&mut self, id: QueueId, deliveries: u64) {
        let queue = &self.queues[id];
        let has_tenant_rate = queue.tenants.is_some()
            && (queue.meta.tenant_rate().is_some() || !queue.overrides.all().is_empty());
        if let Some(rate) = queue.meta.rate() {
            self.queues[id].pace.debt_end = rate.charge(queue.pace.debt_end, self.now, deliveries);
            self.reconsider_queue(id);
        } else if !has_tenant_rate {
            return;
        }
        self.queues.wake_many(id, WOKEN_PER_RECEIVE);
    }

    pub(super) fn charge_tenant(&mut self, id: QueueId, tenant: &str) {
        if let Some((rate, version)) = self.queues[id].rate_of(tenant) {
            let key = self.rate_key(version, tenant);
            self.set_debt(id, Some(version), key, rate.charge(self.debt_end(key), self.now, 1));
        }
    }

    /// A message that is given back unstarted has used no rate. Otherwise a worker that fetches ahead would waste it.
    #[inline(never)]
    pub(super) fn refund_delivery(&mut self, slot: Slot) {
        let id = self.messages[slot].queue;
        if let Some(rate) = self.queues[id].meta.rate() {
            self.queues[id].pace.debt_end = rate.refund(self.queues[id].pace.debt_end);
            self.reconsider_queue(id);
        }
        let Some(name) = self.queues[id].tenant_of(&self.messages, slot).cloned() else { return };
        let Some((rate, version)) = self.queues[id].rate_of(&name) else { return };
        let (key, now) = (self.rate_key(version, &name), whole_millis(self.now));
        if self.debt_end(key) > now {
            let end = rate.refund(self.debt_end(key));
            self.set_debt(id, Some(version), key, if end > now { end } else { Hlc::ZERO });
            if let Some(Turn::Held { .. }) = self.queues[id].tenant(&name).turn() {
                self.reconsider(id, Some(&name));
            }
        }
    }

    /// Whether leasing this message anew would exceed a limit, after further leases in its queue and of its tenant.
    pub(super) fn exceeds_concurrency(&self, slot: Slot, [of_queue, of_tenant]: [u64; 2]) -> bool {
        let queue = &self.queues[self.messages[slot].queue];
        let tenant = queue.tenant_of(&self.messages, slot);
        let is_full = queue.free_leases() <= of_queue
            || tenant.is_some_and(|it| queue.free_leases_of(it) <= of_tenant);
        self.messages[slot].state() != MessageState::Leased && is_full
    }

    /// Until when a tenant's rate or snooze holds it, if one does now.
    pub(super) fn tenant_held_until(&self, id: QueueId, tenant: &str) -> Option<Hlc> {
        let by_rate = self.tenant_debt(id, tenant).map(|(rate, end)| rate.next_delivery(end));
        by_rate.max(Some(self.tenant_snoozed_until(id, tenant))).filter(|it| *it > self.now)
    }

    /// A tenant's rate, and the end of its debt.
    pub(super) fn tenant_debt(&self, id: QueueId, tenant: &str) -> Option<(Rate, Hlc)> {
        let (rate, version) = self.queues[id].rate_of(tenant)?;
        Some((rate, self.debt_end(self.rate_key(version, tenant))))
    }

    pub(super) fn tenant_snoozed_until(&self, id: QueueId, tenant: &str) -> Hlc {
        if self.pacing.debts.weight() == 0 {
            return Hlc::ZERO;
        }
        self.debt_end(self.snooze_key(id, tenant))
    }

    fn rate_key(&self, version: u64, tenant: &str) -> ScopedKeyHash {
        self.queues.id_scope().hash_scoped(&[0, 0, version].map(u64::to_le_bytes).concat(), tenant)
    }

    /// A later queue of the same name does not inherit the snooze.
    fn snooze_key(&self, id: QueueId, tenant: &str) -> ScopedKeyHash {
        let scope = [1, self.queues[id].mask.home().all(), self.queues[id].history.created.0];
        self.queues.id_scope().hash_scoped(&scope.map(u64::to_le_bytes).concat(), tenant)
    }
}

/// Holds, and their timers.
impl State {
    /// Holds back the tenant of a message, or else its queue, until at least this time. An ignored tenant holds nothing.
    pub(super) fn snooze_tenant(&mut self, slot: Slot, until: Hlc) {
        let id = self.messages[slot].queue;
        let tenant = self.messages.tenant(slot).cloned();
        if tenant.is_some() && !self.queues[id].serves_tenants() {
            return;
        }
        let before = match &tenant {
            Some(name) => self.tenant_snoozed_until(id, name),
            None => self.queues[id].pace.snoozed_until,
        };
        self.set_snooze(id, tenant.as_ref(), until.max(before));
    }

    /// Zero ends it.
    pub(super) fn set_snooze(&mut self, id: QueueId, tenant: Option<&Arc<str>>, until: Hlc) {
        match tenant {
            Some(name) => self.set_debt(id, None, self.snooze_key(id, name), until),
            None => self.queues[id].pace.snoozed_until = until,
        }
        self.reconsider(id, tenant);
    }

    fn reconsider(&mut self, id: QueueId, tenant: Option<&Arc<str>>) {
        let Some(name) = tenant else { return self.reconsider_queue(id) };
        self.renew_turn(id, name);
        let (queue, tenant) = (&self.queues[id], self.queues[id].tenant(name));
        if let Some(Turn::Ready(_)) = tenant.turn() {
            let by_rate = self.tenant_debt(id, name).map(|it| it.0.allowance(it.1, self.now));
            let allowed = queue.free_leases_of(name).min(by_rate.unwrap_or(u64::MAX));
            self.queues.wake_many(id, tenant.available.min(allowed));
        }
    }

    #[inline(never)]
    fn reconsider_queue(&mut self, id: QueueId) {
        let queue = &mut self.queues[id];
        let by_rate = queue.meta.rate().map(|it| it.next_delivery(queue.pace.debt_end));
        let until = by_rate.max(Some(queue.pace.snoozed_until)).filter(|it| *it > self.now);
        if core::mem::replace(&mut queue.pace.held_until, until).is_some() && until.is_none() {
            let allowed = self.allowed_deliveries(id, u32::MAX, ReceiveMode::Take);
            self.queues.wake_many(id, allowed.into());
        }
        self.schedule_hold(id);
    }

    /// Must follow every change of a queue's holds.
    pub(crate) fn schedule_hold(&mut self, id: QueueId) {
        let queue = &mut self.queues[id];
        let at = queue.first_hold().map(|(at, _)| at);
        if at != queue.hold_timer {
            let before = core::mem::replace(&mut queue.hold_timer, at);
            before
                .into_iter()
                .for_each(|at| _ = self.pacing.timers.remove(&(at, queue.name.clone())));
            self.pacing.timers.extend(at.map(|at| ((at, queue.name.clone()), id)));
        }
    }

    /// Reconsiders a bounded number of the holds that are due, and frees debts that are over.
    #[inline]
    pub(super) fn end_due_holds(&mut self) {
        let mut ended = 0;
        while let Some((_, id)) = self.pacing.first_timer().filter(|(at, _)| *at <= self.now)
            && !HOLDS_ENDED_PER_ENTRY_MAX.is_reached_by(ended)
        {
            self.messages.work.charge_with_limit(1, 1);
            let (_, tenant) = self.queues[id].first_hold().expect("it has a timer");
            self.reconsider(id, tenant.cloned().as_ref());
            ended += 1;
        }
        if self.pacing.debts.weight() > 0 {
            self.free_debts();
        }
    }

    /// Checks that the timers are those of the queues' holds.
    pub(crate) fn check_holds(&self) {
        let (mut timers, mut overrides) = (0, 0);
        for (id, queue) in self.queues.iter() {
            assert!(queue.hold_timer == queue.first_hold().map(|it| it.0), "holds_have_timers");
            if let Some(at) = queue.hold_timer {
                let timer = self.pacing.timers.get(&(at, queue.name.clone()));
                assert!(timer == Some(&id), "holds_have_timers");
                timers += 1;
            }
            let ledgers = BTreeSet::from([queue.pace.rate_version, queue.pace.ledger]);
            let own = ledgers.iter().filter_map(|it| self.pacing.ledgers.get(it));
            let own = own.filter(|it| it.queue == Some(id)).map(|it| it.ends.len() as u64);
            assert!(queue.debts == own.sum::<u64>(), "counts_agree");
            overrides += queue.overrides.all().len() as u64;
        }
        assert!(timers == self.pacing.timers.len(), "holds_have_timers");
        assert!(overrides == self.pacing.overrides, "counts_agree");
    }
}

/// Changes of limits.
impl State {
    /// After a change of a queue's settings. A new rate forgives the debts under the old one, so that a mistaken `1/d`
    /// can be undone.
    pub(super) fn apply_new_limits(&mut self, id: QueueId, old: &QueueSettings) {
        let meta = &self.queues[id].meta;
        let (is_new_rate, is_new_tenant_rate) =
            (meta.rate() != old.rate, meta.tenant_rate() != old.tenant_rate);
        if meta.concurrency() != old.concurrency
            || meta.tenant_concurrency() != old.tenant_concurrency
        {
            self.queues.wake_many(id, u64::MAX);
        }
        if is_new_rate {
            self.queues[id].pace.debt_end = Hlc::ZERO;
            self.reconsider_queue(id);
        }
        if is_new_tenant_rate {
            self.close_ledger(self.queues[id].pace.rate_version);
            self.queues[id].pace.rate_version = self.next_turn_number();
            self.schedule_hold(id);
        }
    }

    /// Replaces a tenant's own limits; the default removes them.
    pub(super) fn set_tenant_limits(
        &mut self,
        id: QueueId,
        name: &Arc<str>,
        limits: TenantLimits,
    ) -> Result<(), RefusalCause> {
        let (queue, is_kept) = (&self.queues[id], limits != TenantLimits::default());
        let old = queue.overrides.all().get(name).copied();
        if is_kept && !queue.serves_tenants() {
            return Err(Refusal::TenantInGroups.into());
        }
        if is_kept && old.is_none() {
            if OVERRIDES_PER_QUEUE_MAX.is_reached_by(queue.overrides.all().len()) {
                let max = OVERRIDES_PER_QUEUE_MAX.get() as u64;
                return Err(Refusal::TooManyOverrides { max }.into());
            }
            // Pausing a tenant is how an operator protects what a flood would overload.
            if limits.concurrency != Some(0) {
                self.admit_growth()?;
            }
        }
        let same_rate = old.filter(|it| it.limits.rate == limits.rate);
        if let Some(old) = old.filter(|_| same_rate.is_none()) {
            self.set_debt(id, None, self.rate_key(old.rate_version, name), Hlc::ZERO);
        }
        let rate_version = same_rate.map_or_else(|| self.next_turn_number(), |it| it.rate_version);
        self.queues[id].overrides.set(name, is_kept.then_some(Override { limits, rate_version }));
        self.pacing.overrides =
            self.pacing.overrides + u64::from(is_kept) - u64::from(old.is_some());
        self.reconsider(id, Some(name));
        // A new revision stops a change that was made before this one, and arrives after it.
        self.bump_revision(id);
        Ok(())
    }

    /// Before a queue without messages is deleted.
    pub(super) fn forget_limits(&mut self, id: QueueId) {
        self.pacing.overrides -= self.queues[id].overrides.all().len() as u64;
        self.queues[id].pace.held_until = None;
        self.close_ledger(self.queues[id].pace.rate_version);
        self.close_ledger(self.queues[id].pace.ledger);
        self.schedule_hold(id);
    }
}
