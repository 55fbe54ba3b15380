//! The model of SQS: for each stored message, when it must be in its queue, must be available, or must be gone.
//!
//! Next: `conservation` and `deliveries`, which check answers against the model.

use super::super::history::{
    Action, Attempt, Content, Delivery, FaultSummary, History, Limits, NEVER_US, Reply, SECOND_US,
    Settlement, TestQueue,
};
use super::effects::Effect;
use std::collections::BTreeMap;
use std::fmt;

/// How far the cluster's timers may be from true time: machines' clocks are up to 0.1 s off in either direction.
const CLOCK_ERROR_US: u64 = 300_000;
/// The time in which a healthy node notices a closed connection, and cancels that caller's request.
const DISCONNECT_DETECTION_US: u64 = 50_000;
/// Like [`DISCONNECT_DETECTION_US`], but during a graceful shutdown, when the leader may change.
const SHUTDOWN_DISCONNECT_DETECTION_US: u64 = 5 * SECOND_US;

/// All calls of a run, and the messages that they may have stored.
pub(super) struct Model<'a> {
    pub(super) limits: Limits,
    pub(super) conditions: &'a FaultSummary,
    pub(super) effects: Vec<Effect<'a>>,
    /// For each message payload: the send calls that may have stored it, with their queue and delay.
    pub(super) offers: BTreeMap<Content, SendsOfContent<'a>>,
    /// The messages that appeared in the reply to a send or a receive.
    pub(super) messages: BTreeMap<Key<'a>, Message<'a>>,
    lost_receives: Vec<UnansweredReceive>,
    /// The calls that purge or delete a queue.
    removals: Vec<Effect<'a>>,
}

pub(super) struct SendsOfContent<'a> {
    pub(super) queue: TestQueue,
    pub(super) delay_us: u64,
    pub(super) sends: Vec<Effect<'a>>,
}

/// Identifies a stored message by payload and message id. The id is `None` in a FIFO queue, which stores a payload once
/// even if repeated sends get different ids.
pub(super) type Key<'a> = (Content, Option<&'a str>);

fn key(content: Content, id: &str) -> Key<'_> {
    (content, content.group.is_none().then_some(id))
}

/// One stored message. Retried sends may store several with the same payload.
pub(super) struct Message<'a> {
    pub(super) key: Key<'a>,
    /// The queue to which the message was sent.
    pub(super) queue: TestQueue,
    /// The earliest time at which the message can have been stored.
    pub(super) sent_us: u64,
    pub(super) delay_us: u64,
    /// When a send of this message was first acknowledged.
    pub(super) acknowledged_us: u64,
    pub(super) seen: Vec<ObservedDelivery<'a>>,
    pub(super) settlements: Vec<PossibleSettlement<'a>>,
}

/// A delivery of a message, with the start and end time of the HTTP request that returned it.
#[derive(Clone, Copy)]
pub(super) struct ObservedDelivery<'a> {
    pub(super) receive: Effect<'a>,
    pub(super) delivery: &'a Delivery,
    pub(super) from_us: u64,
    pub(super) until_us: u64,
    pub(super) visibility_us: u64,
}

/// A delete, nack or visibility change that may have taken effect on a message.
#[derive(Clone, Copy)]
pub(super) struct PossibleSettlement<'a> {
    pub(super) effect: Effect<'a>,
    /// For how long the call hides the message; `None` if it deletes the message.
    pub(super) hides_us: Option<u64>,
    pub(super) is_sure: bool,
}

/// A receive request that was sent but not answered, so it is unknown which messages it leased.
struct UnansweredReceive {
    queue: TestQueue,
    began_us: u64,
    /// Only messages that were sent before this time can have had their receive count raised by this request.
    counts_until_us: u64,
    hides_until_us: u64,
}

impl<'a> Model<'a> {
    pub(super) fn new(history: &'a History, conditions: &'a FaultSummary) -> Self {
        let calls = &history.calls;
        let effects = Vec::from_iter(calls.iter().map(|call| Effect::from_call(call, calls)));
        let mut model = Self {
            limits: history.limits,
            conditions,
            effects: effects.clone(),
            offers: BTreeMap::new(),
            messages: BTreeMap::new(),
            lost_receives: Vec::new(),
            removals: Vec::new(),
        };
        let possible = || effects.iter().copied().filter(Effect::may_have_taken_effect);
        possible().for_each(|effect| model.add_sends(effect));
        possible().for_each(|effect| model.add(effect));
        model
    }

    fn add_sends(&mut self, effect: Effect<'a>) {
        let Action::Send(entries) = &effect.action else { return };
        for entry in entries {
            let (queue, delay_us) = (effect.queue, entry.delay_s * SECOND_US);
            let offer = self.offers.entry(entry.content);
            offer
                .or_insert(SendsOfContent { queue, delay_us, sends: Vec::new() })
                .sends
                .push(effect);
        }
    }

