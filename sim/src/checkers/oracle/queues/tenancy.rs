//! What a queue of the reference model stores for tenants and limits. Next: `tenants` and `limits` for the rules.

use super::queue::HoldState;
use engine::hlc::Hlc;
use engine::limits::usage::weight;
use queues::TenantLimits;
use std::collections::BTreeMap;

/// When a tenant with available messages is served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Turn {
    Ready(u64),
    /// Under this version of the queue's `tenant_rate`, until this time.
    Held(u64, Hlc),
}

/// How many of a tenant's messages are available, leased and delayed.
#[derive(Clone, Copy, PartialEq, Default, Debug)]
pub(super) struct TenantCounts {
    pub(super) available: u64,
    pub(super) leased: u64,
    pub(super) delayed: u64,
}

/// What a queue knows of its tenants.
#[derive(Clone, Default, Debug)]
pub(super) struct Tenants {
    pub(super) counts: BTreeMap<String, TenantCounts>,
    pub(super) turns: BTreeMap<String, Turn>,
    pub(super) turn_without_tenant: u64,
    /// Their own limits, each with the version of its rate.
    pub(super) overrides: BTreeMap<String, (TenantLimits, u64)>,
    pub(super) rate_version: u64,
    pub(super) ledger: u64,
}

impl Tenants {
    pub(super) fn count(&mut self, tenant: &str, holder: HoldState, change: i64) {
        let counts = self.counts.entry(tenant.into()).or_default();
        let count = match holder {
            HoldState::Nobody => &mut counts.available,
            HoldState::Receiver { .. } => &mut counts.leased,
            HoldState::Delay { .. } => &mut counts.delayed,
        };
        *count = count.wrapping_add_signed(change);
        if *counts == TenantCounts::default() {
            self.counts.remove(tenant);
        }
    }

    pub(super) fn counts_of(&self, tenant: &str) -> TenantCounts {
        self.counts.get(tenant).copied().unwrap_or_default()
    }

    pub(super) fn limits_of(&self, tenant: &str) -> TenantLimits {
        self.overrides.get(tenant).map(|it| it.0).unwrap_or_default()
    }

    pub(super) fn state_bytes(&self) -> u64 {
        let names = self.counts.keys().chain(self.overrides.keys());
        names.map(|it| weight::TENANT_BYTES + it.len() as u64).sum()
    }
}

/// The rate and the snooze of a whole queue.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Pace {
    pub(super) debt_end: Hlc,
    pub(super) snoozed_until: Hlc,
    pub(super) held_until: Option<Hlc>,
}
