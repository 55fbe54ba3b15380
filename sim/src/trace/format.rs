//! Formats messages, requests and events briefly enough for a trace line.
//!
//! Owns only the wording. Never shows message bodies. Next: [`step`](super::step) for the steps that carry these texts.

use super::operations;
use super::step::{NodeEventKind, Topic, TraceEventKind};
use crate::history::request::Request;
use crate::history::{Action, Outcome};
use crate::scenario::Fault;
use crate::scenario::tape::ask::Id;
use crate::scenario::tape::{OperatorAction, step_text};
use engine::access::AccessChange;
use engine::api::{Rejection, Response, Shortage};
use engine::engine::RoleName;
use engine::ids::{LogIndex, MessageId};
use engine::raft::{AppendOutcome, Body, ChangeRequest, LogPosition, Membership, Message};
use engine::replica::Event;
use engine::session::block::{Block, BlockKind};
use queues::{Command, Query, ReceiveMode, Reply, Sent};

/// Describes a node's event; `has_led` is whether the node was leader before it.
#[must_use]
pub fn event(event: &Event, has_led: bool) -> TraceEventKind {
    let (sign, words) = match event {
        Event::Applied { index, .. } => return TraceEventKind::Applies(index.0),
        Event::Role { role: RoleName::Leader, term, .. } => {
            (NodeEventKind::Leads, format!("becomes leader in term {term}"))
        }
        Event::Role { role: RoleName::Candidate, term, .. } => {
            (NodeEventKind::Campaigns, format!("becomes candidate in term {term}"))
        }
        Event::Role { role: RoleName::PreCandidate, term, .. } => {
            (NodeEventKind::Sounds, format!("starts a pre-vote for the term after {term}"))
        }
        Event::Role { role: RoleName::Follower, term, leader } => {
            let leader = leader.map(|leader| format!("follows n{leader} in term {term}"));
            match (has_led, leader) {
                (true, Some(leader)) => (NodeEventKind::StepsDown, leader),
                (true, None) => (NodeEventKind::StepsDown, format!("steps down in term {term}")),
                (false, Some(leader)) => (NodeEventKind::Follows, leader),
                (false, None) => {
                    (NodeEventKind::Waits, format!("is a follower without a leader in term {term}"))
                }
            }
        }
        Event::Truncated { from } => {
            (NodeEventKind::Truncates, format!("truncates its log from entry {from}"))
        }
        Event::Membership { index, membership } => (
            NodeEventKind::Members,
            format!("uses the configuration of entry {index}: {}", members(membership)),
        ),
        Event::Removed { index } => {
            (NodeEventKind::Leaves, format!("was removed from the cluster by entry {index}"))
        }
        Event::Installed { index, .. } => {
            (NodeEventKind::Installs, format!("installs a snapshot up to entry {index}"))
        }
        Event::Damaged { index, is_snapshot: true } => {
            (NodeEventKind::Damage, format!("finds its snapshot up to entry {index} corrupt"))
        }
        Event::Damaged { index, is_snapshot: false } => {
            (NodeEventKind::Damage, format!("finds entry {index} corrupt"))
        }
        Event::FileDamaged(damaged) => {
            (NodeEventKind::Damage, format!("finds corruption: {damaged}"))
        }
        Event::Repaired { entries } => {
            (NodeEventKind::Damage, format!("repair complete: {entries} entries"))
        }
        Event::SnapshotTooLarge { index, bytes } => (
            NodeEventKind::Damage,
            format!("refuses a snapshot up to entry {index}: {bytes} bytes are too large"),
        ),
        Event::Lost { index } => {
            (NodeEventKind::Damage, format!("finds no intact copy of entry {index} on any node"))
        }
        Event::Space { shortage } => (NodeEventKind::Space, describe_disk_space(shortage.as_ref())),
        Event::Fatal { reason } => (NodeEventKind::Refuses, format!("stops: {reason}")),
    };
    TraceEventKind::Turn(sign, words)
}

