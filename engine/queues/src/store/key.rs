//! Dedup keys: a message's id, either global or scoped to the queue that it was sent to.
//!
//! At level 1 ids are global. After the entry in which the members agree on level 2, ids are per queue: the same id in
//! two queues is two messages. Messages sent earlier keep a *plain* key, the bare id.
//!
//! Scoping costs no memory per message. Each queue has a [`MessageIdMask`], and a message's [`MessageKey`] is its id
//! XOR the mask of the queue that it was sent to. Masks are derived from a secret that only cluster members know, so
//! clients cannot choose ids whose keys collide across queues. Next: `state::dedup` finds keys, `verbs::lookup` has the
//! rule for duplicates.

use super::expiring::ScopedKeyHash;
use super::job::Home;
use super::table::folded_multiply;
use engine::ids::{LogIndex, MessageId};
use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

/// The unique key of a message.
// Two integers, because a byte array is copied piecewise at every move.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct MessageKey {
    pub(crate) low: u64,
    pub(crate) high: u64,
}

impl MessageKey {
    #[inline]
    fn new(bits: u128) -> Self {
        Self { low: bits as u64, high: (bits >> 64) as u64 }
    }

    fn bits(self) -> u128 {
        u128::from(self.high) << 64 | u128::from(self.low)
    }

    #[inline]
    pub(crate) fn hash(self) -> u64 {
        folded_multiply(self.low, self.high)
    }

    pub(crate) fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::new(u128::from_le_bytes(bytes))
    }

    pub(crate) fn to_bytes(self) -> [u8; 16] {
        self.bits().to_le_bytes()
    }
}

/// XORed into a queue's ids to distinguish them from the ids of other queues.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct MessageIdMask(u128);

impl MessageIdMask {
    /// The identity mask: the key equals the id.
    pub(crate) const IDENTITY: Self = Self(0);

    #[inline]
    pub(crate) fn key_for_id(self, id: MessageId) -> MessageKey {
        MessageKey::new(u128::from_le_bytes(id.0) ^ self.0)
    }

    pub(crate) fn home(self) -> Home {
        Home(self.0 as u64)
    }

    /// The inverse of [`key_for_id`](Self::key_for_id).
    pub(crate) fn id(self, key: MessageKey) -> MessageId {
        MessageId((key.bits() ^ self.0).to_le_bytes())
    }
}

/// The parameters of per-queue ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct PerQueueIdParams {
    /// The seed of the per-queue masks. Only cluster members know it.
    pub(crate) secret: u64,
    /// The entry in which the members agreed on per-queue ids.
    pub(crate) since: LogIndex,
}

/// Whether message ids are unique globally (`None`) or per queue.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct IdScope(pub(crate) Option<PerQueueIdParams>);

impl IdScope {
    #[inline]
    pub(crate) fn is_per_queue(self) -> bool {
        self.0.is_some()
    }

    pub(crate) fn mask_for_queue(self, name: &str) -> MessageIdMask {
        self.0.map_or(MessageIdMask::IDENTITY, |it| {
            MessageIdMask(xxh3_128_with_seed(name.as_bytes(), it.secret))
        })
    }

    /// No queue has this mask, because no UTF-8 begins with 255.
    pub(crate) fn mask_for_topic(self, name: &str) -> MessageIdMask {
        MessageIdMask(xxh3_128_with_seed(&[&[u8::MAX], name.as_bytes()].concat(), self.hash_seed()))
    }

    /// Whether the log entry at `index` predates per-queue ids, so that its messages' keys are their bare ids.
    pub(crate) fn predates_per_queue_ids(self, index: LogIndex) -> bool {
        self.0.is_none_or(|per_queue| index <= per_queue.since)
    }

    fn hash_seed(self) -> u64 {
        self.0.map_or(0, |per_queue| per_queue.secret)
    }

    pub(crate) fn hash_group(self, name: &str) -> u64 {
        xxh3_64_with_seed(name.as_bytes(), self.hash_seed())
    }

    /// Hashes a text together with a fixed-length namespace, `scope`. The namespace is not used as the seed, because
    /// XXH3 does not promise that adjacent seeds give independent hashes.
    pub(crate) fn hash_scoped(self, scope: &[u8], text: &str) -> ScopedKeyHash {
        let hash = xxh3_128_with_seed(&[scope, text.as_bytes()].concat(), self.hash_seed());
        [hash as u64, (hash >> 64) as u64]
    }
}
