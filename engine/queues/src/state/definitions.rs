//! What the cluster remembers of definitions files and of their parts. Next: `protocol::definitions`.

use crate::protocol::definitions::{AppliedDefinitions, PartHistory};
use alloc::vec::Vec;
use bincode::de::Decoder;
use bincode::enc::Encoder;
use bincode::error::{DecodeError, EncodeError};
use bincode::{Decode, Encode};
use engine::limits::DEFINED_PARTS_MAX;

/// Part of the snapshot format: the files' digests, and a byte of flags, with bit 0 if a problem follows, and bit 1 if
/// parts do.
#[derive(Default, Debug)]
pub(crate) struct DefinitionsHistory {
    pub(crate) files: AppliedDefinitions,
    /// By the hashes of their names, the latest last. The cluster's own have the first list, so that only an
    /// administrator can displace them.
    pub(crate) parts: [Vec<(u64, PartHistory)>; 2],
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
