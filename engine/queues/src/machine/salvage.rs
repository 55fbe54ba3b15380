//! The queues during a salvage: commands that follow lost log entries, and messages whose bodies are lost.
//!
//! After a lost entry a receive would get other messages than it did, and lease tokens no longer match. So receives are
//! skipped, and acknowledgements remove messages by position. Queues then hold messages that had left them, and may have
//! outdated settings, so no rule refuses or removes anything for their contents. No running node uses this.
//! Next: docs/guide/salvage.md.

use super::Queues;
use crate::protocol;
use crate::protocol::accounting::RemovalCause;
use crate::protocol::job::RESULT_HEADER;
use crate::protocol::message::{LeaseRef, ReceiveMode};
use crate::protocol::operation::{Precondition, Settlement};
use crate::protocol::outcome::{Outcome, Refusal};
use crate::protocol::request::{
    LeaseSettlements, MessageWithOptions, Request, RequestKind, SendMessages,
};
use crate::protocol::response::RefusalCause;
use crate::protocol::settings::QueueSettings;
use crate::protocol::transaction::TransactionView;
use crate::protocol::views::{MessageView, SentMessageView, headers_of};
use crate::state::queue::Queue;
use crate::store::key::MessageIdMask;
use crate::store::message::Slot;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use engine::agreement::{LEVEL_DROPPED_MESSAGES, LEVEL_OPERATIONS};
use engine::ids::{LogIndex, MessageId, Position};
use engine::limits::{BODY_BYTES_MAX, Limits};
use engine::record::Record;
use engine::state_machine::unstable::Incremental;
use engine::state_machine::{BodyChanges, CommandContext, StateMachine};

/// Further lost messages are only counted.
const LISTED_MESSAGES_MAX: usize = 100_000;

/// A message that a salvage cannot save.
#[doc(hidden)]
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LostMessage {
    pub id: MessageId,
    /// Its queue or topic.
    pub to: String,
    /// The entry with its body.
    pub entry: LogIndex,
    pub reason: String,
}

/// What a salvage knows of its effect on messages.
#[doc(hidden)]
#[derive(Default, Debug)]
#[non_exhaustive]
pub struct QueueLosses {
    /// The first of the lost messages that can be named.
    pub messages: Vec<LostMessage>,
    pub message_count: u64,
    /// How many of them have no readable body.
    pub missing_bodies: u64,
    /// Receives without a lease, whose messages are delivered again.
    pub skipped_takes: u64,
    /// The queues that were not purged or deleted, because their messages may have moved to another queue before.
    pub skipped_removals: BTreeSet<String>,
    /// Messages that were dropped after a lost entry, such as copies for a queue whose creation is lost.
    pub dropped: u64,
}

/// Where the body of a queued message is stored.
pub(crate) struct StoredBody(Position, Slot);

impl StoredBody {
    pub(crate) fn entry(&self) -> LogIndex {
        self.0.index
    }
}

pub(crate) struct SalvagedQueues {
    pub(crate) machine: Queues,
    /// For each position that an acknowledgement may name: the message, and its position here. Copies made after the
    /// first hole are left out, since their positions depend on subscriptions that may be lost.
    acknowledgeable: BTreeMap<Position, (Slot, Position)>,
    dropped_before_hole: Option<u64>,
    listed: BTreeMap<(MessageId, String), (LogIndex, String)>,
    losses: QueueLosses,
}

impl SalvagedQueues {
    pub(crate) fn new(limits: &Limits) -> Self {
        let (acknowledgeable, listed, losses) = Default::default();
        Self {
            machine: Queues::new(limits),
            acknowledgeable,
            dropped_before_hole: None,
            listed,
            losses,
        }
    }

    pub(crate) fn note_hole(&mut self) {
        if self.dropped_before_hole.is_none() {
            self.dropped_before_hole = Some(self.dropped());
            self.machine.state.is_made_up = true;
            let positions =
                self.slots().map(|slot| (slot, self.machine.state.messages.position(slot)));
            self.acknowledgeable = positions.map(|it| (it.1, it)).collect();
        }
    }

