//! Calls that take effect once, however often and wherever a client repeats them.
//!
//! Owns the remembered calls and receives. Both are kept under the name of their queue, not under its line, so they
//! outlive its purge and deletion. Next: `expiring` for the tables, `as_of` for late calls without an id.

use super::execute::Handed;
use super::expiring::{End, Expiring, Record, ScopedKey};
use super::leases::Hold;
use super::machine::Queues;
use super::protocol::operation::CallId;
use super::protocol::outcome::{Outcome, Refusal, Settled};
use super::protocol::reply::Delivered;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::limits;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// A call that has taken effect. Part of the snapshot format.
#[derive(Debug, Encode, Decode)]
pub(super) struct CallRecord {
    key: ScopedKey,
    end: End,
    result: u64,
}

/// A receive that has leased messages. Part of the snapshot format.
#[derive(Debug, Encode, Decode)]
pub(super) struct ReceiveRecord {
    key: ScopedKey,
    end: End,
    token: LeaseToken,
    positions: Vec<Position>,
}

impl Record for CallRecord {
    fn key(&self) -> ScopedKey {
        self.key
    }

    fn end(&self) -> End {
        self.end
    }
}

impl Record for ReceiveRecord {
    fn key(&self) -> ScopedKey {
        self.key
    }

    fn end(&self) -> End {
        self.end
    }

    fn weight(&self) -> usize {
        self.positions.len()
    }
}

/// The calls of all queues.
#[derive(Debug)]
pub(super) struct Calls {
    pub(super) done: Expiring<CallRecord>,
    pub(super) receives: Expiring<ReceiveRecord>,
}

impl Calls {
    pub(super) fn new(max: usize) -> Self {
        Self { done: Expiring::new(max), receives: Expiring::new(max) }
    }
}

impl Queues {
    pub(super) fn call_key(&self, queue: &str, call: CallId) -> ScopedKey {
        self.hash_scoped(&call.0, queue)
    }

    pub(super) fn refuse_repeated(&self, key: ScopedKey) -> Result<(), Refusal> {
        let done = self.calls.done.find(key, self.now);
        done.map_or(Ok(()), |done| Err(Refusal::Repeated { result: done.result }))
    }

    /// Remembers the call at `position` in the log, if it has taken effect.
    pub(super) fn remember_call(&mut self, key: ScopedKey, position: Position, outcome: &Outcome) {
        let result = match outcome {
            Outcome::Removed(count) => *count,
            Outcome::Redrive(redrive) => redrive.id,
            Outcome::Settled(all) if !all.contains(&Settled::Done) => return,
            Outcome::Settled(_) | Outcome::Done => 0,
            Outcome::Refused(_)
            | Outcome::Sent(_)
            | Outcome::Received { .. }
            | Outcome::Described(_)
            | Outcome::Leases(_) => unreachable!("no such call is remembered"),
        };
        let end = (self.now.after_millis(self.dedup.window_millis()), position);
        self.calls.done.remember(CallRecord { key, end, result }, self.now);
    }

    /// Remembers the receive at `position` in the log, if it has leased messages.
    pub(super) fn remember_receive(&mut self, key: ScopedKey, position: Position, handed: &Handed) {
        if handed.token != LeaseToken::ZERO {
            let end = (self.now.after_millis(limits::RECEIVE_REPEAT_MILLIS), position);
            let positions = handed.deliveries.iter().map(|it| it.position).collect();
            let record = ReceiveRecord { key, end, token: handed.token, positions };
            self.calls.receives.remember(record, self.now);
        }
    }

    /// The holds of a remembered receive, if it still has all its messages and the queue delivers.
    pub(super) fn holds_of_receive(&self, key: ScopedKey, line: u32) -> Option<Vec<Hold>> {
        let record = self.calls.receives.find(key, self.now)?;
        let is_paused = self.lines[line as usize].life.is_paused();
        let is_held = |hold: &Hold| {
            let is_here = self.is_in(hold.slot, Some(line));
            hold.token == record.token && hold.until > self.now && is_here && !is_paused
        };
        record.positions.iter().map(|it| self.leases.find(*it).copied().filter(is_held)).collect()
    }

    /// Hands out leased messages again, to be held until `until`.
    pub(super) fn hand_out_again(&mut self, holds: &[Hold], until: Hlc) -> Handed {
        self.messages.work.charge_rationed(holds.len() as u64, holds.len() as u64);
        let mut handed = Handed { until, ..Handed::default() };
        for (at, &Hold { position, token, slot, .. }) in holds.iter().enumerate() {
            self.end_hold(slot);
            self.leases.insert(Hold { position, until, token, slot });
            self.messages.change_extras(slot, |extras| extras.is_seen = true);
            let (len, attempt) = (self.messages[slot].len, self.messages.deliveries(slot));
            handed.token = token;
            handed.deliveries.push(Delivered { position, len, attempt });
            handed.moved.extend(self.messages.moved_to(slot).map(|place| (at, place)));
        }
        handed
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::command::{Command, ReceiveMode};
    use super::super::protocol::operation::{Action, CallOptions, Operation};
    use super::*;
    use crate::agreement::Agreement;
    use crate::host::Feeder;
    use crate::ids::LogIndex;
    use crate::limits::Limits;
    use crate::queue::tests::{encoded, message};
    use crate::state_machine::StateMachine;

    /// Queues that remember three calls, and three messages of receives.
    fn small() -> Feeder<Queues> {
        let mut queues = Queues::new(&Limits::default());
        queues.agree(LogIndex(1), &Agreement::newest(&Limits::default()));
        queues.calls = Calls::new(3);
        Feeder::new(queues)
    }

    fn call(feeder: &mut Feeder<Queues>, id: u8, action: Action) -> Outcome {
        let options = CallOptions { once: Some(CallId([id; 16])), ..CallOptions::default() };
        let mut bytes = Vec::new();
        Operation::new("q", action).with(options).encode_into(&mut bytes);
        feeder.begin_entry(feeder.context.log_time.after_millis(1));
        Outcome::of(&feeder.apply(&bytes)).expect("an outcome")
    }

    #[test]
    fn at_the_bound_the_oldest_call_is_forgotten_and_the_new_one_takes_effect() {
        let feeder = &mut small();
        (1..=4).for_each(|id| assert_eq!(call(feeder, id, Action::Purge), Outcome::Removed(0)));
        let repeated = Outcome::Refused(Refusal::Repeated { result: 0 });
        (2..=4).for_each(|id| assert_eq!(call(feeder, id, Action::Purge), repeated));
        assert_eq!(call(feeder, 1, Action::Purge), Outcome::Removed(0));
        assert_eq!(feeder.machine.counts_of_calls(), [3, 0]);
    }

    #[test]
    fn receives_count_against_the_bound_with_all_their_messages() {
        let feeder = &mut small();
        feeder.begin_entry(Hlc::from_millis(1));
        feeder.apply(&encoded(&Command::Send { messages: (0..4).map(message).collect() }));
        let mut count = |id| {
            let receive = Action::Receive { max: 2, mode: ReceiveMode::Lease { millis: 1_000 } };
            let Outcome::Received { handouts, .. } = call(feeder, id, receive) else { return 9 };
            handouts.len()
        };
        assert_eq!([1, 1, 2, 2, 1].map(&mut count), [2, 2, 2, 2, 0]);
    }
}