    fn add(&mut self, effect: Effect<'a>) {
        let call = effect.call();
        match (&call.action, &call.reply) {
            (Action::Send(entries), Some(Reply::Sent(ids))) => {
                for (entry, id) in entries.iter().zip(ids) {
                    let Some(message) = self.message(entry.content, id) else { continue };
                    message.acknowledged_us = message.acknowledged_us.min(call.ended_us());
                }
            }
            (Action::Receive { visibility_s, .. }, reply) => {
                let visibility_us = visibility_s * SECOND_US;
                call.unanswered_attempts()
                    .for_each(|lost| self.add_lost_receive(call.queue, lost, visibility_us));
                let Some(Reply::Received(deliveries)) = reply else { return };
                let (from_us, until_us) = (call.last().began_us, call.ended_us());
                for delivery in deliveries {
                    let Some(message) = self.message(delivery.content, &delivery.id) else {
                        continue;
                    };
                    message.seen.push(ObservedDelivery {
                        receive: effect,
                        delivery,
                        from_us,
                        until_us,
                        visibility_us,
                    });
                }
            }
            (Action::Settle(settlement, deliveries), reply) => {
                let hides_us = match *settlement {
                    Settlement::Delete => None,
                    Settlement::ChangeVisibility { timeout_s: seconds }
                    | Settlement::Nack { delay_s: seconds } => Some(seconds * SECOND_US),
                };
                for (at, delivery) in deliveries.iter().enumerate() {
                    let is_sure = matches!(reply, Some(Reply::Settled(results)) if results[at]);
                    if (is_sure || call.unanswered_attempts().next().is_some())
                        && let Some(message) = self.message(delivery.content, &delivery.id)
                    {
                        message.settlements.push(PossibleSettlement { effect, hides_us, is_sure });
                    }
                }
            }
            (Action::Purge | Action::DeleteQueue, _) => self.removals.push(effect),
            (
                Action::Send(_)
                | Action::CreateQueue
                | Action::SetAttribute(_)
                | Action::Describe
                | Action::Topic(_),
                _,
            ) => {}
        }
    }

    /// The message with this content and id, added if it is new; `None` if nobody sent this content.
    fn message(&mut self, content: Content, id: &'a str) -> Option<&mut Message<'a>> {
        let (offer, key) = (self.offers.get(&content)?, key(content, id));
        Some(self.messages.entry(key).or_insert_with(|| Message {
            key,
            queue: offer.queue,
            sent_us: offer.sends.iter().map(|send| send.began_us()).fold(NEVER_US, u64::min),
            delay_us: offer.delay_us,
            acknowledged_us: NEVER_US,
            seen: Vec::new(),
            settlements: Vec::new(),
        }))
    }

    /// Records an unanswered receive. Without faults it ends when its caller disconnects, and the node releases the
    /// messages that it could not write to the caller.
    fn add_lost_receive(&mut self, queue: TestQueue, attempt: &Attempt, visibility_us: u64) {
        let Attempt { began_us, closed_us, .. } = *attempt;
        let mut stops = self.conditions.stops.iter();
        let is_at_stop = stops.any(|it| {
            it.asked_us <= closed_us + DISCONNECT_DETECTION_US && began_us <= it.restarted_us
        });
        let ends_us = closed_us
            + if is_at_stop { SHUTDOWN_DISCONNECT_DETECTION_US } else { DISCONNECT_DETECTION_US };
        let (counts_until_us, hides_until_us) =
            match ends_us + SECOND_US < self.conditions.calm_until_us {
                true => (closed_us + DISCONNECT_DETECTION_US, ends_us + visibility_us),
                false => (NEVER_US, NEVER_US),
            };
        self.lost_receives.push(UnansweredReceive {
            queue,
            began_us,
            counts_until_us,
            hides_until_us,
        });
    }

    /// Whether a timer that was to run until `due_us` must still be running at `at_us`.
    pub(super) const fn is_timer_surely_running(&self, at_us: u64, due_us: u64) -> bool {
        self.conditions.are_clocks_sound && at_us + CLOCK_ERROR_US < due_us
    }

    /// Whether a timer that was to run until `due_us` must have fired by `at_us`. Never true once there are faults,
    /// because timers need a leader that commits.
    const fn is_surely_expired(&self, at_us: u64, due_us: u64) -> bool {
        let is_calm = at_us < self.conditions.calm_until_us;
        is_calm && due_us.saturating_add(2 * CLOCK_ERROR_US) < at_us
    }

    /// The most times that a message may have been delivered from its original queue by `until_us`.
    pub(super) fn deliveries_max(&self, message: &Message<'_>, until_us: u64) -> u64 {
        let seen = message.deliveries_from(message.queue).filter(|seen| seen.from_us <= until_us);
        let lost = self.lost_receives.iter().filter(|lost| {
            lost.queue == message.queue
                && lost.began_us <= until_us
                && message.sent_us <= lost.counts_until_us
        });
        (seen.count() + lost.count()) as u64
    }

    /// Whether the message may be gone by `until_us`: deleted by a receiver, purged, deleted with its queue, or
    /// expired.
    pub(super) fn may_be_removed(&self, message: &Message<'_>, until_us: u64) -> bool {
        let seen_us = message.seen.iter().map(|seen| seen.from_us).fold(0, u64::max);
        let deletes =
            |it: &PossibleSettlement<'_>| it.hides_us.is_none() && it.effect.began_us() <= until_us;
        let removes = |it: &Effect<'_>| {
            it.queue == message.queue
                && it.began_us() <= until_us
                && message.sent_us <= it.removal_cutoff_us()
                && seen_us <= it.latest_effect_us()
        };
        let aged_us = message.age_begins_us() + self.limits.age_us;
        message.settlements.iter().any(deletes)
            || self.removals.iter().any(removes)
            || message.queue == TestQueue::Aging && !self.is_timer_surely_running(until_us, aged_us)
    }

