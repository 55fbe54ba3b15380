//! Sends: a message is stored unless it is a duplicate by id or deduplication key. Next: `lookup` for the rule on ids.

use crate::protocol::message::{Receipt, Sent};
use crate::protocol::operation::SendOptions;
use crate::protocol::outcome::{Accepted, Refusal};
use crate::protocol::request::{MessageWithOptions, SendMessages};
use crate::protocol::response::{RefusalCause, Response};
use crate::protocol::views::{PackedMessages, SentMessageView};
use crate::state::State;
use crate::state::send_keys::KeyClock;
use crate::store::extension::Urgency;
use crate::store::holds::until_date;
use crate::store::key::MessageIdMask;
use crate::store::message::{QueueId, Slot};
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::ids::{MessageId, Position};
use engine::limits::PREFETCH_MAX;
use engine::state_machine::CommandContext;
use hashbrown::hash_table::Entry;

impl State {
    /// Stores all messages or none. `name` is the target queue if the messages have options; otherwise each message
    /// names its own.
    #[inline(always)]
    pub(super) fn send(
        &mut self,
        context: CommandContext,
        name: &str,
        messages: &SendMessages<'_>,
        is_transient: bool,
    ) -> Result<Response, RefusalCause> {
        let has_group = messages.has_option(|options| options.group.is_some());
        self.check_grouping(name, has_group, messages.has_option(|options| options.priority > 0))?;
        self.check_deliverable(
            Some(name),
            messages.has_option(|it| self.expires_unseen(name, it)),
        )?;
        if messages.may_have_headers() {
            messages.iter().try_for_each(|(sent, _)| self.check_tenant_of_new(&sent, false))?;
        }
        self.admit_send(messages, is_transient)?;
        Ok(match messages {
            // Fast path: a send of one message is parsed only once.
            SendMessages::Plain(all) if all.count == 1 => {
                let sent = all.first().expect("there is one");
                Response::SentOne(Accepted {
                    id: sent.id(),
                    sent: self.store_unless_duplicate(context, sent, None, is_transient),
                })
            }
            SendMessages::Plain(all) => {
                Response::Sent(self.store_without_options(context, all, is_transient))
            }
            SendMessages::WithOptions(all) => {
                Response::Sent(self.store_with_options(context, name, all))
            }
        })
    }

    /// Groups need a grouped queue, and priorities any other.
    #[inline(always)]
    pub(super) fn check_grouping(
        &self,
        name: &str,
        has_group: bool,
        has_priority: bool,
    ) -> Result<(), Refusal> {
        if has_group && !self.is_grouped(name) {
            return Err(Refusal::NotGrouped);
        }
        if has_priority && self.is_grouped(name) { Err(Refusal::PriorityInGroups) } else { Ok(()) }
    }

    pub(super) fn is_grouped(&self, name: &str) -> bool {
        self.queues.find(name).is_some_and(|queue| self.queues[queue].groups.is_some())
    }

    /// Whether a send's time to live ends within its delay, which may be that of its queue.
    pub(super) fn expires_unseen(&self, name: &str, options: &SendOptions) -> bool {
        let delay_millis = || match self.queues.find(name) {
            Some(queue) => self.delay_of_send(queue, Some(options)),
            None => options.delay_millis,
        };
        options.ttl_millis.is_some_and(|ttl| ttl <= delay_millis())
    }

    /// Refuses a message that nobody could ever get, not even from a queue for expired messages.
    #[inline(always)]
    pub(super) fn check_deliverable(
        &self,
        queue: Option<&str>,
        expires_before_due: bool,
    ) -> Result<(), Refusal> {
        let expired_to = || self.queues[self.queues.find(queue?)?].meta.expired_to();
        match expires_before_due
            && !self.legacy.accepts_undeliverable_sends()
            && expired_to().is_none()
        {
            true => Err(Refusal::ExpiresBeforeDue),
            false => Ok(()),
        }
    }

    fn store_without_options(
        &mut self,
        context: CommandContext,
        all: &PackedMessages<'_>,
        is_transient: bool,
    ) -> Vec<Accepted> {
        let mut accepted = Vec::with_capacity(all.count);
        let mut upcoming = all.iter().map(|sent| (sent.id(), sent.to));
        for sent in all.iter() {
            if accepted.len() % PREFETCH_MAX == 0 {
                self.prefetch_sends(&mut upcoming);
            }
            accepted.push(Accepted {
                id: sent.id(),
                sent: self.store_unless_duplicate(context, sent, None, is_transient),
            });
        }
        accepted
    }