fn describe_disk_space(shortage: Option<&Shortage>) -> String {
    shortage.map_or_else(
        || "has free disk space again".to_owned(),
        |it| {
            format!(
                "rejects sends: {} of {} voters are low on disk space",
                it.short.len(),
                it.voters
            )
        },
    )
}

/// Formats a membership: its voters, preceded by the outgoing ones in a joint configuration, and its learners.
pub(crate) fn members(membership: &Membership) -> String {
    let list = |nodes: &mut dyn Iterator<Item = u64>| {
        nodes.map(|node| format!("n{node}")).collect::<Vec<_>>().join(" ")
    };
    let mut words = list(&mut membership.incoming().iter().map(|node| node.0));
    if membership.is_joint() {
        let outgoing = list(&mut membership.outgoing().iter().map(|node| node.0));
        words = format!("joint consensus from {outgoing} to {words}");
    }
    let words = if membership.is_joint() { words } else { format!("voters {words}") };
    let learners = list(&mut membership.learners().map(|node| node.0));
    if learners.is_empty() { words } else { format!("{words}, learners {learners}") }
}

fn position(LogPosition { term, index }: LogPosition) -> String {
    format!("{index} of term {term}")
}

/// Describes a Raft message, and returns its topic.
#[must_use]
pub fn message(message: &Message) -> (Topic, String) {
    let term = message.term;
    let (topic, words) = match &message.body {
        Body::PreVoteRequest { last } => {
            (Topic::Election, format!("PreVote, last entry {}", position(*last)))
        }
        Body::PreVoteResponse { granted } => (
            Topic::Election,
            if *granted { "PreVote granted" } else { "PreVote rejected" }.to_owned(),
        ),
        Body::VoteRequest { last, is_transfer } => {
            let why = if *is_transfer { ", for a leadership transfer" } else { "" };
            (Topic::Election, format!("RequestVote, last entry {}{why}", position(*last)))
        }
        Body::VoteResponse { granted } => {
            (Topic::Election, if *granted { "vote granted" } else { "vote rejected" }.to_owned())
        }
        Body::Append { previous, commit, round, records } => {
            let after = previous.index;
            let what = match records.len() as u64 {
                0 => format!("heartbeat, previous entry {after}"),
                1 => format!("AppendEntries {}", after.0 + 1),
                count => format!("AppendEntries {} to {}", after.0 + 1, after.0 + count),
            };
            (Topic::Log, format!("{what}, commit index {commit}, heartbeat round {round}"))
        }
        Body::AppendResponse { round, standing: _, outcome } => {
            (Topic::Log, format!("{}, heartbeat round {round}", append_outcome(outcome)))
        }
        Body::Snapshot { meta, offset, chunk, .. } => {
            let (last, end) = (meta.last.index, offset + chunk.len() as u64);
            (
                Topic::Snapshot,
                format!("InstallSnapshot up to entry {last}, bytes {offset} to {end}"),
            )
        }
        Body::SnapshotResponse { last, next_offset, .. } => (
            Topic::Snapshot,
            format!("InstallSnapshot up to entry {}: {next_offset} bytes received", last.index),
        ),
        Body::TimeoutNow => (Topic::Election, "TimeoutNow".to_owned()),
        Body::ReadRequest { id } => (Topic::Read, format!("ReadIndex request {id}")),
        Body::ReadResponse { id, index } => {
            (Topic::Read, format!("ReadIndex response {id}: index {index}"))
        }
        Body::Removed { membership_index } => {
            (Topic::Log, format!("the recipient was removed by entry {membership_index}"))
        }
        Body::RecordsRequest { indices } => {
            (Topic::Log, format!("repair request for {} entries", indices.len()))
        }
        Body::Records { records, absent, .. } => {
            let (here, absent) = (records.len(), absent.len());
            (Topic::Log, format!("repair response: {here} entries, {absent} unavailable"))
        }
        Body::OlderCopy { matched } => (
            Topic::Log,
            format!("stale disk: the recipient had acknowledged entry {}", matched.index),
        ),
        Body::Vouched { by } => {
            let each = by.iter().map(|(node, last)| format!("n{node} up to {}", last.index));
            (
                Topic::Log,
                format!("entries known to be durable: {}", each.collect::<Vec<_>>().join(", ")),
            )
        }
    };
    (topic, format!("term {term}, {words}"))
}

