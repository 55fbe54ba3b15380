//! Sequence ids: message ids that are numbered consecutively, so that a cluster can remember a batch of them as a range.
//!
//! A sequence id is a version 4 UUID. Its ordinal is mixed into all other bits, so that the ids of a batch are spread
//! like random ones for programs that abbreviate them or shard by them. docs/reference/wire-protocol.md has the format.
//! Next: `queue::state::id_ranges`.

use engine::ids::MessageId;

/// The bits of a UUID's version and variant, as a big-endian number.
const UUID_MASK: u128 = 0xf << 76 | 0b11 << 62;
/// The bits that are the same in all prefixes: those of the UUID, and a marker above the ordinal.
const FIXED_MASK: u128 = UUID_MASK | 0xffff << 12;
const FIXED_BITS: u128 = 4 << 76 | 0b10 << 62 | 0x5e91 << 12;
const ORDINAL_MASK: u128 = SequenceId::ORDINALS as u128 - 1;

/// The decoded form of a sequence id.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SequenceId {
    /// What the ids of a sequence share; 94 of its bits are random.
    pub prefix: MessageId,
    /// Less than [`ORDINALS`](Self::ORDINALS). A sequence begins at any ordinal, and wraps around.
    pub ordinal: u16,
}

/// What is XORed into the prefix of the id with this ordinal.
#[inline]
fn spread(ordinal: u16) -> u128 {
    let mixed = (u128::from(ordinal) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835);
    mixed & !(UUID_MASK | ORDINAL_MASK) | u128::from(ordinal)
}

impl SequenceId {
    /// The number of ids in a sequence.
    pub const ORDINALS: u16 = 4_096;

    /// The first id of a new sequence, from random bits.
    #[must_use]
    pub fn from_random(random: MessageId) -> Self {
        let bits = u128::from_be_bytes(random.0);
        let prefix = bits & !(FIXED_MASK | ORDINAL_MASK) | FIXED_BITS;
        Self { prefix: MessageId(prefix.to_be_bytes()), ordinal: (bits & ORDINAL_MASK) as u16 }
    }

    /// `None` for any other id. One random UUID in 65,536 is a sequence id, which affects only its cost.
    #[inline]
    #[must_use]
    pub fn decode(id: MessageId) -> Option<Self> {
        let bits = u128::from_be_bytes(id.0);
        let ordinal = (bits & ORDINAL_MASK) as u16;
        let prefix = bits ^ spread(ordinal);
        (prefix & FIXED_MASK == FIXED_BITS)
            .then(|| Self { prefix: MessageId(prefix.to_be_bytes()), ordinal })
    }

    #[inline]
    #[must_use]
    pub fn encode(self) -> MessageId {
        MessageId((u128::from_be_bytes(self.prefix.0) ^ spread(self.ordinal)).to_be_bytes())
    }

    /// The id that comes `steps` later in this sequence.
    #[inline]
    #[must_use]
    pub fn plus(self, steps: usize) -> Self {
        Self { ordinal: self.ordinal.wrapping_add(steps as u16) % Self::ORDINALS, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;
    use alloc::string::ToString;

    #[test]
    fn the_format_is_the_documented_one() {
        let id = SequenceId::from_random(MessageId([0; 16])).plus(1);
        assert_eq!(id.prefix.to_string(), "00000000-0000-4000-8000-000005e91000");
        assert_eq!(id.encode().to_string(), "3c6ef372-fe94-482b-a739-80c0bc328001");
    }

    #[test]
    fn a_sequence_has_distinct_uuids_that_are_spread_in_every_byte() {
        let first = SequenceId::from_random(MessageId([0xa7; 16]));
        let all = || (0..SequenceId::ORDINALS.into()).map(|steps| first.plus(steps));
        for id in all() {
            assert_eq!(SequenceId::decode(id.encode()), Some(id));
            assert_eq!(uuid::Uuid::from_bytes(id.encode().0).get_version_num(), 4);
        }
        assert_eq!(BTreeSet::from_iter(all().map(SequenceId::encode)).len(), 4_096);
        for byte in 0..16 {
            let values = BTreeSet::from_iter(all().map(|id| id.encode().0[byte]));
            assert!(values.len() >= 16, "byte {byte}: {values:?}");
        }
    }
}
