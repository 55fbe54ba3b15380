//! What each [`Settlement`] does, and which handles count for it. Next: `leases` for the holds.

use super::holds::Hold;
use super::machine::Queues;
use super::messages::{SlotNo, State};
use super::protocol::command::Held;
use super::protocol::operation::Settlement;
use super::protocol::outcome::Settled;
use crate::hlc::Hlc;
use crate::ids::{LeaseToken, Position};

impl Queues {
    pub(super) fn settle_one(
        &mut self,
        line: Option<u32>,
        held: Held,
        settlement: Settlement,
    ) -> Settled {
        let hold = match self.handle_for(line, held, settlement) {
            Ok(held) => self.reclaim(line, held),
            Err(settled) => Err(settled),
        };
        let hold = match hold {
            Ok(hold) => hold,
            Err(settled) => return settled,
        };
        self.touch_by_settling(hold.slot);
        match settlement {
            Settlement::Acknowledge | Settlement::Remove => drop(self.remove_withheld(hold.slot)),
            Settlement::Release { delay_millis } => self.nack(self.now, hold, delay_millis),
            Settlement::Hide { millis: 0 } => self.nack(self.now, hold, 0),
            Settlement::Extend { lease_millis } | Settlement::Hide { millis: lease_millis } => {
                self.leases.insert(Hold { until: self.now.after_millis(lease_millis), ..hold });
            }
            Settlement::Return => self.undo_delivery(hold.slot),
        }
        Settled::Done
    }

    /// The handle under which a settlement is tried.
    fn handle_for(
        &self,
        line: Option<u32>,
        held: Held,
        settlement: Settlement,
    ) -> Result<Held, Settled> {
        let is_grouped = line.is_some_and(|line| self.lines[line as usize].groups.is_some());
        match settlement {
            Settlement::Remove | Settlement::Hide { .. } if !is_grouped => {
                Ok(Held { token: self.last_lease(line, held.position)?.1, ..held })
            }
            Settlement::Return => {
                let (slot, _) = self.last_lease(line, held.position)?;
                if self.messages.extras(slot).is_seen { Err(Settled::Expired) } else { Ok(held) }
            }
            Settlement::Acknowledge
            | Settlement::Release { .. }
            | Settlement::Extend { .. }
            | Settlement::Remove
            | Settlement::Hide { .. } => Ok(held),
        }
    }

    /// A message of `line` that is held or back from a lease, and the token of its last lease there, or else zero.
    fn last_lease(
        &self,
        line: Option<u32>,
        position: Position,
    ) -> Result<(SlotNo, LeaseToken), Settled> {
        let hold = self.leases.find(position);
        let slot = hold.map(|hold| hold.slot).or_else(|| self.messages.find_lapsed(position));
        let slot = slot.filter(|slot| self.is_in(*slot, line));
        let slot = slot.ok_or(Settled::Gone)?;
        // A lease may be over and still have its hold, if more expired at once than one entry handles.
        let held = hold.map_or(LeaseToken::ZERO, |hold| hold.token);
        Ok((slot, held.max(self.messages.extras(slot).lapsed)))
    }

    /// Makes a leased message without a hold what it was before its delivery.
    fn undo_delivery(&mut self, number: SlotNo) {
        let attempts = self.messages[number].attempts();
        self.messages[number].set_attempts(attempts - 1);
        let is_undelivered = self.messages.deliveries(number) == 0;
        let previous = self.messages.extras(number).previous;
        self.messages.set_lapsed(number, previous);
        self.messages.change_extras(number, |extras| {
            // Whether the lease before was repeated is not known any more.
            (extras.previous, extras.is_seen) = (LeaseToken::ZERO, previous != LeaseToken::ZERO);
            if is_undelivered {
                extras.first_delivered = Hlc::ZERO;
            }
        });
        self.make_available(number);
    }

    /// If the lease that `held` names still counts, leaves its message leased and without a hold, for the caller to settle.
    fn reclaim(&mut self, line: Option<u32>, held: Held) -> Result<Hold, Settled> {
        let Held { position, token } = held;
        if let Some(hold) = self.end_lease(line, held, self.now) {
            return Ok(hold);
        }
        let (slot, last) = self.last_lease(line, position)?;
        let is_grouped = self.lines[self.messages[slot].queue as usize].groups.is_some();
        if token != last || token == LeaseToken::ZERO || is_grouped {
            return Err(Settled::Expired);
        }
        self.withhold(slot);
        if self.messages[slot].state() == State::Delayed {
            self.restart_age(slot, self.now);
        }
        self.messages.set_lapsed(slot, LeaseToken::ZERO);
        self.set_state(slot, State::Leased);
        Ok(Hold { position, until: self.now, token, slot })
    }
}