fn append_outcome(outcome: &AppendOutcome) -> String {
    match outcome {
        AppendOutcome::Matched { match_index } => {
            format!("AppendEntries ok, match index {match_index}")
        }
        AppendOutcome::Rejected { previous_index, hint } => {
            format!("AppendEntries rejected at entry {previous_index}, retry from {}", hint.index)
        }
        AppendOutcome::StaleTerm => "AppendEntries rejected: stale term".to_owned(),
        AppendOutcome::WantsSnapshot { at_least } => {
            format!("needs a snapshot up to entry {at_least} or later")
        }
        AppendOutcome::Lost { previous_index, hint } => {
            format!(
                "AppendEntries rejected: entry {previous_index} was lost from disk, retry from {}",
                hint.index
            )
        }
    }
}

/// Describes a fault.
#[must_use]
pub fn fault(fault: &Fault) -> String {
    fault.to_string()
}

/// Describes the operator's request.
pub(crate) fn operator_action(action: &OperatorAction) -> String {
    match action {
        OperatorAction::Transfer(None) => "transfer leadership".to_owned(),
        OperatorAction::Transfer(Some(to)) => format!("transfer leadership to n{to}"),
        OperatorAction::Change(ChangeRequest::Leave) => "leave joint consensus".to_owned(),
        OperatorAction::Change(ChangeRequest::Cancel) => "cancel the membership change".to_owned(),
        OperatorAction::Change(ChangeRequest::Change(change)) => {
            format!(
                "change the membership: {}",
                Vec::from_iter(change.steps.iter().map(step_text)).join(", ")
            )
        }
    }
}

/// Describes an event-loop turn that takes 10 ms or more; `None` for a shorter one.
pub(crate) fn describe_long_turn(units: u64, work_us: u64) -> Option<TraceEventKind> {
    let work_ms = work_us / 1_000;
    (work_ms >= 10).then(|| {
        TraceEventKind::Words(format!("is busy for {work_ms} ms with {units} units of work"))
    })
}

/// Describes an encoded block (a client's batch of commands) by its session and sequence numbers.
#[must_use]
pub fn block(bytes: &[u8]) -> String {
    let Ok(block) = Block::parse(bytes) else { return "a malformed batch".to_owned() };
    let (session, first) = (block.session, block.first_sequence.0);
    match block.kind {
        BlockKind::OpenSession => "open a session".to_owned(),
        BlockKind::CloseSession => format!("close session {session}"),
        BlockKind::Commands if block.len() == 1 => format!("command {first} of session {session}"),
        BlockKind::Commands => {
            let last = first + block.len() as u64 - 1;
            format!("commands {first} to {last} of session {session}")
        }
    }
}

/// Formats a simulated client's message id as `client/ordinal`.
pub(super) fn id(id: MessageId) -> String {
    let Id { client, ordinal } = Id::of(id);
    format!("{client}/{ordinal}")
}

/// Describes a client's request.
#[must_use]
pub fn action(action: &Action) -> String {
    match action {
        Action::Command(command) => request(command),
        Action::Query(query) => request(query),
        Action::StaleQuery(query) => format!("{} (stale read)", request(query)),
    }
}

/// Describes a request.
pub(crate) fn request(request: &Request) -> String {
    let text = match request {
        Request::Command(it) => command(it),
        Request::Operation(it) => operations::format_operation(it),
        Request::Transaction(it) => operations::format_transaction(it),
        Request::Topic(it) => operations::format_topic_operation(it),
        Request::Query(it) => query(it),
        Request::Inquiry(it) => operations::format_inquiry(it),
    };
    // The name of a reorder buffer has NUL bytes, for which tools would take the trace as binary.
    text.replace('\0', "\\0")
}

