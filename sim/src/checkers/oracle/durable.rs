//! Tracks which log entries are durable on a node's disk, by observing its disk writes instead of trusting the node.
//!
//! Owns the term of the last record written and synced at each index. If a member acknowledges more than it has
//! flushed, data is lost only if others fail just then; this rule catches the false acknowledgement itself. It ignores
//! damage: the caller keeps what a damaged disk held before each recovery.

use engine::ids::{LogIndex, Term};
use engine::time::Micros;

/// Tracks which log entries have been written and synced on one disk.
#[derive(Clone, Default, Debug)]
pub struct Durable {
    /// The term of the durable entry at each log index; 0 where nothing was written.
    terms: Vec<Term>,
    /// Records being written and not yet synced, in order.
    under_way: Vec<(LogIndex, Term)>,
    /// When the oldest unsynced record was handed to the disk, by the member's monotonic clock.
    since: Micros,
}

impl Durable {
    /// Resets the tracked log to the entries that the node recovered from its disk at startup.
    pub fn recovered(&mut self, entries: impl Iterator<Item = (LogIndex, Term)>) {
        *self = Self::default();
        entries.for_each(|(index, term)| self.mark_durable(index, term));
    }

    /// Notes that the write of a log record starts at `now`.
    pub fn writes(&mut self, now: Micros, index: LogIndex, term: Term) {
        if self.under_way.is_empty() {
            self.since = now;
        }
        self.under_way.push((index, term));
    }

    /// How long the oldest unsynced record has waited; zero if there is none.
    #[must_use]
    pub fn waits(&self, now: Micros) -> Micros {
        if self.under_way.is_empty() { Micros::ZERO } else { now.since(self.since) }
    }

    /// Marks all pending records as synced.
    pub fn synced(&mut self) {
        let mut under_way = std::mem::take(&mut self.under_way);
        under_way.drain(..).for_each(|(index, term)| self.mark_durable(index, term));
        self.under_way = under_way;
    }

    /// Whether the log on the disk has this entry.
    #[must_use]
    pub fn holds(&self, index: LogIndex, term: Term) -> bool {
        self.terms.get(vec_index(index)) == Some(&term)
    }

    /// Marks an entry as durable. A record that conflicts with the stored one truncates the log at its index.
    fn mark_durable(&mut self, index: LogIndex, term: Term) {
        if !self.holds(index, term) {
            self.terms.resize(vec_index(index), Term::ZERO);
            self.terms.push(term);
        }
    }
}

fn vec_index(index: LogIndex) -> usize {
    usize::try_from(index.0).expect("simulated logs are short")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_there_once_it_is_synced_and_until_it_is_replaced() {
        let mut disk = Durable::default();
        let holds = |disk: &Durable, index, term| disk.holds(LogIndex(index), Term(term));
        disk.recovered([(LogIndex(7), Term(1)), (LogIndex(8), Term(1))].into_iter());
        disk.writes(Micros(20), LogIndex(9), Term(2));
        assert!(holds(&disk, 8, 1) && !holds(&disk, 9, 2), "it is not synced");
        assert_eq!(disk.waits(Micros(50)), Micros(30));
        disk.synced();
        assert_eq!(disk.waits(Micros(60)), Micros::ZERO);
        assert!(holds(&disk, 8, 1) && holds(&disk, 9, 2) && !holds(&disk, 6, 1));
        disk.writes(Micros(70), LogIndex(8), Term(3));
        disk.synced();
        assert!(holds(&disk, 7, 1) && holds(&disk, 8, 3) && !holds(&disk, 9, 2), "it was replaced");
    }
}
