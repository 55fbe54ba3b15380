//! Which of a queue's available messages a receive may get, and which comes next. Next: `state::tenants`.

use super::{Queue, QueueKind};
use crate::protocol::rate::Rate;
use crate::state::groups::GroupMemberKey;
use crate::state::tenants::{Tenant, Tenants};
use crate::store::message::Slot;
use crate::store::messages::Messages;
use alloc::sync::Arc;
use core::cmp::Reverse;
use engine::hlc::Hlc;

impl Queue {
    /// At most this many single-message receives would succeed now. It is 0 exactly if none would.
    #[inline]
    pub(crate) fn ready_count(&self) -> u64 {
        let count = self.groups.as_ref().map_or(self.available, |groups| groups.ready_count());
        let is_held = self.meta.is_paused()
            || self.pace.held_until.is_some()
            || self.tenants.as_ref().is_some_and(|it| self.are_all_held(it));
        if is_held { 0 } else { count.min(self.free_leases()) }
    }

    #[inline(never)]
    fn are_all_held(&self, tenants: &Tenants) -> bool {
        tenants.available() == self.available
            && tenants.first_eligible(self.meta.tenant_concurrency(), true).is_none()
    }

    /// How many further leases the queue's own limit allows.
    #[inline]
    pub(crate) fn free_leases(&self) -> u64 {
        self.meta.concurrency().map_or(u64::MAX, |max| u64::from(max).saturating_sub(self.leased))
    }

    /// The next message to deliver, apart from the limits of the whole queue. `last` starts as `None`, and carries the
    /// group being delivered from one call to the next within a receive.
    #[inline]
    pub(crate) fn next_to_deliver(
        &self,
        messages: &Messages,
        last: &mut Option<GroupMemberKey>,
        now: Hlc,
    ) -> Option<Slot> {
        match (&self.groups, &self.tenants) {
            (None, None) => self.urgency.first_by_priority().or_else(|| self.first_available()),
            (Some(groups), _) => groups.next_to_deliver(messages, last),
            (None, Some(tenants)) => self.next_in_turn(messages, tenants, now),
        }
    }

    /// The messages without a tenant take turns like one tenant without limits.
    #[inline(never)]
    fn next_in_turn(&self, messages: &Messages, tenants: &Tenants, now: Hlc) -> Option<Slot> {
        // While deliveries are scarcer than workers, a tenant with quick jobs would always have the fewest leases.
        let counts_leases =
            !self.meta.rate().is_some_and(|it| it.is_bottleneck(self.pace.debt_end, now));
        let by_place = || tenants.first_without_tenant(messages, self.first_available()?);
        let without_tenant = self.urgency.first_by_priority().or_else(by_place).map(|slot| {
            let priority = Reverse(messages.urgency(slot).map_or(0, |it| it.priority));
            let leased = if counts_leases { self.leased - tenants.leased } else { 0 };
            ((priority, leased, self.pace.turn_without_tenant), slot)
        });
        let eligible = tenants.first_eligible(self.meta.tenant_concurrency(), counts_leases);
        without_tenant.into_iter().chain(eligible).min().map(|(_, slot)| slot)
    }

    /// Whether tenants count here. Elsewhere a message only keeps its tenant for a later queue.
    pub(crate) fn serves_tenants(&self) -> bool {
        self.kind == QueueKind::Ordinary && self.groups.is_none()
    }

    /// The tenant of one of its messages, if that counts here.
    #[inline]
    pub(crate) fn tenant_of<'a>(&self, messages: &'a Messages, slot: Slot) -> Option<&'a Arc<str>> {
        messages.tenant(slot).filter(|_| self.serves_tenants())
    }

    /// A tenant's counts, which are zero if it has no message.
    pub(crate) fn tenant(&self, name: &str) -> Tenant {
        self.tenants.as_ref().and_then(|it| it.get(name)).copied().unwrap_or_default()
    }

    pub(crate) fn concurrency_of(&self, tenant: &str) -> Option<u32> {
        self.overrides.limits_of(tenant).concurrency.or(self.meta.tenant_concurrency())
    }

    /// How many further leases a tenant's limit allows.
    pub(crate) fn free_leases_of(&self, tenant: &str) -> u64 {
        let free = |max| u64::from(max).saturating_sub(self.tenant(tenant).leased);
        self.concurrency_of(tenant).map_or(u64::MAX, free)
    }

    /// A tenant's rate, and the version of that.
    pub(crate) fn rate_of(&self, tenant: &str) -> Option<(Rate, u64)> {
        let own = self.overrides.all().get(tenant);
        own.and_then(|it| Some((it.limits.rate?, it.rate_version)))
            .or_else(|| Some((self.meta.tenant_rate()?, self.pace.rate_version)))
    }

    /// When the queue's next hold is reconsidered, and the tenant of that; `None` stands for the whole queue.
    pub(crate) fn first_hold(&self) -> Option<(Hlc, Option<&Arc<str>>)> {
        let tenant = self.tenants.as_ref().and_then(|it| it.first_held(self.pace.rate_version));
        let whole = self.pace.held_until.map(|until| (until, None));
        whole.into_iter().chain(tenant.map(|(until, name)| (until, Some(name)))).min()
    }
}
