//! Receives: the next messages of a queue are taken or leased. Next: `repeats` for a receive that is sent again.

use crate::protocol::accounting::RemovalCause;
use crate::protocol::job::AttemptOutcome;
use crate::protocol::message::{Delivered, ReceiveMode};
use crate::protocol::response::{Batch, BatchMetadata, RefusalCause};
use crate::state::State;
use crate::store::expiring::ScopedKeyHash;
use crate::store::holds::LeaseOrDelay;
use crate::store::message::{QueueId, Slot};
use crate::store::slab::StateVersion;
use alloc::boxed::Box;
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, Position};

impl State {
    /// Takes or leases up to `max` messages. For an idempotent receive, `call` is its hashed call id and the log
    /// position of this request.
    #[inline(always)]
    pub(super) fn receive(
        &mut self,
        name: &str,
        max: u32,
        mode: ReceiveMode,
        notes_first_delivery: bool,
        call: Option<(ScopedKeyHash, Position)>,
    ) -> Result<Batch, RefusalCause> {
        let queue = self.queues.find(name);
        let mut batch =
            Batch { notes: notes_first_delivery.then(Box::default), ..Batch::default() };
        if let (ReceiveMode::Lease { millis }, Some((call, _))) = (mode, call) {
            if let Some(queue) = queue
                && let Some(holds) = self.leases_of_earlier_attempt(call, queue)
            {
                self.queues.touch_by_receiver(queue, self.now);
                self.deliver_again(&holds, self.now.after_millis(millis), &mut batch);
                return Ok(batch);
            }
            self.admit_receive()?;
        }
        if let Some(queue) = queue {
            // A consumer that is refused has not abandoned its queue.
            self.queues.touch_by_receiver(queue, self.now);
            let max = if mode == ReceiveMode::Take { max } else { self.admit_leases(queue, max)? };
            self.fill_batch(queue, self.admit_reply_items(max), mode, &mut batch);
        }
        if let Some((call, position)) = call {
            self.remember_receive(call, position, &batch);
        }
        Ok(batch)
    }

    #[inline(never)]
    pub(super) fn receive_as(
        &mut self,
        worker: &str,
        name: &str,
        max: u32,
        mode: ReceiveMode,
        call: Option<(ScopedKeyHash, Position)>,
    ) -> Result<Batch, RefusalCause> {
        self.worker = Some(worker.into());
        let batch = self.receive(name, max, mode, true, call);
        self.worker = None;
        batch
    }

    #[inline]
    fn fill_batch(&mut self, queue: QueueId, max: u32, mode: ReceiveMode, batch: &mut Batch) {
        let max = self.allowed_deliveries(queue, max, mode);
        let count = self.queues[queue].ready_count().min(u64::from(max));
        let may_expire = self.queues[queue].urgency.has_expiring();
        let first = || self.queues[queue].next_to_deliver(&self.messages, &mut None, self.now);
        if count == 0 || may_expire && first().is_some_and(|slot| self.is_expired(slot)) {
            return;
        }
        if let ReceiveMode::Lease { millis } = mode {
            // A counter would give the handles of another history, such as a restored one, to other messages.
            let floor = if self.legacy.lease_tokens_are_counted() { 0 } else { self.now.millis() };
            self.token_last = self.token_last.next().max(LeaseToken(floor));
            (batch.token, batch.until) = (self.token_last, self.now.after_millis(millis));
        }
        let Batch { token, until, deliveries, relocated, notes } = batch;
        *deliveries = Vec::with_capacity(count as usize);
        let (mut bytes, mut last) = (0, None);
        let has_tenants = self.queues[queue].tenants.is_some();
        while let Some(slot) =
            self.queues[queue].next_to_deliver(&self.messages, &mut last, self.now)
        {
            let message = &self.messages[slot];
            bytes += message.len as usize;
            let is_full = self.is_delivery_full(bytes) && !deliveries.is_empty();
            if is_full || deliveries.len() == max as usize || may_expire && self.is_expired(slot) {
                break;
            }
            if message.is_body_relocated() || message.is_dead_letter() {
                relocated
                    .extend(self.messages.moved_to(slot).map(|place| (deliveries.len(), place)));
            }
            self.messages.work.add_allowance(1);
            if let Some(notes) = notes {
                self.record_delivery_metadata(slot, notes);
            }
            let tenant = has_tenants.then(|| self.messages.tenant(slot).cloned());
            deliveries.push(self.deliver(queue, slot, *token, *until));
            tenant.iter().for_each(|tenant| self.end_turn(queue, tenant.as_ref()));
        }
        if has_tenants {
            // Limits may have allowed far fewer than are available, and a session keeps the reply.
            deliveries.shrink_to_fit();
        }
        self.charge_queue(queue, deliveries.len() as u64);
        let (history, count) = (&mut self.queues[queue].history, deliveries.len() as u64);
        history.returned = history.returned.saturating_sub(count);
        if !self.legacy.deliveries_are_uncounted() {
            history.delivered_total += count;
        }
    }

