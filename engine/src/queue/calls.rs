//! Calls that take effect once, however often and wherever a client repeats them.
//!
//! Owns the remembered calls and receives. Both are kept under the name of their queue, not under its line, so they
//! outlive its purge and deletion. Next: `expiring` for the tables, `as_of` for late calls without an id.

use super::execute::Handed;
use super::expiring::{End, Expiring, Record, ScopedKey};
use super::holds::Hold;
use super::machine::Queues;
use super::protocol::operation::CallId;
use super::protocol::outcome::{Outcome, Refusal, Settled};
use super::protocol::reply::Delivered;
use crate::encoding;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};
use crate::limits;
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// A call that has taken effect. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
pub(super) struct CallRecord {
    key: ScopedKey,
    end: End,
    result: u64,
}

/// A receive that has leased messages. Part of the snapshot format.
#[derive(Clone, Debug, Encode, Decode)]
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

    fn write(&self, _: bool, out: &mut Vec<u8>) {
        encoding::encode_into(self, out);
    }
}

impl Record for ReceiveRecord {
    fn key(&self) -> ScopedKey {
        self.key
    }

    fn end(&self) -> End {
        self.end
    }

    fn write(&self, _: bool, out: &mut Vec<u8>) {
        encoding::encode_into(self, out);
    }

    fn weight(&self) -> u64 {
        self.positions.len() as u64
    }
}

/// The calls of all queues.
#[derive(Debug)]
pub(super) struct Calls {
    pub(super) done: Expiring<CallRecord>,
    pub(super) receives: Expiring<ReceiveRecord>,
}

impl Calls {
    pub(super) fn new() -> Self {
        Self { done: Expiring::new(), receives: Expiring::new() }
    }
}

impl Queues {
    pub(super) fn call_key(&self, queue: &str, call: CallId) -> ScopedKey {
        self.hash_scoped(&call.0, queue)
    }

    pub(super) fn refuse_repeated(&self, key: ScopedKey) -> Result<(), Refusal> {
        let done = self.calls.done.find(key, self.retry_time());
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
            | Outcome::Full(_)
            | Outcome::Sent(_)
            | Outcome::Received { .. }
            | Outcome::Described(_)
            | Outcome::Leases(_) => unreachable!("no such call is remembered"),
        };
        let end = (self.now.after_millis(self.dedup.window_millis()), position);
        self.calls.done.displace(key, self.retry_time());
        self.calls.done.insert(CallRecord { key, end, result });
    }

    /// Remembers the receive at `position` in the log, if it has leased messages.
    pub(super) fn remember_receive(&mut self, key: ScopedKey, position: Position, handed: &Handed) {
        if handed.token != LeaseToken::ZERO {
            let end = (self.now.after_millis(limits::RECEIVE_REPEAT_MILLIS), position);
            let positions = handed.deliveries.iter().map(|it| it.position).collect();
            let record = ReceiveRecord { key, end, token: handed.token, positions };
            self.calls.receives.displace(key, self.now);
            self.calls.receives.insert(record);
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
