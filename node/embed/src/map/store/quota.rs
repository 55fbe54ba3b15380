//! The memory quota of a map. Only the store knows whether a write frees memory, so it decides when it applies one.

use super::Store;
use crate::codec::opaque::Opaque;
use crate::error::Refusal;
use crate::machine::Data;
use crate::map::keys::key_bytes;
use crate::map::protocol::{Entry, MapCommand};
use crate::map::transaction::Operation;
use std::collections::BTreeMap;

#[derive(Default, Debug)]
pub(super) struct Quota {
    pub(super) bytes: u64,
    /// As of the current entry of the log.
    pub(super) bytes_max: u64,
    /// Their sizes may differ between members, so the leader alone decides while there are any.
    pub(super) entries_of_version_1: usize,
}

impl Quota {
    pub(super) fn free(&mut self, bytes: u64) {
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

impl<K: Data + Ord> Store<K, Opaque> {
    pub(super) fn is_left_from_version_1(&self, entry: &Entry<Opaque>) -> bool {
        self.history.as_ref().is_some_and(|it| entry.revision <= it.since)
    }

    pub(super) fn has_agreed_size(&self) -> bool {
        self.has_queues && self.quota.entries_of_version_1 == 0
    }

    pub(super) fn recount(&mut self) {
        let entries = self.entries.iter().map(|(key, entry)| key_bytes(key) + entry.value.bytes());
        let waiters = self.waiters.iter().map(|((key, _), value)| key_bytes(key) + value.bytes());
        let leases = self.leases.values().map(|it| key_bytes(&it.name));
        self.quota.bytes = entries.chain(waiters).chain(leases).sum();
        self.quota.entries_of_version_1 =
            self.entries.values().filter(|it| self.is_left_from_version_1(it)).count();
    }

    pub(super) fn refusal_if_full(&self, command: &MapCommand<K, Opaque>) -> Option<Refusal> {
        let Quota { bytes, bytes_max, .. } = self.quota;
        (bytes >= bytes_max && self.has_agreed_size() && self.would_grow(command))
            .then_some(Refusal::StateFull { bytes, bytes_max })
    }

    fn would_grow(&self, command: &MapCommand<K, Opaque>) -> bool {
        let mut writes = BTreeMap::new();
        match command {
            MapCommand::GrantLease { .. }
            | MapCommand::Lock { .. }
            | MapCommand::LockOrWait { .. } => return true,
            MapCommand::Insert { key, value, .. }
            | MapCommand::CompareAndSet { key, value, .. } => writes.extend([(key, Some(value))]),
            MapCommand::Commit(it) => {
                let branch = if self.holds(&it.when) { &it.then } else { &it.otherwise };
                writes.extend(branch.iter().filter_map(|operation| match operation {
                    Operation::Put(key, value) | Operation::PutLeased(key, value, _) => {
                        Some((key, Some(value)))
                    }
                    Operation::Remove(key) => Some((key, None)),
                    Operation::Get(_) => None,
                }));
            }
            _ => {}
        }
        let size =
            |key: &K, value: Option<&Opaque>| value.map_or(0, |it| key_bytes(key) + it.bytes());
        let old = writes.keys().map(|key| size(key, self.entries.get(*key).map(|it| &it.value)));
        writes.iter().map(|(key, value)| size(key, *value)).sum::<u64>() > old.sum()
    }
}
