//! Lists tenants, and says what holds messages back. Changes nothing.

use crate::protocol::rate::Rate;
use crate::protocol::tenant::{HeldBack, HeldBy, TenantInfo, TenantPage};
use crate::state::State;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::tenancy::Turn;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::limits::bounds::LISTED_PER_PAGE_MAX;

impl State {
    pub(crate) fn list_tenants(&self, id: QueueId, from: &str, max: u32) -> TenantPage {
        let queue = &self.queues[id];
        let (start, max) = (Bound::Included(from), LISTED_PER_PAGE_MAX.cap(max.max(1) as usize));
        let with_messages = queue.tenants.iter().flat_map(|it| it.names_from(start));
        let with_limits = queue.overrides.all().range::<str, _>((start, Bound::Unbounded));
        let names = with_messages.take(max + 1).chain(with_limits.take(max + 1).map(|it| it.0));
        // Snoozes are not stored by name, so only a tenant that is asked for shows one without a message.
        let snoozed = (self.tenant_snoozed_until(id, from) > self.now).then(|| from.into());
        let names = BTreeSet::from_iter(names.chain(&snoozed));
        let tenants = Vec::from_iter(names.iter().take(max).map(|name| {
            self.messages.work.charge_with_limit(1, 1);
            let tenant = queue.tenant(name);
            let of_queue = || self.queue_held_back(id).filter(|_| tenant.available > 0);
            TenantInfo {
                name: (***name).into(),
                available: tenant.available,
                leased: tenant.leased,
                delayed: tenant.delayed,
                limits: queue.overrides.limits_of(name),
                held_back: self.tenant_held_back(id, name).or_else(of_queue),
            }
        }));
        TenantPage { tenants, has_more: names.len() > max }
    }

    /// What holds back a queue's first available message, or the whole queue if it has none.
    pub(crate) fn first_held_back(&self, id: QueueId) -> Option<HeldBack> {
        match self.queues[id].first_available() {
            Some(slot) => self.held_back(slot),
            None => self.queue_held_back(id),
        }
    }

    pub(in crate::verbs) fn held_back(&self, slot: Slot) -> Option<HeldBack> {
        let id = self.messages[slot].queue;
        let tenant = self.queues[id].tenant_of(&self.messages, slot);
        let is_snoozed = self.queues[id].pace.snoozed_until > self.now;
        let held = tenant.filter(|_| !is_snoozed).and_then(|it| self.tenant_held_back(id, it));
        held.or_else(|| self.queue_held_back(id))
            .filter(|_| self.messages[slot].state() == MessageState::Available)
    }

    fn tenant_held_back(&self, id: QueueId, name: &str) -> Option<HeldBack> {
        let (queue, tenant) = (&self.queues[id], self.queues[id].tenant(name));
        let limits = Limits {
            snoozed_until: self.tenant_snoozed_until(id, name),
            free_leases: queue.free_leases_of(name),
            debt: self.tenant_debt(id, name),
            is_held: matches!(tenant.turn(), Some(Turn::Held { .. })),
        };
        if queue.concurrency_of(name) == Some(0) {
            return Some(HeldBack {
                by: HeldBy::TenantPause,
                messages: tenant.available,
                until: None,
            });
        }
        let names = [HeldBy::TenantSnooze, HeldBy::TenantConcurrency, HeldBy::TenantRate];
        self.first_binding(limits, names, tenant.available)
    }

    fn queue_held_back(&self, id: QueueId) -> Option<HeldBack> {
        let queue = &self.queues[id];
        let limits = Limits {
            snoozed_until: queue.pace.snoozed_until,
            free_leases: queue.free_leases(),
            debt: queue.meta.rate().map(|rate| (rate, queue.pace.debt_end)),
            is_held: queue.pace.held_until.is_some(),
        };
        let names = [HeldBy::Snooze, HeldBy::Concurrency, HeldBy::Rate];
        self.first_binding(limits, names, queue.available)
    }

    fn first_binding(
        &self,
        limits: Limits,
        [snooze, concurrency, rate]: [HeldBy; 3],
        messages: u64,
    ) -> Option<HeldBack> {
        let is_binding = |(it, end): &(Rate, Hlc)| limits.is_held || it.is_binding(*end, self.now);
        let (by, until) = if limits.snoozed_until > self.now {
            (snooze, Some(limits.snoozed_until))
        } else if messages == 0 {
            return None;
        } else if limits.free_leases == 0 {
            (concurrency, None)
        } else {
            let (it, end) = limits.debt.filter(is_binding)?;
            let first = it.next_delivery(end).max(self.now).millis();
            (rate, Some(Hlc::from_millis(first.saturating_add(it.millis_for(messages - 1)))))
        };
        Some(HeldBack { by, messages, until: until.map(|it| self.timeline.utc(it)) })
    }
}

/// The state of the limits of a tenant or a queue.
#[derive(Clone, Copy)]
struct Limits {
    snoozed_until: Hlc,
    free_leases: u64,
    debt: Option<(Rate, Hlc)>,
    /// Stays true until the timer has run, which is after the drops of its entry.
    is_held: bool,
}
