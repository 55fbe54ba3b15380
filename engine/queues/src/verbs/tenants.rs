//! Fairness: tenants take turns. Since level 11.
//!
//! A tenant has a turn while it has available messages. It gets a new one, behind all others, after each delivery and
//! when a hold ends. Next: `state::tenants` for the order, `limits` for the holds.

mod reads;

use crate::protocol::outcome::Refusal;
use crate::protocol::tenant::check_tenant;
use crate::protocol::views::SentMessageView;
use crate::state::State;
use crate::state::queue::Queue;
use crate::state::tenants::Transition;
use crate::store::message::{MessageState, QueueId, Slot};
use crate::store::tenancy::Turn;
use alloc::sync::Arc;

impl State {
    /// The tenant that a new message names.
    #[inline]
    pub(super) fn tenant_of_new<'a>(&self, sent: &SentMessageView<'a>) -> Option<&'a str> {
        sent.tenant().filter(|it| !self.legacy.tenants_are_ignored() && check_tenant(it).is_ok())
    }

    /// Refuses a tenant that would have no effect. A topic's grouped queues ignore it, like a priority.
    pub(super) fn check_tenant_of_new(
        &self,
        sent: &SentMessageView<'_>,
        is_publish: bool,
    ) -> Result<(), Refusal> {
        match sent.tenant().filter(|_| !self.legacy.tenants_are_ignored() && !self.is_made_up) {
            Some(name) if check_tenant(name).is_err() => Err(Refusal::InvalidTenant),
            Some(_) if !is_publish && self.is_grouped(sent.queue_name()) => {
                Err(Refusal::TenantInGroups)
            }
            Some(_) | None => Ok(()),
        }
    }

    /// Updates tenants and limits after a message has entered a queue or changed its state, or before it leaves.
    #[inline(always)]
    pub(super) fn note_transition(&mut self, id: QueueId, slot: Slot, transition: Transition) {
        let queue = &self.queues[id];
        let is_indexed = queue.tenants.is_some()
            || transition[0] == MessageState::Gone
                && queue.tenant_of(&self.messages, slot).is_some();
        if transition[0] == MessageState::Leased && queue.meta.concurrency().is_some() {
            self.queues.wake(id);
        }
        if is_indexed {
            self.update_tenants(id, slot, transition);
        }
    }

    #[inline(never)]
    fn update_tenants(&mut self, id: QueueId, slot: Slot, transition: Transition) {
        self.queues[id].tenants.get_or_insert_default().count(&self.messages, slot, transition);
        let Some(name) = self.messages.tenant(slot).cloned() else { return };
        if transition[0] == MessageState::Leased && self.queues[id].concurrency_of(&name).is_some()
        {
            self.queues.wake(id);
        }
        let may_be_new = transition[1] == MessageState::Available;
        let needs_turn = may_be_new && self.queues[id].tenant(&name).turn().is_none();
        let turn = needs_turn.then(|| self.next_turn(id, &name));
        self.list_tenant(id, &name, turn);
        let emptied = self.queues[id].tenants.take_if(|it| it.is_empty());
        emptied.into_iter().for_each(|it| it.discard(&mut self.garbage));
    }

    /// After a delivery from a queue with tenants: the tenant pays for it, and goes to the end.
    #[inline(never)]
    pub(super) fn end_turn(&mut self, id: QueueId, tenant: Option<&Arc<str>>) {
        match tenant {
            Some(name) => {
                self.charge_tenant(id, name);
                self.renew_turn(id, name);
            }
            None => self.queues[id].pace.turn_without_tenant = self.next_turn_number(),
        }
    }

    pub(super) fn renew_turn(&mut self, id: QueueId, name: &Arc<str>) {
        if self.queues[id].tenant(name).available > 0 {
            let turn = self.next_turn(id, name);
            self.list_tenant(id, name, Some(turn));
        }
    }

    fn next_turn(&mut self, id: QueueId, name: &str) -> Turn {
        match self.tenant_held_until(id, name) {
            Some(until) => Turn::Held { rate_version: self.queues[id].pace.rate_version, until },
            None => Turn::Ready(self.next_turn_number()),
        }
    }

    /// Unique in the cluster, so it also serves as a version.
    pub(super) fn next_turn_number(&mut self) -> u64 {
        self.turn_last += 1;
        self.turn_last
    }

    /// Without a `new` turn the tenant keeps its present one.
    pub(crate) fn list_tenant(&mut self, id: QueueId, name: &Arc<str>, new: Option<Turn>) {
        let Queue { tenants: Some(tenants), overrides, .. } = &mut self.queues[id] else { return };
        let turn =
            |present: Option<Turn>| new.or(present).expect("a tenant with a head has a turn");
        tenants.list(&mut self.messages, name, overrides.limits_of(name).concurrency, turn);
        self.schedule_hold(id);
    }
}
