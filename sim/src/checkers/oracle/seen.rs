//! The sends, deliveries and settlements (such as acknowledgements) that clients observed, in one form for both plain
//! commands and queue operations.
//!
//! Owns no rule, and reads only a history. A request without a reply may take effect at any later time; one that was
//! refused is left out. Next: `group_order`, `one_holder`, `send_keys` and `withheld`, the rules that check these
//! observations.

use super::returns::InFlightOperations;
use super::{Rule, Violation};
use crate::history::request::Request;
use crate::history::{self, History, OperationId};
use crate::support::fixed_hash::DeterministicHash;
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, MessageId, Position};
use queues::{
    Accepted, Action, Command, Delivered, LeaseRef, Message, Operation, Outcome, ReceiveMode,
    Reply, SendOptions, Settled, Settlement, TopicAction, TopicOperation, Transaction,
};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// The time interval in which a request may have taken effect.
#[derive(Clone, Copy, Debug)]
pub(super) struct EffectInterval {
    pub(super) id: OperationId,
    pub(super) invoked_us: u64,
    /// When the reply arrived; `u64::MAX` if none did.
    pub(super) replied_us: u64,
    /// A lower bound on the log time at which the request takes effect: the latest timestamp in any reply that arrived
    /// before the request was invoked.
    pub(super) floor: Hlc,
}

impl EffectInterval {
    pub(super) fn precedes(self, other: Self) -> bool {
        self.replied_us < other.invoked_us
    }

    pub(super) fn is_answered(self) -> bool {
        self.replied_us != u64::MAX
    }
}

/// One message of a send.
pub(super) struct SentMessage {
    pub(super) span: EffectInterval,
    pub(super) queue: String,
    pub(super) id: MessageId,
    pub(super) options: SendOptions,
    pub(super) accepted: Option<Accepted>,
}

/// The delivery of one message, as reported in the reply to a receive.
pub(super) struct Delivery {
    pub(super) span: EffectInterval,
    pub(super) queue: String,
    pub(super) held: LeaseRef,
    pub(super) attempt: u32,
    /// The log time of this delivery. For a take (a receive that deletes) it may be that of an earlier delivery, or
    /// unknown.
    pub(super) at: Option<Hlc>,
    pub(super) until: Hlc,
}

/// The sends, deliveries, settlements and queue changes extracted from a history, each in order of invocation.
#[derive(Default)]
pub(super) struct ClientObservations {
    /// The history without bodies, and with each operation replaced by the most similar command, for the rules that
    /// check commands.
    pub(super) plain: History,
    pub(super) sendings: Vec<SentMessage>,
    /// The index in `sendings` of each message that is known to be stored.
    stored: BTreeMap<Position, usize>,
    pub(super) deliveries: Vec<Delivery>,
    /// When an operator last ended a hold and kept its messages, if the log is known.
    pub(super) kept_at: Option<Hlc>,
    settlements:
        HashMap<(Position, LeaseToken), Vec<(EffectInterval, Settlement)>, DeterministicHash>,
    /// The requests that affect a whole queue, such as changes of settings, deletions and purges.
    pub(super) changes: Vec<(EffectInterval, Operation)>,
    /// The messages that may have been given to several receivers at once (see [`multi_receiver_positions`]). Their
    /// deliveries and settlements are left out.
    shared: BTreeSet<Position>,
}

impl ClientObservations {
    /// Extracts the clients' observations from a history; `None` if it has only plain commands and no queue operation.
    pub(super) fn from_history(history: &History) -> Option<Self> {
        let mut requests = history.operations.iter().map(|it| it.action.request());
        requests.find(|it| !it.is_read() && !matches!(it, Request::Command(_)))?;
        let (mut seen, mut returns, mut floor) =
            (Self::default(), InFlightOperations::default(), Hlc::ZERO);
        seen.shared = history.operations.iter().flat_map(multi_receiver_positions).collect();
        for (id, request) in history.operations.iter().enumerate() {
            floor = returns.drain_returned_before(request).fold(floor, Hlc::max);
            let reply = request.reply().map(|(_, reply)| reply);
            let replied_us = reply.map_or(u64::MAX, |_| request.returned_us);
            let span = EffectInterval { id, invoked_us: request.invoked_us, replied_us, floor };
            let (mut plain, delivered) = (request.clone(), seen.deliveries.len());
            let similar = match request.action.request() {
                Request::Operation(it) => seen.note_operation(span, it.clone(), reply),
                Request::Transaction(it) => seen.note_transaction(span, it.clone(), reply),
                Request::Topic(it) => {
                    seen.note_topic_operation(span, it.clone(), reply);
                    None
                }
                _ => {
                    seen.note_command(span, request);
                    None
                }
            };
            if let Some((command, told)) = similar
                && let history::Outcome::Replied { reply, .. } = &mut plain.outcome
            {
                (plain.action, *reply) = (history::Action::Command(command.into()), told);
            }
            if let history::Outcome::Replied { reply, .. } = &mut plain.outcome {
                seen.omit_multi_receiver_messages(&plain.action, reply);
            }
            let stamps = plain.sent().iter().map(|sent| Some(sent.receipt.stamp));
            let shown = stamps.chain(seen.deliveries[delivered..].iter().map(|it| it.at)).max();
            returns.expect(request, shown.flatten().unwrap_or(Hlc::ZERO));
            if let history::Action::Command(write) = &mut plain.action {
                write.change_messages(|message| message.body = Vec::new());
            }
            seen.plain.operations.push(plain);
        }
        Some(seen)
    }

