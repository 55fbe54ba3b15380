//! A checksum of the replicated state, with which members compare their replicas. Slow: it walks everything.

use crate::protocol::message::Receipt;
use crate::protocol::settings::Retention;
use crate::state::State;
use crate::state::queue::watch_key;
use crate::store::expiring::ExpiringRecord;
use crate::store::extension::CopyOf;
use crate::store::key::{MessageKey, PerQueueIdParams};
use crate::store::message::{MessageState, OptionalMessageFields, Slot};
use crate::store::slab::StateVersion;
use alloc::vec::Vec;
use bincode::Encode;
use engine::agreement::{
    LEVEL_DELIVERY_CONTRACT, LEVEL_DROPPED_MESSAGES, LEVEL_IDEMPOTENT_CALLS, LEVEL_OPERATIONS,
    LEVEL_SAFE_DEFAULTS,
};
use engine::encoding;
use engine::ids::Position;
use xxhash_rust::xxh3::Xxh3;

const HASH_BUFFER_BYTES: usize = 1_024;

impl State {
    /// An XXH3 hash of the state. The order of hashing depends only on the log, so it is the same on every member.
    pub(crate) fn digest(&self) -> u64 {
        let mut hashed =
            BufferedHasher { hasher: Xxh3::new(), bytes: Vec::with_capacity(HASH_BUFFER_BYTES) };
        hashed.update_u64s([self.token_last.0, self.dedup.sends_since_forgetting]);
        if let Some(PerQueueIdParams { secret, since }) = self.queues.id_scope().0 {
            hashed.update_u64s([secret, since.0]);
        }
        if self.legacy.has_level(LEVEL_OPERATIONS) {
            hashed.update_u64s(self.operation_counters());
            for record in self.send_keys.records.records() {
                hashed.update_u64s([]);
                record.write(self.legacy, &mut hashed.bytes);
            }
        }
        if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
            hashed.update_encoded(&(&self.calls.deletions, self.subscriptions.replayed_last));
            hashed.update_u64s(self.calls.call_and_receive_counts());
            self.calls.done.records().for_each(|record| hashed.update_encoded(record));
            self.calls.receives.records().for_each(|record| hashed.update_encoded(record));
        }
        if self.legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
            hashed.update_encoded(&(self.outage, &self.losses.by_cause, &self.definitions));
            hashed.update_encoded(&self.schedules.counters);
            for schedule in self.schedules.iter() {
                hashed.update_u64s([]);
                schedule.write(self.legacy, &mut hashed.bytes);
            }
        }
        if self.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
            hashed.update_encoded(&self.dropped.ledger);
        }
        if self.legacy.has_level(LEVEL_SAFE_DEFAULTS) {
            hashed.update_encoded(&(
                &self.losses.evicted,
                self.dropped.keep_set_in,
                self.dropped.evicted_jobs,
            ));
            self.pacing.debts.records().for_each(|debt| hashed.update_encoded(debt));
        }
        for range in self.id_ranges.iter() {
            hashed.update_u64s([]);
            range.write(&mut hashed.bytes);
        }
        let ids = self.queues_in_snapshot();
        hashed.update_u64s([ids.len() as u64]);
        for queue in ids {
            let queue = &self.queues[queue];
            let totals = [queue.sent_total, queue.dropped_total, queue.dead_lettered_total];
            hashed.update_u64s([queue.key, queue.len()]);
            hashed.update_u64s(totals);
            let Retention { max_age_millis, max_bytes, max_messages, .. } = *queue.retention();
            let Retention { max_deliveries, dead_letter, .. } = queue.retention();
            let max = [max_age_millis, max_bytes, max_messages, max_deliveries.map(u64::from)];
            hashed.update_u64s(max.map(Option::unwrap_or_default));
            hashed.update_u64s([dead_letter.as_ref().map_or(0, |name| watch_key(name))]);
            if self.legacy.has_level(LEVEL_OPERATIONS) {
                hashed.update_encoded(&queue.meta);
            }
            if self.legacy.has_level(LEVEL_IDEMPOTENT_CALLS) {
                hashed.update_encoded(&(&queue.history, queue.meta.tagged_settings()));
            }
            if self.legacy.has_level(LEVEL_DELIVERY_CONTRACT) {
                hashed.update_encoded(&(queue.removals, queue.routing));
            }
            if self.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
                hashed.update_encoded(&(queue.namespace() as u8, queue.tolerated, queue.scheduled));
            }
            if self.legacy.has_level(LEVEL_SAFE_DEFAULTS) {
                hashed.update_encoded(&(queue.pace, queue.overrides.all()));
            }
            if let Some(topic) = &queue.topic {
                hashed.update_encoded(&(topic.counters, topic.subscribers.len()));
                for (id, subscriber) in topic.subscribers.iter() {
                    hashed.update_encoded(id);
                    subscriber.write(self.legacy, &mut hashed.bytes);
                }
            }
            for slot in queue.messages_after(&self.messages, None) {
                self.digest_message(slot, &mut hashed);
            }
        }
        for slot in self.dedup.slots_in_window() {
            // Queued messages were already hashed with their queue, including whether their id is within the dedup
            // window.
            if self.queued_message(slot).is_none() {
                let MessageKey { low, high } = self.messages.key(slot);
                let Receipt { position, term, stamp } = self.messages.receipt(slot);
                let Position { index, offset } = position;
                hashed.update_u64s([low, high, index.0, offset.into(), term.0, stamp.0]);
            }
        }
        hashed.finish()
    }

    /// Hashes a queued message. The flags determine which optional fields follow.
    fn digest_message(&self, slot: Slot, hashed: &mut BufferedHasher) {
        let MessageKey { low, high } = self.messages.key(slot);
        let Receipt { position, term, stamp } = self.messages.receipt(slot);
        let message =
            self.messages.queued_at(StateVersion::Now, slot).expect("the message is queued");
        let offset_and_len = u64::from(position.offset) << 32 | u64::from(message.len);
        let flags =
            [message.is_dead_letter(), message.is_body_relocated(), message.is_in_dedup_window()]
                .map(u64::from);
        let flags = flags.into_iter().fold(message.state() as u64, |flags, flag| flags << 1 | flag);
        let flags = u64::from(message.attempts()) << 32 | flags;
        hashed.update_u64s([low, high, position.index.0, offset_and_len, term.0, stamp.0, flags]);
        if message.is_dead_letter() {
            let Position { index, offset } = self.messages.queue_position(slot);
            let arrival = self.messages.enqueued_at(slot).0;
            let deliveries = self.messages.deliveries(slot).into();
            hashed.update_u64s([index.0, offset.into(), arrival, deliveries]);
            self.messages.drop_cause(slot).iter().for_each(|it| hashed.update_encoded(it));
            if let Some(sent_to) = self.messages.dead_letter_original_queue(slot) {
                hashed.update_u64s([self.queues[sent_to].key]);
            }
            if let Some(source) = self.messages.dead_letter_source(slot) {
                hashed.update_u64s([self.queues[source].key]);
            }
        }
        if let Some(Position { index, offset }) = self.messages.moved_to(slot) {
            hashed.update_u64s([index.0, offset.into()]);
        }
        let extras = self.messages.extras(slot);
        if extras != OptionalMessageFields::default() {
            hashed.update_u64s([]);
            extras.write(self.legacy, &mut hashed.bytes);
        }
        if let Some(extension) = self.messages.extension_at(StateVersion::Now, slot) {
            extension.write(self.legacy, &mut hashed.bytes);
        }
        if let Some(CopyOf { publication, .. }) = self.messages.copy_of(slot) {
            let MessageKey { low, high } = self.messages.key(publication);
            hashed.update_u64s([low, high]);
            let extension = self.messages.extension_at(StateVersion::Now, publication);
            hashed.update_encoded(&extension.is_some());
            extension.iter().for_each(|it| it.write(self.legacy, &mut hashed.bytes));
        }
        if matches!(message.state(), MessageState::Leased | MessageState::Delayed) {
            let hold = self.leases.find(position).expect("the message has a hold");
            hashed.update_u64s([hold.token.0, hold.until.0]);
        }
    }
}

/// Buffers numbers for the hasher, which is several times slower when fed one at a time.
struct BufferedHasher {
    hasher: Xxh3,
    bytes: Vec<u8>,
}

impl BufferedHasher {
    fn update_u64s<const N: usize>(&mut self, numbers: [u64; N]) {
        if self.bytes.len() + N * 8 > HASH_BUFFER_BYTES {
            self.hasher.update(&self.bytes);
            self.bytes.clear();
        }
        self.bytes.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn update_encoded(&mut self, value: &impl Encode) {
        self.update_u64s([]);
        encoding::encode_into(value, &mut self.bytes);
    }

    fn finish(mut self) -> u64 {
        self.hasher.update(&self.bytes);
        self.hasher.digest()
    }
}
