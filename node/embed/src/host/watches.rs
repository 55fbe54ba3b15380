//! The watches that wait on the leader. A map reports which of them a change affects; all others are checked again after
//! every batch.

use super::backend::Backend;
use super::panic::catch;
use crate::disk::StoreError;
use std::collections::BTreeMap;
use std::mem::take;

#[derive(Default)]
pub(super) struct Watches {
    indexed: BTreeMap<u64, Vec<u8>>,
    polled: BTreeMap<u64, Vec<u8>>,
    pub(super) ended: Vec<u64>,
    /// How often the state may have changed since `polled` was checked.
    pub(super) changes: usize,
}

impl Watches {
    pub(super) fn add(
        &mut self,
        backend: &mut dyn Backend,
        id: u64,
        watch: Vec<u8>,
    ) -> Result<(), StoreError> {
        // After a panic the watcher runs its query, and gets the error.
        if catch(|| backend.is_watch_ready(&watch)).unwrap_or(Ok(true))? {
            self.ended.push(id);
        } else if backend.built_in().is_some_and(|it| it.index_watch(id, &watch)) {
            self.indexed.insert(id, watch);
        } else {
            self.polled.insert(id, watch);
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, backend: &mut dyn Backend, id: u64) {
        self.polled.remove(&id);
        self.indexed.remove(&id);
        backend.built_in().into_iter().for_each(|it| it.unindex_watch(id));
    }

    #[cfg(feature = "sim")]
    pub(super) fn indexed_ids(&self) -> Vec<u64> {
        self.indexed.keys().copied().collect()
    }

    pub(super) fn end_all(&mut self) {
        self.ended
            .extend(take(&mut self.indexed).into_keys().chain(take(&mut self.polled).into_keys()));
    }

    /// The watches that are ready. Unless the worker `is_idle`, it polls no more of them than it has run commands.
    pub(super) fn take_ended(
        &mut self,
        backend: &mut dyn Backend,
        is_idle: bool,
    ) -> Result<Vec<u64>, StoreError> {
        let affected = backend.built_in().map(|it| it.take_affected_watches()).unwrap_or_default();
        let mut due: Vec<_> =
            affected.iter().filter_map(|id| self.indexed.remove_entry(id)).collect();
        if self.changes > 0 && (is_idle || self.changes >= self.polled.len()) {
            self.changes = 0;
            due.extend(take(&mut self.polled));
        }
        due.into_iter().try_for_each(|(id, watch)| self.add(backend, id, watch))?;
        Ok(take(&mut self.ended))
    }
}
