//! What each command does to the reference model. Next: `operations`, which reuses the code for sends, receives and
//! purges.

use super::job::Job;
use super::queue::{HoldState, QueueNumber, QueuedMessage};
use super::room::Credit;
use super::{IdRetention, QueueModel, RememberedMessageId};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position};
use engine::state_machine::CommandContext;
use queues::{
    Command, Delivered, DeliveryInfo, LeaseRef, Message, Outcome, Receipt, ReceiveMode,
    RemovalCause, Reply, SQS_DEDUPLICATION_HEADER, SendOptions, Sent, Settlement,
};

/// The size of an encoded send command's header. Each message then has a length prefix of `MESSAGE_LENGTH_BYTES`.
const SEND_HEADER_BYTES: u32 = 2;
const MESSAGE_LENGTH_BYTES: u32 = 4;

/// The size of a varint.
pub(super) fn varint_len(number: u64) -> usize {
    match number {
        0..=250 => 1,
        251..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        _ => 9,
    }
}

/// The encoded size of a string or list of `len` bytes, including its length prefix.
pub(super) fn length_prefixed_len(len: usize) -> usize {
    varint_len(len as u64) + len
}

/// The size of an encoded message: the id, then varints and length-prefixed strings and lists.
pub(super) fn encoded_len(message: &Message) -> u32 {
    let Message { id, from, to, sent_at, headers, body } = message;
    let headers_len: usize = headers
        .iter()
        .map(|(name, value)| length_prefixed_len(name.len()) + length_prefixed_len(value.len()))
        .sum();
    let len = id.0.len()
        + length_prefixed_len(from.len())
        + length_prefixed_len(to.len())
        + varint_len(sent_at.0)
        + varint_len(headers.len() as u64)
        + headers_len
        + length_prefixed_len(body.len());
    u32::try_from(len).expect("messages are short")
}

impl QueueModel {
    pub(super) fn apply_plain_command(
        &mut self,
        context: CommandContext,
        command: &Command,
        ids: IdRetention,
    ) -> Reply {
        let now = context.log_time;
        match command {
            Command::Send { messages } => self.send(context, messages, ids),
            Command::Receive { queue, max, mode } => {
                let max = match self.admit_leases(queue, *max, *mode) {
                    Ok(max) => max,
                    Err(full) => return Outcome::Full(Box::new(full)).to_reply(),
                };
                let (token, until, handouts) = self.receive(queue, max, *mode, false);
                let deliveries = handouts.iter().map(|handout| handout.delivered).collect();
                Reply::Received { token, until, deliveries }
            }
            Command::Acknowledge { queue, held } => {
                self.settle(now, queue, (held, Settlement::Acknowledge), |model, queue, held| {
                    model.remove(queue, held.position, RemovalCause::Acknowledged);
                })
            }
            Command::Nack { queue, held, delay_millis } => {
                let how = Settlement::Release { delay_millis: *delay_millis };
                self.settle(now, queue, (held, how), |model, queue, held| {
                    model.nack(queue, held.position, *delay_millis);
                })
            }
            Command::Extend { queue, held, lease_millis } => {
                let until = now.after_millis(*lease_millis);
                let how = Settlement::Extend { lease_millis: *lease_millis };
                self.settle(now, queue, (held, how), |model, queue, held| {
                    let holder = HoldState::Receiver { token: held.token, until };
                    model.set_holder(queue, held.position, holder);
                })
            }
            Command::Delete { queue: name, ids } => {
                let queue = self.numbers.get(name).copied();
                let mut delete = |id| match queue.and_then(|queue| self.find(queue, id)) {
                    Some((queue, position)) => {
                        self.remove(queue, position, RemovalCause::Deleted);
                        true
                    }
                    None => false,
                };
                Reply::Deleted(ids.iter().map(&mut delete).collect())
            }
            Command::Purge { queue } => Reply::Purged(self.purge(queue)),
            Command::Configure { queue, retention } => {
                let mut named = retention.dead_letter.iter().chain([queue]);
                if named.any(|name| !self.numbers.contains_key(name))
                    && let Err(full) = self.check_state_size_limit()
                {
                    return Outcome::Full(Box::new(full)).to_reply();
                }
                if let Some(dead_letter) = &retention.dead_letter {
                    self.find_or_create(dead_letter);
                }
                let queue = self.find_or_create(queue);
                self.queues[queue].set_retention(retention);
                self.note_settings_changed(queue);
                Reply::Configured
            }
        }
    }