fn command(command: &Command) -> String {
    match command {
        Command::Send { messages } => match &messages[..] {
            [one] => format!("send message {} to {}", id(one.id), one.to),
            many => format!("send {} messages", many.len()),
        },
        Command::Receive { queue, max, mode: ReceiveMode::Take } => {
            format!("receive up to {max} messages from {queue}, without a lease")
        }
        Command::Receive { queue, max, mode: ReceiveMode::Lease { millis } } => {
            format!("receive up to {max} messages from {queue}, lease {millis} ms")
        }
        Command::Acknowledge { queue, held } => {
            format!("acknowledge {} messages in {queue}", held.len())
        }
        Command::Nack { queue, held, delay_millis } => {
            format!("nack {} messages in {queue}, delay {delay_millis} ms", held.len())
        }
        Command::Extend { queue, held, lease_millis } => {
            format!("extend {} leases in {queue} to {lease_millis} ms from now", held.len())
        }
        Command::Delete { queue, ids } => format!("delete {} messages from {queue}", ids.len()),
        Command::Purge { queue } => format!("purge {queue}"),
        Command::Configure { queue, .. } => format!("configure {queue}"),
    }
}

/// Describes a change of the users.
pub(crate) fn access_change(change: &AccessChange) -> String {
    match change {
        AccessChange::Add { name, .. } => format!("add user {name}"),
        AccessChange::SetRights { name, .. } => format!("set the permissions of user {name}"),
        AccessChange::Renew { name, .. } => format!("renew the token of user {name}"),
        AccessChange::Remove { name } => format!("remove user {name}"),
        other => format!("{other:?}"),
    }
}

/// Describes the outcome of the operator's discarding a torn write.
pub(crate) fn discarded_torn_write(result: &Result<bool, impl std::fmt::Display>) -> String {
    match result {
        Ok(true) => "the operator discards a torn write at the end of the log".to_owned(),
        Ok(false) => "the operator finds no torn write to discard".to_owned(),
        Err(error) => format!("the operator cannot discard a torn write: {error}"),
    }
}

fn query(query: &Query) -> String {
    match query {
        Query::Get { queue, id } => format!("get message {} from {queue}", self::id(*id)),
        Query::Browse { queue, max, .. } => format!("browse up to {max} messages in {queue}"),
        Query::List { .. } => "list queues".to_owned(),
        Query::Available { queue } => format!("check whether {queue} has a message"),
    }
}

/// Describes the outcome of a client's operation.
#[must_use]
pub fn outcome(outcome: &Outcome) -> String {
    match outcome {
        Outcome::Unknown => "outcome unknown".to_owned(),
        Outcome::Replied { index, reply, .. } => {
            format!("{}, at entry {index}", self::reply(reply))
        }
        Outcome::Failed { index, error } => format!("refused by entry {index}: {error}"),
    }
}

/// A reply in a few words.
#[must_use]
pub fn reply(reply: &Reply) -> String {
    if let Some(outcome) = queues::Outcome::of(reply) {
        return operations::outcome(&outcome);
    }
    let sent = |sent: &Sent| {
        let again = if sent.duplicate { ", as a duplicate" } else { "" };
        format!("stored at position {}{again}", sent.receipt.position)
    };
    let yes =
        |done: &[bool]| format!("{} of {}", done.iter().filter(|yes| **yes).count(), done.len());
    match reply {
        Reply::SentOne(one) => sent(one),
        Reply::SentMany(many) => {
            format!(
                "{} messages, the first {}",
                many.len(),
                many.first().map_or(String::new(), sent)
            )
        }
        Reply::Received { deliveries, .. } => match &deliveries[..] {
            [] => "no messages".to_owned(),
            [one] => format!("received position {}", one.position),
            [first, .., last] => {
                format!(
                    "received {} messages, positions {} to {}",
                    deliveries.len(),
                    first.position,
                    last.position
                )
            }
        },
        Reply::Settled(done) => format!("settled {}", yes(done)),
        Reply::Deleted(done) => format!("deleted {}", yes(done)),
        Reply::Purged(count) => format!("purged {count} messages"),
        Reply::Got(found) => if found.is_some() { "found" } else { "not found" }.to_owned(),
        Reply::Browsed(found) => format!("{} messages", found.len()),
        Reply::Queues(queues) => format!("{} queues", queues.len()),
        Reply::Available(true) => "a message is available".to_owned(),
        Reply::Available(false) => "no message is available".to_owned(),
        Reply::Configured => "done".to_owned(),
        Reply::Moved { bodies, .. } => {
            format!("{} message bodies, some relocated by compaction", bodies.len())
        }
        Reply::Invalid(why) => format!("invalid: {why}"),
    }
}

