//! Deduplication keys: a send counts as a duplicate only within the window of the first message with its key, and not
//! after a purge or deletion. Within that window, no second message is stored under the key. Since level 11, outages may
//! extend a window by their length.

use super::seen::{
    ClientObservations, EffectInterval, SentMessage, get_or_insert_list, may_delete_queue,
    violation_between,
};
use super::{Rule, Violation};
use crate::history::CommittedEntry;
use engine::agreement::LEVEL_SAFE_DEFAULTS;
use engine::hlc::Hlc;
use engine::record::EntryKind;
use queues::{Accepted, Action, Receipt, Sent};

/// The sends to one queue that share a deduplication key, each with its deduplication window in milliseconds.
type Sends<'a> = [(&'a SentMessage, u64)];

/// The stamps before and after each outage since level 11.
fn find_outages(entries: &[CommittedEntry]) -> Vec<(Hlc, Hlc)> {
    let is_of_level_11 =
        |it: &CommittedEntry| it.agreement().is_some_and(|it| it.level >= LEVEL_SAFE_DEFAULTS);
    let pairs = entries.windows(2).skip_while(|pair| !is_of_level_11(&pair[0]));
    let marked =
        pairs.filter(|pair| pair[1].kind == EntryKind::Noop || pair[1].time_change().is_some());
    marked.map(|pair| (pair[0].stamp, pair[1].stamp)).collect()
}

/// The latest end of a window of `millis` that begins at `stamp`.
fn window_end(stamp: Hlc, millis: u64, outages: &[(Hlc, Hlc)]) -> Hlc {
    outages.iter().fold(stamp.after_millis(millis), |end, (from, to)| {
        end.after_millis(if (stamp..end).contains(from) { to.millis() - from.millis() } else { 0 })
    })
}

pub(super) fn check(
    seen: &ClientObservations,
    entries: &[CommittedEntry],
) -> Result<(), Violation> {
    let outages = find_outages(entries);
    let mut by_key = Vec::<(_, Vec<_>)>::new();
    for sending in &seen.sendings {
        if let Some((key, millis)) = &sending.options.key {
            get_or_insert_list(&mut by_key, (&sending.queue, key)).push((sending, *millis));
        }
    }
    by_key.iter().try_for_each(|((queue, key), sends)| {
        let purges =
            seen.queue_change_spans(queue, |it| matches!(it, Action::Purge | Action::Delete));
        let timers =
            seen.queue_change_spans(queue, |it| may_delete_queue(it) && *it != Action::Delete);
        // A purge that is limited by `as_of` does not remove keys stored after that index.
        let is_bounded = |purge: &EffectInterval| {
            seen.changes.iter().any(|(span, it)| span.id == purge.id && it.options.as_of.is_some())
        };
        let whole: Vec<EffectInterval> =
            purges.iter().copied().filter(|it| !is_bounded(it)).collect();
        check_false_duplicates(key, sends, &whole, &outages)?;
        check_stored_once_per_key(key, sends, &purges, &timers)
    })
}

fn check_false_duplicates(
    key: &str,
    sends: &Sends<'_>,
    purges: &[EffectInterval],
    outages: &[(Hlc, Hlc)],
) -> Result<(), Violation> {
    for (SentMessage { span, queue, id: own, accepted, .. }, _) in sends {
        let Some(Accepted { id, sent }) = accepted.filter(|it| it.id != *own) else { continue };
        let stamp = sent.receipt.stamp;
        let is_open = sends.iter().any(|(first, millis)| {
            first.id == id
                && first.accepted.is_none_or(|it| it.sent == Sent { duplicate: false, ..sent })
                && span.floor < window_end(stamp, *millis, outages)
        });
        let purge = purges.iter().find(|purge| stamp <= purge.floor && purge.precedes(*span));
        if !is_open || purge.is_some() {
            let explanation = format!(
                "nothing lost by a key: {queue} took {own} for {id} of {stamp}, which did not have key {key:?} after {}",
                span.floor
            );
            return violation_between(
                Rule::NothingLost,
                [*purge.unwrap_or(span), *span],
                explanation,
            );
        }
    }
    Ok(())
}

/// Checks that no second message is stored under a deduplication key within its window. `timers` are the requests that
/// set the queue to expire when unused; after such a request, the queue and its keys may be deleted at any time.
fn check_stored_once_per_key(
    key: &str,
    sends: &Sends<'_>,
    purges: &[EffectInterval],
    timers: &[EffectInterval],
) -> Result<(), Violation> {
    let mut stored: Vec<(EffectInterval, Receipt, u64)> = Vec::new();
    for (SentMessage { span, accepted, .. }, millis) in sends {
        if let Some(Accepted { sent: Sent { receipt, duplicate: false }, .. }) = accepted {
            let at = stored.partition_point(|(_, other, _)| other < receipt);
            stored.insert(at, (*span, *receipt, *millis));
        }
    }
    for (&(first, one, millis), &(second, other, _)) in stored.iter().zip(stored.iter().skip(1)) {
        let (stamp, again) = (one.stamp, other.stamp);
        let mut ends = purges.iter().filter(|purge| !purge.precedes(first)).chain(timers);
        if again < stamp.after_millis(millis) && ends.all(|end| second.precedes(*end)) {
            let explanation = format!(
                "once for a key: {key:?} stored a message at {stamp} for {millis} ms, and another at {again}"
            );
            return violation_between(Rule::ExactlyOnce, [first, second], explanation);
        }
    }
    Ok(())
}
