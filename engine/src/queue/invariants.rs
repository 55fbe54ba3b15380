//! The invariants of the queues, and a checksum of their replicated state.
//!
//! Owns no state; walks that of `machine`. Slow on purpose: tests and simulations call it.

use super::expiring::Record;
use super::extras::Extras;
use super::keys::{Key, PerQueue};
use super::line::{Line, watch_key};
use super::machine::Queues;
use super::messages::{At, State, Wait};
use super::protocol::command::Retention;
use super::protocol::reply::Receipt;
use crate::encoding;
use crate::ids::Position;
use alloc::vec::Vec;
use bincode::Encode;
use xxhash_rust::xxh3::Xxh3;

const HASHED_AT_ONCE_BYTES: usize = 1_024;

impl Queues {
    /// Checks every named invariant; tests and simulations call it after each step.
    ///
    /// # Panics
    /// With the name of the invariant that does not hold.
    pub fn check_invariants(&self) {
        let (mut in_queues, mut held) = (0, self.check_detached());
        let mut past_window = self.detached.past_window;
        for (number, line) in (0..).zip(&self.lines) {
            past_window += line.check_invariants(&self.messages, number);
            in_queues += line.len();
            held += line.leased + line.delayed;
            self.check_holds(number);
            line.check_ages(&self.messages);
            let is_placed = self.has_operations || line.ends_with_the_fresh(&self.messages);
            assert!(is_placed, "fresh_messages_are_the_end");
            let derived = line.life.is_grouped().then(|| self.derive_groups(number));
            let derived = derived.map(|groups| groups.expect("ready_groups_have_turns"));
            assert!(line.groups.as_deref() == derived.as_ref(), "groups_have_their_messages");
        }
        assert!(in_queues == self.message_count, "counts_agree");
        // Each leased or delayed message has its own hold, so equal counts rule out stray holds.
        assert!(held == self.leases.len() as u64, "held_is_leased_or_delayed");
        self.check_remembered(past_window);
        self.check_excess();
        self.check_accounts();
        self.check_catalog(self.check_keys());
        self.messages.check_lapsed();
    }

    /// Checks that each leased or delayed message has a matching hold.
    fn check_holds(&self, line: u32) {
        let Line { leased, delayed, .. } = &*self.lines[line as usize];
        if leased + delayed == 0 {
            return;
        }
        for number in self.lines[line as usize].after(&self.messages, None) {
            let slot = &self.messages[number];
            if !matches!(slot.state(), State::Leased | State::Delayed) {
                continue;
            }
            let hold = self.leases.find(self.messages.position(number));
            let hold = hold.expect("held_is_leased_or_delayed");
            assert!(hold.slot == number, "hold_names_its_message");
            assert!(hold.token <= self.token_last, "tokens_rise");
            let is_lease = hold.token.0 != 0;
            assert!(is_lease == (slot.state() == State::Leased), "only_a_lease_has_a_token");
        }
    }

    /// Checks that the id table has exactly the queued and the remembered messages. `past_window` counts the queued
    /// messages that are not remembered.
    fn check_remembered(&self, past_window: u64) {
        let (mut remembered, mut gone) = (0, 0);
        let mut before = Position::default();
        for number in self.dedup.remembered() {
            let wait = self.messages.wait_at(At::Now, number);
            assert!(wait.is_none_or(Wait::is_remembered), "remembered_is_in_the_window");
            let position = self.messages.position(number);
            assert!(before < position, "ids_forgotten_in_log_order");
            before = position;
            remembered += 1;
            gone += u64::from(self.queued(number).is_none());
        }
        let slots = self.messages.used();
        assert!(slots == self.dedup.len(), "each_slot_is_found_by_its_id");
        assert!(self.gone() == gone, "slot_is_in_a_queue_or_remembered");
        assert!(slots == remembered + past_window, "slot_is_in_a_queue_or_remembered");
    }

