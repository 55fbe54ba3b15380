//! The cluster's record of lost messages, which outlives their queues. Part of the snapshot format, since level 9.

use crate::protocol::accounting::{Loss, LossCause};
use alloc::vec::Vec;
use engine::hlc::Hlc;
use engine::limits::LOSSES_PER_CAUSE_MAX;

/// After a day without a loss, the count of a queue or topic begins anew.
const QUIET_MILLIS: u64 = 24 * 60 * 60 * 1_000;

/// The total of one cause, and the queues or topics that were affected last, the latest first.
type Tally = (u64, Vec<Loss>);

/// A tally for each cause. The two fields are encoded apart.
#[derive(Clone, Default, Debug)]
pub(crate) struct Losses {
    pub(crate) by_cause: [Tally; LossCause::OF_LEVEL_9.len()],
    /// Since level 11.
    pub(crate) evicted: Tally,
}

impl Losses {
    pub(crate) fn record(&mut self, cause: LossCause, name: &str, count: u64, now: Hlc) {
        let (total, recent) = match cause {
            LossCause::Evicted => &mut self.evicted,
            _ => &mut self.by_cause[cause as usize],
        };
        *total = total.saturating_add(count);
        let at = recent.iter().position(|it| it.name == name).unwrap_or_else(|| {
            recent.truncate(LOSSES_PER_CAUSE_MAX - 1);
            recent.push(Loss { cause, name: name.into(), count: 0, first: now, last: now });
            recent.len() - 1
        });
        recent[..=at].rotate_right(1);
        let loss = &mut recent[0];
        if loss.last.after_millis(QUIET_MILLIS) < now {
            (loss.count, loss.first) = (0, now);
        }
        (loss.count, loss.last) = (loss.count.saturating_add(count), now);
    }

    /// Takes a message that was dropped at this time out of its queue's count, though not out of the total.
    pub(crate) fn resolve(&mut self, cause: LossCause, name: &str, dropped_at: Hlc) {
        self.by_cause[cause as usize].1.retain_mut(|it| {
            let is_counted = it.name == name && it.first <= dropped_at;
            it.count = it.count.saturating_sub(is_counted.into());
            !is_counted || it.count > 0
        });
    }

    /// Stops naming a queue or topic that a command has deleted, since no remedy applies to it any more.
    pub(crate) fn forget(&mut self, name: &str, is_topic: bool) {
        for (_, recent) in self.by_cause.iter_mut().chain([&mut self.evicted]) {
            recent.retain(|it| it.name != name || it.cause.is_of_topic() != is_topic);
        }
    }

    pub(crate) fn totals(&self) -> impl Iterator<Item = (LossCause, u64)> {
        let causes = LossCause::OF_LEVEL_9.into_iter().chain([LossCause::Evicted]);
        causes.zip(self.tallies().map(|(total, _)| *total))
    }

    pub(crate) fn recent(&self) -> impl Iterator<Item = &Loss> {
        self.tallies().flat_map(|(_, recent)| recent)
    }

    fn tallies(&self) -> impl Iterator<Item = &Tally> {
        self.by_cause.iter().chain([&self.evicted])
    }
}
