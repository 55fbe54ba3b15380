//! Which outcomes of operations the clients of a run have seen.

use crate::history::History;
use engine::limits::usage::Pool;
use queues::{Invalid, Outcome, RedriveState, Refusal, Reply, Settled, is_copy};

/// An outcome's name, and how to recognise it.
type OutcomeMatcher = (&'static str, fn(&Outcome) -> bool);

const OUTCOME_MATCHERS: [OutcomeMatcher; 31] = [
    ("settings stored", |it| *it == Outcome::Done),
    ("message stored", |it| has_sent(it, false)),
    ("message known", |it| has_sent(it, true)),
    ("first delivery", |it| has_delivered(it, 1)),
    ("second delivery", |it| has_delivered(it, 2)),
    ("settlement done", |it| has_settled(it, Settled::Done)),
    ("settlement expired", |it| has_settled(it, Settled::Expired)),
    ("settlement of what is gone", |it| has_settled(it, Settled::Gone)),
    ("messages removed", |it| matches!(it, Outcome::Removed(1..))),
    ("messages wait for their group", |it| has_undeliverable_messages(it, false)),
    ("messages wait in a paused queue", |it| has_undeliverable_messages(it, true)),
    ("redrive running", |it| has_redrive(it, RedriveState::Running)),
    ("redrive completed", |it| has_redrive(it, RedriveState::Completed)),
    ("redrive cancelled", |it| has_redrive(it, RedriveState::Cancelled)),
    ("redrive failed", |it| has_redrive(it, RedriveState::Failed)),
    ("refused: no queue", |it| *it == Outcome::Refused(Refusal::NoQueue)),
    ("refused: changed", |it| *it == Outcome::Refused(Refusal::Changed)),
    ("refused: exists", |it| *it == Outcome::Refused(Refusal::Exists)),
    ("refused: not grouped", |it| *it == Outcome::Refused(Refusal::NotGrouped)),
    ("refused: not empty", |it| *it == Outcome::Refused(Refusal::NotEmpty)),
    ("refused: no destination", |it| *it == Outcome::Refused(Refusal::NoDestination)),
    ("refused: redrive running", |it| *it == Outcome::Refused(Refusal::RedriveRunning)),
    ("refused: no redrive", |it| *it == Outcome::Refused(Refusal::NoRedrive)),
    ("refused: repeated", |it| matches!(it, Outcome::Refused(Refusal::Repeated { .. }))),
    ("full: state", |it| is_full(it, Pool::State)),
    ("full: share", |it| is_full(it, Pool::Share)),
    ("full: ids", |it| is_full(it, Pool::Ids)),
    ("full: keys", |it| is_full(it, Pool::Keys)),
    ("full: keys of a queue", |it| is_full(it, Pool::QueueKeys)),
    ("full: calls", |it| is_full(it, Pool::Calls)),
    ("full: receives", |it| is_full(it, Pool::Receives)),
];

/// The outcomes that only a workload with topics has.
pub(super) const TOPIC_OUTCOME_MATCHERS: [OutcomeMatcher; 22] = [
    ("published to no queue", |it| has_published(it, 0)),
    ("published to three queues", |it| has_published(it, 3)),
    ("copy delivered", |it| {
        matches!(it, Outcome::Received { handouts, .. }
            if handouts.iter().any(|it| is_copy(it.delivered.position)))
    }),
    ("subscription added", |it| matches!(it, Outcome::Subscribed { is_new: true, .. })),
    ("subscription known", |it| matches!(it, Outcome::Subscribed { is_new: false, .. })),
    ("replay running", |it| matches!(it, Outcome::Topic(it) if it.info.replaying > 0)),
    ("copy missed", |it| matches!(it, Outcome::Topic(it) if it.info.missed_total > 0)),
    ("refused: lease lost", |it| matches!(refusal(it), Some(Refusal::LeaseLost { .. }))),
    ("refused: a later message", |it| matches!(it, Outcome::PutRefused { ordinal: 1.., .. })),
    ("refused: priority in groups", |it| refusal(it) == Some(Refusal::PriorityInGroups)),
    ("refused: no topic", |it| refusal(it) == Some(Refusal::NoTopic)),
    ("refused: no subscription", |it| refusal(it) == Some(Refusal::NoSubscription)),
    ("refused: too much work", |it| matches!(refusal(it), Some(Refusal::TooMuchWork { .. }))),
    ("refused: busy", |it| refusal(it) == Some(Refusal::Busy)),
    ("refused: needs choice", |it| refusal(it) == Some(Refusal::NeedsChoice)),
    ("refused: too many subscriptions", |it| {
        matches!(refusal(it), Some(Refusal::TooManySubscriptions { .. }))
    }),
    ("refused: too many sources", |it| matches!(refusal(it), Some(Refusal::TooManySources { .. }))),
    ("refused: too many filters", |it| matches!(refusal(it), Some(Refusal::TooManyFilters { .. }))),
    ("refused: too many replays", |it| matches!(refusal(it), Some(Refusal::TooManyReplays { .. }))),
    ("refused: not retained", |it| refusal(it) == Some(Refusal::NotRetained)),
    ("refused: needs bodies", |it| refusal(it) == Some(Refusal::NeedsBodies)),
    ("refused: replay running", |it| refusal(it) == Some(Refusal::ReplayRunning)),
];

/// The bit of the first of [`TOPIC_OUTCOME_MATCHERS`], after those that [`names`] lists.
pub(super) const TOPIC_OUTCOME_BIT_FIRST: usize = OUTCOME_MATCHERS.len() + 1;

/// The outcome name for each bit of the mask that [`seen_outcomes_mask`] returns, lowest bit first.
pub(super) fn names() -> impl Iterator<Item = &'static str> {
    OUTCOME_MATCHERS.iter().map(|(name, _)| *name).chain(["refused: level too low"])
}

