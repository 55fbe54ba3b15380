//! Deduplication keys that senders choose, each with a window of its own.
//!
//! Owns the keys, apart from their messages: a key ends on time whether its message waits or is long gone. A key is kept
//! as a 128-bit hash under the *scope* of its queue. A purge or deletion drops the scope, which ends all its keys at
//! once, and later entries free their records. Keys from before level 8 do not know their scope, and stay until their
//! windows end. A key costs about 330 bytes.
//! Next: `expiring` for the table, `admit` for the bounds, `dedup` for message ids.

use super::accounts::Accounts;
use super::expiring::{End, Record, ScopedKey};
use super::garbage::Garbage;
use super::machine::Queues;
use super::protocol::reply::Receipt;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LogIndex, MessageId, Position};
use crate::limits::{self, bounds::FORGOTTEN_PER_ENTRY_MAX};
use crate::state_machine::{RestoreError, SnapshotReader};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A key and the message that it stands for. Part of the snapshot format.
#[derive(Clone, Copy, Debug)]
pub(super) struct KeyRecord {
    key: ScopedKey,
    id: MessageId,
    receipt: Receipt,
    until: Hlc,
    /// 0 for a key from before level 8.
    scope: u64,
}

impl Record for KeyRecord {
    fn key(&self) -> ScopedKey {
        self.key
    }

    fn end(&self) -> End {
        (self.until, self.receipt.position)
    }

    fn write(&self, has_calls: bool, out: &mut Vec<u8>) {
        encoding::encode_into(&(self.key, self.id, self.receipt, self.until), out);
        if has_calls {
            encoding::encode_into(&self.scope, out);
        }
    }
}

/// The keys of one scope.
#[derive(Default, Debug)]
struct Owner {
    /// The line that has the scope; `None` after its purge or deletion.
    line: Option<u32>,
    /// The end of each key, by the position of its message.
    keys: BTreeMap<Position, Hlc>,
}

/// The keys by scope. All of it is derived.
#[derive(Default, Debug)]
pub(super) struct KeyOwners {
    by_scope: BTreeMap<u64, Owner>,
    /// The scopes that may have keys which a purge or deletion has ended.
    purged: BTreeSet<u64>,
}

impl KeyOwners {
    #[inline]
    pub(super) fn count(&self, scope: u64) -> u64 {
        match scope {
            0 => 0,
            _ => self.by_scope.get(&scope).map_or(0, |owner| owner.keys.len() as u64),
        }
    }

    pub(super) fn discard(self, garbage: &mut Garbage) {
        let items = |owner: Owner| owner.keys.into_values().map(drop).chain([()]);
        garbage.add(self.by_scope.into_values().flat_map(items));
        garbage.add(self.purged);
    }

    /// Notes the line that has a scope.
    pub(super) fn adopt(&mut self, scope: u64, line: u32) {
        if scope != 0 {
            self.by_scope.entry(scope).or_default().line = Some(line);
        }
    }

    /// Notes that a purge has ended some keys of a scope.
    pub(super) fn note_purged(&mut self, scope: u64) {
        if self.count(scope) > 0 {
            self.purged.insert(scope);
        }
    }

    /// Notes that no line has this scope any more.
    pub(super) fn abandon(&mut self, scope: u64) {
        self.note_purged(scope);
        match self.by_scope.get_mut(&scope) {
            Some(owner) if !owner.keys.is_empty() => owner.line = None,
            Some(_) | None => drop(self.by_scope.remove(&scope)),
        }
    }

    /// Returns the line whose key it is.
    fn insert(&mut self, record: &KeyRecord) -> Option<u32> {
        let owner = (record.scope != 0).then(|| self.by_scope.entry(record.scope).or_default())?;
        owner.keys.insert(record.receipt.position, record.until);
        owner.line
    }

    fn remove(&mut self, record: &KeyRecord, accounts: &mut Accounts) {
        let Some(owner) = self.by_scope.get_mut(&record.scope) else { return };
        owner.keys.remove(&record.receipt.position);
        match owner.line {
            Some(line) => accounts.mark(line),
            None if owner.keys.is_empty() => drop(self.by_scope.remove(&record.scope)),
            None => {}
        }
    }
}

impl Queues {
    /// The message that a key of this queue stands for, within its window.
    pub(super) fn find_key(&self, line: u32, key: ScopedKey) -> Option<(MessageId, Receipt)> {
        let KeyRecord { id, receipt, .. } = *self.send_keys.find(key, self.now)?;
        let is_purged = receipt.position.index <= self.lines[line as usize].history.keys_purged;
        (!is_purged).then_some((id, receipt))
    }

    /// Whether a send with this key would store nothing.
    pub(super) fn has_key(&self, line: u32, key: &str) -> bool {
        let scope = self.lines[line as usize].life.key_scope;
        scope != 0 && self.find_key(line, self.hash_scoped(&scope.to_le_bytes(), key)).is_some()
    }