    fn send(&mut self, context: CommandContext, messages: &[Message], ids: IdRetention) -> Reply {
        let plain = SendOptions::default();
        if let Err(refusal) = messages.iter().try_for_each(|it| self.check_tenant(it, false)) {
            return Outcome::Refused(refusal).to_reply();
        }
        if let Err(full) = messages
            .iter()
            .try_for_each(|it| self.admit_message(it, &plain, ids, &Credit::default()))
        {
            return Outcome::Full(Box::new(full)).to_reply();
        }
        let mut offset = context.offset + SEND_HEADER_BYTES;
        let mut send = |message| {
            offset += MESSAGE_LENGTH_BYTES;
            let len = encoded_len(message);
            let position = Position { index: context.index, offset };
            let receipt = Receipt { position, term: context.term, stamp: context.log_time };
            offset += len;
            self.send_one(message, receipt, len, &plain, ids)
        };
        match messages {
            [message] => Reply::SentOne(send(message)),
            _ => Reply::SentMany(messages.iter().map(send).collect()),
        }
    }

    pub(super) fn send_one(
        &mut self,
        message: &Message,
        receipt: Receipt,
        len: u32,
        options: &SendOptions,
        ids: IdRetention,
    ) -> Sent {
        let own = self.queue_number(&message.to).and_then(|to| self.receipt_of_id(message.id, to));
        if let Some(receipt) = own {
            self.find_or_create(&message.to);
            return Sent { receipt, duplicate: true };
        }
        if let Some(known) = self.find_duplicate_by_global_id(message) {
            return Sent { receipt: known.receipt, duplicate: true };
        }
        let queue = self.find_or_create(&message.to);
        let name = (message.id, self.are_ids_per_queue.then_some(queue));
        let delay_millis = self.delay_of_send(Some(queue), options);
        let has_window =
            |room: &QueueNumber| self.queues[*room].settings.retention.max_age_millis.is_some();
        let room = self.rooms.get(&queue).copied().filter(has_window);
        let room = room.filter(|_| delay_millis == 0);
        self.queues[queue].touch(self.now);
        let known = RememberedMessageId {
            receipt,
            queue: room.unwrap_or(queue),
            is_waiting: true,
            is_in_window: ids == IdRetention::DedupWindow,
        };
        self.ids.insert(name, known);
        if known.is_in_window {
            self.enter_window(name, receipt);
        }
        let at = room.unwrap_or(queue);
        let mut new = QueuedMessage::new(name, receipt, len, options);
        new.tenant = self.tenant_of_new(message);
        if options.track || self.tracks_all(queue) {
            let is_of_sqs = message.headers.iter().any(|it| it.0 == SQS_DEDUPLICATION_HEADER);
            let (key, task) = (options.key.as_ref(), message.task().filter(|_| !is_of_sqs));
            new.job = Some(Job::new(&message.to, key.map(|it| &*it.0), task));
        }
        self.insert(at, receipt.position, new);
        if room.is_some() {
            self.delay_for_reordering(at, &receipt, message.sent_at);
        } else if delay_millis > 0 {
            let date = self.binding_date(options);
            self.message_mut(at, receipt.position).date = date;
            let until = match date {
                Some(date) => date.after_millis(self.leaps.ahead_millis),
                None => self.now.after_millis(delay_millis),
            };
            self.set_holder(at, receipt.position, HoldState::Delay { until });
        }
        if room.is_none() {
            self.note_new_message(queue, receipt.position);
        }
        Sent { receipt, duplicate: false }
    }

