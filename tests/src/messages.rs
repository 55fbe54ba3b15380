//! Short constructors for the messages that peers send.

use engine::host::HEALTHY_FOLLOWER_STATUS;
use engine::ids::{LogIndex, Term};
use engine::raft::{AppendOutcome, Body, LogPosition, Message, Snapshot, Standing};
use engine::record::Record;

/// The position of an entry; `(0, 0)` is before the first.
#[must_use]
pub fn position(term: u64, index: u64) -> LogPosition {
    LogPosition { term: Term(term), index: LogIndex(index) }
}

/// A pre-vote request for `term`, from a member whose log ends at `last`.
#[must_use]
pub fn pre_vote_request(term: u64, last: LogPosition) -> Message {
    Message { term: Term(term), body: Body::PreVoteRequest { last } }
}

/// The response to a pre-vote request.
#[must_use]
pub fn pre_vote_response(term: u64, granted: bool) -> Message {
    Message { term: Term(term), body: Body::PreVoteResponse { granted } }
}

/// A vote request from a candidate whose log ends at `last`.
#[must_use]
pub fn vote_request(term: u64, last: LogPosition) -> Message {
    Message { term: Term(term), body: Body::VoteRequest { last, is_transfer: false } }
}

/// The response to a vote request.
#[must_use]
pub fn vote_response(term: u64, granted: bool) -> Message {
    Message { term: Term(term), body: Body::VoteResponse { granted } }
}

/// A leader's append of `records` after `previous`, with its commit index.
#[must_use]
pub fn append(term: u64, previous: LogPosition, commit: u64, records: Vec<Record>) -> Message {
    let body = Body::Append { previous, commit: LogIndex(commit), round: 0, records };
    Message { term: Term(term), body }
}

/// A successful append response: the follower's log matches up to `index`.
#[must_use]
pub fn matched(term: u64, index: u64) -> Message {
    append_response(term, AppendOutcome::Matched { match_index: LogIndex(index) })
}

/// An append rejection: the follower lacks the entry at `previous`, and its log may match up to `hint`.
#[must_use]
pub fn rejected(term: u64, previous: u64, hint: LogPosition) -> Message {
    let outcome = AppendOutcome::Rejected { previous_index: LogIndex(previous), hint };
    append_response(term, outcome)
}

fn append_response(term: u64, outcome: AppendOutcome) -> Message {
    let body = Body::AppendResponse { round: 0, standing: HEALTHY_FOLLOWER_STATUS, outcome };
    Message { term: Term(term), body }
}

/// Like [`matched`], in response to an append of read round `round`.
#[must_use]
pub fn matched_in_round(term: u64, index: u64, round: u64) -> Message {
    let outcome = AppendOutcome::Matched { match_index: LogIndex(index) };
    let body = Body::AppendResponse { round, standing: HEALTHY_FOLLOWER_STATUS, outcome };
    Message { term: Term(term), body }
}

/// Like [`matched`], from a follower that reports its health as `standing`.
#[must_use]
pub fn matched_by(term: u64, index: u64, standing: Standing) -> Message {
    let outcome = AppendOutcome::Matched { match_index: LogIndex(index) };
    Message { term: Term(term), body: Body::AppendResponse { round: 0, standing, outcome } }
}

/// The response to an append from an earlier term.
#[must_use]
pub fn stale_term(term: u64) -> Message {
    append_response(term, AppendOutcome::StaleTerm)
}

/// An append response that requests a snapshot up to the index `at_least` or later.
#[must_use]
pub fn wants_snapshot(term: u64, at_least: u64) -> Message {
    append_response(term, AppendOutcome::WantsSnapshot { at_least: LogIndex(at_least) })
}

/// An append rejection from a follower that lacks the entry at `previous` and has lost its entries after `hint`.
#[must_use]
pub fn lost(term: u64, previous: u64, hint: LogPosition) -> Message {
    let outcome = AppendOutcome::Lost { previous_index: LogIndex(previous), hint };
    append_response(term, outcome)
}

/// A vote request caused by a leadership transfer.
#[must_use]
pub fn transfer_vote_request(term: u64, last: LogPosition) -> Message {
    Message { term: Term(term), body: Body::VoteRequest { last, is_transfer: true } }
}

/// The leader's order to campaign at once, for a leadership transfer.
#[must_use]
pub fn timeout_now(term: u64) -> Message {
    Message { term: Term(term), body: Body::TimeoutNow }
}

/// A follower's request for a read index.
#[must_use]
pub fn read_request(term: u64, id: u64) -> Message {
    Message { term: Term(term), body: Body::ReadRequest { id } }
}

/// The leader's response with the read index.
#[must_use]
pub fn read_response(term: u64, id: u64, index: u64) -> Message {
    Message { term: Term(term), body: Body::ReadResponse { id, index: LogIndex(index) } }
}

/// Notifies the receiver that the entry at `index` removed it from the membership.
#[must_use]
pub fn removed(term: u64, index: u64) -> Message {
    Message { term: Term(term), body: Body::Removed { membership_index: LogIndex(index) } }
}

/// A snapshot chunk: `len` bytes of the state, starting at `offset`.
#[must_use]
pub fn piece(term: u64, snapshot: &Snapshot, offset: usize, len: usize) -> Message {
    let chunk = snapshot.bytes.slice(offset..offset + len);
    let (meta, offset) = (Box::new(snapshot.meta.clone()), offset as u64);
    Message { term: Term(term), body: Body::Snapshot { round: 0, meta, offset, chunk } }
}

/// The response to a snapshot chunk: the follower needs the bytes from `next_offset` on.
#[must_use]
pub fn piece_response(term: u64, last: LogPosition, next_offset: u64) -> Message {
    let body =
        Body::SnapshotResponse { round: 0, standing: HEALTHY_FOLLOWER_STATUS, last, next_offset };
    Message { term: Term(term), body }
}

/// The outcome in an append response; `None` for other messages.
#[must_use]
pub fn outcome_of(message: &Message) -> Option<AppendOutcome> {
    match &message.body {
        Body::AppendResponse { outcome, .. } => Some(*outcome),
        _ => None,
    }
}

/// An append's previous position, commit index and entry indexes; `None` for other messages.
#[must_use]
pub fn append_of(message: &Message) -> Option<(LogPosition, u64, Vec<u64>)> {
    match &message.body {
        Body::Append { previous, commit, records, .. } => {
            let indexes = records.iter().map(|record| record.index().0).collect();
            Some((*previous, commit.0, indexes))
        }
        _ => None,
    }
}
