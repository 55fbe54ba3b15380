//! What a node calls on a map's store.

use super::{Leadership, Store};
use crate::built_in::{BuiltIn, EntryContext, VERSION};
use crate::codec::fingerprint::{Fingerprint, chain};
use crate::codec::{
    self, REPLY_BYTES_MAX, STATE_DEPTH_MAX, TypedReply, opaque::Opaque, shape::Shape,
};
use crate::context::CommandContext;
use crate::disk::StoreError;
use crate::error::{MapError, Refusal};
use crate::host::backend::unrestorable;
use crate::machine::Data;
use crate::map::keys::{in_range, owned_range};
use crate::map::protocol::{MapCommand, MapQuery, MapReply, QUEUEING_VERSION};
use engine::ids::fencing::{epoch_start, restore_point};
use std::collections::BTreeMap;
use std::mem::take;

/// So many entries fit no reply, since the names of an entry's fields alone take more than 32 bytes.
const ENTRIES_BEYOND_A_REPLY: usize = REPLY_BYTES_MAX / 32;

impl<K: Data + Ord> Store<K, Opaque> {
    fn continue_after_restore(&mut self, revision: u64) {
        self.revision = revision;
        self.history.iter_mut().for_each(|it| it.restart_at(revision));
        // The old cluster may have granted the tokens of these waiters.
        while let Some(&(_, number)) = self.waiters.keys().next() {
            self.revoke(number);
        }
    }
}

impl<K: Data + Ord> BuiltIn for Store<K, Opaque> {
    fn begin_entry(&mut self, EntryContext { version, term, state_bytes_max }: EntryContext) {
        self.has_queues |= version >= QUEUEING_VERSION;
        self.quota.bytes_max = state_bytes_max;
        if self.has_queues && self.leadership.is_none_or(|it| it.term != term.0) {
            self.leadership = Some(Leadership { term: term.0, serves_since_millis: None });
        }
        let start = if self.has_queues { restore_point(term) } else { epoch_start(term) };
        if self.revision < start {
            self.continue_after_restore(start);
        }
        if version >= VERSION {
            self.upgrade();
        }
    }

    fn apply_encoded(
        &mut self,
        at: CommandContext,
        command: &[u8],
        reply_bytes_max: usize,
    ) -> Result<Vec<u8>, String> {
        if let Some(refusal) = refusal_of_key(&self.key_types, command) {
            return Ok(codec::encode_refusal(refusal));
        }
        let command = codec::decode_committed(command)?;
        Ok(match self.refusal_if_full(&command) {
            Some(refusal) => codec::encode_refusal(refusal),
            None => codec::encode_reply(&self.apply(at.log_time, command), reply_bytes_max),
        })
    }

    fn query_encoded(&self, query: &[u8]) -> Result<Vec<u8>, String> {
        let reply = match codec::decode_query(query)? {
            // It borrows, so that a range which is far too large costs little.
            MapQuery::Range { start, end, max } => {
                let entries =
                    in_range(&self.entries, (start, end)).take(max.min(ENTRIES_BEYOND_A_REPLY));
                let page = entries.map(|(key, it)| (key, it.with_value(&it.value))).collect();
                return Ok(codec::encode_reply(&MapReply::Page(page), REPLY_BYTES_MAX));
            }
            query => self.query(query),
        };
        let encoded = codec::encode_reply(&reply, REPLY_BYTES_MAX);
        // The end of a lease can remove more keys than fit a reply. The watcher has to scan, as after a compaction.
        if let MapReply::Changes { changes, .. } = &reply
            && encoded == codec::encode_error(&TypedReply::TooLarge)
        {
            let compacted = changes[0].revision;
            let error = MapError::Compacted { after: compacted - 1, compacted };
            return Ok(codec::encode_reply(
                &MapReply::<K, Opaque>::Refused(error),
                REPLY_BYTES_MAX,
            ));
        }
        Ok(encoded)
    }

    fn save(&self) -> Result<Vec<u8>, String> {
        codec::encode(self, Vec::new())
    }