    /// Delays a message in its queue's reorder buffer, so that messages with an earlier `sent_at` can still arrive.
    fn delay_for_reordering(&mut self, room: QueueNumber, receipt: &Receipt, sent_at: Hlc) {
        let window =
            self.queues[room].settings.retention.max_age_millis.expect("rooms have a window");
        let earliest = Hlc::from_millis(receipt.stamp.millis().saturating_sub(window));
        let sent_at = sent_at.after_millis(self.leaps.ahead_millis);
        let until = sent_at.max(earliest).min(receipt.stamp).after_millis(window);
        self.message_mut(room, receipt.position).attempts = 1;
        self.set_holder(room, receipt.position, HoldState::Delay { until });
    }

    /// Looks for an earlier message with the same id among those sent while ids were cluster-wide. Once ids are scoped
    /// per queue, such a message does not count if it is known to have been sent to another queue and is still there.
    pub(super) fn find_duplicate_by_global_id(
        &self,
        message: &Message,
    ) -> Option<&RememberedMessageId> {
        let known = self.ids.get(&(message.id, None))?;
        let is_elsewhere = known.is_waiting
            && Some(&known.queue) != self.numbers.get(&message.to)
            && !self.letters.contains_key(&known.receipt.position);
        (!self.are_ids_per_queue || !is_elsewhere).then_some(known)
    }

    /// The first message with this id in a queue, even if it was originally sent to another queue. Returns the
    /// queue or its reorder buffer, and the position.
    pub(super) fn find(
        &self,
        queue: QueueNumber,
        id: &MessageId,
    ) -> Option<(QueueNumber, Position)> {
        let sent_to = (0..self.queues.len()).map(Some).chain([None]);
        let known = sent_to.filter_map(|sent_to| self.ids.get(&(*id, sent_to)));
        let room = self.rooms.get(&queue);
        let here = known.filter(|known| {
            known.is_waiting && (known.queue == queue || Some(&known.queue) == room)
        });
        let it = &self.queues[queue];
        let copies = it.messages.values().filter(|it| it.origin.is_some() || it.is_restored);
        let copy = copies
            .take((it.counts.copies + it.counts.restored) as usize)
            .find(|it| it.name.0 == *id);
        let sent = here.map(|known| (known.queue, known.receipt.position));
        let all = sent.chain(copy.map(|copy| (queue, copy.receipt.position)));
        all.min_by_key(|(_, position)| self.sort_key(*position))
    }

