//! The column of tenants.

use super::Messages;
use crate::store::message::Slot;
use crate::store::tenancy::{Tenancy, Turn};
use alloc::sync::Arc;

impl Messages {
    #[inline]
    pub(crate) fn tenancy(&self, slot: Slot) -> Option<&Tenancy> {
        self.tenancies.find(slot)?.as_ref()
    }

    #[inline]
    pub(crate) fn tenant(&self, slot: Slot) -> Option<&Arc<str>> {
        Some(&self.tenancy(slot)?.name)
    }

    /// Sets the tenant of a message that is in no index of its queue.
    pub(crate) fn set_tenant(&mut self, slot: Slot, name: Arc<str>) {
        self.tenancies.put(slot, Some(Tenancy { name, turn: None }));
    }

    pub(crate) fn set_turn(&mut self, slot: Slot, turn: Option<Turn>) {
        let name = self.tenant(slot).expect("only a tenant's message has a turn").clone();
        self.tenancies.put(slot, Some(Tenancy { name, turn }));
    }
}