    pub(crate) fn apply_after_hole(&mut self, context: CommandContext, command: &[u8]) {
        let request =
            protocol::decode(command, BODY_BYTES_MAX).filter(|it| it.check(BODY_BYTES_MAX).is_ok());
        let Some(request) = request else {
            return match TransactionView::decode(command)
                .filter(|it| it.check(BODY_BYTES_MAX).is_ok())
            {
                Some(transaction) => self.transact(context, command, transaction),
                None => drop(self.machine.apply(context, command)),
            };
        };
        let name = request.queue;
        match &request.verb {
            RequestKind::Send { .. } => return self.send(context, command, request),
            RequestKind::Receive { mode, .. } | RequestKind::ReceiveAs { mode, .. } => {
                self.losses.skipped_takes += u64::from(*mode == ReceiveMode::Take)
            }
            RequestKind::Settle { leases: LeaseSettlements::Alike(all, how), .. } => {
                all.iter().for_each(|lease| self.settle(name, lease, *how));
            }
            RequestKind::Settle { leases: LeaseSettlements::Each(all), .. } => {
                all.iter().for_each(|(lease, how)| self.settle(name, *lease, *how));
            }
            RequestKind::Fail { .. } | RequestKind::Note(..) => {}
            RequestKind::Purge | RequestKind::Delete if self.may_hold_moved_messages(name) => {
                let state = &mut self.machine.state;
                let queue = state.queues.find(name).expect("it has messages");
                state.send_keys.invalidate_queue_keys(&mut state.queues, queue);
                self.losses.skipped_removals.insert(name.into());
            }
            _ => return drop(self.machine.apply(context, command)),
        }
        let state = &mut self.machine.state;
        state
            .queues
            .find(name)
            .into_iter()
            .for_each(|it| state.queues.touch_by_receiver(it, context.log_time));
        state.finish_request();
    }

    /// Saves a message whose body compaction has copied out of a lost entry. A result is lost with its acknowledgement.
    pub(crate) fn adopt_body(&mut self, from: Position, to: CommandContext, body: &[u8]) {
        let is_result = headers_of(body).any(|it| it.0 == RESULT_HEADER.as_bytes());
        let message = MessageView::parse(body).ok().filter(|_| !is_result);
        let Some(sent) = message.and_then(|it| SentMessageView::new(body, 0..body.len(), &it))
        else {
            return;
        };
        let (state, here) =
            (&mut self.machine.state, Position { index: to.index, offset: to.offset });
        state.store_unless_duplicate(to, sent, None, false);
        self.acknowledgeable.extend(state.find_body(here, body).map(|slot| (from, (slot, here))));
        state.finish_request();
    }

    /// Does what an engine does between entries.
    pub(crate) fn end_entry(&mut self) {
        while !self.machine.is_tidy() {
            self.machine.tidy();
        }
        self.machine.take_work();
        self.machine.take_body_changes(&mut BodyChanges::default());
        self.machine.take_woken(&mut Vec::new());
    }

    /// The bodies of all messages, in log order.
    pub(crate) fn bodies(&self) -> Vec<StoredBody> {
        let messages = &self.machine.state.messages;
        let body = |slot| {
            StoredBody(messages.moved_to(slot).unwrap_or_else(|| messages.position(slot)), slot)
        };
        let mut bodies = Vec::from_iter(self.slots().map(body));
        bodies.sort_unstable_by_key(|it| it.0);
        bodies
    }

    /// Whether `record` has these bodies. One that a later leader replaced has the same index.
    pub(crate) fn are_in(&self, bodies: &[StoredBody], record: &Record) -> bool {
        bodies.iter().all(|&StoredBody(position, slot)| {
            let body = record.payload_slice(position.offset, self.machine.state.messages[slot].len);
            body.is_some_and(|body| {
                MessageView::parse(&body).is_ok_and(|it| it.id == self.id(slot))
            })
        })
    }

    pub(crate) fn remove_lost(&mut self, bodies: &[StoredBody]) {
        for &StoredBody(position, slot) in bodies {
            let name = self.queue_name(slot).to_string();
            self.list(
                self.id(slot),
                &name,
                position.index,
                "its body is corrupt or missing".into(),
            );
            self.losses.missing_bodies += 1;
            self.machine.state.remove(slot, RemovalCause::Deleted);
        }
    }