    fn store_with_options(
        &mut self,
        context: CommandContext,
        name: &str,
        all: &[MessageWithOptions<'_>],
    ) -> Vec<Accepted> {
        let queue = self.find_or_create_send_queue(name.as_bytes());
        let mut accepted = Vec::with_capacity(all.len());
        for some in all.chunks(PREFETCH_MAX) {
            self.prefetch_sends(some.iter().map(|sending| (sending.sent.id(), sending.sent.to)));
            accepted.extend(some.iter().map(|it| self.send_with_options(context, queue, it)));
        }
        accepted
    }

    pub(super) fn send_with_options(
        &mut self,
        context: CommandContext,
        queue: QueueId,
        sending: &MessageWithOptions<'_>,
    ) -> Accepted {
        let accepted = self.store_unless_key_is_known(queue, sending, |state| {
            state.store_unless_duplicate(context, sending.sent, Some(&sending.options), false)
        });
        if let Some(key) = sending.key()
            && !accepted.sent.duplicate
            && (sending.options.track || self.queues[queue].meta.tracks_all())
        {
            self.add_key_to_job(queue, (accepted.id, accepted.sent.receipt.position), key);
        }
        accepted
    }

    /// Calls `store` unless the message's deduplication key is in use in this queue or topic.
    pub(super) fn store_unless_key_is_known(
        &mut self,
        queue: QueueId,
        sending @ MessageWithOptions { sent, options, .. }: &MessageWithOptions<'_>,
        store: impl FnOnce(&mut Self) -> Sent,
    ) -> Accepted {
        let send_key = sending.key().map(|key| self.effective_key(queue, key));
        let key = send_key.map(|key| self.send_keys.scoped_key(&mut self.queues, queue, key));
        let key = key.zip(options.key.as_ref());
        let known = send_key.and_then(|key| {
            self.send_keys.find_duplicated(&self.queues, queue, key, self.key_clock())
        });
        if let Some((id, receipt)) = known {
            return Accepted { id, sent: Sent { receipt, duplicate: true } };
        }
        let (id, sent) = (sent.id(), store(self));
        if let Some(key) = key.filter(|_| !sent.duplicate) {
            let clock = KeyClock::new(self.now, &self.timeline, &self.dedup);
            self.send_keys.record_key(
                &mut self.queues,
                queue,
                key,
                (id, sent.receipt),
                (self.legacy, clock),
            );
        }
        Accepted { id, sent }
    }

    /// Stores a message unless it is a duplicate by id.
    pub(crate) fn store_unless_duplicate(
        &mut self,
        context: CommandContext,
        sent: SentMessageView<'_>,
        options: Option<&SendOptions>,
        is_transient: bool,
    ) -> Sent {
        self.messages.work.add_allowance(1);
        if !self.is_cleanup_done() {
            self.free_purged_before_send(&sent);
        }
        if let Some(known) = self.find_global_id_duplicate(&sent) {
            return Sent { receipt: self.messages.receipt(known), duplicate: true };
        }
        // Before ids are scoped per queue, a duplicate send must not create its target queue.
        let queue =
            self.queues.id_scope().is_per_queue().then(|| self.find_or_create_send_queue(sent.to));
        let mask = queue.map_or(MessageIdMask::IDENTITY, |queue| self.queues[queue].mask);
        let (key, in_sequence) = (mask.key_for_id(sent.id()), self.sequence_key(mask, sent.id()));
        if let Some(receipt) = in_sequence.and_then(|it| self.id_ranges.find(it)) {
            return Sent { receipt, duplicate: true };
        }
        let vacant = match self.dedup.entry(&self.messages, &self.dropped, key) {
            Entry::Vacant(vacant) => vacant,
            Entry::Occupied(known) => {
                return Sent { receipt: self.messages.receipt(*known.get()), duplicate: true };
            }
        };
        let fits = "a payload is far shorter than 4 GiB";
        let offset = context.offset.checked_add(sent.offset).expect(fits);
        let slot = self.messages.insert(context, offset, sent.len, key);
        vacant.insert(slot);
        let queue = queue.unwrap_or_else(|| self.find_or_create_send_queue(sent.to));
        self.message_count += 1;
        let CommandContext { term, index, log_time: stamp, offset: _ } = context;
        let receipt = Receipt { position: Position { index, offset }, term, stamp };
        self.enqueue(queue, slot, &sent, options);
        if is_transient || in_sequence.is_some_and(|it| self.id_ranges.try_add(it, receipt)) {
            let message = &mut self.messages[slot];
            message.set_in_dedup_window(false);
            self.queues[message.queue].unremembered += 1;
        } else {
            self.dedup.add_to_window(slot);
        }
        Sent { receipt, duplicate: false }
    }

    /// Puts a message that was just stored into its queue, or that queue's reorder buffer.
    #[inline(always)]
    fn enqueue(
        &mut self,
        queue: QueueId,
        slot: Slot,
        sent: &SentMessageView<'_>,
        options: Option<&SendOptions>,
    ) {
        self.queues.touch(queue, self.now);
        self.queues.mark_changed(queue);
        if let Some(name) = options.and_then(|options| options.group.as_deref()) {
            let group = self.queues.id_scope().hash_group(name);
            self.messages.change_extras(slot, |extras| extras.group = group);
        }
        if let Some(SendOptions { priority, ttl_millis, .. }) = options {
            self.messages.set_urgency(slot, Urgency::new(*priority, *ttl_millis, self.now));
        }
        if let Some(tenant) = self.tenant_of_new(sent) {
            self.messages.set_tenant(slot, tenant.into());
        }
        if options.is_some_and(|it| it.track) || self.queues[queue].meta.tracks_all() {
            self.track(slot, queue, sent.id());
        }
        if let delay_millis @ 1.. = self.delay_of_send(queue, options) {
            self.append_delayed(queue, slot, sent.len, self.delay_end(delay_millis, options));
        } else if let Some(buffer) = self.active_reorder_buffer(queue) {
            return self.append_to_buffer(buffer, slot, sent);
        } else {
            self.append(queue, slot, sent.len);
        }
        self.note_new_message(queue, slot);
    }

    /// A message's own delay or date, or else the delay of its queue.
    #[inline(always)]
    pub(super) fn delay_of_send(&self, queue: QueueId, options: Option<&SendOptions>) -> u64 {
        let own = options.filter(|it| it.delay_millis > 0 || it.deliver_at_millis.is_some());
        match (own, &self.queues[queue].meta.settings) {
            (Some(own), _) => own.delay_millis,
            (None, Some(settings)) if !self.legacy.queues_have_no_delay() => {
                settings.send_delay_millis()
            }
            (None, _) => 0,
        }
    }

    /// The end of a new message's delay. If its date has given that delay, it remains a date.
    pub(super) fn delay_end(&self, delay_millis: u64, options: Option<&SendOptions>) -> Hlc {
        let utc_millis = self.timeline.utc(self.now).millis() + delay_millis;
        let date = options.and_then(|it| it.deliver_at_millis);
        match !self.legacy.dates_move_with_log_time() && date == Some(utc_millis) {
            true => until_date(utc_millis),
            false => self.now.after_millis(delay_millis),
        }
    }

    /// Finds or creates the queue of a send; `name` is UTF-8.
    #[inline]
    fn find_or_create_send_queue(&mut self, name: &[u8]) -> QueueId {
        // Consecutive sends usually go to the same queue.
        self.queues.find_cached_queue(name).unwrap_or_else(|| {
            let queue =
                self.find_or_create(core::str::from_utf8(name).expect("parsing checked UTF-8"));
            self.queues.cache_last_send_queue(queue);
            queue
        })
    }

    /// Prefetches the dedup buckets of up to [`PREFETCH_MAX`] upcoming sends, each an id and a queue's name. Every
    /// bucket is a random access into a table of many megabytes.
    pub(crate) fn prefetch_sends<'a>(&self, sends: impl Iterator<Item = (MessageId, &'a [u8])>) {
        let (mut hashes, mut count) = ([0; PREFETCH_MAX], 0);
        let (mut name, mut mask) = (&[][..], MessageIdMask::IDENTITY);
        for (id, to) in sends.take(PREFETCH_MAX) {
            if to != name {
                let queue = core::str::from_utf8(to)
                    .ok()
                    .and_then(|name| self.queues.find_including_deleted(name));
                (name, mask) =
                    (to, queue.map_or(MessageIdMask::IDENTITY, |queue| self.queues[queue].mask));
            }
            hashes[count] = mask.key_for_id(id).hash();
            count += 1;
        }
        self.dedup.prefetch(&self.messages, &hashes[..count]);
    }
}
