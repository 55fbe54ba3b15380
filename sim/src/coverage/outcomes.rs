//! Which outcomes of operations the clients of a run have seen.

use crate::history::History;
use engine::queue::{Invalid, Outcome, RedriveState, Refusal, Reply, Settled};
use engine::usage::Pool;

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
        for (at, (_, is_it)) in OUTCOME_MATCHERS.iter().enumerate() {
            bits |= u64::from(is_it(&outcome)) << at;
        }
    }
    bits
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
