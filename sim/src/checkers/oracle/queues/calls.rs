//! The reference model of idempotent calls, which have a call id, and of calls that may affect only what existed at a
//! given log index (`as_of`).

use super::QueueModel;
use super::operations::Refused;
use super::queue::{HoldState, QueueNumber, QueuedMessage};
use engine::hlc::Hlc;
use engine::ids::{LeaseToken, LogIndex, Position};
use engine::limits::RECEIVE_RETRY_WINDOW_MILLIS;
use engine::limits::usage::LimitReached;
use queues::{
    Action, CallId, Delivered, DeliveryInfo, Outcome, OutcomeDetail, ReceiveMode, Refusal,
    RemovalCause, Settled,
};
use std::collections::BTreeMap;
use xxhash_rust::xxh3::xxh3_64;

/// Where a call's id counts.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum CallScope {
    Queue(String),
    Topic(String),
    Cluster,
}

pub(super) type CallKey = (CallScope, CallId);

/// Recent call ids and queue deletions, kept to recognise retried and outdated calls.
#[derive(Clone, Default, Debug)]
pub(super) struct Calls {
    /// The entry that raised the level to `LEVEL_IDEMPOTENT_CALLS`. Earlier changes were not tracked, so every queue is
    /// treated as changed by this entry.
    pub(super) since: LogIndex,
    /// Completed calls, each with the time until which it is remembered, and its result.
    done: BTreeMap<CallKey, (Hlc, u64)>,
    /// Receives with a call id, each with the time until which it is remembered, its lease token and its messages.
    receives: BTreeMap<CallKey, (Hlc, LeaseToken, Vec<Position>)>,
    /// For each hash bucket of queue names, the log index of the latest deletion of a queue in that bucket.
    deletions: BTreeMap<u8, LogIndex>,
}

fn bucket(name: &str) -> u8 {
    xxh3_64(name.as_bytes()).to_le_bytes()[0]
}

impl QueueModel {
    /// Performs a request unless its call is known, and remembers the call if it takes effect.
    pub(super) fn once(
        &mut self,
        call: Option<CallKey>,
        perform: impl FnOnce(&mut Self) -> Result<Outcome, Refused>,
    ) -> Outcome {
        // A second leap during a hold sets the expiry time back, which revives no call that had expired and was freed.
        if let Some(call) = &call
            && let Some(&(until, result)) = self.calls.done.get(call)
            && self.dedup_expiry_time() < until
        {
            if self.pools.calls.contains(call) {
                return Outcome::Refused(Refusal::Repeated { result });
            }
            engine::probes::Probe("a freed call is repeated after expiry time is set back").hit();
        }
        let at = self.place_next;
        let outcome = perform(self);
        if let (Some(call), Ok(outcome)) = (call, &outcome) {
            self.remember_call(call, at, outcome);
        }
        outcome.unwrap_or_else(|refused| refused.0)
    }

    fn remember_call(&mut self, call: CallKey, at: Position, outcome: &Outcome) {
        let result = match outcome {
            Outcome::Settled(all) if !all.contains(&Settled::Done) => return,
            Outcome::Removed(count) => *count,
            Outcome::Redrive(redrive) => redrive.id,
            Outcome::DroppedProgress(it) => it.count,
            Outcome::Subscribed { id, .. } => *id,
            _ => 0,
        };
        let until = self.now.after_millis(self.window_millis);
        self.calls.done.insert(call.clone(), (until, result));
        self.pools.calls.add((until, at), call, 1, self.dedup_expiry_time());
    }

    pub(super) fn note_deletion(&mut self, name: &str) {
        self.calls.deletions.insert(bucket(name), self.index);
    }

    pub(super) fn refuse_outdated_call(
        &self,
        name: &str,
        action: &Action,
        as_of: LogIndex,
    ) -> Result<(), Refusal> {
        let changed = match (action, self.numbers.get(name).map(|it| &self.queues[*it])) {
            (Action::StartRedrive { .. }, Some(queue)) => queue.created_in.max(queue.redriven_in),
            (
                Action::Delete
                | Action::Create(_)
                | Action::Update(_)
                | Action::LimitTenant(..)
                | Action::EndSnooze(_),
                Some(queue),
            ) => queue.created_in,
            (
                Action::Create(_)
                | Action::Update(_)
                | Action::StartRedrive { .. }
                | Action::LimitTenant(..)
                | Action::EndSnooze(_),
                None,
            ) => self.calls.deletions.get(&bucket(name)).copied().unwrap_or_default(),
            _ => return Ok(()),
        };
        if changed.max(self.calls.since) > as_of { Err(Refusal::Changed) } else { Ok(()) }
    }

    /// Removes the messages and keys that a queue and its reorder buffer received up to the entry at `as_of`.
    pub(super) fn purge_as_of(&mut self, queue: QueueNumber, as_of: LogIndex) -> u64 {
        self.queues[queue].keys.retain(|(.., receipt)| receipt.position.index > as_of);
        self.queues[queue].keys_purged = self.queues[queue].keys_purged.max(as_of);
        let mut count = 0;
        for queue in [queue].into_iter().chain(self.rooms.get(&queue).copied()) {
            while let Some(first) = self.queues[queue].messages.values().next()
                && first.arrived_in <= as_of
            {
                let (position, group) = (first.receipt.position, first.group.clone());
                self.remove(queue, position, RemovalCause::Purged);
                let queue = &mut self.queues[queue];
                let next = queue.messages.values_mut().find(|it| it.group == group);
                if let Some(next) = next.filter(|_| queue.settings.grouped) {
                    next.age_from = self.now;
                }
                count += 1;
            }
        }
        count
    }