    fn omit_multi_receiver_messages(&self, action: &history::Action, reply: &mut Reply) {
        match (action.compact(), reply) {
            (_, Reply::Received { token, deliveries, .. }) => {
                let count = deliveries.len();
                deliveries.retain(|it| !self.shared.contains(&it.position));
                if deliveries.is_empty() && count > 0 {
                    *token = LeaseToken::ZERO;
                }
            }
            (
                Some(
                    Command::Acknowledge { held, .. }
                    | Command::Nack { held, .. }
                    | Command::Extend { held, .. },
                ),
                Reply::Settled(each),
            ) => {
                for (held, is_done) in held.iter().zip(each) {
                    *is_done &= !self.shared.contains(&held.position);
                }
            }
            _ => {}
        }
    }

    /// The send that stored a message, if it was answered.
    pub(super) fn sent_message_at(&self, position: Position) -> Option<&SentMessage> {
        Some(&self.sendings[*self.stored.get(&position)?])
    }

    /// Whether a message may have expired during a hold, and so have been hidden while later ones were delivered.
    pub(super) fn may_have_been_hidden(&self, sending: &SentMessage) -> bool {
        let stamp = sending.accepted.map_or(sending.span.floor, |it| it.sent.receipt.stamp);
        let end = sending.options.ttl_millis.map(|millis| stamp.after_millis(millis));
        end.zip(self.kept_at).is_some_and(|(end, kept_at)| end <= kept_at)
    }

    /// The requests that settled a lease (such as acknowledgements) and that took effect or may have.
    pub(super) fn settlements(&self, held: LeaseRef) -> &[(EffectInterval, Settlement)] {
        self.settlements.get(&(held.position, held.token)).map_or(&[], Vec::as_slice)
    }

    /// The time spans of those operations on `queue` whose action `is_wanted` accepts.
    pub(super) fn queue_change_spans(
        &self,
        queue: &str,
        is_wanted: fn(&Action) -> bool,
    ) -> Vec<EffectInterval> {
        let own = self.changes.iter().filter(|(_, it)| is_wanted(&it.action) && it.queue == queue);
        own.map(|(span, _)| *span).collect()
    }

    fn note_command(&mut self, span: EffectInterval, request: &history::Operation) {
        let reply = request.reply().map(|(_, reply)| reply);
        let (held, how) = match (request.action.compact(), reply) {
            (Some(Command::Send { messages }), _) => {
                for (message, &sent) in messages.iter().zip(request.sent()) {
                    let accepted = Accepted { id: message.id, sent };
                    self.note_send(span, message, SendOptions::default(), Some(accepted));
                }
                return;
            }
            (Some(Command::Receive { queue, mode, .. }), Some(reply)) => {
                return self.note_receive(span, queue, *mode, reply, &[]);
            }
            (Some(Command::Purge { queue }), _) => {
                return self.changes.push((span, Operation::new(queue, Action::Purge)));
            }
            (Some(Command::Acknowledge { held, .. }), _) => (held, Settlement::Acknowledge),
            (Some(&Command::Nack { ref held, delay_millis, .. }), _) => {
                (held, Settlement::Release { delay_millis })
            }
            (Some(&Command::Extend { ref held, lease_millis, .. }), _) => {
                (held, Settlement::Extend { lease_millis })
            }
            _ => return,
        };
        for (at, held) in held.iter().enumerate() {
            if !matches!(reply, Some(Reply::Settled(done)) if done.get(at) != Some(&true)) {
                self.note_settlement(span, *held, how);
            }
        }
    }

