//! The state of rates, snoozes and tenants' own limits. It outlasts messages, and so a purge. Since level 11.
//! Next: `verbs::limits`.

use crate::legacy::Legacy;
use crate::protocol::tenant::TenantLimits;
use crate::store::expiring::{ExpiringRecord, ExpiringTable, Expiry, ScopedKeyHash};
use crate::store::garbage::Garbage;
use crate::store::message::QueueId;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bincode::{Decode, Encode};
use engine::encoding;
use engine::hlc::Hlc;
use engine::limits::usage::weight;

/// A queue's part. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Default, Debug, Encode, Decode)]
pub(crate) struct Pace {
    /// Of the queue's own rate.
    pub(crate) debt_end: Hlc,
    pub(crate) snoozed_until: Hlc,
    /// While one of those two allows no delivery: the time of the timer that ends that.
    pub(crate) held_until: Option<Hlc>,
    /// Changes with `tenant_rate`, which forgives all debts under the old rate. It is the number of their ledger.
    pub(crate) rate_version: u64,
    /// The ledger of its tenants' other debts; 0 until the first.
    pub(crate) ledger: u64,
    /// The turn that the messages without a tenant share.
    pub(crate) turn_without_tenant: u64,
}

/// A tenant's own limits. Part of the snapshot format.
#[derive(Clone, Copy, PartialEq, Debug, Encode, Decode)]
pub(crate) struct Override {
    pub(crate) limits: TenantLimits,
    /// Like [`Pace::rate_version`], for its own rate.
    pub(crate) rate_version: u64,
}

/// A queue's overrides by tenant. A clone shares them, so that a snapshot begins in constant time.
#[derive(Clone, Default, Debug)]
pub(crate) struct Overrides {
    by_name: Option<Arc<BTreeMap<Arc<str>, Override>>>,
    /// Their accounted size.
    pub(crate) bytes: u64,
}

impl Overrides {
    pub(crate) fn all(&self) -> &BTreeMap<Arc<str>, Override> {
        static NONE: BTreeMap<Arc<str>, Override> = BTreeMap::new();
        self.by_name.as_deref().unwrap_or(&NONE)
    }

    pub(crate) fn limits_of(&self, tenant: &str) -> TenantLimits {
        self.all().get(tenant).map(|it| it.limits).unwrap_or_default()
    }

    /// Returns the old one.
    pub(crate) fn set(&mut self, tenant: &Arc<str>, new: Option<Override>) -> Option<Override> {
        let all = Arc::make_mut(self.by_name.get_or_insert_default());
        let old = match new {
            Some(new) => all.insert(tenant.clone(), new),
            None => all.remove(tenant),
        };
        let bytes = weight::TENANT_BYTES + tenant.len() as u64;
        self.bytes = self.bytes + new.map_or(0, |_| bytes) - old.map_or(0, |_| bytes);
        old
    }
}

/// The end of a tenant's snooze, or of its debt under a rate. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
pub(crate) struct Debt {
    pub(crate) key: ScopedKeyHash,
    pub(crate) ledger: u64,
    /// A turn's number stands for the position, since one command can make many.
    pub(crate) end: Expiry,
}

impl ExpiringRecord for Debt {
    fn key(&self) -> ScopedKeyHash {
        self.key
    }

    fn end(&self) -> Expiry {
        self.end
    }

    fn write(&self, _: Legacy, out: &mut Vec<u8>) {
        encoding::encode_into(self, out);
    }
}

/// Debts that count towards one queue, and end together.
#[derive(Default, Debug)]
pub(crate) struct Ledger {
    /// `None` once it is closed.
    pub(crate) queue: Option<QueueId>,
    pub(crate) ends: BTreeSet<Expiry>,
}

/// The cluster's part.
#[derive(Debug)]
pub(crate) struct Pacing {
    pub(crate) debts: ExpiringTable<Debt>,
    pub(crate) ledgers: BTreeMap<u64, Ledger>,
    /// The closed ledgers, whose debts are freed in steps.
    pub(crate) closed: BTreeSet<u64>,
    /// The queues that are held or have held tenants, by their next deadline and their name.
    pub(crate) timers: BTreeMap<(Hlc, Arc<str>), QueueId>,
    /// The number of overrides in all queues.
    pub(crate) overrides: u64,
}

impl Pacing {
    pub(crate) fn new() -> Self {
        let (ledgers, closed, timers) = Default::default();
        Self { debts: ExpiringTable::new(), ledgers, closed, timers, overrides: 0 }
    }

    /// The numbers of debts and of overrides.
    pub(crate) fn counts(&self) -> [u64; 2] {
        [self.debts.weight(), self.overrides]
    }

    #[inline]
    pub(crate) fn first_timer(&self) -> Option<(Hlc, QueueId)> {
        self.timers.first_key_value().map(|((at, _), queue)| (*at, *queue))
    }

    pub(crate) fn discard(self, garbage: &mut Garbage) {
        self.debts.discard(garbage);
        garbage.add(self.timers);
        self.ledgers.into_values().for_each(|it| garbage.add(it.ends));
    }
}
