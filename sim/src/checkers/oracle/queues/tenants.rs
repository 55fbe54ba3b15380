//! The reference model of tenants: their turns, and what a receive gets. Next: `limits`.

use super::QueueModel;
use super::audit::compare;
use super::queue::{HoldState, Queue, QueueNumber, QueuedMessage};
use super::tenancy::{Tenants, Turn};
use core::cmp::Reverse;
use engine::ids::Position;
use engine::limits::TENANT_BYTES_MAX;
use queues::{HeldBack, Inquiry, Message, Outcome, Refusal, TenantInfo};
use std::collections::BTreeSet;

impl Queue {
    /// A message's tenant, if that counts in this queue.
    pub(super) fn tenant_of<'a>(&self, message: &'a QueuedMessage) -> Option<&'a str> {
        let counts = !self.settings.grouped && !self.is_room && !self.is_topic;
        message.tenant.as_deref().filter(|_| counts)
    }

    /// Among the available messages whose tenants are within their limits: the highest priority, the fewest leases, the
    /// earliest turn, the first place.
    pub(super) fn next_in_turn(&self, counts_leases: bool) -> Option<&QueuedMessage> {
        let Tenants { counts, turns, turn_without_tenant, .. } = &self.tenants;
        let others = self.counts.leased - counts.values().map(|it| it.leased).sum::<u64>();
        let standing = |message: &QueuedMessage| {
            let Some(name) = &message.tenant else { return Some((others, *turn_without_tenant)) };
            let Turn::Ready(number) = turns[name] else { return None };
            self.has_free_lease(Some(name), 0).then_some((counts[name].leased, number))
        };
        let eligible = self.available().filter_map(|it| Some((it, standing(it)?)));
        Some(
            eligible
                .min_by_key(|(it, (leased, turn))| {
                    (Reverse(it.priority), leased * u64::from(counts_leases), *turn)
                })?
                .0,
        )
    }
}

impl QueueModel {
    pub(super) fn tenant_of_new(&self, message: &Message) -> Option<String> {
        message.tenant().filter(|_| self.has_safe_defaults()).map(Into::into)
    }

    pub(super) fn check_tenant(&self, message: &Message, is_publish: bool) -> Result<(), Refusal> {
        let queue = self.numbers.get(&message.to).filter(|_| !is_publish);
        match self.tenant_of_new(message) {
            Some(it) if it.is_empty() || it.len() > TENANT_BYTES_MAX => Err(Refusal::InvalidTenant),
            Some(_) if queue.is_some_and(|it| self.queues[*it].settings.grouped) => {
                Err(Refusal::TenantInGroups)
            }
            _ => Ok(()),
        }
    }

    pub(super) fn tenant_at(&self, queue: QueueNumber, position: Position) -> Option<String> {
        self.queues[queue].tenant_of(self.message(queue, position)?).map(Into::into)
    }

    /// After one of a tenant's messages has changed: it has a turn exactly while it has available messages.
    pub(super) fn update_turn(&mut self, queue: QueueNumber, tenant: Option<&str>) {
        let Some(name) = tenant else { return };
        let tenants = &mut self.queues[queue].tenants;
        if tenants.counts_of(name).available == 0 {
            tenants.turns.remove(name);
        } else if !tenants.turns.contains_key(name) {
            let turn = match self.tenant_held_until(queue, name) {
                Some(until) => Turn::Held(self.queues[queue].tenants.rate_version, until),
                None => Turn::Ready(self.next_number()),
            };
            self.queues[queue].tenants.turns.insert(name.into(), turn);
        }
    }

    pub(super) fn renew_turn(&mut self, queue: QueueNumber, tenant: &str) {
        self.queues[queue].tenants.turns.remove(tenant);
        self.update_turn(queue, Some(tenant));
    }

    pub(super) fn end_turn(&mut self, queue: QueueNumber, tenant: Option<&str>) {
        match tenant {
            Some(name) => {
                self.charge_tenant(queue, name);
                self.renew_turn(queue, name);
            }
            None => self.queues[queue].tenants.turn_without_tenant = self.next_number(),
        }
    }

    /// A message that is settled after its lease is leased again for that moment, which ends its tenant's wait.
    pub(super) fn note_settlement(&mut self, queue: QueueNumber, position: Position) {
        let is_late =
            self.message(queue, position).is_some_and(|it| it.holder == HoldState::Nobody);
        if let Some(name) = self.tenant_at(queue, position).filter(|_| is_late)
            && self.queues[queue].tenants.counts_of(&name).available == 1
        {
            self.queues[queue].tenants.turns.remove(&name);
        }
    }

    /// Compares a queue's tenants. What holds them back depends on the time, which a state machine does not know between
    /// its restore and the next entry.
    pub fn audit_tenants(
        &self,
        name: &str,
        knows_time: bool,
        ask: &dyn Fn(Inquiry) -> Option<Outcome>,
    ) -> Result<(), String> {
        let Some(&queue) = self.numbers.get(name).filter(|_| self.has_safe_defaults()) else {
            return Ok(());
        };
        let mut found = Vec::<TenantInfo>::new();
        loop {
            let from = found.last().map_or_else(String::new, |it| format!("{}\0", it.name));
            let inquiry = Inquiry::Tenants { queue: name.into(), from, max: 2 };
            let Some(Outcome::Tenants(page)) = ask(inquiry) else {
                return Err(format!("the queue {name:?} lists no tenants"));
            };
            found.extend(page.tenants);
            if !page.has_more {
                break;
            }
        }
        let tenants = &self.queues[queue].tenants;
        let names = BTreeSet::from_iter(tenants.counts.keys().chain(tenants.overrides.keys()));
        let expected = names.into_iter().map(|name| {
            let it = tenants.counts_of(name);
            let of_queue = || self.held_by(queue, None).filter(|_| it.available > 0);
            let held_by = self.held_by(queue, Some(name)).or_else(of_queue).filter(|_| knows_time);
            (name, [it.available, it.leased, it.delayed], tenants.limits_of(name), held_by)
        });
        let held_by = |it: Option<HeldBack>| Some(it.filter(|_| knows_time)?.by);
        let actual = found.iter().map(|it| {
            (&it.name, [it.available, it.leased, it.delayed], it.limits, held_by(it.held_back))
        });
        compare("tenants", name, Vec::from_iter(expected), Vec::from_iter(actual))?;
        let expected = match self.queues[queue].available().next() {
            Some(first) => self.message_held_by(queue, first),
            None => self.held_by(queue, None),
        };
        let actual = match ask(Inquiry::HeldBack { queue: name.into() }) {
            Some(Outcome::HeldBack(it)) => Some(held_by(it)),
            _ => None,
        };
        compare("hold", name, Some(expected.filter(|_| knows_time)), actual)
    }
}