/// A bitmask of the kinds of operation outcome that occur in a history.
pub(super) fn seen_outcomes_mask(history: &History) -> u64 {
    let mut bits = 0;
    for (_, reply) in history.operations.iter().filter_map(|operation| operation.reply()) {
        bits |= u64::from(matches!(reply, Reply::Invalid(Invalid::Undecodable)))
            << OUTCOME_MATCHERS.len();
        let Some(outcome) = Outcome::of(reply) else { continue };
        let of_topics = (TOPIC_OUTCOME_BIT_FIRST..).zip(&TOPIC_OUTCOME_MATCHERS);
        for (at, (_, is_it)) in OUTCOME_MATCHERS.iter().enumerate().chain(of_topics) {
            bits |= u64::from(is_it(&outcome)) << at;
        }
    }
    bits
}

fn refusal(outcome: &Outcome) -> Option<Refusal> {
    let (Outcome::Refused(refusal) | Outcome::PutRefused { refusal, .. }) = outcome else {
        return None;
    };
    Some(*refusal)
}

fn has_published(outcome: &Outcome, copies: u32) -> bool {
    matches!(outcome, Outcome::Committed(all)
        if all.iter().any(|it| it.copies == copies && !it.accepted.sent.duplicate))
}

fn is_full(outcome: &Outcome, pool: Pool) -> bool {
    matches!(outcome, Outcome::Full(full) if full.usage.pool == pool)
}

fn has_sent(outcome: &Outcome, duplicate: bool) -> bool {
    matches!(outcome, Outcome::Sent(all) if all.iter().any(|it| it.sent.duplicate == duplicate))
}

fn has_delivered(outcome: &Outcome, attempt: u32) -> bool {
    let Outcome::Received { handouts, .. } = outcome else { return false };
    handouts.iter().any(|handout| handout.delivered.attempt == attempt)
}

fn has_settled(outcome: &Outcome, settled: Settled) -> bool {
    matches!(outcome, Outcome::Settled(all) if all.contains(&settled))
}

fn has_undeliverable_messages(outcome: &Outcome, paused: bool) -> bool {
    let Outcome::Described(it) = outcome else { return false };
    it.info.available > 0 && !it.is_ready && it.settings.paused == paused
}

fn has_redrive(outcome: &Outcome, state: RedriveState) -> bool {
    matches!(outcome, Outcome::Described(it) if it.redrives.iter().any(|it| it.state == state))
}