    /// Performs a receive. Returns the lease token, the leases' expiry time and the messages. With `notes_time` the
    /// time of each first delivery is recorded, as `Operation`s do and plain commands do not.
    pub(super) fn receive(
        &mut self,
        name: &str,
        max: u32,
        mode: ReceiveMode,
        notes_time: bool,
    ) -> (LeaseToken, Hlc, Vec<DeliveryInfo>) {
        let bytes_target = self.delivery_bytes_target();
        let Some(queue) = self.numbers.get(name).copied() else { return Default::default() };
        self.queues[queue].touch_as_receiver(self.now);
        let is_full = self.is_crowded(queue) || self.check_state_size_limit().is_err();
        // With tenants, each delivery decides the next.
        let has_tenants = !self.queues[queue].tenants.counts.is_empty();
        let planned = self.queues[queue].deliverable().take(max as usize);
        let planned =
            Vec::from_iter(planned.map(|it| (!has_tenants).then_some(it.receipt.position)));
        let (mut handouts, mut bytes, mut lease) = (Vec::new(), 0, None);
        let counts_leases = !self.is_at_its_rate(queue);
        for position in planned {
            let next = self.next_within_limits(queue, position, counts_leases);
            let Some(message) = next.filter(|it| !self.has_expired(it)) else { break };
            let QueuedMessage { receipt: Receipt { position, stamp, .. }, len, attempts, .. } =
                *message;
            bytes += len as usize;
            if bytes > bytes_target && !handouts.is_empty() {
                break;
            }
            let delivered = Delivered { position, len, attempt: attempts + 1 };
            let first_delivered = message.first_delivered.unwrap_or(self.now);
            handouts.push(DeliveryInfo { delivered, stamp, first_delivered });
            let tenant = message.tenant.clone();
            self.begin_attempt(queue, position, is_full);
            if let ReceiveMode::Lease { millis } = mode {
                let (token, until) = *lease.get_or_insert_with(|| self.next_lease(millis));
                self.lease(queue, delivered, notes_time.then_some(first_delivered));
                self.set_holder(queue, position, HoldState::Receiver { token, until });
            } else if !self.end_attempt(queue, position, Some(Settlement::Acknowledge), None) {
                self.remove(queue, position, RemovalCause::Acknowledged);
            }
            if has_tenants {
                self.end_turn(queue, tenant.as_deref());
            }
            self.charge_queue(queue);
        }
        let returned = &mut self.queues[queue].returned;
        *returned = returned.saturating_sub(handouts.len() as u64);
        let (token, until) = lease.unwrap_or_default();
        (token, until, handouts)
    }

    fn next_lease(&mut self, millis: u64) -> (LeaseToken, Hlc) {
        let floor = if self.has_safe_defaults() { self.now.millis() } else { 0 };
        self.token_last = LeaseToken(floor.max(self.token_last.0 + 1));
        (self.token_last, self.now.after_millis(millis))
    }

    /// Counts a delivery under a lease.
    fn lease(&mut self, queue: QueueNumber, delivered: Delivered, first_delivered: Option<Hlc>) {
        let level_supports_idempotent_calls = self.level_supports_idempotent_calls();
        let message = self.message_mut(queue, delivered.position);
        (message.previous, message.is_seen) =
            (message.lapsed.filter(|_| level_supports_idempotent_calls), false);
        (message.attempts, message.is_excused) = (delivered.attempt, false);
        message.first_delivered = first_delivered.or(message.first_delivered);
    }

    /// Empties a queue and its reorder buffer, and forgets its deduplication keys. Returns the number of messages.
    pub(super) fn purge(&mut self, name: &str) -> u64 {
        self.dropped.purge(name, self.index);
        self.purge_live(name)
    }

    /// Like [`purge`](Self::purge), but leaves the dropped messages.
    pub(super) fn purge_live(&mut self, name: &str) -> u64 {
        let Some(queue) = self.numbers.get(name).copied() else { return 0 };
        self.queues[queue].keys.clear();
        self.queues[queue].key_scope = 0;
        let both = self.rooms.get(&queue).copied().into_iter().chain([queue]);
        both.map(|queue| self.remove_all(queue)).sum()
    }

    fn settle(
        &mut self,
        now: Hlc,
        queue: &str,
        (held, how): (&[LeaseRef], Settlement),
        mut then: impl FnMut(&mut Self, QueueNumber, &LeaseRef),
    ) -> Reply {
        let queue = self.numbers.get(queue).copied();
        let settle = |held: &LeaseRef| {
            let Some(queue) = queue else { return false };
            let is_held = match self.message(queue, held.position).map(|message| message.holder) {
                Some(HoldState::Receiver { token, until }) => token == held.token && until > now,
                Some(HoldState::Nobody | HoldState::Delay { .. }) | None => false,
            };
            let is_held = is_held
                && !(matches!(how, Settlement::Extend { .. })
                    && self.is_cancelling(queue, held.position));
            if is_held {
                self.record_settlement_as_use(queue);
                if !self.end_attempt(queue, held.position, Some(how), None) {
                    then(self, queue, held);
                }
            }
            is_held
        };
        Reply::Settled(held.iter().map(settle).collect())
    }
}
