//! Records and finds the parts of definitions files that were applied. Next: `state::definitions`.

use crate::protocol::definitions::{Part, PartHistory, PartOwner, PartsRecord};
use crate::state::State;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use engine::encoding;
use engine::limits::DEFINED_PARTS_MAX;

/// Scanning this many parts is one unit of work.
const PARTS_PER_UNIT: usize = 8;

impl State {
    pub(crate) fn record_parts(&mut self, record: &PartsRecord) {
        let known = self.find_parts(record.parts.iter().map(|it| &it.0));
        let mut updates = [BTreeMap::new(), BTreeMap::new()];
        for ((part, digest), old) in record.parts.iter().zip(known) {
            updates[usize::from(part.owner != PartOwner::Cluster)]
                .insert(self.key_of_part(part), PartHistory::after(old, record.file, *digest));
        }
        for (list, updates) in self.definitions.parts.iter_mut().zip(updates) {
            list.retain(|(key, _)| !updates.contains_key(key));
            list.extend(updates);
            list.drain(..list.len().saturating_sub(DEFINED_PARTS_MAX));
        }
    }

    pub(crate) fn find_parts<'a>(
        &self,
        parts: impl Iterator<Item = &'a Part>,
    ) -> Vec<Option<PartHistory>> {
        let keys = Vec::from_iter(parts.map(|it| self.key_of_part(it)));
        let mut found = BTreeMap::from_iter(keys.iter().map(|key| (*key, None)));
        let all = self.definitions.parts.iter().flatten();
        let work = (keys.len() + all.clone().count() / PARTS_PER_UNIT) as u64;
        self.messages.work.charge_with_limit(work, work);
        for (key, history) in all {
            found.entry(*key).and_modify(|it| *it = Some(*history));
        }
        keys.iter().map(|key| found[key]).collect()
    }

    /// The hash is keyed, so that no user can choose a name that stands for another's part.
    fn key_of_part(&self, part: &Part) -> u64 {
        self.queues.id_scope().hash_scoped(&encoding::encode(&part.owner), &part.name)[0]
    }
}