    /// Performs a receive operation, or repeats an earlier one with the same call id. Returns the outcome and its
    /// details.
    pub(super) fn receive_idempotently(
        &mut self,
        name: &str,
        (max, mode): (u32, ReceiveMode),
        call: Option<CallId>,
    ) -> Result<(Outcome, Vec<OutcomeDetail>), LimitReached> {
        let call = call.map(|call| (CallScope::Queue(name.to_owned()), call));
        let queue = self.numbers.get(name).copied();
        let repeated = queue
            .zip(call.as_ref())
            .and_then(|(it, call)| self.redeliver_for_retry(it, call, mode));
        if call.is_some() && repeated.is_none() && mode != ReceiveMode::Take {
            self.admit_receive()?;
        }
        let max = if repeated.is_none() { self.admit_leases(name, max, mode)? } else { max };
        // Look up where each message comes from before receiving, because a receive without a lease deletes the
        // messages.
        let sources: BTreeMap<_, _> = queue.map_or_else(BTreeMap::new, |queue| {
            let all = self.queues[queue].messages.values();
            let each =
                all.map(|it| (it.receipt.position, (self.source_queue_name(queue, it), it.origin)));
            each.filter(|(_, (source, origin))| source.is_some() || origin.is_some()).collect()
        });
        let mut details = Vec::from_iter(repeated.as_ref().map(|_| OutcomeDetail::Repeated));
        let (token, until, handouts) =
            repeated.unwrap_or_else(|| self.receive(name, max, mode, true));
        let positions: Vec<Position> = handouts.iter().map(|it| it.delivered.position).collect();
        if let Some(call) = call.filter(|_| details.is_empty() && token != LeaseToken::ZERO) {
            let until = self.now.after_millis(RECEIVE_RETRY_WINDOW_MILLIS);
            let (end, count) = ((until, self.place_next), positions.len() as u64);
            self.pools.receives.add(end, call.clone(), count, self.now);
            self.calls.receives.insert(call, (until, token, positions.clone()));
        }
        let mut by_source = BTreeMap::<String, Vec<u32>>::new();
        let mut origins = Vec::new();
        for (at, position) in (0..).zip(positions) {
            let Some((source, origin)) = sources.get(&position) else { continue };
            source.iter().for_each(|source| by_source.entry(source.clone()).or_default().push(at));
            origins.extend(origin.map(|origin| (at, origin)));
        }
        details.extend(
            by_source
                .into_iter()
                .map(|(queue, handouts)| OutcomeDetail::Source { queue, handouts }),
        );
        details.extend((!origins.is_empty()).then_some(OutcomeDetail::Origins(origins)));
        Ok((Outcome::Received { token, until, handouts }, details))
    }

    /// The name of the queue that dead-lettered a message which is now in `queue`.
    fn source_queue_name(&self, queue: QueueNumber, message: &QueuedMessage) -> Option<String> {
        let source = message.source.or(message.sent_to.filter(|_| message.attempts_before > 0));
        source.filter(|source| *source != queue).map(|source| self.queues[source].name.clone())
    }

    /// Delivers the messages of an earlier attempt of this call again, if that attempt still holds all their leases.
    fn redeliver_for_retry(
        &mut self,
        queue: QueueNumber,
        call: &CallKey,
        mode: ReceiveMode,
    ) -> Option<(LeaseToken, Hlc, Vec<DeliveryInfo>)> {
        let ReceiveMode::Lease { millis } = mode else { return None };
        let (end, token, positions) = self.calls.receives.get(call)?.clone();
        let is_held = |position: &Position| {
            let holder = self.message(queue, *position).map(|message| message.holder);
            let Some(HoldState::Receiver { token: current, until }) = holder else { return false };
            engine::probes::Probe("a retried receive finds its lease expired and not yet released")
                .hit_if(current == token && until <= self.now);
            // Check the expiry time too: each log entry releases only a limited number of expired leases.
            current == token && until > self.now && !self.is_cancelling(queue, *position)
        };
        if end <= self.now || self.queues[queue].settings.paused || !positions.iter().all(is_held) {
            return None;
        }
        self.queues[queue].touch_as_receiver(self.now);
        let until = self.now.after_millis(millis);
        let hand_out = |position| {
            self.set_holder(queue, position, HoldState::Receiver { token, until });
            let message = self.message_mut(queue, position);
            message.is_seen = true;
            let delivered = Delivered { position, len: message.len, attempt: message.attempts };
            let first_delivered = message.first_delivered.expect("an operation delivered it");
            DeliveryInfo { delivered, stamp: message.receipt.stamp, first_delivered }
        };
        Some((token, until, positions.into_iter().map(hand_out).collect()))
    }
}
