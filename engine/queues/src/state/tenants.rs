//! The index of a queue in which some message has a tenant: whose message is delivered next.
//!
//! All of it is derived from the messages, of which each tenant's head has its [`Turn`]. Every step costs O(log n),
//! whatever the backlog that limits hold back. Never looks at the time. Next: `verbs::tenants`, which gives the turns.

use crate::store::garbage::Garbage;
use crate::store::message::{MessageState, NO_SLOT, Slot};
use crate::store::messages::Messages;
use crate::store::tenancy::Turn;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use core::cmp::Reverse;
use core::ops::Bound;
use engine::hlc::Hlc;
use engine::ids::Position;
use engine::limits::usage::weight;

/// The order of service: the highest priority, then the fewest leases, then the earliest turn.
pub(crate) type Rank = (Reverse<u8>, u64, u64);

/// A message's old and new state. `Gone` stands for outside the queue.
pub(crate) type Transition = [MessageState; 2];

/// A tenant with messages in the queue.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Tenant {
    /// Stands for its name in keys. Members differ in it.
    id: u64,
    pub(crate) available: u64,
    pub(crate) leased: u64,
    pub(crate) delayed: u64,
    listing: Option<Listing>,
}

/// Where a tenant with available messages stands in the index.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Listing {
    head: Slot,
    priority: u8,
    leased: u64,
    turn: Turn,
    own_concurrency: Option<u32>,
}

impl Tenant {
    pub(crate) fn turn(&self) -> Option<Turn> {
        Some(self.listing?.turn)
    }

    fn count_mut(&mut self, state: MessageState) -> Option<&mut u64> {
        match state {
            MessageState::Available => Some(&mut self.available),
            MessageState::Leased => Some(&mut self.leased),
            MessageState::Delayed => Some(&mut self.delayed),
            MessageState::Gone => None,
        }
    }
}

/// The tenants with available messages.
#[derive(Default, PartialEq, Debug)]
struct Listings {
    /// The heads of the ready tenants to which the queue's `tenant_concurrency` applies, also of those that have reached
    /// it. They are in the order of their leases, so a change of that limit moves none.
    by_default: BTreeMap<(Rank, u64), Slot>,
    /// The heads of the ready tenants that are below a limit of their own.
    by_own_limit: BTreeMap<(Rank, u64), Slot>,
    /// By the fields of [`Turn::Held`], so the outdated ones come first.
    held: BTreeSet<(u64, Hlc, Arc<str>)>,
}

impl Listings {
    fn set(&mut self, (name, id): (&Arc<str>, u64), listing: Listing, is_member: bool) {
        let Listing { head, priority, leased, turn, own_concurrency } = listing;
        let number = match turn {
            Turn::Ready(number) => number,
            Turn::Held { rate_version, until } => {
                let key = (rate_version, until, name.clone());
                _ = if is_member { self.held.insert(key) } else { self.held.remove(&key) };
                return;
            }
        };
        let ready = match own_concurrency {
            None => &mut self.by_default,
            Some(max) if leased < max.into() => &mut self.by_own_limit,
            Some(_) => return,
        };
        let key = ((Reverse(priority), leased, number), id);
        _ = if is_member { ready.insert(key, head) } else { ready.remove(&key) };
    }
}

#[derive(Default, Debug)]
pub(crate) struct Tenants {
    by_name: BTreeMap<Arc<str>, Tenant>,
    id_last: u64,
    /// The tenants' available messages, by tenant and in the order of delivery.
    available: BTreeMap<(u64, Reverse<u8>, Position), Slot>,
    listings: Listings,
    /// Available messages without a tenant. Behind the queue's first message with a tenant, it has at least the first of
    /// each run of them. Earlier ones need no entry, so the index is built in constant time.
    runs_without_tenant: BTreeMap<Position, Slot>,
    /// The leases of all tenants.
    pub(crate) leased: u64,
    /// The accounted size of the tenants, without their messages.
    pub(crate) bytes: u64,
    /// While a snapshot is read: the tenants whose head is not the message with their turn.
    misplaced: u64,
}

fn is_available_without_tenant(messages: &Messages, slot: Slot) -> bool {
    slot != NO_SLOT
        && messages[slot].state() == MessageState::Available
        && messages.tenant(slot).is_none()
}

fn priority(messages: &Messages, slot: Slot) -> u8 {
    messages.urgency(slot).map_or(0, |it| it.priority)
}

fn head_of(available: &BTreeMap<(u64, Reverse<u8>, Position), Slot>, id: u64) -> Option<Slot> {
    let first = available.range((id, Reverse(u8::MAX), Position::default())..).next();
    first.filter(|(key, _)| key.0 == id).map(|(_, slot)| *slot)
}

