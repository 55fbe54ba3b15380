//! Stores the debts and snoozes of tenants. They outlast messages, count towards their queue's memory, and end with it.

use crate::protocol::rate::whole_millis;
use crate::state::State;
use crate::state::pacing::{Debt, Ledger};
use crate::store::expiring::ScopedKeyHash;
use crate::store::message::QueueId;
use engine::hlc::Hlc;
use engine::ids::{LogIndex, Position};
use engine::limits::bounds::FORGOTTEN_PER_ENTRY_MAX;

impl State {
    /// Zero if it is over.
    pub(super) fn debt_end(&self, key: ScopedKeyHash) -> Hlc {
        self.pacing.debts.find(key, whole_millis(self.now)).map_or(Hlc::ZERO, |it| it.end.0)
    }

    /// Zero ends it. `version` is that of its rate, if it has one.
    pub(super) fn set_debt(
        &mut self,
        id: QueueId,
        version: Option<u64>,
        key: ScopedKeyHash,
        end: Hlc,
    ) {
        if let Some(old) = self.pacing.debts.evict_for_insert(key, whole_millis(self.now)) {
            self.unlist_debt(&old);
        }
        if end == Hlc::ZERO {
            return;
        }
        if self.queues[id].pace.ledger == 0 {
            self.queues[id].pace.ledger = self.next_turn_number();
        }
        let pace = self.queues[id].pace;
        let ledger = version.filter(|it| *it == pace.rate_version).unwrap_or(pace.ledger);
        let serial = Position { index: LogIndex(self.next_turn_number()), offset: 0 };
        self.open_ledger(id, ledger);
        self.add_debt(Debt { key, ledger, end: (end, serial) });
    }

    pub(crate) fn open_ledger(&mut self, id: QueueId, number: u64) {
        self.pacing
            .ledgers
            .entry(number)
            .or_insert_with(|| Ledger { queue: Some(id), ..Ledger::default() });
    }

    /// Returns false if another has its key or its end. Its ledger is closed unless it was opened.
    pub(crate) fn add_debt(&mut self, debt: Debt) -> bool {
        let (number, end) = (debt.ledger, debt.end);
        if !self.pacing.debts.insert(debt) {
            return false;
        }
        let ledger = self.pacing.ledgers.entry(number).or_default();
        ledger.ends.insert(end);
        match ledger.queue {
            Some(id) => self.count_debts(id, 1),
            None => _ = self.pacing.closed.insert(number),
        }
        true
    }

    fn unlist_debt(&mut self, debt: &Debt) {
        let ledger = self.pacing.ledgers.get_mut(&debt.ledger).expect("each debt is listed");
        ledger.ends.remove(&debt.end);
        if let Some(id) = ledger.queue {
            self.count_debts(id, -1);
        } else if ledger.ends.is_empty() {
            self.pacing.ledgers.remove(&debt.ledger);
            self.pacing.closed.remove(&debt.ledger);
        }
    }

    fn count_debts(&mut self, id: QueueId, change: i64) {
        self.queues[id].debts = self.queues[id].debts.strict_add_signed(change);
        self.queues.mark_changed(id);
    }

    /// Its debts stop counting at once.
    pub(super) fn close_ledger(&mut self, number: u64) {
        let Some(mut ledger) = self.pacing.ledgers.remove(&number) else { return };
        ledger
            .queue
            .take()
            .into_iter()
            .for_each(|id| self.count_debts(id, -(ledger.ends.len() as i64)));
        if !ledger.ends.is_empty() {
            self.pacing.ledgers.insert(number, ledger);
            self.pacing.closed.insert(number);
        }
    }

    /// Frees a bounded number of the debts that are over, and of those in closed ledgers.
    #[inline(never)]
    pub(super) fn free_debts(&mut self) {
        let over = |it: &Self| {
            Some(it.pacing.debts.first()?.end).filter(|end| end.0 <= whole_millis(it.now))
        };
        let closed = |it: &Self| it.pacing.ledgers[it.pacing.closed.first()?].ends.first().copied();
        let mut freed = 0;
        while let Some(end) = over(self).or_else(|| closed(self))
            && !FORGOTTEN_PER_ENTRY_MAX.is_reached_by(freed)
        {
            self.messages.work.charge_with_limit(1, 1);
            let debt = self.pacing.debts.remove(end);
            self.unlist_debt(&debt);
            freed += 1;
        }
    }
}