    /// Leases an available message, or takes it if `token` is zero.
    #[inline(always)]
    fn deliver(&mut self, queue: QueueId, slot: Slot, token: LeaseToken, until: Hlc) -> Delivered {
        self.queues[queue].hide(&self.messages, slot);
        let before = if self.queues[queue].has_dead_letters {
            self.messages.deliveries_in_previous_queues(slot)
        } else {
            0
        };
        if self.is_job_at_home(slot) {
            self.begin_attempt(slot);
            if token == LeaseToken::ZERO {
                return self.take_job(slot);
            }
        }
        if token == LeaseToken::ZERO {
            let (mut message, position) = self.remove_hidden(slot, RemovalCause::Acknowledged);
            message.count_attempt();
            return Delivered {
                position,
                len: message.len,
                attempt: before.saturating_add(message.attempts()),
            };
        }
        let position = self.messages.position(slot);
        let message = &mut self.messages[slot];
        message.count_attempt();
        let delivered = Delivered {
            position,
            len: message.len,
            attempt: before.saturating_add(message.attempts()),
        };
        if !self.legacy.previous_lease_is_forgotten() {
            self.messages.save_previous_lease_token(slot);
        }
        self.messages.set_lapsed_lease(slot, LeaseToken::ZERO);
        self.start_lease_or_delay(LeaseOrDelay { position, until, token, slot });
        delivered
    }

    #[inline(never)]
    fn take_job(&mut self, slot: Slot) -> Delivered {
        self.messages[slot].count_attempt();
        let (position, len) = (self.messages.position(slot), self.messages[slot].len);
        let attempt = self.messages.deliveries(slot);
        self.end_attempt(slot, AttemptOutcome::Completed, None);
        Delivered { position, len, attempt }
    }

    /// Delivers the same leased messages to a retried receive, and renews their leases until `until`.
    fn deliver_again(&mut self, holds: &[LeaseOrDelay], until: Hlc, batch: &mut Batch) {
        self.messages.work.charge_with_limit(holds.len() as u64, holds.len() as u64);
        for (at, &LeaseOrDelay { position, token, slot, .. }) in holds.iter().enumerate() {
            if let Some(notes) = &mut batch.notes {
                notes.is_repeated = true;
                self.record_delivery_metadata(slot, notes);
            }
            self.end_lease_or_delay(slot);
            self.leases.insert(LeaseOrDelay { position, until, token, slot });
            self.messages.change_extras(slot, |extras| extras.is_seen = true);
            let (len, attempt) = (self.messages[slot].len, self.messages.deliveries(slot));
            (batch.token, batch.until) = (token, until);
            batch.deliveries.push(Delivered { position, len, attempt });
            batch.relocated.extend(self.messages.moved_to(slot).map(|place| (at, place)));
        }
    }

    #[inline(never)]
    fn record_delivery_metadata(&mut self, slot: Slot, notes: &mut BatchMetadata) {
        if let Some(source) = self.dead_letter_source(slot) {
            notes
                .sources
                .entry(self.queues[source].name.clone())
                .or_default()
                .push(notes.times.len() as u32);
        }
        notes.origins.extend(self.messages.origin(slot).map(|it| (notes.times.len() as u32, it)));
        if self.messages.extras(slot).first_delivered == Hlc::ZERO {
            self.messages.change_extras(slot, |extras| extras.first_delivered = self.now);
        }
        notes.times.push((self.messages.stamp(slot), self.messages.extras(slot).first_delivered));
    }

    /// The queue from which a message was last dead-lettered, if that is not its current queue. For a dead letter from
    /// before cluster level 8, the queue that it was sent to.
    fn dead_letter_source(&self, slot: Slot) -> Option<QueueId> {
        let letter = self.messages.dead_letter_at(StateVersion::Now, slot)?;
        let source = letter.source().or(letter.sent_to().filter(|_| letter.deliveries > 0));
        source.filter(|source| *source != self.messages[slot].queue)
    }
}