/// The first of those with fewer than `leases_max`. Unless `counts_leases`, it takes a step for each number of leases.
fn first_below(
    all: &BTreeMap<(Rank, u64), Slot>,
    leases_max: u64,
    counts_leases: bool,
) -> Option<(Rank, Slot)> {
    let from = |rank| all.range((rank, 0)..).next().map(|(key, head)| (key.0, *head));
    let mut first = from((Reverse(u8::MAX), 0, 0))?;
    while first.0.1 >= leases_max {
        first = from((first.0.0, u64::MAX, 0))?;
    }
    if counts_leases {
        return Some(first);
    }
    let next = |&((priority, leased, _), _): &(Rank, Slot)| {
        from((priority, leased + 1, 0)).filter(|(it, _)| it.0 == priority && it.1 < leases_max)
    };
    let firsts = core::iter::successors(Some(first), next);
    firsts.map(|((priority, _, turn), head)| ((priority, 0, turn), head)).min()
}

impl Tenants {
    pub(crate) fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&Tenant> {
        self.by_name.get(name)
    }

    pub(crate) fn names_from(&self, start: Bound<&str>) -> impl Iterator<Item = &Arc<str>> {
        self.by_name.range::<str, _>((start, Bound::Unbounded)).map(|(name, _)| name)
    }

    /// The available messages that have a tenant.
    pub(crate) fn available(&self) -> u64 {
        self.available.len() as u64
    }

    /// The head of the first tenant that is within its limits. Unless `counts_leases`, all rank as if they had none.
    pub(crate) fn first_eligible(
        &self,
        concurrency: Option<u32>,
        counts_leases: bool,
    ) -> Option<(Rank, Slot)> {
        let Listings { by_default, by_own_limit, .. } = &self.listings;
        let by_default =
            first_below(by_default, concurrency.map_or(u64::MAX, u64::from), counts_leases);
        by_default.into_iter().chain(first_below(by_own_limit, u64::MAX, counts_leases)).min()
    }

    /// The first available message without a tenant, given the first of all.
    pub(crate) fn first_without_tenant(&self, messages: &Messages, first: Slot) -> Option<Slot> {
        let later = || self.runs_without_tenant.values().next().copied();
        messages.tenant(first).is_none().then_some(first).or_else(later)
    }

    /// The held tenant that is reconsidered next, and when.
    pub(crate) fn first_held(&self, rate_version: u64) -> Option<(Hlc, &Arc<str>)> {
        let (version, until, name) = self.listings.held.first()?;
        Some((if *version == rate_version { *until } else { Hlc::ZERO }, name))
    }

    /// Counts a message that is still linked in its queue. If it has a tenant, [`list`](Self::list) must follow.
    pub(crate) fn count(&mut self, messages: &Messages, slot: Slot, [from, to]: Transition) {
        let Some(name) = messages.tenant(slot) else {
            return self.update_runs(messages, slot, [from, to]);
        };
        let tenant = self.by_name.entry(name.clone()).or_insert_with(|| {
            self.id_last += 1;
            self.bytes += weight::TENANT_BYTES + name.len() as u64;
            Tenant { id: self.id_last, ..Tenant::default() }
        });
        tenant.count_mut(from).into_iter().for_each(|count| *count -= 1);
        tenant.count_mut(to).into_iter().for_each(|count| *count += 1);
        self.leased += u64::from(to == MessageState::Leased);
        self.leased -= u64::from(from == MessageState::Leased);
        let key = (tenant.id, Reverse(priority(messages, slot)), messages.queue_position(slot));
        if to == MessageState::Available {
            self.available.insert(key, slot);
        } else if from == MessageState::Available {
            self.available.remove(&key);
        }
    }

    fn update_runs(&mut self, messages: &Messages, slot: Slot, [from, to]: Transition) {
        let (previous, next) = (messages[slot].previous, messages[slot].next);
        if from == MessageState::Available {
            self.runs_without_tenant.remove(&messages.queue_position(slot));
            if is_available_without_tenant(messages, next) {
                self.runs_without_tenant.insert(messages.queue_position(next), next);
            }
        }
        if to == MessageState::Available && !is_available_without_tenant(messages, previous) {
            self.runs_without_tenant.insert(messages.queue_position(slot), slot);
        }
    }

