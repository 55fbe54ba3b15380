//! Deduplication keys that senders choose, each with a window of its own.
//!
//! Owns the keys, apart from their messages: a key ends on time whether its message waits or is long gone. A key is kept
//! as a 128-bit hash under the *scope* of its queue. A purge or deletion drops the scope, which ends all its keys at
//! once; their records leave when their windows end. A key costs about 250 bytes.
//! Next: `expiring` for the table, `dedup` for message ids.

use super::expiring::{End, Record, ScopedKey};
use super::machine::Queues;
use super::protocol::reply::Receipt;
use crate::hlc::Hlc;
use crate::ids::MessageId;
use bincode::{Decode, Encode};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A key and the message that it stands for. Part of the snapshot format.
#[derive(Clone, Copy, Debug, Encode, Decode)]
pub(super) struct KeyRecord {
    key: ScopedKey,
    id: MessageId,
    receipt: Receipt,
    until: Hlc,
}

impl Record for KeyRecord {
    fn key(&self) -> ScopedKey {
        self.key
    }

    fn end(&self) -> End {
        (self.until, self.receipt.position)
    }
}

impl Queues {
    /// The message that a key of this queue stands for, within its window.
    pub(super) fn find_key(&self, line: u32, key: ScopedKey) -> Option<(MessageId, Receipt)> {
        let KeyRecord { id, receipt, .. } = *self.send_keys.find(key, self.now)?;
        let is_purged = receipt.position.index <= self.lines[line as usize].history.keys_purged;
        (!is_purged).then_some((id, receipt))
    }

    /// Begins the window of a key that is new or has ended, with a message that was just stored.
    pub(super) fn remember_key(
        &mut self,
        key: ScopedKey,
        id: MessageId,
        receipt: Receipt,
        window_millis: u64,
    ) {
        let until = receipt.stamp.after_millis(window_millis);
        self.send_keys.remember(KeyRecord { key, id, receipt, until }, receipt.stamp);
    }

    /// Hashes a key under its queue's scope, which begins with the queue's first key.
    pub(super) fn scoped_key(&mut self, line: u32, key: &str) -> ScopedKey {
        let scope = &mut self.lines[line as usize].life.key_scope;
        if *scope == 0 {
            self.key_scope_last += 1;
            *scope = self.key_scope_last;
        }
        // The scope is hashed with the key: XXH3 does not promise that neighbouring seeds are independent.
        let scope = scope.to_le_bytes();
        self.hash_scoped(&scope, key)
    }

    /// Hashes a text under a scope of fixed length.
    pub(super) fn hash_scoped(&self, scope: &[u8], text: &str) -> ScopedKey {
        let hash = xxh3_128_with_seed(&[scope, text.as_bytes()].concat(), self.keys.secret());
        [hash as u64, (hash >> 64) as u64]
    }
}
