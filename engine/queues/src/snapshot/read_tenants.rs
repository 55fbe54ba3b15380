//! Reads and checks the parts of a snapshot that concern tenants and limits. Next: `read`.

use super::format::STAMP_MAX;
use crate::protocol::tenant::{TenantLimits, check_tenant};
use crate::state::State;
use crate::state::pacing::{Debt, Override, Pace};
use crate::state::queue::QueueKind;
use crate::store::message::{QueueId, Slot};
use crate::store::tenancy::{Tenancy, Turn};
use alloc::sync::Arc;
use engine::state_machine::{RestoreError, SnapshotReader};

pub(super) const MISPLACED_TURN_ERROR: &str = "a tenant's turn is not on its next message";

impl State {
    /// `may_deliver` is false for a deleted queue, and for all that is no queue.
    pub(super) fn read_pace(
        &self,
        reader: &mut SnapshotReader<'_>,
        may_deliver: bool,
    ) -> Result<Pace, RestoreError> {
        let pace: Pace = reader.value("a queue's pace")?;
        let latest = pace.debt_end.max(pace.snoozed_until).max(pace.held_until.unwrap_or_default());
        let is_valid = latest.0 <= STAMP_MAX
            && pace.rate_version.max(pace.ledger).max(pace.turn_without_tenant) <= self.turn_last
            && (may_deliver || pace == Pace::default());
        reader.check(is_valid, "a queue's rate or snooze is out of range")?;
        Ok(pace)
    }

    pub(super) fn restore_tenancy(
        &mut self,
        reader: &SnapshotReader<'_>,
        slot: Slot,
        Tenancy { name, turn }: Tenancy,
    ) -> Result<(), RestoreError> {
        let queue = &self.queues[self.messages[slot].queue];
        let is_possible = |turn| match turn {
            Turn::Ready(number) => number <= self.turn_last,
            Turn::Held { rate_version, .. } => rate_version <= queue.pace.rate_version,
        };
        let is_valid = check_tenant(&name).is_ok()
            && turn.is_none_or(|it| queue.serves_tenants() && is_possible(it));
        reader.check(is_valid, "a message has an invalid tenant")?;
        self.messages.set_tenant(slot, name);
        self.messages.set_turn(slot, turn);
        Ok(())
    }

    /// Changes nothing if it fails.
    pub(super) fn read_debt(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let debt: Debt = reader.value("a tenant's debt")?;
        let is_valid =
            debt.end.0.0 <= STAMP_MAX && debt.end.1.index.0.max(debt.ledger) <= self.turn_last;
        let queue = self.pacing.ledgers.get(&debt.ledger).and_then(|it| it.queue);
        reader.check(is_valid && self.add_debt(debt), "a tenant's debt is invalid")?;
        queue
            .into_iter()
            .for_each(|id| self.accounts.recount(&mut self.queues, &self.send_keys, id));
        Ok(())
    }

    /// All messages must have been restored. Changes nothing if it fails.
    pub(super) fn read_override(
        &mut self,
        reader: &mut SnapshotReader<'_>,
    ) -> Result<(), RestoreError> {
        let (ordinal, name, own): (u32, Arc<str>, Override) = reader.value("a tenant's limits")?;
        let id = QueueId(ordinal);
        let is_new = self.queues.get(id).is_some_and(|it| {
            it.kind == QueueKind::Ordinary
                && !it.meta.is_deleted
                && !it.overrides.all().contains_key(&name)
        });
        let is_valid = check_tenant(&name).and(own.limits.check()).is_ok()
            && own.limits != TenantLimits::default()
            && own.rate_version <= self.turn_last;
        reader.check(is_new && is_valid, "a tenant's limits are invalid")?;
        self.queues[id].overrides.set(&name, Some(own));
        self.pacing.overrides += 1;
        self.list_tenant(id, &name, None);
        self.accounts.recount(&mut self.queues, &self.send_keys, id);
        Ok(())
    }
}
