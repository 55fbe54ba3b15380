//! The cluster's record of lost messages, which outlives their queues. Part of the snapshot format, since level 9.

use crate::hlc::Hlc;
use crate::limits::LOSSES_PER_CAUSE_MAX;
use crate::queue::protocol::accounting::{Loss, LossCause};
use alloc::vec::Vec;
use bincode::{Decode, Encode};

/// After a day without a loss, the count of a queue or topic begins anew.
const QUIET_MILLIS: u64 = 24 * 60 * 60 * 1_000;

/// For each cause: the total, and the queues or topics that were affected last, the latest first.
#[derive(Clone, Default, Debug, Encode, Decode)]
pub(crate) struct Losses([(u64, Vec<Loss>); LossCause::ALL.len()]);

impl Losses {
    pub(crate) fn record(&mut self, cause: LossCause, name: &str, count: u64, now: Hlc) {
        let (total, recent) = &mut self.0[cause as usize];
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

    /// Stops naming a queue or topic that a command has deleted, since no remedy applies to it any more.
    pub(crate) fn forget(&mut self, name: &str, is_topic: bool) {
        for (_, recent) in &mut self.0 {
            recent.retain(|it| it.name != name || it.cause.is_of_topic() != is_topic);
        }
    }

    pub(crate) fn totals(&self) -> impl Iterator<Item = (LossCause, u64)> {
        LossCause::ALL.into_iter().zip(self.0.iter().map(|(total, _)| *total))
    }

    pub(crate) fn recent(&self) -> impl Iterator<Item = &Loss> {
        self.0.iter().flat_map(|(_, recent)| recent)
    }
}