    /// Records a queue `Operation`. Returns the plain command and reply that approximate it, if there are any.
    fn note_operation(
        &mut self,
        span: EffectInterval,
        operation: Operation,
        reply: Option<&Reply>,
    ) -> Option<(Command, Reply)> {
        let Operation { action, queue, options, .. } = operation;
        let action = match action {
            Action::Nack { leases, delay_millis, .. } => Action::Settle(
                leases.iter().map(|it| (*it, Settlement::Release { delay_millis })).collect(),
            ),
            Action::Reject { leases, .. } => {
                Action::Settle(leases.iter().map(|it| (*it, Settlement::Reject)).collect())
            }
            Action::RedriveAt { id, to, .. } => Action::RedriveMessage { id, to },
            other => other,
        };
        match (action, reply.map(Outcome::of)) {
            (_, Some(None | Some(Outcome::Refused(_) | Outcome::Full(_)))) => {}
            (Action::Send(all), Some(Some(Outcome::Sent(each)))) => {
                let mut messages = Vec::new();
                for ((message, options), accepted) in all.into_iter().zip(&each) {
                    self.note_send(span, &message, options, Some(*accepted));
                    messages.push(Message { id: accepted.id, ..message });
                }
                let reply = Reply::SentMany(each.iter().map(|it| it.sent).collect());
                return Some((Command::Send { messages }, reply));
            }
            (
                Action::Receive { max, mode },
                Some(Some(Outcome::Received { token, until, handouts })),
            ) => {
                let (deliveries, firsts): (_, Vec<Hlc>) =
                    handouts.iter().map(|it| (it.delivered, it.first_delivered)).unzip();
                let reply = Reply::Received { token, until, deliveries };
                self.note_receive(span, &queue, mode, &reply, &firsts);
                return Some((Command::Receive { queue, max, mode }, reply));
            }
            (Action::Settle(all), Some(Some(Outcome::Settled(each)))) => {
                let mut held = Vec::new();
                for (&(lease, how), _) in all.iter().zip(each).filter(|it| it.1 == Settled::Done) {
                    self.note_settlement(span, lease, how);
                    held.extend((how == Settlement::Acknowledge).then_some(lease));
                }
                let reply = Reply::Settled(vec![true; held.len()]);
                return Some((Command::Acknowledge { queue, held }, reply));
            }
            (Action::Send(all), _) => all
                .into_iter()
                .for_each(|(message, options)| self.note_send(span, &message, options, None)),
            (Action::Receive { .. }, _) => {}
            (Action::Settle(all), _) => {
                all.into_iter().for_each(|(held, how)| self.note_settlement(span, held, how))
            }
            (action, _) => self.changes.push((span, Operation::new(queue, action).with(options))),
        }
        None
    }

    /// Records a transaction. Returns the plain command and reply that approximate its acknowledgements, or else its
    /// messages.
    fn note_transaction(
        &mut self,
        span: EffectInterval,
        transaction: Transaction,
        reply: Option<&Reply>,
    ) -> Option<(Command, Reply)> {
        let results = match reply.map(Outcome::of) {
            None => None,
            Some(Some(Outcome::Committed(results))) => Some(results),
            Some(_) => return None,
        };
        let (mut held, mut queue, mut messages) = (Vec::new(), String::new(), Vec::new());
        for (name, lease, how) in transaction.settle {
            self.note_settlement(span, lease, how);
            held.extend((how == Settlement::Acknowledge).then_some(lease));
            queue = name;
        }
        for (at, mut put) in transaction.put.into_iter().enumerate() {
            if put.publish.is_some() {
                put.message.to = name_apart_from_queues(&put.message.to);
            }
            let accepted = results.as_ref().map(|results| results[at].accepted);
            self.note_send(span, &put.message, put.options, accepted);
            messages.extend(accepted.map(|it| Message { id: it.id, ..put.message }));
        }
        let sent = results?.iter().map(|it| it.accepted.sent).collect();
        Some(match held.len() {
            0 => (Command::Send { messages }, Reply::SentMany(sent)),
            count => (Command::Acknowledge { queue, held }, Reply::Settled(vec![true; count])),
        })
    }

