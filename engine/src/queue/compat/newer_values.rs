//! Hides the pools and settings of level 10 from released clients, which cannot decode a reply that has one.
//!
//! They see a full memory quota, and no such setting. The true values follow in a last [`OutcomeDetail::Source`] with
//! an empty queue name, which they ignore outside receives.

use crate::encoding;
use crate::queue::{Outcome, OutcomeDetail, Setting, TickError};
use crate::usage::Pool;
use alloc::string::String;
use alloc::vec::Vec;

/// All pools of the outcome, in order, and the details that were left out.
type Hidden = (Vec<Pool>, Vec<OutcomeDetail>);

/// Whether an outcome of this kind can have such values.
#[inline]
pub(super) fn can_be_in(outcome: &Outcome) -> bool {
    matches!(outcome, Outcome::Full(_) | Outcome::Schedules(_) | Outcome::Described(_))
}

#[cold]
pub(super) fn hide(outcome: &Outcome, details: &[OutcomeDetail]) -> (Outcome, Vec<OutcomeDetail>) {
    let is_newer = |pool: &Pool| matches!(pool, Pool::QueueMessages | Pool::QueueBytes);
    let (mut outcome, mut pools) = (outcome.clone(), Vec::new());
    for pool in pools_of(&mut outcome) {
        pools.push(*pool);
        if is_newer(pool) {
            *pool = Pool::Share;
        }
    }
    let (newer, mut details): (Vec<_>, Vec<_>) = details.iter().cloned().partition(|it| {
        matches!(it, OutcomeDetail::Setting(Setting::KeepDropped(_) | Setting::Overflow(_)))
    });
    if !newer.is_empty() || pools.iter().any(is_newer) {
        let hidden: Hidden = (pools, newer);
        let handouts = encoding::encode(&hidden).into_iter().map(u32::from).collect();
        details.push(OutcomeDetail::Source { queue: String::new(), handouts });
    }
    (outcome, details)
}

/// The inverse of [`hide`]; `None` if the hidden values are malformed.
#[cold]
pub(super) fn reveal(outcome: &mut Outcome, details: &mut Vec<OutcomeDetail>) -> Option<()> {
    if let Some(OutcomeDetail::Source { queue, handouts }) = details.last()
        && queue.is_empty()
    {
        let bytes: Option<Vec<u8>> = handouts.iter().map(|it| u8::try_from(*it).ok()).collect();
        let (pools, newer): Hidden = encoding::decode("newer values", &bytes?).ok()?;
        pools_of(outcome).into_iter().zip(pools).for_each(|(shown, pool)| *shown = pool);
        details.pop();
        details.extend(newer);
    }
    Some(())
}

fn pools_of(outcome: &mut Outcome) -> Vec<&mut Pool> {
    let mut pools = Vec::new();
    if let Outcome::Full(full) = outcome {
        pools.push(&mut full.usage.pool);
    } else if let Outcome::Schedules(all) = outcome {
        for schedule in all {
            if let Some(TickError::Full(full)) = &mut schedule.error {
                pools.push(&mut full.usage.pool);
            }
        }
    }
    pools
}