    /// Returns the number of saved messages, and the losses.
    pub(crate) fn finish(&mut self) -> (u64, QueueLosses) {
        let state = &mut self.machine.state;
        if state.is_made_up && state.legacy.has_level(LEVEL_DROPPED_MESSAGES) {
            // Otherwise the new cluster would evict the excess at once.
            state.queues.iter_mut().filter(|it| !it.is_topic()).for_each(Queue::tolerate_all);
        }
        state.finish_step();
        self.end_entry();
        let mut losses = core::mem::take(&mut self.losses);
        losses.dropped = self.dropped_before_hole.map_or(0, |before| self.dropped() - before);
        let listed = core::mem::take(&mut self.listed).into_iter();
        losses.messages.extend(listed.map(|((id, to), (entry, reason))| LostMessage {
            id,
            to,
            entry,
            reason,
        }));
        losses.messages.sort_by_key(|it| it.entry);
        (self.machine.message_count(), losses)
    }

    fn send(&mut self, context: CommandContext, command: &[u8], mut request: Request<'_>) {
        request.terms.iter_mut().for_each(|it| it.precondition = Precondition::None);
        if let RequestKind::Send { messages: SendMessages::WithOptions(all), .. } =
            &mut request.verb
            && !all.iter_mut().all(|it| self.prepare(context, it, true))
        {
            return;
        }
        let refusal = self.machine.state.execute(context, &request).err().map(describe);
        if let RequestKind::Send { messages, .. } = &request.verb {
            messages
                .iter()
                .for_each(|(sent, _)| self.note_sent(context, command, sent, refusal.as_deref()));
        }
        self.machine.state.finish_request();
    }

    fn transact(
        &mut self,
        context: CommandContext,
        command: &[u8],
        mut transaction: TransactionView<'_>,
    ) {
        let settlements = core::mem::take(&mut transaction.settle);
        for put in &mut transaction.put {
            put.precondition = Precondition::None;
            if !self.prepare(context, &mut put.sending, put.publish.is_none()) {
                return;
            }
        }
        let result = match self.machine.state.transact(context, &transaction) {
            Ok(Outcome::Committed(published)) => Ok(published),
            Ok(Outcome::PutRefused { refusal, .. }) => Err(describe(refusal.into())),
            Ok(other) => unreachable!("a transaction that cannot pause gave {other:?}"),
            Err(RefusalCause::ByQueue(Refusal::Repeated { .. })) => return,
            Err(cause) => Err(describe(cause)),
        };
        for (at, put) in transaction.put.iter().enumerate() {
            let refusal = match &result {
                Ok(all) if all[at].accepted.sent.duplicate => continue,
                Ok(all) => (all[at].copies == 0).then_some("no subscription matches it"),
                Err(refusal) => Some(refusal.as_str()),
            };
            self.note_sent(context, command, put.sending.sent, refusal);
        }
        // The input stays unless all its output is stored.
        if result.is_ok_and(|all| all.iter().all(|it| it.copies > 0)) {
            settlements.into_iter().for_each(|(queue, lease, how)| self.settle(queue, lease, how));
        }
        self.machine.state.finish_request();
    }

    /// Whether the queue has messages that the old cluster may have moved on, as dead letters or expired ones.
    fn may_hold_moved_messages(&self, name: &str) -> bool {
        let queues = &self.machine.state.queues;
        queues.find(name).map(|it| &queues[it]).is_some_and(|queue| {
            queue.len() > 0 && (queue.dead_letter.is_some() || queue.meta.expired_to().is_some())
        })
    }

    /// Makes up for a lost creation or change of a grouped queue. Returns false if the message is refused in any state.
    fn prepare(
        &mut self,
        context: CommandContext,
        sending: &mut MessageWithOptions<'_>,
        is_to_queue: bool,
    ) -> bool {
        let (state, queue) = (&mut self.machine.state, sending.sent.queue_name());
        if is_to_queue && sending.options.group.is_some() && state.queues.find(queue).is_none() {
            let verb = RequestKind::Create(
                QueueSettings { grouped: true, ..QueueSettings::default() }.into(),
            );
            // If this is refused, so is the message, which is then listed.
            let _ = state
                .execute(context, &Request { level: LEVEL_OPERATIONS, queue, terms: None, verb });
        }
        match state.queues.find(queue).filter(|_| is_to_queue) {
            Some(id) if state.queues[id].groups.is_some() => sending.options.priority = 0,
            Some(_) => sending.options.group = None,
            None => {}
        }
        sending.resolve_date(state.timeline.utc(state.now)).is_ok()
    }