    /// Records the operations on a topic that make it or a queue forget deduplication keys.
    fn note_topic_operation(
        &mut self,
        span: EffectInterval,
        it: TopicOperation,
        reply: Option<&Reply>,
    ) {
        let change = match it.action {
            _ if reply.is_some_and(|reply| Outcome::of(reply) != Some(Outcome::Done)) => return,
            TopicAction::Delete => {
                Operation::new(name_apart_from_queues(&it.topic), Action::Delete)
            }
            TopicAction::Seek { queue, purge: true, .. } => Operation::new(queue, Action::Purge),
            _ => return,
        };
        self.changes.push((span, change));
    }

    fn note_send(
        &mut self,
        span: EffectInterval,
        message: &Message,
        options: SendOptions,
        accepted: Option<Accepted>,
    ) {
        if let Some(Accepted { sent, .. }) = accepted.filter(|it| !it.sent.duplicate) {
            self.stored.insert(sent.receipt.position, self.sendings.len());
        }
        let (queue, id) = (message.to.clone(), message.id);
        self.sendings.push(SentMessage { span, queue, id, options, accepted });
    }

    fn note_receive(
        &mut self,
        span: EffectInterval,
        queue: &str,
        mode: ReceiveMode,
        reply: &Reply,
        first_delivered: &[Hlc],
    ) {
        let Reply::Received { token, until, ref deliveries } = *reply else { return };
        for (ordinal, &Delivered { position, attempt, .. }) in deliveries.iter().enumerate() {
            let at = match mode {
                ReceiveMode::Lease { millis } => {
                    until.0.checked_sub(Hlc::from_millis(millis).0).map(Hlc)
                }
                ReceiveMode::Take => first_delivered.get(ordinal).copied(),
            };
            let (queue, held) = (queue.to_owned(), LeaseRef { position, token });
            if !self.shared.contains(&position) {
                self.deliveries.push(Delivery { span, queue, held, attempt, at, until });
            }
        }
    }

    fn note_settlement(&mut self, span: EffectInterval, held: LeaseRef, how: Settlement) {
        self.settlements.entry((held.position, held.token)).or_default().push((span, how));
    }
}

/// The messages that a request may have given to more than one receiver, or whose delivery it may have undone. The
/// rules on leases and first deliveries do not hold for them; the reference model checks them instead.
fn multi_receiver_positions(request: &history::Operation) -> Vec<Position> {
    let is_sharing =
        |how| matches!(how, Settlement::Return | Settlement::Remove | Settlement::Hide { .. });
    let operation = match request.action.request() {
        Request::Operation(operation) => operation,
        Request::Transaction(it) => {
            return it
                .settle
                .iter()
                .filter(|it| is_sharing(it.2))
                .map(|it| it.1.position)
                .collect();
        }
        _ => return Vec::new(),
    };
    match (&operation.action, request.reply().and_then(|(_, reply)| Outcome::of(reply))) {
        (Action::Settle(all), _) => {
            all.iter().filter(|(_, how)| is_sharing(*how)).map(|(held, _)| held.position).collect()
        }
        (_, Some(Outcome::Received { handouts, .. })) if operation.options.once.is_some() => {
            handouts.iter().map(|handout| handout.delivered.position).collect()
        }
        _ => Vec::new(),
    }
}

/// A topic takes ids and keys as a queue does, so the rules see it as a queue with a name that none can have.
fn name_apart_from_queues(topic: &str) -> String {
    format!("\0topic\0{topic}")
}

/// The list under `key`, which is added if it is missing. Searches linearly, because there are few keys.
pub(super) fn get_or_insert_list<K: PartialEq, L: Default>(
    lists: &mut Vec<(K, L)>,
    key: K,
) -> &mut L {
    let at = lists.iter().position(|(other, _)| *other == key).unwrap_or(lists.len());
    if at == lists.len() {
        lists.push((key, L::default()));
    }
    &mut lists[at].1
}

/// Whether the queue may be deleted after this action, at once or when it is unused or abandoned.
pub(super) fn may_delete_queue(action: &Action) -> bool {
    match action {
        Action::Create(settings) | Action::Update(settings) => {
            settings.unused_millis_max.or(settings.abandon_after_millis).is_some()
        }
        action => *action == Action::Delete,
    }
}

/// Returns a violation that involves the requests `first` and `last`, dated at the reply to `last`.
pub(super) fn violation_between(
    rule: Rule,
    [first, last]: [EffectInterval; 2],
    explanation: String,
) -> Result<(), Violation> {
    Err(Violation { rule, explanation, at_us: last.replied_us, about: vec![first.id, last.id] })
}

#[cfg(test)]
mod tests;