    /// Whether a message must be in the queue to which it was sent, throughout the interval.
    pub(super) fn is_surely_present(
        &self,
        message: &Message<'_>,
        from_us: u64,
        until_us: u64,
    ) -> bool {
        let may_be_dead = message.queue == TestQueue::Redriven
            && self.deliveries_max(message, until_us) >= self.limits.receives_max;
        message.latest_store_time_us() <= from_us
            && !may_be_dead
            && !self.may_be_removed(message, until_us)
    }

    /// Whether a message must be available throughout the interval. Always false in a FIFO queue, where earlier
    /// messages of its group may block it.
    pub(super) fn is_surely_available(
        &self,
        message: &Message<'_>,
        from_us: u64,
        until_us: u64,
    ) -> bool {
        let is_clear = |began_us: u64, hides_until_us: u64| {
            until_us < began_us || self.is_surely_expired(from_us, hides_until_us)
        };
        let is_due = message.delay_us == 0
            || self.is_surely_expired(
                from_us,
                message.latest_store_time_us().saturating_add(message.delay_us),
            );
        let is_settlement_clear = |it: &PossibleSettlement<'_>| {
            is_clear(
                it.effect.began_us(),
                it.effect.latest_effect_us().saturating_add(it.hides_us.unwrap_or(0)),
            )
        };
        let mut lost = self.lost_receives.iter().filter(|lost| lost.queue == message.queue);
        message.queue != TestQueue::Fifo
            && is_due
            && self.is_surely_present(message, from_us, until_us)
            && message.seen.iter().all(|it| is_clear(it.from_us, it.until_us + it.visibility_us))
            && message.settlements.iter().all(is_settlement_clear)
            && lost.all(|it| {
                it.hides_until_us < message.sent_us || is_clear(it.began_us, it.hides_until_us)
            })
    }

    /// The call that must have taken a message out of `queue` before `at_us`, if there is one.
    pub(super) fn removing_call(
        &self,
        message: &Message<'a>,
        queue: TestQueue,
        at_us: u64,
    ) -> Option<Effect<'a>> {
        let deletes = message.settlements.iter().filter(|it| it.is_sure && it.hides_us.is_none());
        let removals = self.removals.iter().copied();
        let removals = removals.filter(|it| {
            it.surely_took_effect() && message.latest_store_time_us() <= it.began_us()
        });
        let mut all = deletes.map(|it| it.effect).chain(removals);
        all.find(|it| it.queue == queue && it.ended_us() <= at_us)
    }

    /// A purge or queue deletion that ended before `sent_us`, but has an unanswered attempt that may have run later.
    pub(super) fn possible_delayed_removal(
        &self,
        queue: TestQueue,
        sent_us: u64,
    ) -> Option<Effect<'a>> {
        let is_suspect =
            |it: &&Effect<'_>| it.queue == queue && it.unanswered_attempts().next().is_some();
        self.removals
            .iter()
            .filter(is_suspect)
            .rfind(|it| it.removal_cutoff_us() < sent_us)
            .copied()
    }
}

impl<'a> Message<'a> {
    /// The time by which the message must have been stored.
    pub(super) fn latest_store_time_us(&self) -> u64 {
        self.seen.iter().map(|seen| seen.until_us).fold(self.acknowledged_us, u64::min)
    }

    /// When the message's age begins to count: at the end of its last delay, during which nobody can receive it.
    fn age_begins_us(&self) -> u64 {
        let nack_ends = self.settlements.iter().filter_map(|nack| {
            let Action::Settle(Settlement::Nack { delay_s: 1.. }, _) = nack.effect.action else {
                return None;
            };
            let began_us = nack.effect.began_us();
            let may_shorten = |it: &PossibleSettlement<'_>| {
                it.effect.number != nack.effect.number && it.effect.latest_effect_us() >= began_us
            };
            let holds = nack.is_sure && !self.settlements.iter().any(may_shorten);
            holds.then_some(began_us + nack.hides_us?)
        });
        nack_ends.fold(self.sent_us + self.delay_us, u64::max)
    }

    pub(super) fn deliveries_from(
        &self,
        queue: TestQueue,
    ) -> impl Iterator<Item = &ObservedDelivery<'a>> {
        self.seen.iter().filter(move |seen| seen.receive.queue == queue)
    }
}

impl fmt::Display for Message<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (content, id) = self.key;
        write!(f, "message {content} of the queue {}", self.queue.name())?;
        id.map_or(Ok(()), |id| write!(f, " ({id})"))
    }
}
