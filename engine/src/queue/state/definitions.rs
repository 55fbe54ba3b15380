//! What the cluster remembers of definitions files and of their parts. Next: `protocol::definitions`.

use crate::encoding;
use crate::limits::DEFINED_PARTS_MAX;
use crate::queue::protocol::definitions::{
    AppliedDefinitions, Part, PartHistory, PartOwner, PartsRecord,
};
use crate::queue::state::State;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};

/// Scanning this many parts is one unit of work.
const PARTS_PER_UNIT: usize = 8;

/// Part of the snapshot format: the files' digests, and a byte of flags, with bit 0 if a problem follows, and bit 1 if
/// parts do.
#[derive(Default, Debug)]
pub(crate) struct DefinitionsHistory {
    pub(crate) files: AppliedDefinitions,
    /// By the hashes of their names, the latest last. The cluster's own have the first list, so that only an
    /// administrator can displace them.
    parts: [Vec<(u64, PartHistory)>; 2],
}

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

impl Encode for DefinitionsHistory {
    fn encode<E: Encoder>(&self, encoder: &mut E) -> Result<(), EncodeError> {
        let AppliedDefinitions { digests, problem } = &self.files;
        let has_parts = self.parts.iter().any(|it| !it.is_empty());
        (digests, u8::from(problem.is_some()) | u8::from(has_parts) << 1).encode(encoder)?;
        problem.iter().try_for_each(|it| it.encode(encoder))?;
        if has_parts { self.parts.encode(encoder) } else { Ok(()) }
    }
}

impl<Context> Decode<Context> for DefinitionsHistory {
    fn decode<D: Decoder<Context = Context>>(decoder: &mut D) -> Result<Self, DecodeError> {
        let (digests, flags): (_, u8) = Decode::decode(decoder)?;
        let problem = (flags & 1 == 1).then(|| Decode::decode(decoder)).transpose()?;
        let parts: [Vec<_>; 2] =
            if flags & 2 == 0 { Default::default() } else { Decode::decode(decoder)? };
        match (flags, parts[0].len().max(parts[1].len())) {
            (0 | 1, _) | (2 | 3, 1..=DEFINED_PARTS_MAX) => {
                Ok(Self { files: AppliedDefinitions { digests, problem }, parts })
            }
            _ => Err(DecodeError::Other("invalid parts of definitions")),
        }
    }
}

bincode::impl_borrow_decode!(DefinitionsHistory);