/// Describes a node's response to a client.
#[must_use]
pub fn response(response: &Response<Reply>) -> String {
    let at =
        |index: &LogIndex, reply: &Reply| format!("{}, as of entry {index}", self::reply(reply));
    match response {
        Response::Applied { index, results, .. } => {
            let failed = results.iter().find_map(|result| result.as_ref().err());
            let failed = failed.map_or_else(String::new, |error| format!(", {error}"));
            format!("{} results from entry {index}{failed}", results.len())
        }
        Response::SessionOpened(session) => format!("session {session} is open"),
        Response::SessionClosed => "session closed".to_owned(),
        Response::Answer { at: index, reply, .. } => at(index, reply),
        Response::Stale { at: index, reply, .. } => format!("{} (stale read)", at(index, reply)),
        Response::Rejected(Rejection::NotLeader { leader }) => {
            let who = leader.map_or_else(|| "unknown".to_owned(), |leader| format!("n{leader}"));
            format!("refused: not the leader; the leader is {who}")
        }
        Response::Rejected(why) => format!("refused: {why}"),
        Response::Ready => "long poll: a message is available".to_owned(),
        Response::TimedOut => "long poll timed out".to_owned(),
        Response::Unknown { .. } => "outcome unknown".to_owned(),
        Response::Changed { index, membership } => {
            format!("configuration of entry {index}: {}", members(membership))
        }
        Response::Transferred { leader } => format!("leadership transferred to n{leader}"),
        other => format!("{other:?}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workloads::workload::mint;
    use engine::hlc::Hlc;
    use engine::ids::{Position, Sequence, SessionId, Term};
    use engine::session::block::BlockBuilder;
    use queues::Receipt;

    #[test]
    fn a_block_is_told_by_its_session_and_sequences() {
        let mut builder = BlockBuilder::commands(SessionId(7), Sequence(3), Sequence(1));
        builder.push(b"one");
        builder.push(b"other");
        assert_eq!(block(&builder.finish()), "commands 3 to 4 of session 7");
        assert_eq!(block(b"no block"), "a malformed batch");
        assert_eq!(id(mint(2, 300)), "2/300");
        let in_sequence = Id { client: 2, ordinal: 2_000_000_300 };
        assert_eq!(id(in_sequence.minted()), "2/2000000300");
    }

    #[test]
    fn an_old_leader_steps_down_and_another_follower_follows() {
        let role = |role| Event::Role { role, term: Term(4), leader: None };
        let sign = |event: &Event, has_led| match super::event(event, has_led) {
            TraceEventKind::Turn(sign, _) => sign,
            other => panic!("{other:?}"),
        };
        assert_eq!(sign(&role(RoleName::Follower), true), NodeEventKind::StepsDown);
        assert_eq!(sign(&role(RoleName::Follower), false), NodeEventKind::Waits);
        assert_eq!(sign(&role(RoleName::Leader), false), NodeEventKind::Leads);
    }

    #[test]
    fn several_messages_are_told_with_the_position_of_the_first() {
        let receipt = Receipt { position: Position::default(), term: Term(1), stamp: Hlc::ZERO };
        let sent = Reply::SentMany(vec![Sent { receipt, duplicate: false }; 2]);
        assert_eq!(
            reply(&sent),
            format!("2 messages, the first stored at position {}", receipt.position)
        );
    }

    #[test]
    fn a_node_that_declines_a_snapshot_is_not_shown_as_down() {
        let declined = Event::SnapshotTooLarge { index: LogIndex(7), bytes: 9 };
        assert!(matches!(event(&declined, false), TraceEventKind::Turn(NodeEventKind::Damage, _)));
    }
}