    /// Begins the window of a key that is new or has ended, with a message that was just stored.
    pub(super) fn remember_key(
        &mut self,
        line: u32,
        (key, window_millis): (ScopedKey, u64),
        id: MessageId,
        receipt: Receipt,
    ) {
        let until = receipt.stamp.after_millis(window_millis);
        let scope = if self.has_calls { self.lines[line as usize].life.key_scope } else { 0 };
        let record = KeyRecord { key, id, receipt, until, scope };
        let Self { send_keys, key_owners, accounts, .. } = self;
        if let Some(displaced) = send_keys.displace(key, receipt.stamp) {
            key_owners.remove(&displaced, accounts);
        }
        // Later levels refuse the send instead.
        if !self.has_calls && send_keys.weight() >= limits::KEYS_MAX as u64 {
            send_keys.take_first();
        }
        send_keys.insert(record);
        key_owners.insert(&record);
        accounts.mark(line);
    }

    /// Ends all keys of a queue.
    pub(super) fn end_keys(&mut self, line: u32) {
        let scope = core::mem::take(&mut self.lines[line as usize].life.key_scope);
        self.key_owners.abandon(scope);
        self.accounts.mark(line);
    }

    /// Frees some keys whose windows have ended, and as many that a purge or deletion has ended.
    #[inline]
    pub(super) fn forget_keys(&mut self) {
        let Self { send_keys, key_owners, accounts, messages, now, .. } = self;
        send_keys.forget_ended(*now, &messages.work, |record| key_owners.remove(&record, accounts));
        if !self.key_owners.purged.is_empty() {
            self.forget_purged_keys();
        }
    }

    fn forget_purged_keys(&mut self) {
        let mut forgotten = 0;
        while let Some(&scope) = self.key_owners.purged.first() {
            let Some(end) = self.first_purged(scope) else {
                self.key_owners.purged.remove(&scope);
                continue;
            };
            if FORGOTTEN_PER_ENTRY_MAX.is_reached_by(forgotten) {
                break;
            }
            self.key_owners.remove(&self.send_keys.remove(end), &mut self.accounts);
            self.messages.work.charge_rationed(1, 1);
            forgotten += 1;
        }
    }

    /// The oldest key of a scope, if a purge or deletion has ended it.
    fn first_purged(&self, scope: u64) -> Option<End> {
        let owner = self.key_owners.by_scope.get(&scope)?;
        let (position, until) = owner.keys.first_key_value()?;
        (position.index <= self.keys_purged(owner.line)).then_some((*until, *position))
    }

    /// The entry up to which the keys of a scope have ended.
    fn keys_purged(&self, line: Option<u32>) -> LogIndex {
        line.map_or(LogIndex(u64::MAX), |line| self.lines[line as usize].history.keys_purged)
    }

    /// When keys are to be freed although no command comes. A few wait for the next entry.
    #[inline]
    pub(super) fn keys_deadline(&self) -> Option<Hlc> {
        let ended = self.send_keys.deadline()?;
        Some(if self.key_owners.purged.is_empty() { ended } else { Hlc::ZERO })
    }

    /// Reads one key of a snapshot, after all queues.
    pub(super) fn read_key(&mut self, reader: &mut SnapshotReader<'_>) -> Result<(), RestoreError> {
        let (key, id, receipt, until) = reader.value("a key")?;
        let scope = match self.has_calls {
            true => reader.number(self.key_scope_last, "a key's scope")?,
            false => 0,
        };
        let record = KeyRecord { key, id, receipt, until, scope };
        let keys = self.key_owners.by_scope.get(&scope).map(|owner| &owner.keys);
        let is_alone = keys.is_none_or(|keys| !keys.contains_key(&record.receipt.position));
        reader.check(is_alone && self.send_keys.insert(record), "a key is there twice")?;
        let line = self.key_owners.insert(&record);
        if record.receipt.position.index <= self.keys_purged(line) {
            self.key_owners.note_purged(scope);
        }
        line.into_iter().for_each(|line| self.weigh(line));
        Ok(())
    }

    /// Notes the scope of a line of a snapshot, and weighs the line.
    pub(super) fn adopt_line(
        &mut self,
        reader: &SnapshotReader<'_>,
        line: u32,
    ) -> Result<(), RestoreError> {
        let scope = self.lines[line as usize].life.key_scope;
        let is_own = scope <= self.key_scope_last && !self.key_owners.by_scope.contains_key(&scope);
        reader.check(is_own, "a queue has the keys of another")?;
        self.key_owners.adopt(scope, line);
        self.catalog.shares += u64::from(self.lines[line as usize].history.share_bytes.is_some());
        let line_read = &self.lines[line as usize];
        let is_counted = line_read.history.returned <= line_read.available;
        reader.check(is_counted, "more messages have returned to a queue than it has")?;
        self.accounts.unmark_all();
        self.weigh(line);
        Ok(())
    }

    /// Hashes a key under its queue's scope, which begins with the queue's first key.
    pub(super) fn scoped_key(&mut self, line: u32, key: &str) -> ScopedKey {
        let scope = &mut self.lines[line as usize].life.key_scope;
        if *scope == 0 {
            self.key_scope_last += 1;
            *scope = self.key_scope_last;
            self.key_owners.adopt(*scope, line);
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