    /// XXH3 over the state in an order that depends on nothing but the log.
    pub(super) fn digest_state(&self) -> u64 {
        let mut hashed =
            Hashed { hasher: Xxh3::new(), bytes: Vec::with_capacity(HASHED_AT_ONCE_BYTES) };
        hashed.take([self.token_last.0, self.dedup.sends_since_forgetting]);
        if let Some(PerQueue { secret, since }) = self.keys.per_queue() {
            hashed.take([secret, since.0]);
        }
        if self.has_operations {
            hashed.take(self.counters_of_operations());
            for record in self.send_keys.records() {
                hashed.take([]);
                record.write(self.has_calls, &mut hashed.bytes);
            }
        }
        if self.has_calls {
            hashed.take_encoded(&self.deletions);
            hashed.take(self.counts_of_calls());
            self.calls.done.records().for_each(|record| hashed.take_encoded(record));
            self.calls.receives.records().for_each(|record| hashed.take_encoded(record));
        }
        let lines = self.needed_lines();
        hashed.take([lines.len() as u64]);
        for line in lines {
            let line = &self.lines[line as usize];
            let totals = [line.sent_total, line.dropped_total, line.dead_lettered_total];
            hashed.take([line.key, line.len()]);
            hashed.take(totals);
            let Retention { max_age_millis, max_bytes, max_messages, .. } = *line.retention();
            let Retention { max_deliveries, dead_letter, .. } = line.retention();
            let max = [max_age_millis, max_bytes, max_messages, max_deliveries.map(u64::from)];
            hashed.take(max.map(Option::unwrap_or_default));
            hashed.take([dead_letter.as_ref().map_or(0, |name| watch_key(name))]);
            if self.has_operations {
                hashed.take_encoded(&line.life);
            }
            if self.has_calls {
                hashed.take_encoded(&line.history);
            }
            for slot_number in line.after(&self.messages, None) {
                self.digest_message(slot_number, &mut hashed);
            }
        }
        for slot_number in self.dedup.remembered() {
            // Queued messages were hashed with their queue, including their remembered flag.
            if self.queued(slot_number).is_none() {
                let Key { low, high } = self.messages.key(slot_number);
                let Receipt { position, term, stamp } = self.messages.receipt(slot_number);
                let Position { index, offset } = position;
                hashed.take([low, high, index.0, offset.into(), term.0, stamp.0]);
            }
        }
        hashed.finish()
    }

    /// Hashes a queued message. The flags determine which optional fields follow.
    fn digest_message(&self, slot_number: u32, hashed: &mut Hashed) {
        let Key { low, high } = self.messages.key(slot_number);
        let Receipt { position, term, stamp } = self.messages.receipt(slot_number);
        let wait = self.messages.wait_at(At::Now, slot_number).expect("the message is queued");
        let offset_and_len = u64::from(position.offset) << 32 | u64::from(wait.len);
        let flags = [wait.is_letter(), wait.is_moved(), wait.is_remembered()].map(u64::from);
        let flags = flags.into_iter().fold(wait.state() as u64, |flags, flag| flags << 1 | flag);
        let flags = u64::from(wait.attempts()) << 32 | flags;
        hashed.take([low, high, position.index.0, offset_and_len, term.0, stamp.0, flags]);
        if wait.is_letter() {
            let Position { index, offset } = self.messages.place(slot_number);
            let arrival = self.messages.arrival(slot_number).0;
            let deliveries = self.messages.deliveries(slot_number).into();
            hashed.take([index.0, offset.into(), arrival, deliveries]);
            if let Some(sent_to) = self.messages.letter_sent_to(slot_number) {
                hashed.take([self.lines[sent_to as usize].key]);
            }
            if let Some(source) = self.messages.letter_source(slot_number) {
                hashed.take([self.lines[source as usize].key]);
            }
        }
        if let Some(Position { index, offset }) = self.messages.moved_to(slot_number) {
            hashed.take([index.0, offset.into()]);
        }
        let extras = self.messages.extras(slot_number);
        if extras != Extras::default() {
            hashed.take([]);
            extras.write(self.has_calls, &mut hashed.bytes);
        }
        if matches!(wait.state(), State::Leased | State::Delayed) {
            let hold = self.leases.find(position).expect("the message has a hold");
            hashed.take([hold.token.0, hold.until.0]);
        }
    }
}

/// Buffers numbers for the hasher, which is several times slower when fed one at a time.
struct Hashed {
    hasher: Xxh3,
    bytes: Vec<u8>,
}

impl Hashed {
    fn take<const N: usize>(&mut self, numbers: [u64; N]) {
        if self.bytes.len() + N * 8 > HASHED_AT_ONCE_BYTES {
            self.hasher.update(&self.bytes);
            self.bytes.clear();
        }
        self.bytes.extend_from_slice(numbers.map(u64::to_le_bytes).as_flattened());
    }

    fn take_encoded(&mut self, value: &impl Encode) {
        self.take([]);
        encoding::encode_into(value, &mut self.bytes);
    }

    fn finish(mut self) -> u64 {
        self.hasher.update(&self.bytes);
        self.hasher.digest()
    }
}