    /// Brings a tenant's place up to date, and forgets it if it has no message. `turn` is given the tenant's present one.
    pub(crate) fn list(
        &mut self,
        messages: &mut Messages,
        name: &Arc<str>,
        own_concurrency: Option<u32>,
        turn: impl FnOnce(Option<Turn>) -> Turn,
    ) {
        let Some(tenant) = self.by_name.get_mut(name) else { return };
        let new = head_of(&self.available, tenant.id).map(|head| Listing {
            head,
            priority: priority(messages, head),
            leased: tenant.leased,
            turn: turn(tenant.turn()),
            own_concurrency,
        });
        let old = core::mem::replace(&mut tenant.listing, new);
        if old != new {
            if let Some(old) = old {
                self.listings.set((name, tenant.id), old, false);
                messages.set_turn(old.head, None);
            }
            if let Some(new) = new {
                self.listings.set((name, tenant.id), new, true);
                messages.set_turn(new.head, Some(new.turn));
            }
        }
        if tenant.available + tenant.leased + tenant.delayed == 0 {
            self.by_name.remove(name);
            self.bytes -= weight::TENANT_BYTES + name.len() as u64;
        }
    }

    /// Adds a message that a purge has kept. Its tenant keeps the turn that it had in the `old` index.
    pub(crate) fn add_kept(&mut self, messages: &mut Messages, slot: Slot, old: &Self) {
        self.count(messages, slot, [MessageState::Gone, messages[slot].state()]);
        if let Some(name) = messages.tenant(slot).cloned()
            && let Some(Listing { turn, own_concurrency, .. }) = old.by_name[&name].listing
        {
            self.list(messages, &name, own_concurrency, |_| turn);
        }
    }

    /// Adds the next message of a snapshot, as if no tenant had limits of its own. Returns false if it cannot have its turn.
    pub(crate) fn add_restored(&mut self, messages: &Messages, slot: Slot) -> bool {
        let (tenancy, state) = (messages.tenancy(slot), messages[slot].state());
        self.misplaced -= tenancy.map_or(0, |it| self.is_misplaced(&it.name).into());
        self.count(messages, slot, [MessageState::Gone, state]);
        let Some(tenancy) = tenancy else { return true };
        let tenant = self.by_name.get_mut(&tenancy.name).expect("it was just counted");
        let (key, old, leased) = ((&tenancy.name, tenant.id), tenant.listing, tenant.leased);
        let priority = priority(messages, slot);
        let own = |turn| Listing { head: slot, priority, leased, turn, own_concurrency: None };
        tenant.listing = old.map(|it| Listing { leased, ..it }).or(tenancy.turn.map(own));
        old.into_iter().for_each(|it| self.listings.set(key, it, false));
        tenant.listing.into_iter().for_each(|it| self.listings.set(key, it, true));
        self.misplaced += u64::from(self.is_misplaced(&tenancy.name));
        old.is_none() || tenancy.turn.is_none()
    }

    fn is_misplaced(&self, name: &str) -> bool {
        let tenant = self.by_name.get(name);
        tenant.is_some_and(|it| it.listing.map(|it| it.head) != head_of(&self.available, it.id))
    }

    /// Whether each tenant's turn was found on its head.
    pub(crate) fn is_restored(&self) -> bool {
        self.misplaced == 0
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        garbage.add(self.by_name);
        garbage.add(self.available);
        garbage.add(self.listings.by_default);
        garbage.add(self.listings.by_own_limit);
        garbage.add(self.listings.held);
        garbage.add(self.runs_without_tenant);
    }

    /// Checks the index against `list`, all messages of its queue.
    pub(crate) fn check(
        &self,
        messages: &Messages,
        list: impl Iterator<Item = Slot>,
        own_concurrency: impl Fn(&str) -> Option<u32>,
    ) {
        let mut rebuilt = Self::default();
        for slot in list {
            assert!(rebuilt.add_restored(messages, slot), "a_tenant_has_one_turn");
            let place = messages.queue_position(slot);
            let begins_run = rebuilt.runs_without_tenant.contains_key(&place);
            let is_known = self.runs_without_tenant.get(&place) == Some(&slot);
            assert!(is_known || !begins_run || rebuilt.is_empty(), "runs_are_known");
        }
        let mut starts = self.runs_without_tenant.values();
        assert!(starts.all(|it| is_available_without_tenant(messages, *it)), "runs_are_known");
        assert!(rebuilt.is_restored(), "a_tenant_has_one_turn");
        let totals = |it: &Self| (it.by_name.len(), it.available(), it.leased, it.bytes);
        assert!(totals(self) == totals(&rebuilt) && !self.is_empty(), "tenants_are_counted");
        let mut listings = Listings::default();
        for (name, fresh) in &rebuilt.by_name {
            let (known, own_concurrency) = (&self.by_name[name], own_concurrency(name));
            let counts = |it: &Tenant| [it.available, it.leased, it.delayed];
            assert!(counts(known) == counts(fresh), "tenants_are_counted");
            let listing = fresh.listing.map(|it| Listing { own_concurrency, ..it });
            assert!(known.listing == listing, "tenants_are_listed");
            listing.into_iter().for_each(|it| listings.set((name, known.id), it, true));
        }
        assert!(listings == self.listings, "tenants_are_listed");
    }
}