    fn load(&mut self, snapshot: &[u8]) -> Result<(), String> {
        *self = codec::decode(snapshot, STATE_DEPTH_MAX)?;
        self.recount();
        Ok(())
    }

    fn begin_snapshot(&mut self) -> bool {
        self.begin_encoding();
        true
    }

    fn next_snapshot_part(&mut self) -> Option<Result<Vec<u8>, StoreError>> {
        Some(
            self.next_encoded_part()?
                .inspect_err(|_| self.capture = None)
                .map_err(unrestorable::<K>),
        )
    }

    fn checksum(&self) -> u64 {
        let Self { revision, leases, lease_deadlines, waiters, key_types, .. } = self;
        let size = self.has_agreed_size().then_some(self.quota.bytes);
        let head = (
            revision,
            self.deadlines.len(),
            leases,
            lease_deadlines,
            waiters,
            key_types,
            self.leadership,
            size,
        );
        let history = self.history.as_ref().map_or(0, |it| it.checksum());
        chain(history, Fingerprint::of(&head).unwrap_or_default().hash)
    }

    fn begin_digest(&mut self) {
        self.begin_capture();
    }

    fn next_fingerprint(&mut self) -> Option<Fingerprint> {
        let Some((key, entry)) = self.next_captured_entry() else {
            self.capture = None;
            return None;
        };
        let is_comparable = self.history.as_ref().is_some_and(|it| entry.revision > it.since);
        let summary = (key, entry.with_value(is_comparable.then(|| entry.value.checksum())));
        let Fingerprint { hash, bytes, .. } = Fingerprint::of(&summary).unwrap_or_default();
        Some(Fingerprint::new(hash, bytes + entry.value.bytes()))
    }

    fn bytes(&self) -> u64 {
        self.quota.bytes
    }

    fn enforces_quota(&self) -> bool {
        self.has_agreed_size()
    }

    fn is_watch_ready(&self, watch: &[u8]) -> Option<bool> {
        let query =
            codec::decode_query(watch).ok().filter(|it| matches!(it, MapQuery::Changes { .. }))?;
        Some(!matches!(self.query(query), MapReply::Changes { changes, .. } if changes.is_empty()))
    }

    fn index_watch(&mut self, id: u64, watch: &[u8]) -> bool {
        match codec::decode_query::<MapQuery<K>>(watch) {
            // These replies also change without a change to their keys.
            Err(_) | Ok(MapQuery::Scan { .. } | MapQuery::Leases { .. }) => return false,
            Ok(MapQuery::Lease(it)) if it.number > self.revision => return false,
            Ok(MapQuery::Lease(it)) => {
                self.lease_watches.insert(id, owned_range(it.number..=it.number))
            }
            Ok(query) => self.watches.insert(id, owned_range(query.keys())),
        }
        true
    }

    fn unindex_watch(&mut self, id: u64) {
        self.watches.remove(id);
        self.lease_watches.remove(id);
    }

    fn take_affected_watches(&mut self) -> Vec<u64> {
        self.watches.affected.append(&mut self.lease_watches.affected);
        take(&mut self.watches.affected)
    }

    #[cfg(feature = "sim")]
    fn audit(&mut self, step: crate::audit::Step, watches: &[u64]) {
        crate::audit::observer().inspect(|it| self.audit_step(step, watches, &**it));
    }
}

/// The refusal of a committed command with a key that a member cannot decode.
fn refusal_of_key(declared: &BTreeMap<u64, Shape>, command: &[u8]) -> Option<Refusal> {
    if declared.is_empty() {
        return None;
    }
    let command: MapCommand<Opaque, Opaque> = codec::decode_committed(command).ok()?;
    command.find_in_keys(|_, key| {
        let key = serde_json::to_value(key).ok()?;
        let (node, variant) =
            declared.iter().find_map(|(node, it)| Some((node, it.unknown_variant(&key)?)))?;
        Some(Refusal::Undecodable(format!(
            "the key type of node {node} has no variant `{variant:.100}`"
        )))
    })
}