    fn note_sent(
        &mut self,
        context: CommandContext,
        command: &[u8],
        sent: SentMessageView<'_>,
        refusal: Option<&str>,
    ) {
        if let Some(reason) = refusal {
            return self.list(sent.id(), sent.queue_name(), context.index, reason.into());
        }
        // An earlier attempt may have been refused.
        let earlier = self.listed.remove(&(sent.id(), sent.queue_name().into()));
        self.losses.message_count -= u64::from(earlier.is_some());
        let position = Position { index: context.index, offset: context.offset + sent.offset };
        let slot = self.machine.state.find_body(position, &command[sent.span()]);
        self.acknowledgeable.extend(slot.map(|slot| (position, (slot, position))));
    }

    fn settle(&mut self, queue: &str, lease: LeaseRef, how: Settlement) {
        let state = &mut self.machine.state;
        if matches!(how, Settlement::Acknowledge | Settlement::Remove)
            && let Some(&(slot, position)) = self.acknowledgeable.get(&lease.position)
            && state
                .queued_message(slot)
                .is_some_and(|it| Some(it.queue) == state.queues.find(queue))
            && state.messages.position(slot) == position
        {
            self.acknowledgeable.remove(&lease.position);
            state.remove(slot, RemovalCause::Acknowledged);
        }
    }

    fn list(&mut self, id: MessageId, to: &str, entry: LogIndex, reason: String) {
        let is_new = self.listed.len() >= LISTED_MESSAGES_MAX
            || self.listed.insert((id, to.into()), (entry, reason)).is_none();
        self.losses.message_count += u64::from(is_new);
    }

    fn slots(&self) -> impl Iterator<Item = Slot> {
        let state = &self.machine.state;
        state.queues.iter().flat_map(|(_, queue)| queue.messages_after(&state.messages, None))
    }

    fn id(&self, slot: Slot) -> MessageId {
        let (messages, queues) = (&self.machine.state.messages, &self.machine.state.queues);
        if messages[slot].is_dead_letter() {
            return self.machine.state.id_of_dead_letter(slot);
        }
        let is_plain = queues.id_scope().predates_per_queue_ids(messages.position(slot).index);
        let mask = (!is_plain).then(|| queues.id_scope().mask_for_queue(self.queue_name(slot)));
        mask.unwrap_or(MessageIdMask::IDENTITY).id(messages.key(slot))
    }

    /// The name of a message's queue, also while it is in that queue's reorder buffer.
    fn queue_name(&self, slot: Slot) -> &str {
        let state = &self.machine.state;
        let name = &state.queues[state.messages[slot].queue].name;
        protocol::reorder::queue_of_buffer(name).unwrap_or(name)
    }

    fn dropped(&self) -> u64 {
        self.machine.loss_totals().map(|(_, count)| count).sum()
    }
}

fn describe(cause: RefusalCause) -> String {
    let cause = match cause {
        RefusalCause::ByQueue(refusal) => refusal.to_string(),
        RefusalCause::Full(full) => full.to_string(),
    };
    format!("refused, perhaps also by the old cluster: {cause}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Message;
    use engine::hlc::Hlc;
    use engine::ids::Term;

    #[test]
    fn a_relocated_result_does_not_become_a_message() {
        for (header, count) in [("kind", 1), (RESULT_HEADER, 0)] {
            let message = Message {
                id: MessageId([1; 16]),
                from: String::new(),
                to: "q".into(),
                sent_at: Hlc::ZERO,
                headers: alloc::vec![(header.into(), String::new())],
                body: Vec::new(),
            };
            let to = CommandContext {
                term: Term(1),
                index: LogIndex(9),
                log_time: Hlc::ZERO,
                offset: 0,
            };
            let mut salvaged = SalvagedQueues::new(&Limits::default());
            salvaged.machine.advance(to.index, to.log_time);
            salvaged.adopt_body(Position::default(), to, &message.encode());
            assert_eq!(salvaged.bodies().len(), count);
        }
    }
}
